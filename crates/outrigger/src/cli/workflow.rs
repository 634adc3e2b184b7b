//! `outrigger workflow`: lists workflow instances, shows their history, and controls them.

mod purge;

use super::{
    Context, Outcome, ProgramName,
    output::{self, Column, OutputFormat},
    target::{ClientArgs, TargetArgs, data, without_from_alias},
};
use crate::{
    client::{Client, segment},
    failure::{Exit, Failure},
};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::process::ExitCode;

/// Start, inspect and control workflows.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct WorkflowArgs {
    #[command(subcommand)]
    subcommand: WorkflowCommand,
}

#[derive(Clone, Debug, Default, clap::Args)]
struct Search {
    /// Only instances in this state, such as running or failed.
    #[arg(long, short = 's', alias = "filter-status", value_name = "STATE")]
    status: Option<String>,
    /// Only instances of this workflow.
    #[arg(long, short = 'w', alias = "filter-name", value_name = "WORKFLOW")]
    name: Option<String>,
    /// Only instances started with this tag.
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = tag)]
    tags: Vec<String>,
    /// Only instances created since this time: a timestamp, or how long ago, such as 2h.
    #[arg(long, short = 'm', alias = "filter-max-age", value_name = "TIME")]
    since: Option<String>,
    /// Only instances created before this time.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
}

/// Converts `NAME=VALUE` into a query parameter.
fn tag(text: &str) -> Result<String, &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok(format!("&tag.{}={}", segment(name), segment(value)))
}

impl Search {
    /// Up to `limit` matches in `order` after the position `after`. Advances `after`, to `None` after the last page.
    async fn page(
        &self,
        client: &Client,
        (order, after): (&str, &mut Option<String>),
        limit: usize,
    ) -> Result<Vec<Value>, Failure> {
        let Self { status, name, tags, since, until } = self;
        let mut uri =
            format!("/v1.0-alpha1/workflows?order={order}&limit={limit}{}", tags.concat());
        for (field, value) in [
            ("status", status),
            ("name", name),
            ("since", since),
            ("until", until),
            ("after", after),
        ] {
            uri.extend(value.as_ref().map(|value| format!("&{field}={}", segment(value))));
        }
        let page = client.request_json(Method::GET, &uri, "", "workflows").await?;
        *after = page["next"].as_str().map(str::to_owned);
        Ok(output::items(&page["workflows"]).to_vec())
    }
}

#[derive(Clone, Debug, clap::Subcommand)]
enum WorkflowCommand {
    /// Print the app's instances, the newest first.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        search: Search,
        /// Maximum number of instances [default: 100].
        #[arg(long, value_name = "COUNT")]
        limit: Option<u32>,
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
    /// Print one instance with its input and output, and what it waits for.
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
    #[command(alias = "run")]
    Start {
        /// The workflow.
        name: String,
        /// The input: JSON, `@file` or `-`.
        #[arg(long, short = 'x', value_name = "JSON")]
        input: Option<String>,
        /// The id of the instance [default: generated].
        #[arg(long, short = 'i', alias = "instance-id", value_name = "ID")]
        id: Option<String>,
        /// A tag by which `list` finds it.
        #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = tag)]
        tags: Vec<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Send an event to an instance.
    #[command(alias = "raise-event")]
    Raise {
        /// The instance; or INSTANCE/EVENT in one word.
        id: String,
        /// The event name that the workflow waits for.
        event: Option<String>,
        /// The event's data: JSON, `@file` or `-`.
        #[arg(long, short = 'x', alias = "input", value_name = "JSON")]
        data: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Suspend an instance.
    Suspend {
        /// The instance.
        id: String,
        /// Also its child workflows.
        #[arg(long)]
        recursive: bool,
        /// Accepted for Dapr's CLI, and not kept.
        #[arg(long = "reason", short = 'r', hide = true)]
        _reason: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Resume a suspended instance.
    Resume {
        /// The instance.
        id: String,
        /// Also its child workflows.
        #[arg(long)]
        recursive: bool,
        /// Accepted for Dapr's CLI, and not kept.
        #[arg(long = "reason", short = 'r', hide = true)]
        _reason: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Terminate an instance and its child workflows.
    Terminate {
        /// The instance.
        id: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Start a copy of a finished instance that continues from one of its activities, timers or child workflows.
    #[command(mut_arg("app_id", without_from_alias))]
    Rerun {
        /// The instance.
        id: String,
        /// The number of the activity, timer or workflow, as `history` prints it.
        #[arg(long, short = 'e', alias = "event-id", value_name = "NUMBER")]
        from: Option<u32>,
        /// The id of the copy [default: generated].
        #[arg(long, alias = "new-instance-id", value_name = "ID")]
        new_id: Option<String>,
        /// Replacement input for that step: JSON, `@file` or `-`.
        #[arg(long, short = 'x', value_name = "JSON")]
        input: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    Purge(purge::PurgeArgs),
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

fn path(id: &str, action: &str) -> String {
    format!("/v1.0/workflows/dapr/{}{action}", segment(id))
}

pub(super) async fn run(args: WorkflowArgs, context: Context) -> Outcome {
    match args.subcommand {
        WorkflowCommand::List { search, limit, client_args } => {
            let client = client_args.runtime.client(&context)?;
            // Dapr's CLI lists all, and its scripts rely on that.
            let limit =
                limit.unwrap_or(if context.name == ProgramName::Dapr { u32::MAX } else { 100 });
            list(&client, &search, limit as usize, client_args.output.format()).await?;
        }
        WorkflowCommand::Export { search, runtime } => {
            export(&runtime.client(&context)?, &search).await?
        }
        WorkflowCommand::Show { id, client_args } => {
            let client = client_args.runtime.client(&context)?;
            let reply = client
                .request_json(Method::GET, &path(&id, "?waits=true"), "", &format!("workflow {id}"))
                .await?;
            output::detail(client_args.output.format(), "instanceID", &reply);
        }
        WorkflowCommand::History { id, client_args } => {
            let uri = path(&id, "/history").replacen("/v1.0/", "/v1.0-alpha1/", 1);
            let client = client_args.runtime.client(&context)?;
            let reply =
                client.request_json(Method::GET, &uri, "", &format!("workflow {id}")).await?;
            output::rows(client_args.output.format(), &EVENTS, output::items(&reply["events"]));
        }
        WorkflowCommand::Start { name, input, id, tags, client_args } => {
            let id = id.unwrap_or_default();
            let given = input.as_deref().map(data).transpose()?.unwrap_or_default();
            let client = client_args.runtime.client(&context)?;
            let uri = path(&name, &format!("/start?instanceID={}{}", segment(&id), tags.concat()));
            let reply =
                client.request_json(Method::POST, &uri, given, &format!("workflow {name}")).await?;
            print_started(client_args.output.format(), &reply);
        }
        WorkflowCommand::Rerun { id, from, new_id, input, client_args } => {
            let from = from.or((context.name == ProgramName::Dapr).then_some(0));
            let from =
                from.ok_or_else(|| usage("--from NUMBER is missing: the step to begin with"))?;
            let body = rerun_body(from, new_id, input.as_deref())?;
            let uri = path(&id, "/rerun").replacen("/v1.0/", "/v1.0-alpha1/", 1);
            let (client, what) = (client_args.runtime.client(&context)?, format!("workflow {id}"));
            let reply = client.request_json(Method::POST, &uri, body, &what).await?;
            print_started(client_args.output.format(), &reply);
        }
        WorkflowCommand::Raise { id, event, data: given, client_args } => {
            let (id, event) = instance_and_event(id, event)?;
            let given = given.as_deref().map(data).transpose()?.unwrap_or_default();
            let client = client_args.runtime.client(&context)?;
            let uri = path(&id, &format!("/raiseEvent/{}", segment(&event)));
            client.request_json(Method::POST, &uri, given, &format!("workflow {id}")).await?;
            done(client_args.output.format(), &id, &format!("{event} was sent to {id}"));
        }
        WorkflowCommand::Suspend { id, recursive, client_args, .. } => {
            control(&client_args, &context, &id, &format!("pause?recursive={recursive}"), "pauses")
                .await?
        }
        WorkflowCommand::Resume { id, recursive, client_args, .. } => {
            let action = format!("resume?recursive={recursive}");
            control(&client_args, &context, &id, &action, "goes on").await?;
        }
        WorkflowCommand::Terminate { id, client_args } => {
            control(&client_args, &context, &id, "terminate", "has ended").await?;
        }
        WorkflowCommand::Purge(args) => return purge::run(args, &context).await,
    }
    Ok(ExitCode::SUCCESS)
}

fn usage(what: &str) -> Failure {
    Failure::new("OUTR-0001", Exit::Usage, what)
}

/// The two words of `raise`, which Dapr's CLI writes as one with a slash.
fn instance_and_event(id: String, event: Option<String>) -> Result<(String, String), Failure> {
    match (event, id.split_once('/')) {
        (Some(event), _) => Ok((id, event)),
        (None, Some((id, event))) => Ok((id.to_owned(), event.to_owned())),
        (None, None) => Err(usage("the name of the event is missing after the instance")),
    }
}

/// The request to rerun from the event `from`. Input that is not JSON is sent as a string.
fn rerun_body(from: u32, id: Option<String>, input: Option<&str>) -> Result<String, Failure> {
    let head = format!(r#""event":{from},"instanceID":{}"#, Value::from(id.unwrap_or_default()));
    let Some(input) = input.map(data).transpose()? else { return Ok(format!("{{{head}}}")) };
    // JSON stays text, so that long numbers keep their digits.
    let input = match serde_json::from_slice::<&serde_json::value::RawValue>(&input) {
        Ok(raw) => raw.get().to_owned(),
        Err(_) => Value::from(String::from_utf8_lossy(&input)).to_string(),
    };
    Ok(format!(r#"{{{head},"input":{input}}}"#))
}

async fn list(
    client: &Client,
    search: &Search,
    limit: usize,
    format: OutputFormat,
) -> Result<(), Failure> {
    let (mut found, mut after) = (Vec::new(), Some(String::new()));
    while after.is_some() && found.len() < limit {
        found.extend(search.page(client, ("newest", &mut after), limit - found.len()).await?);
    }
    output::rows(format, &INSTANCES, &found);
    if after.is_some() {
        output::note("There are more instances: raise --limit, or select some, as with --status.");
    }
    Ok(())
}

async fn export(client: &Client, search: &Search) -> Result<(), Failure> {
    let mut after = Some(String::new());
    while after.is_some() {
        for listed in search.page(client, ("id", &mut after), 100).await? {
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

async fn control(
    client_args: &ClientArgs,
    context: &Context,
    id: &str,
    action: &str,
    message: &str,
) -> Result<(), Failure> {
    let client: Client = client_args.runtime.client(context)?;
    let uri = path(id, &format!("/{action}"));
    client.request_json(Method::POST, &uri, "", &format!("workflow {id}")).await?;
    done(client_args.output.format(), id, &format!("{id} {message}"));
    Ok(())
}

fn print_started(format: OutputFormat, reply: &Value) {
    let line = output::cell(&reply["instanceID"]);
    output::done(format, &line, "instanceID", reply);
}

fn done(format: OutputFormat, id: &str, message: &str) {
    output::done(format, message, "instanceID", &json!({ "instanceID": id }));
}

#[cfg(test)]
#[test]
fn the_input_of_a_rerun_is_sent_as_written() {
    let long = "[1234567890123456789, 1234567890123456789012345]";
    for (given, sent) in [(long, long), ("a \"b\"", r#""a \"b\"""#)] {
        let body = rerun_body(3, Some("copy".to_owned()), Some(given)).unwrap();
        assert_eq!(body, format!(r#"{{"event":3,"instanceID":"copy","input":{sent}}}"#));
    }
}
