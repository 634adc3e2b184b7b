//! Cancels statements at the server. Closing the connection is not enough: a statement that waits for a lock goes on, and
//! commits when it gets it.

use super::{abandoned::AbandonedWrite, cancel_request, connections::Connections};
use deadpool_postgres::Object;
use outrigger_kernel::{Deadline, within};
use std::{sync::Arc, time::Duration};
use tokio_postgres::CancelToken;
use tokio_util::sync::CancellationToken;

/// How long the end of a cancelled statement is awaited.
const CANCEL_WITHIN: Duration = Duration::from_secs(2);
/// How long a request to cancel may take: longer than PgBouncer's default `cancel_wait_timeout`.
const REQUEST_WITHIN: Duration = Duration::from_secs(12);
/// A request to cancel is repeated, since the server ignores one that arrives between two statements.
const CANCEL_INTERVAL: Duration = Duration::from_millis(200);

/// Cancels what runs on the connection of `token` until `work` ends; `None` if it does not end in time. The connection
/// must be closed afterwards, since a request to cancel may still be on its way.
pub(super) async fn cancel<T>(
    connections: &Arc<Connections>,
    token: &CancelToken,
    work: impl Future<Output = T>,
) -> Option<T> {
    let world = &*connections.context.world;
    let ended = CancellationToken::new();
    // The token does not tell which server it is for. The others do not know its key, and ignore it.
    for server in cancel_request::servers(&connections.target.config) {
        let connections = Arc::clone(connections);
        let token = token.clone();
        let ended = ended.clone();

        // A task, since a request outlives the statement: PgBouncer 1.18 exits if its connection closes early.
        let requests = async move {
            let world = &*connections.context.world;
            while !ended.is_cancelled() {
                let request = cancel_request::send(&token, &server, &connections.target.tls);
                let due = Deadline::after(world, REQUEST_WITHIN);
                if within(world, due, Box::pin(request)).await.is_err() {
                    tracing::debug!("a request to cancel has timed out");
                }
                ended.run_until_cancelled(world.sleep(CANCEL_INTERVAL)).await;
            }
        };
        drop(world.spawn("PostgreSQL request to cancel", Box::pin(requests)));
    }

    let _ending = ended.drop_guard();
    let ended = within(world, Deadline::after(world, CANCEL_WITHIN), work).await;
    // The server is silent, so each other connection to it would time out as well.
    ended.inspect_err(|_| connections.close_unused()).ok()
}

/// Cancels the statements that nobody waits for any more, and closes their connection.
pub(super) fn abandon(
    connections: &Arc<Connections>,
    object: Object,
    write: Option<AbandonedWrite>,
) {
    let world = &connections.context.world;
    let connections = Arc::clone(connections);
    let cancelling = async move {
        // Its answer follows those of all earlier statements.
        let last = object.batch_execute("");
        if cancel(&connections, &object.cancel_token(), last).await.is_none() && write.is_some() {
            let origin = connections.context.origin();
            tracing::warn!("a statement could not be cancelled, and may still commit {origin}");
        }
        drop((Object::take(object), write));
    };
    drop(world.spawn("PostgreSQL cancellation", Box::pin(cancelling)));
}
