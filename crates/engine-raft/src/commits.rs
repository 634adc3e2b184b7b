//! The commit path: forwarding to the leader, batching and replication, with a retry under the same id when the leader
//! changes.

use crate::{
    core::{Core, QUEUE, Route},
    health::will_give_way_for_room,
    leadership::Leadership,
    messages::{Proposal, Reply, Request, Verdict},
    network::REQUEST_TIMEOUT,
    observer::Observer,
    planted::{self, Bug},
    records::Batch,
};
use futures_util::future::join_all;
use openraft::{
    errors::{ClientWriteError, ForwardReason},
    impls::ProgressResponder,
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{CommitError, CommitId, Committed, Transaction, sequencer};
use std::{io, sync::Arc};
use tokio::sync::{mpsc, oneshot};

/// A batch ends at this many commits, or with the commit that exceeds this many bytes.
const BATCH_COMMITS_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 1024 * 1024;

type VerdictSender = oneshot::Sender<Verdict>;
pub(crate) type Queued = (Proposal, VerdictSender);

pub(crate) struct Committer {
    core: Arc<Core>,
    observer: Arc<Observer>,
    leadership: Arc<Leadership>,
    /// The queues of commits that this node sequences, and of commits that it forwards to the leader.
    proposed: mpsc::Sender<Queued>,
    forwarded: mpsc::Sender<Queued>,
}

/// The receiving ends of a committer's queues, for [`Committer::propose`] and [`Committer::forward`].
pub(crate) struct CommitQueues {
    pub(crate) to_propose: mpsc::Receiver<Queued>,
    pub(crate) to_forward: mpsc::Receiver<Queued>,
}

impl Committer {
    pub(crate) fn new(
        core: Arc<Core>,
        observer: Arc<Observer>,
        leadership: Arc<Leadership>,
    ) -> (Arc<Self>, CommitQueues) {
        let (proposed, to_propose) = mpsc::channel(QUEUE);
        let (forwarded, to_forward) = mpsc::channel(QUEUE);
        let committer = Self { core, observer, leadership, proposed, forwarded };
        (Arc::new(committer), CommitQueues { to_propose, to_forward })
    }

    /// Commits through whichever node leads.
    pub(crate) async fn commit(
        &self,
        mut transaction: Transaction,
    ) -> Result<Committed, CommitError> {
        sequencer::size(&transaction)?;
        transaction.id.get_or_insert_with(|| CommitId::random(&*self.core.world));
        let until = Deadline::after(&*self.core.world, REQUEST_TIMEOUT);

        // Set by the first attempt that may have committed the transaction.
        let mut uncertain_after = None;
        loop {
            let after = uncertain_after.unwrap_or_else(|| self.core.machine.last().revision);
            let route = self.core.route();
            let proposal = Proposal { transaction: transaction.clone(), after };
            let queue =
                if matches!(route, Route::To { .. }) { &self.forwarded } else { &self.proposed };
            match (submit(queue, proposal).await, uncertain_after) {
                (Verdict::Accepted { committed }, _) => {
                    // Wait until the commit is applied here, so that a local read sees it. It is committed even if this
                    // times out.
                    let soon =
                        Deadline::after(&*self.core.world, self.core.options.election_timeout * 4);
                    let _ = within(
                        &*self.core.world,
                        soon,
                        self.core.machine.reach(committed.revision),
                    )
                    .await;
                    return Ok(committed);
                }
                // An earlier attempt that is still in flight may yet succeed.
                (Verdict::Refused { error: CommitError::Full(why) }, Some(_)) => {
                    return Err(CommitError::Unknown(why));
                }
                (Verdict::Refused { error }, _) => return Err(error),
                (Verdict::Forgotten, Some(_)) => {
                    return Err(CommitError::Unknown(
                        "the leader no longer remembers the commit".to_owned(),
                    ));
                }
                (Verdict::NoMajority, None) => {
                    return Err(CommitError::Unavailable(self.observer.no_majority().to_string()));
                }
                (Verdict::Uncertain, _) => uncertain_after = Some(after),
                (Verdict::Retry | Verdict::Forgotten | Verdict::NoMajority, _) => {}
            }

            if planted::is(Bug::ResendUnderNewId) {
                transaction.id = Some(CommitId::random(&*self.core.world));
            }

            let to_error = if uncertain_after.is_some() {
                CommitError::Unknown
            } else {
                CommitError::Unavailable
            };
            self.core.pause(route, until).await.map_err(|why| to_error(why.to_string()))?;
        }
    }

    /// Sequences the commits that another node has forwarded.
    pub(crate) async fn commit_forwarded(&self, proposals: Vec<Proposal>) -> Vec<Verdict> {
        join_all(proposals.into_iter().map(|proposal| submit(&self.proposed, proposal))).await
    }

    /// On the leader: commits a batch, so that due keys expire.
    pub(crate) async fn expire(&self) -> Verdict {
        submit(&self.proposed, Proposal { transaction: Transaction::default(), after: 0 }).await
    }

    /// Forwards this node's commits to the leader, all queued ones in one request.
    pub(crate) async fn forward(
        self: Arc<Self>,
        mut queue: mpsc::Receiver<Queued>,
    ) -> io::Result<()> {
        while let Some((proposals, senders)) = next_batch(&mut queue).await {
            let route = self.core.route();
            let Route::To { node, term } = route else {
                send_verdicts(senders, Err(route.refusal()));
                continue;
            };
            let request = Request::Commit { from: self.core.id, proposals };
            let reply = self.core.on_route(route, self.core.network.peer(node).call(request)).await;
            if let Some(reply) = &reply {
                self.observer.note_forwarded(term, reply.is_ok());
            }

            let verdicts = match reply {
                Some(Ok(Reply::Verdicts { verdicts })) => Ok(verdicts),
                Some(Err(error)) if error.kind() == io::ErrorKind::NotConnected => {
                    Err(Verdict::Retry)
                }
                _ => Err(Verdict::Uncertain),
            };
            send_verdicts(senders, verdicts);
        }
        Ok(())
    }

    /// Sequences the queued commits and replicates them, one batch at a time.
    pub(crate) async fn propose(
        self: Arc<Self>,
        mut queue: mpsc::Receiver<Queued>,
    ) -> io::Result<()> {
        // The term in which the whole log is known to be applied.
        let mut settled_term = None;
        while let Some((proposals, senders)) = next_batch(&mut queue).await {
            let _proposing = self.leadership.proposing.lock().await;
            let route = self.core.route();
            let Route::Here { term } = route else {
                send_verdicts(senders, Err(route.refusal()));
                continue;
            };
            if self.core.machine.known_time().is_none() {
                send_verdicts(senders, Err(Verdict::Retry));
                continue;
            }

            // A batch must be decided on the state that all earlier entries lead to. Once a blank entry is applied, they are.
            if settled_term != Some(term) {
                let barrier = self.core.on_route(route, self.core.raft.write_blank()).await;
                if !matches!(barrier, Some(Ok(written)) if written.log_id.leader_id.term == term) {
                    send_verdicts(senders, Err(Verdict::Retry));
                    continue;
                }
                self.core.machine.lead()?;
            }

            let (batch, mut verdicts) = self.core.machine.decide(term, proposals)?;
            let lacks_room = |verdict: &Verdict| {
                matches!(verdict, Verdict::Refused { error: CommitError::Full(_) })
            };
            if verdicts.iter().any(lacks_room) && will_give_way_for_room(&self.core, &self.observer)
            {
                for verdict in &mut verdicts {
                    if lacks_room(verdict) {
                        *verdict = Verdict::Retry;
                    }
                }
            }

            let outcome = match batch {
                Some(batch) => self
                    .core
                    .on_route(route, self.replicate(term, batch))
                    .await
                    .unwrap_or(Err(Verdict::Uncertain)),
                None => self.core.confirm(term).await,
            };
            settled_term = outcome.is_ok().then_some(term);
            send_verdicts(senders, outcome.map(|()| verdicts));
        }
        Ok(())
    }

    /// Appends `batch` in `term`, and waits until it is applied.
    async fn replicate(&self, term: u64, batch: Batch) -> Result<(), Verdict> {
        let (responder, applied) = ProgressResponder::complete_only();
        self.core
            .raft
            .write(batch)
            .with_leader(term)
            .responder(responder)
            .await
            .map_err(|_| Verdict::Retry)?;
        match applied.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(ClientWriteError::ForwardToLeader(refusal)))
                if matches!(
                    refusal.reason,
                    ForwardReason::LeaseExpired | ForwardReason::LeadershipTransfer
                ) =>
            {
                Err(Verdict::Retry)
            }
            _ => Err(Verdict::Uncertain),
        }
    }
}

async fn submit(queue: &mpsc::Sender<Queued>, proposal: Proposal) -> Verdict {
    let (sender, receiver) = oneshot::channel();
    match queue.send((proposal, sender)).await {
        Ok(()) => receiver.await.unwrap_or(Verdict::Uncertain),
        Err(_) => Verdict::Retry,
    }
}

/// Waits for a commit, and adds the commits queued behind it.
async fn next_batch(
    queue: &mut mpsc::Receiver<Queued>,
) -> Option<(Vec<Proposal>, Vec<VerdictSender>)> {
    let mut proposals = Vec::new();
    let mut senders = Vec::new();
    let mut bytes = 0;
    let mut next = Some(queue.recv().await?);
    while let Some((proposal, sender)) = next {
        bytes += sequencer::size(&proposal.transaction).unwrap_or(0);
        proposals.push(proposal);
        senders.push(sender);
        if proposals.len() >= BATCH_COMMITS_MAX || bytes >= BATCH_BYTES_MAX {
            break;
        }
        next = queue.try_recv().ok();
    }
    Some((proposals, senders))
}

/// Sends each caller its own verdict, or on error the same verdict to all.
fn send_verdicts(senders: Vec<VerdictSender>, verdicts: Result<Vec<Verdict>, Verdict>) {
    let verdicts = verdicts.unwrap_or_else(|verdict| vec![verdict; senders.len()]);
    senders.into_iter().zip(verdicts).for_each(|(sender, verdict)| drop(sender.send(verdict)));
}
