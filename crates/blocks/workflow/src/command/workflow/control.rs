//! `outrigger workflow raise`, `suspend`, `resume`, `cancel` and `terminate`. One instance gets a request of its own, and more a batch.

use super::{
    conventions::{COMPONENT, done, look_up, usage, what},
    many::{Many, Options},
};
use crate::{
    api::{
        event_data,
        functions::CancelWorkflow,
        http::{PauseWorkflow, RaiseEventWorkflow, ResumeWorkflow, TerminateWorkflow},
        parameters::SuspendQuery,
    },
    batch::Verb,
    functions::reserved::CANCEL,
};
use outrigger_command::{
    Context, Outcome,
    failure::Failure,
    output,
    target::{ClientArgs, data},
};
use outrigger_server::http::{Operation, answer::Empty};
use serde_json::value::RawValue;
use std::process::ExitCode;

/// Send an event to instances.
#[derive(Clone, Debug, clap::Args)]
#[command(override_usage = "outrigger workflow raise [OPTIONS] [ID]... <EVENT>")]
pub(super) struct RaiseArgs {
    /// The instances, and then the event name that the workflow waits for; or ID/EVENT in one word.
    #[arg(value_name = "ID... EVENT")]
    words: Vec<String>,
    /// The event's data: JSON, `@file` or `-`.
    #[arg(long, short = 'x', alias = "input", value_name = "JSON")]
    data: Option<String>,
    #[command(flatten)]
    many: Many,
    #[command(flatten)]
    client_args: ClientArgs,
}

// A doc comment here would be the help of both commands.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct SuspendArgs {
    /// The instances.
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Also their child workflows.
    #[arg(long)]
    recursive: bool,
    /// Accepted for Dapr's CLI, and not kept.
    #[arg(long = "reason", short = 'r', hide = true)]
    _reason: Option<String>,
    #[command(flatten)]
    many: Many,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Ask workflows of Outrigger's libraries to undo their work and to end.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CancelArgs {
    /// The instances.
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    many: Many,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Terminate instances and their child workflows.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct TerminateArgs {
    /// The instances.
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    many: Many,
    #[command(flatten)]
    client_args: ClientArgs,
}

impl RaiseArgs {
    pub(super) async fn run(self, context: &Context) -> Outcome {
        let Self { words: mut ids, data: given, many, client_args } = self;
        let mut event = ids.pop().ok_or_else(|| usage("the name of the event is missing"))?;
        if ids.is_empty() && !many.selects() {
            let id;
            (id, event) = instance_and_event(&event)?;
            ids.push(id);
        }

        let given = given.as_deref().map(data).transpose()?.unwrap_or_default();
        if let Some(id) = many.single(&ids) {
            raise(&client_args, context, [id, &event], given).await?;
            return Ok(ExitCode::SUCCESS);
        }
        let json = event_data(&given).map_err(|fault| usage(fault.message()))?;
        let json = json.map(RawValue::from_string).transpose();
        let mut options = Options::default();
        options.query.event = Some(event).into();
        options.body.data = json.map_err(|error| usage("the data is not JSON").why(error))?;
        many.run(Verb::Raise, ids, options, &client_args, context).await
    }
}

impl SuspendArgs {
    /// `verb` is `Suspend` or `Resume`.
    pub(super) async fn run(self, verb: Verb, context: &Context) -> Outcome {
        let Self { ids, recursive, many, client_args, .. } = self;
        let Some(id) = many.single(&ids) else {
            let mut options = Options::default();
            options.query.recursive = recursive.then_some(true).into();
            return many.run(verb, ids, options, &client_args, context).await;
        };

        let query = suspend_query(recursive);
        if verb == Verb::Suspend {
            apply::<PauseWorkflow>(&client_args, context, id, &query, "pauses").await?;
        } else {
            let found = look_up(&client_args, context, id).await;
            // Its children may be suspended all the same.
            if !recursive && found.is_some_and(|instance| instance.runtime_status == "STALLED") {
                let what = format!("{id} is stalled, not suspended, so resume has no effect on it");
                let id = output::shell_value(id);
                return Err(usage(&what).help(format!(
                    "if an error has paused it, use `outrigger workflow retry {id}`; `outrigger workflow show {id}` has the reason"
                )));
            }
            apply::<ResumeWorkflow>(&client_args, context, id, &query, "goes on").await?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl CancelArgs {
    pub(super) async fn run(self, context: &Context) -> Outcome {
        let Self { ids, many, client_args } = self;
        let Some(id) = many.single(&ids) else {
            let mut options = Options::default();
            options.query.event = Some(CANCEL.to_owned()).into();
            return many.run(Verb::Raise, ids, options, &client_args, context).await;
        };
        let query = Default::default();
        let found = look_up(&client_args, context, id).await;
        let is_suspended = found.is_some_and(|instance| instance.runtime_status == "SUSPENDED");
        let message = if is_suspended {
            "is suspended, and will be cancelled when you resume it"
        } else {
            "is being cancelled"
        };
        apply::<CancelWorkflow>(&client_args, context, id, &query, message).await?;
        Ok(ExitCode::SUCCESS)
    }
}

impl TerminateArgs {
    pub(super) async fn run(self, context: &Context) -> Outcome {
        let Self { ids, many, client_args } = self;
        let Some(id) = many.single(&ids) else {
            return many.run(Verb::Terminate, ids, Options::default(), &client_args, context).await;
        };
        let query = Default::default();
        apply::<TerminateWorkflow>(&client_args, context, id, &query, "has ended").await?;
        Ok(ExitCode::SUCCESS)
    }
}

async fn raise(
    client_args: &ClientArgs,
    context: &Context,
    [id, event]: [&str; 2],
    data: bytes::Bytes,
) -> Result<(), Failure> {
    let client = client_args.runtime.client(context)?;
    let too_late = ended(client_args, context, id, true).await;
    let call = RaiseEventWorkflow::call(&client, [COMPONENT, id, event]);
    call.content(data).send(&what(id)).await?;
    let message = too_late.unwrap_or_else(|| format!("{event} was sent to {id}"));
    done(client_args.output.format(), id, &message);
    Ok(())
}

/// The two words of `raise`, which Dapr's CLI writes as one with a slash.
fn instance_and_event(word: &str) -> Result<(String, String), Failure> {
    let missing = || usage("the name of the event is missing after the instance");
    let (id, event) = word.split_once('/').ok_or_else(missing)?;
    Ok((id.to_owned(), event.to_owned()))
}

fn suspend_query(recursive: bool) -> SuspendQuery {
    SuspendQuery { recursive: Some(recursive).into(), ..SuspendQuery::default() }
}

/// Applies the operation `O` to an instance, and says so with `message`.
async fn apply<'a, O>(
    client_args: &ClientArgs,
    context: &Context,
    id: &'a str,
    query: &O::Query,
    message: &str,
) -> Result<(), Failure>
where
    O: Operation<Path<&'a str> = [&'a str; 2], Answer = Empty<202>>,
{
    let client = client_args.runtime.client(context)?;
    let too_late = ended(client_args, context, id, false).await;
    O::call(&client, [COMPONENT, id]).query(query).send(&what(id)).await?;
    done(client_args.output.format(), id, &too_late.unwrap_or_else(|| format!("{id} {message}")));
    Ok(())
}

/// What to say in place of a success if the instance is known to have ended: the API then accepts a request and does nothing.
async fn ended(
    client_args: &ClientArgs,
    context: &Context,
    id: &str,
    is_event: bool,
) -> Option<String> {
    let found = look_up(client_args, context, id).await?;
    let status = found.runtime_status.to_lowercase();
    if is_event && status == "failed" && !found.is_saga {
        return Some(format!("{id} has failed, so the event is kept for its retry"));
    }
    ["completed", "failed", "terminated", "canceled"]
        .contains(&&*status)
        .then(|| format!("{id} has ended already ({status}), so this has no effect on it"))
}
