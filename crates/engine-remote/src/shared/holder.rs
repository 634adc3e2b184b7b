//! The holder's role: this process runs the engine and serves the others.

use crate::{client::Follower, server::Server, socket_path::SocketPath};
use outrigger_kernel::{BoxFuture, World};
use outrigger_keyspace::KeySpace;
use std::{convert::Infallible, fmt, sync::Arc, time::Duration};
use tokio::{net::UnixListener, sync::watch};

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

pub(super) struct Holder {
    opened: Opened,
    acceptor: Acceptor,
}

impl Holder {
    /// Listens on `socket` at once. Connections wait until [`Self::hold`] accepts them.
    pub(super) fn listen(opened: Opened, socket: Arc<SocketPath>) -> Self {
        let mut acceptor = Acceptor { socket, listener: None, has_warned: false };
        acceptor.listener = acceptor.listen();
        Self { opened, acceptor }
    }

    /// Serves until this process leaves or its engine fails; then releases the folder.
    pub(super) async fn hold(
        self,
        follower: &Follower,
        mut closing: watch::Receiver<Option<Duration>>,
    ) {
        let Self { opened: Opened { engine, failure, close }, acceptor } = self;
        let socket = acceptor.socket.clone();
        let departures = follower.departures.clone();
        let server = Server::with_departures(engine, follower.world.clone(), departures);
        let grace = tokio::select! {
            biased;
            grace = closing.wait_for(Option::is_some) => {
                grace.ok().and_then(|grace| *grace).unwrap_or(FAILED_GRACE)
            }
            why = failure => {
                tracing::error!(reason = why, "the engine has failed; the data folder is released");
                follower.fail(why);
                FAILED_GRACE
            }
            never = acceptor.serve(&server, &*follower.world) => match never {},
        };

        if !server.drain(grace).await {
            tracing::warn!(
                "requests of other processes are left unanswered; they retry with the next holder"
            );
        }
        socket.remove();
        close().await;
        // Last, so that a process that sees its connection end finds the folder free.
        drop(server);
    }
}

/// The socket on which other processes reach the holder.
struct Acceptor {
    socket: Arc<SocketPath>,
    listener: Option<UnixListener>,
    /// Whether it was logged that others cannot share the folder.
    has_warned: bool,
}

impl Acceptor {
    /// A listener, if the folder allows one. Without one, this process does not share the folder.
    fn listen(&mut self) -> Option<UnixListener> {
        let listener = self.socket.listen();
        if let Err(error) = &listener
            && !self.has_warned
        {
            self.has_warned = true;
            tracing::warn!(%error, "other processes cannot share the data folder");
        }
        listener.ok()
    }

    /// Accepts other processes, and listens again when the socket was removed.
    async fn serve(mut self, server: &Server, world: &dyn World) -> Infallible {
        loop {
            let sockets = [&*self.socket];
            let accepting = async {
                match &self.listener {
                    Some(listener) => server.accept(listener).await,
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                () = accepting => {}
                () = SocketPath::removed(&sockets, world) => {}
            }
            match self.listen() {
                Some(listener) => self.listener = Some(listener),
                None => SocketPath::pause(world).await,
            }
        }
    }
}
