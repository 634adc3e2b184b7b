//! `outrigger workflow`: lists workflow instances, shows their history, and controls them.

use super::{
    Context, Outcome,
    output::{self, Column, OutputFormat},
    target::{ClientArgs, TargetArgs, data},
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
        client_args: ClientArgs,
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
        client_args: ClientArgs,
    },
    /// Print what happened to an instance, with waits, attempts and errors.
    History {
        /// The instance.
        id: String,
        #[command(flatten)]
        client_args: ClientArgs,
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
        client_args: ClientArgs,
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
        client_args: ClientArgs,
    },
    /// Let an instance pause.
    Suspend {
        /// The instance.
        id: String,
        /// The workflows that it started, too.
        #[arg(long)]
        recursive: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Let it go on.
    Resume {
        /// The instance.
        id: String,
        /// The workflows that it started, too.
        #[arg(long)]
        recursive: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// End an instance, and those that it started.
    Terminate {
        /// The instance.
        id: String,
        #[command(flatten)]
        client_args: ClientArgs,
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
        client_args: ClientArgs,
    },
    /// Remove what is kept of an ended instance, and of those that it started.
    Purge {
        /// The instance.
        id: String,
        #[command(flatten)]
        client_args: ClientArgs,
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
        Verb::List { search, limit, client_args } => {
            let (client, limit) = (client_args.runtime.client(&context)?, limit as usize);
            let (mut found, mut after) = (Vec::new(), Some(String::new()));
            while after.is_some() && found.len() < limit {
                found.extend(search.page(&client, &mut after, limit - found.len()).await?);
            }
            output::rows(client_args.output.form(), &INSTANCES, &found);
        }
        Verb::Export { search, runtime } => export(&runtime.client(&context)?, &search).await?,
        Verb::Show { id, client_args } => {
            let client = client_args.runtime.client(&context)?;
            let reply =
                client.ask(Method::GET, &path(&id, ""), "", &format!("workflow {id}")).await?;
            output::detail(client_args.output.form(), "instanceID", &reply);
        }
        Verb::History { id, client_args } => {
            let asked = path(&id, "/history").replacen("/v1.0/", "/v1.0-alpha1/", 1);
            let client = client_args.runtime.client(&context)?;
            let reply = client.ask(Method::GET, &asked, "", &format!("workflow {id}")).await?;
            output::rows(client_args.output.form(), &EVENTS, output::items(&reply["events"]));
        }
        Verb::Start { name, input, id, tags, client_args } => {
            let id = id.unwrap_or_default();
            let given = input.as_deref().map(data).transpose()?.unwrap_or_default();
            let client = client_args.runtime.client(&context)?;
            let asked =
                path(&name, &format!("/start?instanceID={}{}", segment(&id), tags.concat()));
            let reply =
                client.ask(Method::POST, &asked, given, &format!("workflow {name}")).await?;
            begun(client_args.output.form(), &reply);
        }
        Verb::Rerun { id, from, input, client_args } => {
            let input = input.as_deref().map(data).transpose()?;
            let input =
                input.map(|input| serde_json::from_slice::<Value>(&input).unwrap_or_default());
            let mut body = json!({ "event": from });
            if let Some(input) = input {
                body["input"] = input;
            }
            let asked = path(&id, "/rerun").replacen("/v1.0/", "/v1.0-alpha1/", 1);
            let (client, what) = (client_args.runtime.client(&context)?, format!("workflow {id}"));
            let reply = client.ask(Method::POST, &asked, body.to_string(), &what).await?;
            begun(client_args.output.form(), &reply);
        }
        Verb::Raise { id, event, data: given, client_args } => {
            let given = given.as_deref().map(data).transpose()?.unwrap_or_default();
            let client = client_args.runtime.client(&context)?;
            let asked = path(&id, &format!("/raiseEvent/{}", segment(&event)));
            client.ask(Method::POST, &asked, given, &format!("workflow {id}")).await?;
            done(client_args.output.form(), &id, &format!("{event} was sent to {id}"));
        }
        Verb::Suspend { id, recursive, client_args } => {
            steer(&client_args, &context, &id, &format!("pause?recursive={recursive}"), "pauses")
                .await?
        }
        Verb::Resume { id, recursive, client_args } => {
            steer(&client_args, &context, &id, &format!("resume?recursive={recursive}"), "goes on")
                .await?
        }
        Verb::Terminate { id, client_args } => {
            steer(&client_args, &context, &id, "terminate", "has ended").await?;
        }
        Verb::Purge { id, client_args } => {
            steer(&client_args, &context, &id, "purge", "is removed").await?
        }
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
    client_args: &ClientArgs,
    context: &Context,
    id: &str,
    verb: &str,
    message: &str,
) -> Result<(), Failure> {
    let client: Client = client_args.runtime.client(context)?;
    let asked = path(id, &format!("/{verb}"));
    client.ask(Method::POST, &asked, "", &format!("workflow {id}")).await?;
    done(client_args.output.form(), id, &format!("{id} {message}"));
    Ok(())
}

fn begun(form: OutputFormat, reply: &Value) {
    let line = output::cell(&reply["instanceID"]);
    output::done(form, &line, "instanceID", reply);
}

fn done(form: OutputFormat, id: &str, message: &str) {
    output::done(form, message, "instanceID", &json!({ "instanceID": id }));
}
