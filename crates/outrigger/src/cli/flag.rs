//! `outrigger flag`: feature flags, through a running runtime; before there is one, in the data folder itself.

#[cfg(test)]
mod tests;

use super::{
    Context, Outcome,
    output::{self, Column, OutputArgs},
    target::{TargetArgs, data},
};
use crate::{
    client::{Client, segment},
    failure::{Exit, Failure},
};
use bytes::Bytes;
use http::{Method, StatusCode};
use outrigger_resources::spellings;
use serde_json::{Map, Value, json};
use std::process::ExitCode;

/// Switch features on and off, for all or for some.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct FlagArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Verb {
    /// List flags.
    List {
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Print a flag's document, and the state of its roll-out.
    Get {
        /// The flag.
        name: String,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Give a flag a document: variants, rules, shares, owner.
    Set {
        /// The flag.
        name: String,
        /// The document: JSON, @FILE, or - for stdin.
        document: String,
        /// Only while the flag has this version; 0 for a new one.
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
        #[command(flatten)]
        how: FlagChangeArgs,
    },
    /// Let a flag serve what its document says; `on` to all users, if that is only `off`. Makes one that is not there, and
    /// removes a roll-out that was stopped.
    On {
        /// The flag.
        name: String,
        #[command(flatten)]
        how: FlagChangeArgs,
    },
    /// Switch a flag off for all users, at once. What its document says stays for when it is on again.
    Off {
        /// The flag.
        name: String,
        #[command(flatten)]
        how: FlagChangeArgs,
    },
    /// Give a variant to more and more keys, while the others keep another; stopped by itself when it fails more than that.
    Rollout {
        /// The flag.
        name: String,
        /// How many get it, and for how long: 5%:10m,25%:1h,100%
        #[arg(required_unless_present = "stop", value_name = "STEPS")]
        steps: Option<String>,
        /// The variant.
        #[arg(long, default_value = "on")]
        variant: String,
        /// Stop the one under way: no user has the variant by it any more.
        #[arg(long, conflicts_with = "steps")]
        stop: bool,
        #[command(flatten)]
        how: FlagChangeArgs,
    },
    /// Print the variant that a user gets.
    Evaluate {
        /// The flag.
        name: String,
        /// The user's targeting key.
        key: Option<String>,
        /// What else is known of them: JSON.
        #[arg(long, short = 'c', default_value = "{}")]
        context: String,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Print the versions of a flag, newest first.
    History {
        /// The flag.
        name: String,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Remove a flag: apps get the default in their code.
    Delete {
        /// The flag.
        name: String,
        #[command(flatten)]
        how: FlagChangeArgs,
    },
}

/// What goes for every change.
#[derive(Clone, Debug, clap::Args)]
struct FlagChangeArgs {
    /// Why; kept with the history.
    #[arg(long, value_name = "TEXT", default_value = "")]
    note: String,
    #[command(flatten)]
    target: TargetArgs,
}

const LISTED: [Column; 6] = [
    Column("NAME", "name"),
    Column("ENABLED", "enabled"),
    Column("SERVES", "serves"),
    Column("OWNER", "owner"),
    Column("EXPIRES", "expires"),
    Column("VERSION", "version"),
];

const PAST: [Column; 5] = [
    Column("VERSION", "version"),
    Column("AT", "at"),
    Column("AUTHOR", "author"),
    Column("NOTE", "note"),
    Column("FLAG", "value"),
];

const EVALUATED: [Column; 4] = [
    Column("FLAG", "key"),
    Column("VALUE", "value"),
    Column("VARIANT", "variant"),
    Column("REASON", "reason"),
];

pub(super) async fn run(args: FlagArgs, context: Context) -> Outcome {
    let get = async |target: TargetArgs, path: &str| -> Result<Value, Failure> {
        let client = target.client_of_store(None, &context)?;
        client.ask(Method::GET, &format!("{FLAGS}{path}"), "", WHAT).await
    };
    let change = |how: FlagChangeArgs| -> Result<Change, Failure> {
        let author = segment(context.environment.get("USER").unwrap_or_default());
        let signature = format!("author={author}&note={}", segment(&how.note));
        Ok(Change { client: how.target.client_of_store(None, &context)?, signature })
    };
    match args.verb {
        Verb::List { output, target } => {
            let all = get(target, "").await?;
            let rows: Vec<Value> = output::items(&all).iter().map(listed).collect();
            output::rows(output.form(), &LISTED, &rows);
        }
        Verb::Get { name, output, target } => {
            let reply = get(target, &format!("/{}", segment(&name))).await?;
            output::detail(output.form(), "name", &reply);
        }
        Verb::Set { name, document, if_version, how } => {
            change(how)?.put(&name, data(&document)?, if_version).await?;
        }
        Verb::On { name, how } => change(how)?.edit(&name, true, switch_on).await?,
        Verb::Off { name, how } => {
            change(how)?.edit(&name, false, |flag| flag["enabled"] = false.into()).await?;
        }
        Verb::Rollout { name, steps: Some(steps), variant, how, .. } => {
            let steps = read_steps(&steps)?;
            change(how)?.edit(&name, true, |flag| roll_out(flag, &variant, steps)).await?;
        }
        Verb::Rollout { name, how, .. } => change(how)?.edit(&name, false, end_rollout).await?,
        Verb::Evaluate { name, key, context: about, output, target } => {
            let about = serde_json::from_str(&about);
            let mut about: Map<String, Value> = about.map_err(|error| {
                Failure::new("OUTR-0001", Exit::Usage, "the context is no JSON object").why(error)
            })?;
            about.extend(key.map(|key| ("targetingKey".to_owned(), key.into())));
            let path = format!("/ofrep/v1/evaluate/flags/{}", segment(&name));
            let (body, what) = (json!({ "context": about }), format!("evaluating the flag {name}"));
            let client = target.client_of_store(None, &context)?;
            let reply = client.ask(Method::POST, &path, body.to_string(), &what).await?;
            output::rows(output.form(), &EVALUATED, &[reply]);
        }
        Verb::History { name, output, target } => {
            let past = get(target, &format!("/{}/history", segment(&name))).await?;
            output::rows(output.form(), &PAST, output::items(&past));
        }
        Verb::Delete { name, how } => {
            let Change { client, signature } = change(how)?;
            let path = format!("{FLAGS}/{}?{signature}", segment(&name));
            client.ask(Method::DELETE, &path, "", WHAT).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

const FLAGS: &str = "/v1.0-alpha1/flags";
const WHAT: &str = "the feature flags";

/// A signed change of flags.
struct Change {
    client: Client,
    signature: String,
}

impl Change {
    async fn put(&self, name: &str, document: Bytes, version: Option<u64>) -> Result<(), Failure> {
        let mut path = format!("{FLAGS}/{}?{}", segment(name), self.signature);
        path.extend(version.map(|version| format!("&ifVersion={version}")));
        self.client.ask(Method::PUT, &path, document, WHAT).await?;
        Ok(())
    }

    /// Changes a flag's document, unless it changes meanwhile; with `make` also one that is not there.
    async fn edit(
        &self,
        name: &str,
        make: bool,
        change: impl FnOnce(&mut Value),
    ) -> Result<(), Failure> {
        let path = format!("{FLAGS}/{}", segment(name));
        let answer = self.client.send(Method::GET, &path, &[], "").await?;
        let is_new = answer.status == StatusCode::NOT_FOUND && make;
        let (mut flag, version) = if is_new {
            (json!({}), 0)
        } else {
            let mut reply = answer.json(&format!("reading the flag {name}"))?;
            let version = reply["version"].as_str().and_then(|version| version.parse().ok());
            (reply["flag"].take(), version.unwrap_or_default())
        };
        change(&mut flag);
        self.put(name, flag.to_string().into(), Some(version)).await?;
        if is_new {
            let all = self.client.ask(Method::GET, FLAGS, "", WHAT).await?;
            let names = output::items(&all).iter().filter_map(|flag| flag["name"].as_str());
            output::note(&made(name, names));
        }
        Ok(())
    }
}

/// A name with a slip in it makes a flag that no app asks for.
fn made<'a>(name: &str, all: impl Iterator<Item = &'a str>) -> String {
    match spellings::nearest(name, all.filter(|other| *other != name)) {
        None => format!("{name} is a new flag"),
        Some(near) => format!(
            "{name} is a new flag; did you mean {near}? `outrigger flag delete {name}` removes the new one"
        ),
    }
}

fn end_rollout(flag: &mut Value) {
    flag.as_object_mut().and_then(|flag| flag.remove("rollout"));
}

/// Ends the kill switch and a roll-out that was stopped; a flag that could only ever serve `off` then serves `on`.
fn switch_on(flag: &mut Value) {
    flag["enabled"] = true.into();
    if flag["rollout"]["stopped"].is_object() {
        end_rollout(flag);
    }
    let is_off = flag.get("default").is_none_or(|default| default == "off");
    if is_off && flag.get("rules").is_none() && flag.get("rollout").is_none() {
        flag["default"] = "on".into();
    }
}

/// Gives `variant` to the keys that `steps` reach, and to no others by default. Where the flag does not say what the others get
/// instead, the runtime asks for it.
fn roll_out(flag: &mut Value, variant: &str, steps: Vec<Value>) {
    flag["enabled"] = true.into();
    flag["rollout"] = json!({ "variant": variant, "steps": steps });
    if flag.get("default").map_or("off", |default| default.as_str().unwrap_or_default()) != variant
    {
        return;
    }
    let variants = flag.get("variants").and_then(Value::as_object);
    let variants =
        variants.map_or(vec!["off", "on"], |all| all.keys().map(String::as_str).collect());
    let others: Vec<&str> = variants.into_iter().filter(|other| *other != variant).collect();
    let off = flag.get("off").and_then(Value::as_str).unwrap_or("off");
    let other = match others[..] {
        [only] => Some(only),
        _ => others.into_iter().find(|other| *other == off),
    };
    if let Some(other) = other.map(str::to_owned) {
        flag["default"] = other.into();
    }
}

/// `5%:10m,25%:1h,100%`
fn read_steps(text: &str) -> Result<Vec<Value>, Failure> {
    let step = |step: &str| {
        let (percent, time) = step.split_once(':').unwrap_or((step, "0s"));
        let percent: f64 = percent.trim().strip_suffix('%')?.parse().ok()?;
        let seconds = spellings::duration(time).ok()?.as_secs();
        Some(json!({ "percent": percent, "seconds": seconds }))
    };
    text.split(',').map(step).collect::<Option<_>>().ok_or_else(|| {
        Failure::new("OUTR-0001", Exit::Usage, format!("{text:?} are no steps of a roll-out"))
            .help("write PERCENT%:TIME, the last without a time: 5%:10m,25%:1h,100%")
    })
}

/// A flag as a row of the list.
fn listed(reply: &Value) -> Value {
    let flag = &reply["flag"];
    let mut serves = match &flag["default"] {
        Value::String(variant) => variant.clone(),
        shares => shares.to_string(),
    };
    if let Some(rules) = flag["rules"].as_array() {
        serves = format!("{} rules, else {serves}", rules.len());
    }
    if flag["rollout"]["stopped"].is_object() {
        serves.push_str(", a roll-out was stopped");
    } else if let Some(variant) = flag["rollout"]["variant"].as_str() {
        serves = format!("{serves}, rolling out {variant}");
    }
    json!({
        "name": reply["name"],
        "enabled": flag["enabled"],
        "serves": serves,
        "owner": flag["owner"],
        "expires": flag["expires"],
        "version": reply["version"],
    })
}
