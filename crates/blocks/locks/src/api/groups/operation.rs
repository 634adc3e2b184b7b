//! Runs a group operation on a lock store, with metrics, and maps its errors to API errors.

use crate::api::{LockStore, codes};
use http::StatusCode;
use outrigger_coordination::GroupError;
use outrigger_server::errors::{Fault, malformed};
use tonic::Code;

/// Runs a group operation, records its metrics and maps its error.
pub(super) async fn run<T>(
    store: &LockStore<'_>,
    operation: &'static str,
    work: impl Future<Output = Result<T, GroupError>>,
) -> Result<T, Fault> {
    store.counted(operation, work).await.map_err(|error| {
        let fault = |entry| store.fault(entry, &error);
        match error {
            GroupError::Name(_)
            | GroupError::Member(_)
            | GroupError::Slots(_)
            | GroupError::Capacity(_)
            | GroupError::Lifetime(_)
            | GroupError::Drain(_)
            | GroupError::Running(_) => malformed(&error.to_string()),
            GroupError::Replaced(_) => fault(&codes::GROUP_REPLACED),
            GroupError::SessionGone => fault(&codes::GROUP_SESSION),
            GroupError::NotFound(_) => fault(&codes::GROUP_NOT_FOUND),
            GroupError::TooManySlots => fault(&codes::GROUP_SLOTS),
            GroupError::Full | GroupError::Merging => fault(&codes::GROUP)
                .status(StatusCode::SERVICE_UNAVAILABLE, Code::ResourceExhausted),
            GroupError::Store(ref failure) => fault(&codes::GROUP).of_store(failure),
        }
    })
}
