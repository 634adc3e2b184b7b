//! Deletes a trigger's consumer group through the companion's service `Groups`.

use super::{
    channel::{CallFailure, Channel},
    companion::PROGRAM,
    connection::Link,
};
use outrigger_events::DeleteGroupError;
use outrigger_kernel::Deadline;
use outrigger_proto::components::v1::Topic;
use std::{sync::Arc, time::Duration};
use tonic::Code;

/// How long the request waits for the group's events to be discarded.
const DELETED_WITHIN: Duration = Duration::from_secs(20);

/// Deletes `group`'s subscription to `topic`, and its events. `link` is that of the app's own group.
pub(super) async fn delete(
    link: &Arc<Link>,
    topic: &str,
    group: &str,
) -> Result<(), DeleteGroupError> {
    let client_id = link.client_id().ok_or(DeleteGroupError::Unsupported)?;
    // Connecting with another app's client id would take its session. What the app itself wants is unknown while it is down.
    if !group.starts_with(&format!("{client_id}--")) {
        return Err(DeleteGroupError::Invalid(format!(
            "only the groups of triggers can be deleted, which begin with {client_id}--; for a subscription or a pull, add the topic to the setting discardTopics"
        )));
    }

    let of_group = link.for_group(group);
    let request = Topic { name: topic.to_owned(), ..Topic::default() };
    let call = async |channel: Channel| channel.unary::<_, ()>("Groups", "Delete", request).await;
    let result = of_group.call(Deadline::after(&**link.world(), DELETED_WITHIN), call).await;
    let Err(failure) = result else {
        link.release(group);
        return Ok(());
    };

    // The instance remembers what is deleted, and goes on discarding it while it is open.
    let unfinished = |error: DeleteGroupError| {
        link.keep_open(group);
        error
    };
    Err(match &failure {
        CallFailure::Refused(status) => match status.code() {
            Code::Aborted => unfinished(DeleteGroupError::Blocked(failure.to_string())),
            Code::InvalidArgument => DeleteGroupError::Invalid(failure.to_string()),
            Code::NotFound => {
                link.release(group);
                DeleteGroupError::NotFound
            }
            Code::FailedPrecondition => DeleteGroupError::InUse,
            Code::Unimplemented => {
                DeleteGroupError::Failed(format!("{PROGRAM} is older than the runtime; upgrade it"))
            }
            _ => DeleteGroupError::Failed(failure.to_string()),
        },
        CallFailure::NoResponse(_) => unfinished(DeleteGroupError::Failed(format!(
            "the deletion has not ended yet, so run the command again: {failure}"
        ))),
        CallFailure::Unreachable(_) => DeleteGroupError::Failed(failure.to_string()),
    })
}
