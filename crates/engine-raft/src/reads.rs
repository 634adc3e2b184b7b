//! Linearizable reads by Raft's read index: the leader confirms with a majority that it still leads, and the reader waits until
//! its own node has applied what the leader had. All reads that wait share one such round.

use crate::{
    Cluster,
    cluster::{QUEUE, REQUEST_TIMEOUT},
    leadership::Route,
    messages::{Reply, Request, Verdict},
    planted::{self, Bug},
};
use openraft::ReadPolicy;
use outrigger_kernel::{Deadline, within};
use std::{io, sync::Arc};
use tokio::sync::{mpsc, oneshot};

impl Cluster {
    /// Waits until this node has applied every commit that was acknowledged before the call; the error says why it
    /// cannot.
    pub(crate) async fn linearize(&self) -> Result<(), String> {
        let until = Deadline::after(&*self.world, REQUEST_TIMEOUT);
        loop {
            let route = self.route();
            match self.next_round().await {
                Verdict::Accepted { committed } => {
                    let reached = self.on_route(route, self.machine.reach(committed.revision));
                    if within(&*self.world, until, reached).await == Ok(Some(())) {
                        return Ok(());
                    }
                }
                Verdict::NoMajority => return Err(self.no_majority()),
                _ => {}
            }
            self.pause(route, until).await?;
        }
    }

    /// Runs a read index round for the readers of another node.
    pub(crate) async fn read_forwarded(&self) -> Verdict {
        match self.route() {
            Route::Here { .. } => self.next_round().await,
            route => route.refusal(),
        }
    }

    async fn next_round(&self) -> Verdict {
        let (sender, receiver) = oneshot::channel();
        drop(self.reads.send(sender).await);
        receiver.await.unwrap_or(Verdict::Retry)
    }

    pub(crate) async fn serve_reads(
        self: Arc<Self>,
        mut queue: mpsc::Receiver<oneshot::Sender<Verdict>>,
    ) -> io::Result<()> {
        let mut waiting = Vec::new();
        while queue.recv_many(&mut waiting, QUEUE).await > 0 {
            let verdict = self.round().await;
            waiting.drain(..).for_each(|sender| drop(sender.send(verdict.clone())));
        }
        Ok(())
    }

    async fn round(&self) -> Verdict {
        match self.route() {
            Route::Here { term } => {
                let Some(now) = self.machine.known_time() else { return Verdict::Retry };
                // A batch confirms leadership too.
                if self.machine.is_due(now) {
                    let verdict = self.expire().await;
                    return if self.machine.is_due(now) { Verdict::Retry } else { verdict };
                }
                let confirmed = self.confirm(term).await;
                confirmed
                    .err()
                    .unwrap_or_else(|| Verdict::Accepted { committed: self.machine.last() })
            }
            route @ Route::To { node, .. } => {
                match self
                    .on_route(
                        route,
                        self.network.peer(node).call(Request::ReadIndex { from: self.id }),
                    )
                    .await
                {
                    Some(Ok(Reply::Verdicts { mut verdicts })) => {
                        verdicts.pop().unwrap_or(Verdict::Retry)
                    }
                    _ => Verdict::Retry,
                }
            }
            route => route.refusal(),
        }
    }

    /// Confirms with a majority that this node leads in `term`, and waits until all committed entries are applied.
    pub(crate) async fn confirm(&self, term: u64) -> Result<(), Verdict> {
        if planted::is(Bug::SkipReadIndex) {
            return Ok(());
        }
        match self
            .on_route(Route::Here { term }, self.raft.ensure_linearizable(ReadPolicy::ReadIndex))
            .await
        {
            Some(Ok(read)) if read.committed_leader_id().term == term => Ok(()),
            _ => Err(Verdict::Retry),
        }
    }
}
