//! `outrigger workflow`: lists workflow instances, shows their history, and controls them.

use super::{
    Context, Outcome,
    output::{self, Column, Form, OutputArgs},
    target::{TargetArgs, data},
};
use crate::{
    client::{Client, segment},
    failure::Failure,
};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::process::ExitCode;

/// Start, see and steer workflows.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct WorkflowArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, clap::Args)]
struct Talk {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    runtime: TargetArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct Search {
    /// Only those in this state, such as running or failed.
    #[arg(long, value_name = "STATE")]
    status: Option<String>,
    /// Only those of this workflow.
    #[arg(long, value_name = "WORKFLOW")]
    name: Option<String>,
    /// Only those started with this tag.
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = tag)]
    tags: Vec<String>,
    /// Only those created since then: a time, or how long ago, such as 2h.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only those created before then.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
}

/// `NAME=VALUE` as a part of a query.
fn tag(text: &str) -> Result<String, &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok(format!("&tag.{}={}", segment(name), segment(value)))
}

impl Search {
    /// Up to `limit` matches after the id `after`, which is `None` after the last page.
    async fn page(
        &self,
        client: &Client,
        after: &mut Option<String>,
        limit: usize,
    ) -> Result<Vec<Value>, Failure> {
        let Self { status, name, tags, since, until } = self;
        let mut asked = format!("/v1.0-alpha1/workflows?limit={limit}{}", tags.concat());
        for (field, value) in [
            ("status", status),
            ("name", name),
            ("since", since),
            ("until", until),
            ("after", after),
        ] {
            asked.extend(value.as_ref().map(|value| format!("&{field}={}", segment(value))));
        }
        let page = client.ask(Method::GET, &asked, "", "workflows").await?;
        *after = page["next"].as_str().map(str::to_owned);
        Ok(output::items(&page["workflows"]).to_vec())
    }
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Verb {
    /// Print the app's instances.
    List {
        #[command(flatten)]
        search: Search,
        /// At most so many.
        #[arg(long, value_name = "COUNT", default_value = "100")]
        limit: u32,
        #[command(flatten)]
        talk: Talk,
    },
    /// Print instances with their input, output and history, as one line of JSON each.
    Export {
        #[command(flatten)]
        search: Search,
        #[command(flatten)]
        runtime: TargetArgs,
    },
    /// Print one instance with its input and output.
    Show {
        /// The instance.
        id: String,
        #[command(flatten)]
        talk: Talk,
    },
    /// Print what happened to an instance, with waits, attempts and errors.
    History {
        /// The instance.
        id: String,
        #[command(flatten)]
        talk: Talk,
    },
    /// Start an instance.
    Start {
        /// The workflow.
        name: String,
        /// What it is given: JSON, `@file` or `-`.
        #[arg(long, value_name = "JSON")]
        input: Option<String>,
        /// The id of the instance [default: one that is made up].
        #[arg(long, value_name = "ID")]
        id: Option<String>,
        /// A tag by which `list` finds it.
        #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = tag)]
        tags: Vec<String>,
        #[command(flatten)]
        talk: Talk,
    },
    /// Send an event to an instance.
    Raise {
        /// The instance.
        id: String,
        /// The name that its code waits for.
        event: String,
        /// What the event carries: JSON, `@file` or `-`.
        #[arg(long, value_name = "JSON")]
        data: Option<String>,
        #[command(flatten)]
        talk: Talk,
    },
    /// Let an instance pause.
    Suspend {
        /// The instance.
        id: String,
        /// The workflows that it started, too.
        #[arg(long)]
        recursive: bool,
        #[command(flatten)]
        talk: Talk,
    },
    /// Let it go on.
    Resume {
        /// The instance.
        id: String,
        /// The workflows that it started, too.
        #[arg(long)]
        recursive: bool,
        #[command(flatten)]
        talk: Talk,
    },
    /// End an instance, and those that it started.
    Terminate {
        /// The instance.
        id: String,
        #[command(flatten)]
        talk: Talk,
    },
    /// Start a copy of an ended instance that goes on from one of its activities, timers or workflows.
    Rerun {
        /// The instance.
        id: String,
        /// The number of the activity, timer or workflow, as `history` prints it.
        #[arg(long, value_name = "NUMBER")]
        from: u32,
        /// What that is given instead: JSON, `@file` or `-`.
        #[arg(long, value_name = "JSON")]
        input: Option<String>,
        #[command(flatten)]
        talk: Talk,
    },
    /// Remove what is kept of an ended instance, and of those that it started.
    Purge {
        /// The instance.
        id: String,
        #[command(flatten)]
        talk: Talk,
    },
}

const INSTANCES: [Column; 5] = [
    Column("INSTANCE", "instanceID"),
    Column("WORKFLOW", "workflowName"),
    Column("STATUS", "runtimeStatus"),
    Column("CREATED", "createdAt"),
    Column("UPDATED", "lastUpdatedAt"),
];
const EVENTS: [Column; 7] = [
    Column("AT", "at"),
    Column("EVENT", "event"),
    Column("NO.", "number"),
    Column("NAME", "name"),
    Column("TOOK MS", "tookMs"),
    Column("DATA", "data"),
    Column("ERROR", "error"),
];

fn path(id: &str, verb: &str) -> String {
    format!("/v1.0/workflows/dapr/{}{verb}", segment(id))
}

pub(super) async fn run(args: WorkflowArgs, context: Context) -> Outcome {
    match args.verb {
        Verb::List { search, limit, talk } => {
            let (client, limit) = (talk.runtime.client(&context)?, limit as usize);
            let (mut found, mut after) = (Vec::new(), Some(String::new()));
            while after.is_some() && found.len() < limit {
                found.extend(search.page(&client, &mut after, limit - found.len()).await?);
            }
            output::rows(talk.output.form(), &INSTANCES, &found);
        }
        Verb::Export { search, runtime } => export(&runtime.client(&context)?, &search).await?,
        Verb::Show { id, talk } => {
            let client = talk.runtime.client(&context)?;
            let told =
                client.ask(Method::GET, &path(&id, ""), "", &format!("workflow {id}")).await?;
            output::detail(talk.output.form(), "instanceID", &told);
        }
        Verb::History { id, talk } => {
            let asked = path(&id, "/history").replacen("/v1.0/", "/v1.0-alpha1/", 1);
            let client = talk.runtime.client(&context)?;
            let told = client.ask(Method::GET, &asked, "", &format!("workflow {id}")).await?;
            output::rows(talk.output.form(), &EVENTS, output::items(&told["events"]));
        }
        Verb::Start { name, input, id, tags, talk } => {
            let id = id.unwrap_or_default();
            let given = input.as_deref().map(data).transpose()?.unwrap_or_default();
            let client = talk.runtime.client(&context)?;
            let asked =
                path(&name, &format!("/start?instanceID={}{}", segment(&id), tags.concat()));
            let told = client.ask(Method::POST, &asked, given, &format!("workflow {name}")).await?;
            begun(talk.output.form(), &told);
        }
        Verb::Rerun { id, from, input, talk } => {
            let input = input.as_deref().map(data).transpose()?;
            let input =
                input.map(|input| serde_json::from_slice::<Value>(&input).unwrap_or_default());
            let mut body = json!({ "event": from });
            if let Some(input) = input {
                body["input"] = input;
            }
            let asked = path(&id, "/rerun").replacen("/v1.0/", "/v1.0-alpha1/", 1);
            let (client, what) = (talk.runtime.client(&context)?, format!("workflow {id}"));
            let told = client.ask(Method::POST, &asked, body.to_string(), &what).await?;
            begun(talk.output.form(), &told);
        }
        Verb::Raise { id, event, data: given, talk } => {
            let given = given.as_deref().map(data).transpose()?.unwrap_or_default();
            let client = talk.runtime.client(&context)?;
            let asked = path(&id, &format!("/raiseEvent/{}", segment(&event)));
            client.ask(Method::POST, &asked, given, &format!("workflow {id}")).await?;
            done(talk.output.form(), &id, &format!("{event} was sent to {id}"));
        }
        Verb::Suspend { id, recursive, talk } => {
            steer(&talk, &context, &id, &format!("pause?recursive={recursive}"), "pauses").await?
        }
        Verb::Resume { id, recursive, talk } => {
            steer(&talk, &context, &id, &format!("resume?recursive={recursive}"), "goes on").await?
        }
        Verb::Terminate { id, talk } => {
            steer(&talk, &context, &id, "terminate", "has ended").await?;
        }
        Verb::Purge { id, talk } => steer(&talk, &context, &id, "purge", "is removed").await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn export(client: &Client, search: &Search) -> Result<(), Failure> {
    let mut after = Some(String::new());
    while after.is_some() {
        for listed in search.page(client, &mut after, 100).await? {
            let id = listed["instanceID"].as_str().unwrap_or_default();
            let path = format!("/v1.0-alpha1/workflows/dapr/{}", segment(id));
            let what = format!("workflow {id}");
            let instance = client.send(Method::GET, &path, &[], "").await?;
            let history = client.send(Method::GET, &format!("{path}/history"), &[], "").await?;
            if history.status == StatusCode::NOT_FOUND {
                // Purged meanwhile.
                continue;
            }
            let (mut instance, history) = (instance.json(&what)?, history.json(&what)?);
            if let Some(instance) = instance.as_object_mut() {
                instance.insert("tags".to_owned(), listed["tags"].clone());
                instance.insert("history".to_owned(), history["events"].clone());
            }
            output::line(&instance.to_string());
        }
    }
    Ok(())
}

async fn steer(
    talk: &Talk,
    context: &Context,
    id: &str,
    verb: &str,
    told: &str,
) -> Result<(), Failure> {
    let client: Client = talk.runtime.client(context)?;
    let asked = path(id, &format!("/{verb}"));
    client.ask(Method::POST, &asked, "", &format!("workflow {id}")).await?;
    done(talk.output.form(), id, &format!("{id} {told}"));
    Ok(())
}

fn begun(form: Form, told: &Value) {
    let line = output::cell(&told["instanceID"]);
    output::done(form, &line, "instanceID", told);
}

fn done(form: Form, id: &str, told: &str) {
    output::done(form, told, "instanceID", &json!({ "instanceID": id }));
}
