//! Before a host of the store stops, the calls that it relays end.
//!
//! It sees only bytes, so it asks each attached runtime, by a connection that stays open until that is done. The runtime moves to another
//! host if there is one. It then serves its socket with a new server, and lets the old server finish its calls.

use super::serve_http;
use crate::Node;
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::BoxFuture;
use std::{
    io,
    os::fd::AsFd,
    sync::{Arc, Weak},
};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::{Mutex, mpsc},
};
use tokio_util::sync::CancellationToken;

/// The upgrade protocol of that connection. It carries nothing.
pub(super) const PROTOCOL: &str = "outrigger-drain-1";
/// Above the number of nodes.
const WAITING_MAX: usize = 16;

/// The connections of the hosts that wait.
pub(super) struct Requests {
    sender: mpsc::Sender<UnixStream>,
    receiver: Mutex<mpsc::Receiver<UnixStream>>,
}

impl Default for Requests {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

/// Handles the request that `stream` is.
pub(super) fn serve(node: Weak<Node>, stream: UnixStream) -> BoxFuture<'static, ()> {
    let peers = node.upgrade().and_then(|node| node.engines.peers().cloned());
    let engine = node.upgrade().and_then(|node| node.engines.shared().cloned());
    Box::pin(async move {
        let Some(peers) = peers else { return };
        if let (Some(store), Some(engine)) = (peers.sockets.remote(), engine) {
            store.move_to_another_host(&engine).await;
        }
        drop(peers.drains.sender.try_send(stream));
    })
}

fn duplicate(listener: &UnixListener) -> io::Result<UnixListener> {
    UnixListener::from_std(listener.as_fd().try_clone_to_owned()?.into())
}

/// Like [`serve_http`], with a new server at each request.
pub(super) async fn serve_in_turns(
    node: Weak<Node>,
    mut listener: UnixListener,
    requests: Arc<Requests>,
    closed: CancellationToken,
    stop: CancellationToken,
) {
    let mut draining = FuturesUnordered::new();
    while let Some(own) = node.upgrade() {
        let next = duplicate(&listener);
        let turn = closed.child_token();
        let mut serving = Box::pin(serve_http(&own, listener, turn.clone(), stop.clone()));
        drop(own);
        let request = loop {
            tokio::select! {
                () = &mut serving => return draining.collect().await,
                Some(()) = draining.next() => {}
                request = async { requests.receiver.lock().await.recv().await }, if next.is_ok() => break request,
            }
        };
        turn.cancel();
        draining.push(async move {
            serving.await;
            drop(request);
        });
        let Ok(next) = next else { break };
        listener = next;
    }
}
