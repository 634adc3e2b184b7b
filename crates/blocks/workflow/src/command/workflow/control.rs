//! The arguments of `outrigger workflow raise`, `suspend`, `resume` and `terminate`. One instance gets a request of its own, and more a batch.

use super::{
    control, instance_and_event, look_up,
    many::{Many, Options},
    raise, suspend_query, usage,
};
use crate::{
    api::{
        event_data,
        http::{PauseWorkflow, ResumeWorkflow, TerminateWorkflow},
    },
    batch::Verb,
};
use outrigger_command::{
    Context, Outcome, output,
    target::{ClientArgs, data},
};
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
            control::<PauseWorkflow>(&client_args, context, id, &query, "pauses").await?;
        } else {
            let found = look_up(&client_args, context, id).await;
            // Its children may be suspended all the same.
            if !recursive && found.is_some_and(|it| it.runtime_status == "STALLED") {
                let what = format!("{id} is stalled, not suspended, so resume has no effect on it");
                let id = output::shell_value(id);
                return Err(usage(&what).help(format!(
                    "if an error has paused it, use `outrigger workflow retry {id}`; `outrigger workflow show {id}` has the reason"
                )));
            }
            control::<ResumeWorkflow>(&client_args, context, id, &query, "goes on").await?;
        }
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
        control::<TerminateWorkflow>(&client_args, context, id, &query, "has ended").await?;
        Ok(ExitCode::SUCCESS)
    }
}
