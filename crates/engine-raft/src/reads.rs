//! Linearizable reads by Raft's read index: the leader confirms with a majority that it still leads, and the reader waits until
//! its own node has applied what the leader had. All reads that wait share one such round.

use crate::{
    commits::Committer,
    core::{Core, QUEUE, Route},
    messages::{Reply, Request, Verdict},
    network::REQUEST_TIMEOUT,
    observer::Observer,
    unavailable::Unavailable,
};
use outrigger_kernel::{Deadline, within};
use std::{io, sync::Arc};
use tokio::sync::{mpsc, oneshot};

/// A read that waits for the verdict of the next round.
pub(crate) type WaitingRead = oneshot::Sender<Verdict>;

pub(crate) struct ReadIndex {
    core: Arc<Core>,
    observer: Arc<Observer>,
    committer: Arc<Committer>,
    queue: mpsc::Sender<WaitingRead>,
}

impl ReadIndex {
    /// Also returns the queue for [`Self::serve`].
    pub(crate) fn new(
        core: Arc<Core>,
        observer: Arc<Observer>,
        committer: Arc<Committer>,
    ) -> (Arc<Self>, mpsc::Receiver<WaitingRead>) {
        let (queue, waiting) = mpsc::channel(QUEUE);
        (Arc::new(Self { core, observer, committer, queue }), waiting)
    }

    /// Waits until this node has applied every commit that was acknowledged before the call; the error says why it
    /// cannot.
    pub(crate) async fn linearize(&self) -> Result<(), Unavailable> {
        let until = Deadline::after(&*self.core.world, REQUEST_TIMEOUT);
        loop {
            let route = self.core.route();
            match self.next_round().await {
                Verdict::Accepted { committed } => {
                    let reached =
                        self.core.on_route(route, self.core.machine.reach(committed.revision));
                    if within(&*self.core.world, until, reached).await == Ok(Some(())) {
                        return Ok(());
                    }
                }
                Verdict::NoMajority => return Err(self.observer.no_majority().into()),
                _ => {}
            }
            self.core.pause(route, until).await?;
        }
    }

    /// Runs a read index round for the readers of another node.
    pub(crate) async fn read_forwarded(&self) -> Verdict {
        match self.core.route() {
            Route::Here { .. } => self.next_round().await,
            route => route.refusal(),
        }
    }

    async fn next_round(&self) -> Verdict {
        let (sender, receiver) = oneshot::channel();
        drop(self.queue.send(sender).await);
        receiver.await.unwrap_or(Verdict::Retry)
    }

    pub(crate) async fn serve(
        self: Arc<Self>,
        mut queue: mpsc::Receiver<WaitingRead>,
    ) -> io::Result<()> {
        let mut waiting = Vec::new();
        while queue.recv_many(&mut waiting, QUEUE).await > 0 {
            let verdict = self.round().await;
            waiting.drain(..).for_each(|sender| drop(sender.send(verdict.clone())));
        }
        Ok(())
    }

    async fn round(&self) -> Verdict {
        match self.core.route() {
            Route::Here { term } => {
                let Some(now) = self.core.machine.known_time() else { return Verdict::Retry };
                // A batch confirms leadership too.
                if self.core.machine.is_due(now) {
                    let verdict = self.committer.expire().await;
                    return if self.core.machine.is_due(now) { Verdict::Retry } else { verdict };
                }
                match self.core.confirm(term).await {
                    Ok(()) => Verdict::Accepted { committed: self.core.machine.last() },
                    Err(verdict) => verdict,
                }
            }
            route @ Route::To { node, .. } => {
                let request = Request::ReadIndex { from: self.core.id };
                match self.core.on_route(route, self.core.network.peer(node).call(request)).await {
                    Some(Ok(Reply::Verdicts { mut verdicts })) => {
                        verdicts.pop().unwrap_or(Verdict::Retry)
                    }
                    _ => Verdict::Retry,
                }
            }
            route => route.refusal(),
        }
    }
}
