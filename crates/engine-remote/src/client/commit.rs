//! Idempotent commits over a connection that may break. Each has an id, so that it can be resent: the process that holds
//! the folder by then knows whether it was committed.

use super::{Follower, NoResponse, Route};
use crate::{
    server,
    wire::{Commit, Request, Response},
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{CommitError, CommitId, Committed, StoreFault, Transaction, sequencer};
use std::{sync::Arc, time::Duration};

/// How long to wait for a holder whose engine has stopped to be replaced.
const LEAVING_TIMEOUT: Duration = Duration::from_secs(2);

impl Follower {
    pub(crate) async fn commit(
        &self,
        mut transaction: Transaction,
    ) -> Result<Committed, CommitError> {
        // Reject an oversized transaction before sending it.
        let bytes = sequencer::size(&transaction)?;
        transaction.id.get_or_insert_with(|| CommitId::random(&*self.world));

        let transaction = Arc::new(transaction);
        let until = self.timeout();
        let known_revision = self.state.revision();
        let mut may_be_committed = false;
        loop {
            let commit = Commit {
                resent: may_be_committed.then_some(known_revision),
                transaction: transaction.clone(),
            };
            let connection = match self.route(until).await {
                Ok(Route::Remote(connection)) => connection,
                Ok(Route::Own(engine)) => return server::commit(&*engine, commit).await,
                Err(why) if may_be_committed => return Err(CommitError::Unknown(why.to_string())),
                Err(why) => return Err(CommitError::Unavailable(why.to_string())),
            };

            let request = |id| Request::Commit { id, commit };
            let error = match connection.call(bytes, Some(until), request).await {
                Ok(frame) => match Response::take(&frame) {
                    Ok(Response::Committed { committed, .. }) => {
                        self.state.observe_commit(committed, &*self.world);
                        return Ok(committed);
                    }
                    Ok(Response::CommitFailed { error, .. }) => error,
                    _ => CommitError::Unknown(super::UNEXPECTED_RESPONSE.to_owned()),
                },
                Err(NoResponse::Unsent) => continue,
                Err(NoResponse::Sent) => {
                    may_be_committed = true;
                    continue;
                }
                Err(NoResponse::TimedOut) => {
                    return Err(CommitError::Unknown(super::NO_RESPONSE.to_owned()));
                }
            };

            // A stopped engine returns either error; the next holder may accept the commit, or already have it.
            let is_leaving = matches!(error, CommitError::Unknown(_) | CommitError::Unavailable(_))
                && !error.is_throttled()
                && !StoreFault::from(error.clone()).lacks_majority();
            may_be_committed |= matches!(error, CommitError::Unknown(_));

            let may_retry = is_leaving && !until.expired(self.world.mono());
            if !may_retry || !self.is_replaced(&connection).await {
                return Err(match error {
                    // An earlier attempt may still have been committed.
                    CommitError::Unavailable(why) if may_be_committed => CommitError::Unknown(why),
                    error => error,
                });
            }
        }
    }

    /// Whether the holder behind `connection` is replaced within `LEAVING_TIMEOUT`.
    async fn is_replaced(&self, connection: &Arc<super::Connection>) -> bool {
        let until = Deadline::after(&*self.world, LEAVING_TIMEOUT);
        let mut engine = self.engine();
        let replaced = engine.wait_for(|engine| match engine {
            super::Engine::At(Route::Remote(current)) => !Arc::ptr_eq(current, connection),
            _ => true,
        });
        matches!(within(&*self.world, until, replaced).await, Ok(Ok(_)))
    }
}
