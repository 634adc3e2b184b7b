//! How all subcommands of `outrigger workflow` name an instance, read tags and JSON, and report what they have done.

use crate::api::{
    http::GetWorkflow,
    messages::{StartedWorkflow, WorkflowStatus},
    parameters::Tags,
};
use outrigger_command::{
    Context,
    failure::{Exit, Failure},
    output::{self, OutputFormat},
    target::ClientArgs,
};
use outrigger_server::http::Operation;
use serde_json::{
    json,
    value::{RawValue, to_raw_value},
};

/// The component in the paths of the API.
pub(super) const COMPONENT: &str = "dapr";

/// Parses `NAME=VALUE`.
pub(super) fn tag(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Of tags with the same name, the first counts.
pub(super) fn by_name(tags: &[(String, String)]) -> Tags {
    Tags(tags.iter().rev().cloned().collect())
}

pub(super) fn usage(what: &str) -> Failure {
    Failure::new("OUTR-0001", Exit::Usage, what)
}

/// `given` as it is written, so that long numbers keep their digits; as a string if it is not JSON.
pub(super) fn as_json(given: &[u8]) -> Option<Box<RawValue>> {
    serde_json::from_slice(given).or_else(|_| to_raw_value(&String::from_utf8_lossy(given))).ok()
}

/// Names an instance or a workflow in a failure.
pub(super) fn what(name: &str) -> String {
    format!("workflow {name}")
}

/// The instance, for a better message. `None` if it cannot be read, which is for the request that follows to report.
pub(super) async fn look_up(
    client_args: &ClientArgs,
    context: &Context,
    id: &str,
) -> Option<WorkflowStatus> {
    let client = client_args.runtime.client(context).ok()?;
    GetWorkflow::call(&client, [COMPONENT, id]).send(&what(id)).await.ok()
}

pub(super) fn print_started(format: OutputFormat, started: &StartedWorkflow) {
    done(format, &started.id, &started.id);
}

pub(super) fn done(format: OutputFormat, id: &str, message: &str) {
    output::done(format, message, "instanceID", &json!({ "instanceID": id }));
}

/// Who runs the command.
pub(super) fn operator(context: &Context) -> Option<String> {
    let user = context.environment.get("SUDO_USER").or(context.environment.get("USER"))?;
    Some(format!("user {user}"))
}
