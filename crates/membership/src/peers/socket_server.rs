//! What other processes can ask at the socket of this one: calls to its apps, and the protocols that a connection is upgraded to.

use super::{
    forwarding,
    process::ThisProcess,
    relay_drain,
    routes::Routes,
    subscriptions::{EVENTS, RESUMABLE_EVENTS, Subscriptions},
};
use crate::{guests, remote::DRAIN_PROTOCOL};
use http::StatusCode;
use outrigger_engine_remote::Shared;
use outrigger_events::Connection;
use outrigger_kernel::BoxFuture;
use outrigger_server::{Listener, Upgrade, Upgrades, serve_peers};
use std::sync::Arc;
use tokio::{
    net::{UnixListener, UnixStream},
    sync::Semaphore,
};
use tokio_util::sync::CancellationToken;

/// Maximum number of upgraded connections: more than a machine can have processes and subscriptions.
const UPGRADED_MAX: usize = 4_096;

/// Serves the socket that this process has in the data folder.
pub(super) struct SocketServer {
    pub(super) process: ThisProcess,
    pub(super) routes: Arc<Routes>,
    pub(super) engine: Arc<Shared>,
    pub(super) subscriptions: Subscriptions,
    pub(super) drains: relay_drain::Requests,
    /// Ends the upgraded connections.
    pub(super) stop: CancellationToken,
}

impl SocketServer {
    /// Serves `listener` until `closed`.
    pub(super) async fn serve(self: Arc<Self>, listener: UnixListener, closed: CancellationToken) {
        let serve_turn = |listener, turn| {
            if !self.process.has_apps() {
                return None;
            }
            let server = Arc::clone(&self);
            let find = move |protocol: &str| server.handler(protocol);
            Some(serve(&self.process, find, listener, turn, self.stop.clone()))
        };
        relay_drain::serve_in_turns(listener, serve_turn, &self.drains, closed).await;
    }

    /// Adds the protocols that only another host asks for.
    fn handler(self: &Arc<Self>, protocol: &str) -> Option<Upgrade> {
        let server = Arc::clone(self);
        match protocol {
            RESUMABLE_EVENTS => {
                Some(Box::new(|stream| Box::pin(server.serve_member_of_host(stream))))
            }
            DRAIN_PROTOCOL => Some(Box::new(|stream| Box::pin(server.drain(stream)))),
            _ => handler(&self.process, protocol),
        }
    }

    /// Like [`serve_member`], for a process whose connection may be replaced by another.
    async fn serve_member_of_host(self: Arc<Self>, stream: UnixStream) {
        let served =
            self.subscriptions.accept(stream, |stream| serve_member(self.process.clone(), stream));
        if let Err(error) = served.await {
            tracing::debug!(%error, "a subscriber of another host was not served");
        }
    }

    /// Serves a host of the store that is about to stop.
    async fn drain(self: Arc<Self>, stream: UnixStream) {
        if let Some(store) = self.routes.remote() {
            store.move_to_another_host(&self.engine).await;
        }
        self.drains.add(stream);
    }
}

/// Serves commands on `listener` until `stop`, for a `process` that has no socket in a data folder.
pub fn serve_commands(
    process: ThisProcess,
    listener: UnixListener,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let served = process.clone();
    serve(&process, move |protocol| handler(&served, protocol), listener, stop.clone(), stop)
}

/// The handler of a protocol that needs no data folder.
fn handler(process: &ThisProcess, protocol: &str) -> Option<Upgrade> {
    let process = process.clone();
    match protocol {
        EVENTS => Some(Box::new(|stream| serve_member(process, stream))),
        forwarding::PROTOCOL => Some(Box::new(|stream| forwarding::serve(process.apps, stream))),
        guests::PROTOCOL => {
            Some(Box::new(|stream| Box::pin(guests::serve(process.relay(), process.world, stream))))
        }
        _ => (process.protocols)(protocol),
    }
}

/// Serves calls on `listener` until `closed`. Upgraded connections go to the handlers that `find` returns, and continue until `stop`.
fn serve(
    process: &ThisProcess,
    find: impl Fn(&str) -> Option<Upgrade> + Send + Sync + 'static,
    listener: UnixListener,
    closed: CancellationToken,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let permits = Arc::new(Semaphore::new(UPGRADED_MAX));
    let own_user = nix::unistd::geteuid().as_raw();
    let upgrades: Upgrades = Arc::new(move |protocol| {
        let handle = find(protocol).ok_or(StatusCode::NOT_FOUND)?;
        let permit = Arc::clone(&permits).try_acquire_owned();
        let permit = permit.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
        let stop = stop.clone();
        Ok(Box::new(move |stream: UnixStream| {
            Box::pin(async move {
                let _permit = permit;
                if !stream.peer_cred().is_ok_and(|peer| peer.uid() == own_user) {
                    return tracing::warn!("a process of another user was rejected");
                }
                tokio::select! {
                    () = handle(stream) => {}
                    () = stop.cancelled() => {}
                }
            })
        }))
    });
    let world = Arc::clone(&process.world);
    serve_peers(process.relay(), upgrades, world, Listener::Unix(listener), closed, process.grace)
}

/// Serves a process that wants events of a group that this one dispatches to.
fn serve_member(process: ThisProcess, stream: impl Connection) -> BoxFuture<'static, ()> {
    let ThisProcess { apps, world, .. } = process;
    let find = move |name: &str| apps.upgrade()?.shared_broker(name);
    Box::pin(outrigger_events::serve_member(Box::new(stream), world, find))
}
