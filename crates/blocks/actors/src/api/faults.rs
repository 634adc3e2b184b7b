//! The failures that the operations and the callbacks have in common.

use crate::{ActorError, Cause};
use outrigger_keyspace::StoreFault;
use outrigger_server::{
    Host,
    errors::{Entry, Fault},
};

pub(super) fn result_too_large(host: &Host) -> ActorError {
    let limit = host.settings.max_body_bytes;
    Cause::Failed
        .because(format!("the result of the actor has over {limit} bytes; raise --max-body-size"))
}

pub(super) fn of_store(entry: &'static Entry, what: &str, fault: &StoreFault) -> Fault {
    Fault::new(entry, format!("error {what}: {fault}")).of_store(fault)
}
