//! Lock operations shared by HTTP and gRPC: acquire, release, and mapping of lock errors to API errors.

use crate::{
    errors::{Entry, Fault, catalogue, malformed},
    locks::LockStore,
};
use http::StatusCode;
use outrigger_coordination::{Held, LockError, LockRequest, Released};
use outrigger_kernel::Deadline;
use std::time::Duration;
use tonic::Code;

/// Acquires a lock, waiting in its queue until `until` if that is given; `None` if it was not acquired.
pub(super) async fn take(
    store: &LockStore<'_>,
    ask: LockRequest,
    until: Option<Deadline>,
    deadline: Deadline,
) -> Result<Option<Held>, Fault> {
    let locks = &store.component.locks;
    let taking = async {
        match until {
            None => locks.try_acquire(&ask, deadline).await,
            Some(until) => in_time(locks.acquire(&ask, until.earliest(deadline)).await),
        }
    };
    on(store, "try_lock", &catalogue::LOCK_TAKE, Box::pin(taking)).await
}

/// Releases a lock.
pub(super) async fn release(
    store: &LockStore<'_>,
    (resource, owner): (&str, &str),
    token: Option<u64>,
    deadline: Deadline,
) -> Result<Released, Fault> {
    let resource = store.physical(resource)?;
    let releasing = store.component.locks.release((&resource, owner), token, deadline);
    on(store, "unlock", &catalogue::LOCK_RELEASE, Box::pin(releasing)).await
}

/// Maps a timeout to `None`.
pub(super) fn in_time<T>(answer: Result<T, LockError>) -> Result<Option<T>, LockError> {
    match answer {
        Err(LockError::TimedOut) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Runs a lock or barrier operation, records its metrics and maps its error.
pub(super) async fn on<T>(
    store: &LockStore<'_>,
    operation: &'static str,
    entry: &'static Entry,
    work: impl Future<Output = Result<T, LockError>>,
) -> Result<T, Fault> {
    store.counted(operation, work).await.map_err(|error| {
        let fault = |entry| store.fault(entry, &error);
        match error {
            LockError::Resource(_)
            | LockError::Owner(_)
            | LockError::Ttl(_)
            | LockError::Permits(_)
            | LockError::Parties(_) => malformed(&error.to_string()),
            LockError::Elsewhere(_) => fault(&catalogue::LOCK_NOT_SUPPORTED),
            LockError::SessionGone => fault(&catalogue::SESSION_GONE),
            LockError::Deadlock(_) => fault(&catalogue::LOCK_DEADLOCK),
            LockError::TooManyWaiting | LockError::TooManySharing => fault(entry)
                .status(StatusCode::SERVICE_UNAVAILABLE, Code::ResourceExhausted)
                .retry_after(Duration::from_secs(1)),
            LockError::TimedOut => {
                fault(entry).status(StatusCode::GATEWAY_TIMEOUT, Code::DeadlineExceeded)
            }
            LockError::Store(ref failure) => fault(entry).of_store(failure),
        }
    })
}
