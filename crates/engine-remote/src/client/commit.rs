//! Idempotent commits over a connection that may break. Each has an id, so that it can be resent: the process that holds
//! the folder by then knows whether it was committed.

use super::{Follower, NoAnswer, Route};
use crate::{
    server,
    wire::{Answer, Commit, Request},
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{CommitError, CommitId, Committed, StoreFault, Transaction, sequencer};
use std::{sync::Arc, time::Duration};

/// How long a holder that says it cannot go on may take to leave.
const LEAVING_TIMEOUT: Duration = Duration::from_secs(2);

impl Follower {
    pub(crate) async fn commit(
        &self,
        mut transaction: Transaction,
    ) -> Result<Committed, CommitError> {
        // What is over a bound need not travel.
        let bytes = sequencer::size(&transaction)?;
        transaction.id.get_or_insert_with(|| CommitId::random(&*self.world));
        let transaction = Arc::new(transaction);
        let (until, known) = (self.timeout(), self.state.revision());
        let mut sent = false;
        loop {
            let commit = Commit { resent: sent.then_some(known), transaction: transaction.clone() };
            let connection = match self.route(until).await {
                Ok(Route::Remote(connection)) => connection,
                Ok(Route::Own(engine)) => return server::commit(&*engine, commit).await,
                Err(why) if sent => return Err(CommitError::Unknown(why)),
                Err(why) => return Err(CommitError::Unavailable(why)),
            };
            let request = |id| Request::Commit { id, commit };
            let error = match connection.call(bytes, Some(until), request).await {
                Ok(frame) => match Answer::take(&frame) {
                    Ok(Answer::Committed { committed, .. }) => {
                        self.state.saw(committed, self.world.mono());
                        return Ok(committed);
                    }
                    Ok(Answer::CommitFailed { error, .. }) => error,
                    _ => CommitError::Unknown(super::UNEXPECTED.to_owned()),
                },
                Err(NoAnswer::Unsent) => continue,
                Err(NoAnswer::Sent) => {
                    sent = true;
                    continue;
                }
                Err(NoAnswer::TimedOut) => {
                    return Err(CommitError::Unknown(super::SILENT.to_owned()));
                }
            };
            // Both are said by an engine that has stopped; the next one may take the commit, or have it.
            let is_leaving = matches!(error, CommitError::Unknown(_) | CommitError::Unavailable(_))
                && !StoreFault::from(error.clone()).lacks_majority();
            sent |= matches!(error, CommitError::Unknown(_));
            let may_repeat = is_leaving && !until.expired(self.world.mono());
            if !may_repeat || !self.is_replaced(&connection).await {
                return Err(match error {
                    // That says nothing about an earlier attempt.
                    CommitError::Unavailable(why) if sent => CommitError::Unknown(why),
                    error => error,
                });
            }
        }
    }

    /// Whether the holder at the other end is gone soon.
    async fn is_replaced(&self, connection: &Arc<super::Connection>) -> bool {
        let until = Deadline::after(&*self.world, LEAVING_TIMEOUT);
        let mut engine = self.engine();
        let elsewhere = engine.wait_for(|engine| match engine {
            super::Engine::At(Route::Remote(now)) => !Arc::ptr_eq(now, connection),
            _ => true,
        });
        matches!(within(&*self.world, until, elsewhere).await, Ok(Ok(_)))
    }
}
