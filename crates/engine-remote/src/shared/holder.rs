//! The holder's role: this process runs the engine and serves the others.

use super::failover::Task;
use crate::{server::Server, socket_path::SocketPath};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::KeySpace;
use std::{
    convert::Infallible,
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::net::UnixListener;

/// An engine that an opener has opened.
pub struct Opened {
    /// The engine.
    pub engine: Arc<dyn KeySpace>,
    /// Resolves with the reason when the engine has failed permanently; never otherwise.
    pub failure: BoxFuture<'static, String>,
    /// Closes the engine and releases the folder.
    pub close: Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>,
}

impl fmt::Debug for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Opened")
    }
}

/// Grace period for the requests in progress after the engine has failed.
const FAILED_GRACE: Duration = Duration::from_secs(1);

impl Task {
    /// Serves until this process leaves or its engine fails; then releases the folder.
    pub(super) async fn hold(self, opened: Opened, listener: Option<UnixListener>) {
        let Opened { engine, failure, close } = opened;
        let departures = self.follower.departures.clone();
        let server = Server::with_departures(engine, self.world.clone(), departures);
        let mut closing = self.closing.clone();
        let grace = tokio::select! {
            biased;
            grace = closing.wait_for(Option::is_some) => {
                grace.ok().and_then(|grace| *grace).unwrap_or(FAILED_GRACE)
            }
            why = failure => {
                tracing::error!(reason = why, "the engine has failed; the data folder is released");
                self.follower.fail(why);
                FAILED_GRACE
            }
            never = self.serve(&server, listener) => match never {},
        };
        if !server.drain(grace).await {
            tracing::warn!(
                "requests of other processes are left unanswered; they retry with the next holder"
            );
        }
        self.socket.remove();
        close().await;
        // Last, so that a process that sees its connection end finds the folder free.
        drop(server);
    }

    /// Accepts other processes, and listens again when the socket was removed.
    async fn serve(&self, server: &Server, mut listener: Option<UnixListener>) -> Infallible {
        let sockets = [&self.socket];
        loop {
            let accepting = async {
                match &listener {
                    Some(listener) => server.accept(listener).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = accepting => {}
                () = SocketPath::removed(&sockets, &*self.world) => {}
            }
            match self.listen() {
                Some(again) => listener = Some(again),
                None => SocketPath::pause(&*self.world).await,
            }
        }
    }

    /// A listener, if the folder allows one. Without one, this process does not share the folder.
    pub(super) fn listen(&self) -> Option<UnixListener> {
        let warn_once = |error: &std::io::Error| {
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                tracing::warn!(%error, "other processes cannot share the data folder");
            }
        };
        self.socket.listen().inspect_err(warn_once).ok()
    }
}
