//! The key space as one process sees it: the memory engine, with latency and with faults.
//!
//! A commit that was sent arrives whether or not its sender still waits, or lives.

use super::{
    ledger::Fault,
    model::Model,
    plan::{MILLI, SECOND},
};
use crate::cluster::locked;
use outrigger_kernel::{BoxFuture, Deadline, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status, Transaction,
    Watch, WatchSource,
};
use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::oneshot;

/// What is wrong between a node and the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// Every request fails at once.
    Refuses,
    /// Every request waits until the trouble ends.
    Hangs,
    /// Some commits fail, are lost, lose their answer, or arrive late. Each of them is a fault.
    Flaky,
}

/// The way from a node to the store.
#[derive(Clone)]
pub(super) struct Link {
    model: Arc<Model>,
    node: usize,
    /// Each trouble, with the time of its end.
    troubles: Arc<Mutex<Vec<(Trouble, Duration)>>>,
}

impl Link {
    pub(super) fn new(model: &Arc<Model>, node: usize) -> Self {
        Self { model: Arc::clone(model), node, troubles: Arc::default() }
    }

    pub(super) fn trouble(&self, trouble: Trouble, lasts: Duration) {
        locked(&self.troubles).push((trouble, self.model.ledger.now() + lasts));
    }

    /// Whether a process that has just stopped may have been unable to store its last results.
    pub(super) fn was_cut_off(&self) -> bool {
        let is_recent = |until| until + 5 * SECOND > self.model.ledger.now();
        locked(&self.troubles).iter().any(|one| one.0 != Trouble::Flaky && is_recent(one.1))
    }

    /// How much longer `trouble` lasts, if it does.
    fn has(&self, trouble: Trouble) -> Option<Duration> {
        let troubles = locked(&self.troubles);
        let until = troubles.iter().filter(|one| one.0 == trouble).map(|one| one.1).max()?;
        until.checked_sub(self.model.ledger.now())
    }

    /// The time that one message takes; never zero.
    fn latency(&self) -> Duration {
        let latency = self.model.plan.latency;
        self.model.between(latency / 10, latency) + self.has(Trouble::Hangs).unwrap_or_default()
    }

    fn engine(&self) -> &Arc<dyn KeySpace> {
        self.model.space.engine()
    }

    /// Commits `transaction` after `delay`.
    fn send(
        &self,
        transaction: Transaction,
        delay: Duration,
    ) -> oneshot::Receiver<Result<Committed, CommitError>> {
        let link = self.clone();
        let (sender, answer) = oneshot::channel();
        let arrives = async move {
            link.model.sleep(delay).await;
            let committed = link.engine().commit(transaction).await;
            link.model.sleep(link.latency()).await;
            drop(sender.send(committed));
        };
        drop(self.model.judge.spawn("commit", Box::pin(arrives)));
        answer
    }

    /// Lets a commit go wrong.
    fn spoil(&self, transaction: Transaction) -> CommitError {
        let late = self.model.between(10 * MILLI, 3 * SECOND);
        let (what, arrives) = self.model.pick(&[
            ("a commit fails", None),
            ("a commit is lost", None),
            ("the answer to a commit is lost", Some(Duration::ZERO)),
            ("a commit arrives late", Some(late)),
        ]);

        let lasts = arrives.unwrap_or_default();
        self.model.ledger.fault(what, Fault::lasting(Some(self.node), lasts));
        drop(arrives.map(|delay| self.send(transaction, delay)));
        match what {
            "a commit fails" => CommitError::Unavailable(what.to_owned()),
            _ => CommitError::Unknown(what.to_owned()),
        }
    }
}

impl KeySpace for Link {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            // The snapshot is old by the time that it is read.
            let snapshot = self.engine().snapshot(level).await;
            self.model.sleep(self.latency()).await;
            match self.has(Trouble::Refuses) {
                Some(_) => Err(ReadError::Unavailable("an outage".to_owned())),
                None => snapshot,
            }
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(async move {
            let error = if self.has(Trouble::Refuses).is_some() {
                CommitError::Unavailable("an outage".to_owned())
            } else if self.has(Trouble::Flaky).is_some() && self.model.chance(250) {
                self.spoil(transaction)
            } else {
                let answer = self.send(transaction, self.latency()).await;
                return answer.unwrap_or_else(|_| Err(CommitError::Unknown("the end".to_owned())));
            };
            self.model.sleep(self.latency()).await;
            Err(error)
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        let link = self.clone();
        let watch = self.engine().watch(range);
        Watch::new(0, Box::new(LateWatch { link, watch, change: None }))
    }

    fn now(&self) -> Wall {
        self.engine().now()
    }

    fn status(&self) -> Status {
        self.engine().status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.engine().checkpoint(target)
    }
}

/// A watch whose notifications take time.
struct LateWatch {
    link: Link,
    watch: Watch,
    /// The revision of the notification that is on its way, and when it arrives.
    change: Option<(u64, Deadline)>,
}

impl WatchSource for LateWatch {
    fn newer_than(&mut self, _seen: u64) -> BoxFuture<'_, u64> {
        Box::pin(async move {
            let judge = &*self.link.model.judge;
            let (revision, arrives) = match self.change {
                Some(change) => change,
                None => (self.watch.changed().await, Deadline::after(judge, self.link.latency())),
            };
            self.change = Some((revision, arrives));
            judge.sleep(arrives.remaining(judge.mono())).await;
            self.change = None;
            revision
        })
    }
}
