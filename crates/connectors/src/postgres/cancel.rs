//! Cancels statements at the server. Closing the connection is not enough: a statement that waits for a lock goes on, and
//! commits when it gets it.

use super::{cancel_request, client::PostgresClient};
use deadpool_postgres::Object;
use outrigger_kernel::{Deadline, within};
use std::time::Duration;
use tokio::sync::watch;
use tokio_postgres::CancelToken;
use tokio_util::sync::CancellationToken;

/// How long the end of a cancelled statement is awaited.
const CANCEL_WITHIN: Duration = Duration::from_secs(2);
/// How long a request to cancel may take: longer than PgBouncer's default `cancel_wait_timeout`.
const REQUEST_WITHIN: Duration = Duration::from_secs(12);
/// A request to cancel is repeated, since the server ignores one that arrives between two statements.
const CANCEL_INTERVAL: Duration = Duration::from_millis(200);

/// Counts the abandoned writes that are being cancelled.
#[derive(Default)]
pub(super) struct Abandoned(watch::Sender<usize>);

/// One of them.
pub(super) struct AbandonedWrite(watch::Sender<usize>);

impl Abandoned {
    pub(super) fn add(&self) -> AbandonedWrite {
        self.0.send_modify(|count| *count += 1);
        AbandonedWrite(self.0.clone())
    }

    /// Waits until there is none, so that none overwrites what comes next.
    pub(super) async fn ended(&self) {
        if *self.0.borrow() > 0 {
            drop(self.0.subscribe().wait_for(|count| *count == 0).await);
        }
    }
}

impl Drop for AbandonedWrite {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl PostgresClient {
    /// Cancels what runs on the connection of `token` until `work` ends; `None` if it does not end in time. The connection
    /// must be closed afterwards, since a request to cancel may still be on its way.
    pub(super) async fn cancel<T>(
        &self,
        token: &CancelToken,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let ended = CancellationToken::new();
        // The token does not tell which server it is for. The others do not know its key, and ignore it.
        for server in cancel_request::servers(&self.target().config) {
            let client = self.clone();
            let token = token.clone();
            let ended = ended.clone();
            // A task, since a request outlives the statement: PgBouncer 1.18 exits if its connection closes early.
            let requests = async move {
                let world = &*client.context().world;
                while !ended.is_cancelled() {
                    let request = cancel_request::send(&token, &server, &client.target().tls);
                    let due = Deadline::after(world, REQUEST_WITHIN);
                    if within(world, due, Box::pin(request)).await.is_err() {
                        tracing::debug!("a request to cancel has timed out");
                    }
                    ended.run_until_cancelled(world.sleep(CANCEL_INTERVAL)).await;
                }
            };
            drop(self.context().world.spawn("PostgreSQL request to cancel", Box::pin(requests)));
        }
        let world = &*self.context().world;
        let _ending = ended.drop_guard();
        let ended = within(world, Deadline::after(world, CANCEL_WITHIN), work).await;
        // The server is silent, so each other connection to it would time out as well.
        ended.inspect_err(|_| self.close_unused()).ok()
    }

    /// Cancels the statements that nobody waits for any more, and closes their connection.
    pub(super) fn abandon(&self, object: Object, write: Option<AbandonedWrite>) {
        let client = self.clone();
        let cancelling = async move {
            // Its answer follows those of all earlier statements.
            let last = object.batch_execute("");
            if client.cancel(&object.cancel_token(), last).await.is_none() && write.is_some() {
                let origin = client.context().origin();
                tracing::warn!("a statement could not be cancelled, and may still commit {origin}");
            }
            drop((Object::take(object), write));
        };
        drop(self.context().world.spawn("PostgreSQL cancellation", Box::pin(cancelling)));
    }
}
