//! Transactions with the timeout that all of this crate have.

use crate::error::WorkflowError;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Committed, Space, StoreFault, TransactError, Tx};
use std::time::Duration;

/// How long a commit is retried on conflicts.
pub(crate) const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Runs `body` until it commits, refuses or times out.
pub(crate) async fn transact<T, E, F, Fut>(space: &Space, body: F) -> Result<(T, Committed), E>
where
    E: From<StoreFault>,
    F: FnMut(Tx) -> Fut,
    Fut: Future<Output = Result<T, TransactError<E>>>,
{
    let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
    space.transact(deadline, body).await.map_err(TransactError::into_error)
}

/// The same for an operation of a client, which needs only the result of `body`.
pub(crate) async fn commit<T, F, Fut>(space: &Space, body: F) -> Result<T, WorkflowError>
where
    F: FnMut(Tx) -> Fut,
    Fut: Future<Output = Result<T, TransactError<WorkflowError>>>,
{
    Ok(transact(space, body).await?.0)
}
