//! Before a host of the store stops, the calls that it relays end.
//!
//! It sees only bytes, so it asks each attached runtime, by a connection that stays open until that is done. The runtime moves to another
//! host if there is one. It then serves its socket with a new server, and lets the old server finish its calls.

use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::BoxFuture;
use std::{io, os::fd::AsFd};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::{Mutex, mpsc},
};
use tokio_util::sync::CancellationToken;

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

impl Requests {
    /// Takes the request that `connection` is. It is closed when the calls that are under way have ended.
    pub(super) fn add(&self, connection: UnixStream) {
        drop(self.sender.try_send(connection));
    }
}

fn duplicate(listener: &UnixListener) -> io::Result<UnixListener> {
    UnixListener::from_std(listener.as_fd().try_clone_to_owned()?.into())
}

/// Serves `listener` until `closed`, with a new server at each request. `serve` makes one, which drains when its token is cancelled.
pub(super) async fn serve_in_turns(
    mut listener: UnixListener,
    serve: impl Fn(UnixListener, CancellationToken) -> Option<BoxFuture<'static, ()>>,
    requests: &Requests,
    closed: CancellationToken,
) {
    let mut draining = FuturesUnordered::new();
    loop {
        let next = duplicate(&listener);
        let turn = closed.child_token();
        let Some(mut serving) = serve(listener, turn.clone()) else { break };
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
