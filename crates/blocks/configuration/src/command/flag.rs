//! `outrigger flag`: feature flags. Goes through a running runtime, or directly to the data folder if none runs.

#[cfg(test)]
mod tests;

use crate::api::flags::{
    http::{DeleteFlag, GetFlag, GetFlagHistory, ListFlags, SetFlag},
    messages::{FlagChangeQuery, ListedFlag, StoredFlag},
    ofrep::{EvaluateFlag, EvaluationRequest},
};
use bytes::Bytes;
use http::StatusCode;
use outrigger_command::{
    Context, Outcome,
    client::Client,
    failure::{Exit, Failure},
    output::{self, Column, OutputArgs},
    target::{TargetArgs, data},
};
use outrigger_resources::{json::Json, spellings};
use outrigger_server::http::{
    Operation,
    answer::{self, Decode},
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, process::ExitCode};

/// Switch features on and off, for all users or for some.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct FlagArgs {
    #[command(subcommand)]
    subcommand: FlagCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum FlagCommand {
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
    /// Set a flag's document: variants, rules, shares, owner.
    Set {
        /// The flag.
        name: String,
        /// The document: JSON, @FILE, or - for stdin.
        document: String,
        /// Only while the flag has this version; 0 for a new one.
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
        #[command(flatten)]
        options: FlagChangeArgs,
    },
    /// Enable a flag; if it could only serve `off`, it serves `on` to all users. Creates a missing flag, and removes a
    /// stopped roll-out.
    On {
        /// The flag.
        name: String,
        #[command(flatten)]
        options: FlagChangeArgs,
    },
    /// Switch a flag off for all users, at once. Its document is kept for when it is enabled again.
    Off {
        /// The flag.
        name: String,
        #[command(flatten)]
        options: FlagChangeArgs,
    },
    /// Roll a variant out to a growing share of keys; stops automatically if it fails more often than the other
    /// variant.
    Rollout {
        /// The flag.
        name: String,
        /// Share of keys and duration of each step: 5%:10m,25%:1h,100%
        #[arg(required_unless_present = "stop", value_name = "STEPS")]
        steps: Option<String>,
        /// The variant.
        #[arg(long, default_value = "on")]
        variant: String,
        /// Stop the current roll-out: no user gets the variant through it any more.
        #[arg(long, conflicts_with = "steps")]
        stop: bool,
        #[command(flatten)]
        options: FlagChangeArgs,
    },
    /// Print the variant that a user gets.
    Evaluate {
        /// The flag.
        name: String,
        /// The user's targeting key.
        key: Option<String>,
        /// Further attributes of the user, as JSON.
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
        options: FlagChangeArgs,
    },
}

/// Options of all commands that change a flag.
#[derive(Clone, Debug, clap::Args)]
struct FlagChangeArgs {
    /// The reason for the change; stored in the history.
    #[arg(long, value_name = "TEXT", default_value = "")]
    note: String,
    #[command(flatten)]
    target: TargetArgs,
}

const LIST_COLUMNS: [Column; 6] = [
    Column("NAME", "name"),
    Column("ENABLED", "enabled"),
    Column("SERVES", "serves"),
    Column("OWNER", "owner"),
    Column("EXPIRES", "expires"),
    Column("VERSION", "version"),
];

const HISTORY_COLUMNS: [Column; 5] = [
    Column("VERSION", "version"),
    Column("AT", "at"),
    Column("AUTHOR", "author"),
    Column("NOTE", "note"),
    Column("FLAG", "value"),
];

const EVALUATION_COLUMNS: [Column; 4] = [
    Column("FLAG", "key"),
    Column("VALUE", "value"),
    Column("VARIANT", "variant"),
    Column("REASON", "reason"),
];

pub(super) async fn run(args: FlagArgs, context: Context) -> Outcome {
    let client = |target: TargetArgs| target.store_client(None, &context);
    let change = |options: FlagChangeArgs| -> Result<FlagEditor, Failure> {
        let author = context.environment.get("USER").unwrap_or_default().to_owned();
        let author = Some(author).into();
        let note = Some(options.note).into();
        let signature = FlagChangeQuery { author, note, ..FlagChangeQuery::default() };
        Ok(FlagEditor { client: client(options.target)?, signature })
    };

    match args.subcommand {
        FlagCommand::List { output, target } => {
            let client = client(target)?;
            let flags = ListFlags::call(&client, []).send(WHAT).await?;
            let percents = rollout_percents(&client, &flags).await;
            let row = |flag: &ListedFlag| list_row(flag, percents.get(&flag.name).copied());
            let rows: Vec<Value> = flags.iter().map(row).collect();
            output::rows(output.format(), &LIST_COLUMNS, &rows);
        }
        FlagCommand::Get { name, output, target } => {
            let flag = GetFlag::call(&client(target)?, [&name]).send(WHAT).await?;
            output::detail(output.format(), "name", &Json::of(&flag));
        }
        FlagCommand::Set { name, document, if_version, options } => {
            change(options)?.put(&name, data(&document)?, if_version).await?;
        }
        FlagCommand::On { name, options } => change(options)?.edit(&name, true, switch_on).await?,
        FlagCommand::Off { name, options } => {
            change(options)?.edit(&name, false, |flag| flag["enabled"] = false.into()).await?;
        }
        FlagCommand::Rollout { name, steps: Some(steps), variant, options, .. } => {
            let steps = read_steps(&steps)?;
            change(options)?.edit(&name, true, |flag| roll_out(flag, &variant, steps)).await?;
        }
        FlagCommand::Rollout { name, options, .. } => {
            change(options)?.edit(&name, false, end_rollout).await?
        }
        FlagCommand::Evaluate { name, key, context: attributes, output, target } => {
            let attributes = serde_json::from_str(&attributes);
            let mut attributes: BTreeMap<String, Json> = attributes.map_err(|error| {
                Failure::new("OUTR-0001", Exit::Usage, "the context is not a JSON object")
                    .why(error)
            })?;
            attributes.extend(key.map(|key| ("targetingKey".to_owned(), json!(key).into())));
            let body = EvaluationRequest { context: Some(attributes) };
            let client = client(target)?;
            let what = format!("evaluating the flag {name}");
            let reply = EvaluateFlag::call(&client, [&name]).json(&body).send(&what).await?;
            output::rows(output.format(), &EVALUATION_COLUMNS, &[reply]);
        }
        FlagCommand::History { name, output, target } => {
            let past = GetFlagHistory::call(&client(target)?, [&name]).send(WHAT).await?;
            output::rows(output.format(), &HISTORY_COLUMNS, &past);
        }
        FlagCommand::Delete { name, options } => {
            let FlagEditor { client, signature } = change(options)?;
            DeleteFlag::call(&client, [&name]).query(&signature).send(WHAT).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

const WHAT: &str = "the feature flags";

/// A client for changing flags, with the author and note to record.
struct FlagEditor {
    client: Client,
    signature: FlagChangeQuery,
}

impl FlagEditor {
    async fn put(&self, name: &str, document: Bytes, version: Option<u64>) -> Result<(), Failure> {
        let query = FlagChangeQuery { if_version: version.into(), ..self.signature.clone() };
        SetFlag::call(&self.client, [name]).query(&query).content(document).send(WHAT).await?;
        Ok(())
    }

    /// Edits a flag's document; fails if it changes concurrently. With `create`, a missing flag is created.
    async fn edit(
        &self,
        name: &str,
        create: bool,
        change: impl FnOnce(&mut Value),
    ) -> Result<(), Failure> {
        let response = GetFlag::call(&self.client, [name]).response().await?;
        let is_new = response.status == StatusCode::NOT_FOUND && create;
        let (old, version) = if is_new {
            (json!({}).into(), 0)
        } else {
            let what = format!("reading the flag {name}");
            let stored = answer::Json::<StoredFlag>::decode(response, &what)?;
            (stored.flag, stored.version.parse().unwrap_or_default())
        };
        let mut flag = Json::rounded(&old);
        change(&mut flag);

        // No edit changes the variants, whose numbers must not be rounded.
        let flag = match &old["variants"] {
            variants if variants.is_null() => Json::from(flag),
            variants => Json::from(flag).with("variants", variants.clone()),
        };
        self.put(name, flag.to_string().into(), Some(version)).await?;
        if is_new {
            let listing = ListFlags::call(&self.client, []).send(WHAT).await?;
            let names = listing.iter().map(|flag| flag.name.as_str());
            output::note(&new_flag_notice(name, names));
        }
        Ok(())
    }
}

/// The notice for a newly created flag. Suggests a similar name, since a typo creates a flag that no app uses.
fn new_flag_notice<'a>(name: &str, existing: impl Iterator<Item = &'a str>) -> String {
    match spellings::nearest(name, existing.filter(|other| *other != name)) {
        None => format!("{name} is a new flag"),
        Some(near) => format!(
            "{name} is a new flag; did you mean {near}? `outrigger flag delete {name}` removes the new one"
        ),
    }
}

fn end_rollout(flag: &mut Value) {
    flag.as_object_mut().and_then(|flag| flag.remove("rollout"));
}

/// Enables the flag and removes a stopped roll-out. A flag that could only serve `off` then serves `on`.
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

/// Rolls `variant` out in `steps`, and makes another variant the default. If it is unclear which, the default stays and
/// the runtime rejects the document.
fn roll_out(flag: &mut Value, variant: &str, steps: Vec<Value>) {
    flag["enabled"] = true.into();
    flag["rollout"] = json!({ "variant": variant, "steps": steps });
    if flag.get("default").map_or("off", |default| default.as_str().unwrap_or_default()) != variant
    {
        return;
    }

    let variants = flag.get("variants").and_then(Value::as_object);
    let variants =
        variants.map_or(vec!["off", "on"], |by_name| by_name.keys().map(String::as_str).collect());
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

/// Parses steps such as `5%:10m,25%:1h,100%`.
fn read_steps(text: &str) -> Result<Vec<Value>, Failure> {
    let step = |step: &str| {
        let (percent, time) = step.split_once(':').unwrap_or((step, "0s"));
        let percent: f64 = percent.trim().strip_suffix('%')?.parse().ok()?;
        let seconds = spellings::duration(time).ok()?.as_secs();
        Some(json!({ "percent": percent, "seconds": seconds }))
    };
    text.split(',').map(step).collect::<Option<_>>().ok_or_else(|| {
        Failure::new("OUTR-0001", Exit::Usage, format!("{text:?} is not a list of roll-out steps"))
            .help("write PERCENT%:TIME, the last without a time: 5%:10m,25%:1h,100%")
    })
}

/// How far the roll-outs that are not stopped have come, by flag. That depends on the store's clock and on the flag's history.
async fn rollout_percents(client: &Client, flags: &[ListedFlag]) -> BTreeMap<String, f64> {
    let mut percents = BTreeMap::new();
    for ListedFlag { name, flag, .. } in flags {
        if flag["rollout"].is_null() || !flag["rollout"]["stopped"].is_null() {
            continue;
        }
        // The list comes from the runtime's memory, and is printed even while the store is down.
        let Ok(stored) = GetFlag::call(client, [name]).send(WHAT).await else { break };
        percents.extend(stored.rollout.map(|progress| (name.clone(), progress.percent)));
    }
    percents
}

/// A flag as a row of the list.
fn list_row(listed: &ListedFlag, percent: Option<f64>) -> Value {
    let flag = listed.flag.rounded();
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
        let share = percent.map(|percent| format!(" at {percent}%")).unwrap_or_default();
        let pause = if flag["enabled"] == false { " (paused)" } else { "" };
        serves = format!("{serves}, rolling out {variant}{share}{pause}");
    }

    json!({
        "name": listed.name,
        "enabled": flag["enabled"],
        "serves": serves,
        "owner": flag["owner"],
        "expires": flag["expires"],
        "version": listed.version,
    })
}
