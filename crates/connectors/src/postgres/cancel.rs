//! Cancels statements at the server. Closing the connection is not enough: a statement that waits for a lock goes on, and
//! commits when it gets it.

use super::{cancel_request, client::PostgresClient};
use deadpool_postgres::Object;
use futures_util::future::join_all;
use outrigger_kernel::{Deadline, within};
use std::time::Duration;
use tokio::sync::watch;
use tokio_postgres::CancelToken;
use tokio_postgres_rustls::MakeRustlsConnect;

/// How long the end of a cancelled statement is awaited.
const CANCEL_WITHIN: Duration = Duration::from_secs(2);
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
        let world = &*self.context().world;
        let target = self.target();
        // The token does not tell which server it is for. The others do not know its key, and ignore it.
        let patient = cancel_request::servers(&target.config).map(|server| async move {
            loop {
                cancel_request::send(token, &server, &target.tls).await;
                world.sleep(CANCEL_INTERVAL).await;
            }
        });
        // The driver knows the address, also when the server's name has come to stand for another.
        let direct = async {
            loop {
                world.sleep(CANCEL_INTERVAL * 2).await;
                let tls = MakeRustlsConnect::new(target.tls.clone());
                if let Err(error) = token.cancel_query(tls).await {
                    tracing::debug!(%error, "a statement could not be cancelled");
                }
            }
        };
        let requests = Box::pin(async { tokio::join!(join_all(patient), direct).1 });
        let ending = async {
            tokio::select! {
                biased;
                outcome = work => outcome,
                never = requests => never,
            }
        };
        within(world, Deadline::after(world, CANCEL_WITHIN), ending).await.ok()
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
