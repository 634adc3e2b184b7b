//! [`Coordinator`]: drives the transactions of one app through both phases.

use crate::{
    error::ParticipantError,
    tables::{Decision, IDENTITIES, Identity, Party, TIMERS, TRANSACTIONS, Timer, Transaction},
};
use bytes::Bytes;
use futures_util::future::join_all;
use outrigger_kernel::{BoxFuture, Deadline, StorageName, Wall, World, whole_millis, within};
use outrigger_keyspace::{Durability, Level, Space, StoreFault, TransactError, Tx};
use outrigger_resources::json::Json;
use outrigger_work::{Drain, RETRY_DELAY, planted::Bug};
use std::{convert::Infallible, fmt, sync::Arc, time::Duration};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

/// The timeout of a commit, and how often the commit of a decision is tried.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(4);
const DECIDING_ATTEMPTS: u32 = 4;
/// The most time to which the wait for a participant's confirmation grows.
const TOLD_WITHIN: Duration = Duration::from_secs(300);
/// How long the record of a settled transaction is kept.
const KEPT: Duration = Duration::from_secs(86_400);
/// The shortest and the longest pause before participants in doubt are told again. In between it is a quarter of the time so far.
const PAUSE_MIN: Duration = Duration::from_millis(200);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The part of a transaction that one participant has.
#[derive(Clone, Copy, Debug)]
pub struct Branch<'a> {
    /// Its name, which is unique.
    pub name: &'a str,
    /// The transaction.
    pub transaction: &'a Transaction,
    /// The participant.
    pub party: &'a Party,
    /// When the request is dropped.
    pub deadline: Deadline,
}

/// Why a participant is not prepared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum No {
    /// It holds nothing.
    Refused(String),
    /// It may be prepared all the same.
    Unknown(String),
}

/// Reaches the participants.
pub trait Participants: Send + Sync + 'static {
    /// Asks a participant to do `work` so that it can still commit or abort. Returns the [token](Party::token).
    fn prepare<'a>(
        &'a self,
        branch: Branch<'a>,
        work: &'a Json,
    ) -> BoxFuture<'a, Result<String, No>>;

    /// Tells it the decision, perhaps again.
    fn finish<'a>(
        &'a self,
        branch: Branch<'a>,
        commits: bool,
    ) -> BoxFuture<'a, Result<(), ParticipantError>>;

    /// The prepared branches whose names begin with `prefix`, each after its binding, as far as bindings answer.
    fn prepared<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Vec<(String, String)>>;
}

/// A request for a transaction.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// Its id.
    pub id: String,
    /// A hash of the request.
    pub fingerprint: Bytes,
    /// Each participant with its work.
    pub parties: Vec<(Party, Json)>,
    /// How long each phase may take.
    pub timeout: Duration,
    /// The `traceparent` of the request.
    pub trace: String,
}

/// Why a request has no record to show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunError {
    /// Its id belongs to another request.
    Different,
    /// The store has failed, and this request commits nothing.
    NotBegun(StoreFault),
    /// The store has failed while the decision was stored.
    Unknown(StoreFault),
}

/// The record under the id of a proposal.
enum Beginning {
    New(Transaction),
    /// That of an earlier request.
    Existing(Transaction),
}

/// The coordinator of one app. Cheap to clone.
#[derive(Clone)]
pub struct Coordinator(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) space: Space,
    pub(crate) app: StorageName,
    /// How long a transaction stays with a process that does not respond.
    pub(crate) lease: Duration,
    pub(crate) participants: Box<dyn Participants>,
    pub(crate) tasks: Drain,
    pub(crate) closed: CancellationToken,
    /// The prepared branches without a record that the last search has found, each after its binding.
    pub(crate) foreign: watch::Sender<Vec<(String, String)>>,
}

impl Coordinator {
    /// Coordinates for `app`, and takes over what its other processes have left, until [`Coordinator::close`].
    #[must_use]
    pub fn new(
        space: &Space,
        app: &StorageName,
        lease: Duration,
        participants: Box<dyn Participants>,
    ) -> Self {
        let space = space.clone().with_durability(Durability::Flush);
        let app = app.clone();
        let coordinator = Self(Arc::new(Shared {
            space,
            app,
            lease,
            participants,
            tasks: Drain::default(),
            closed: CancellationToken::new(),
            foreign: watch::Sender::default(),
        }));

        let recovering =
            coordinator.0.closed.clone().run_until_cancelled_owned(coordinator.clone().recover());
        let task = Box::pin(async { recovering.await.unwrap_or(()) });
        drop(coordinator.world().spawn("transactions", task));
        coordinator
    }

    /// Takes over no more, and gives the transactions under way `grace` to be settled.
    pub async fn close(&self, grace: Duration) {
        self.0.closed.cancel();
        self.0.tasks.finish(self.world(), grace).await;
    }

    pub(crate) fn world(&self) -> &dyn World {
        &**self.0.space.world()
    }

    /// Runs a transaction in a task of its own, and returns its record once each participant has been told or has failed. If there is
    /// a record with this id, that is returned as it stands.
    ///
    /// # Errors
    /// See [`RunError`].
    pub async fn run(&self, proposal: Proposal) -> Result<Transaction, RunError> {
        let coordinator = self.clone();
        let (sender, result) = oneshot::channel();
        self.0.tasks.spawn(self.world(), "transaction", async move {
            drop(sender.send(coordinator.drive(proposal).await))
        });
        let stopped = StoreFault::Unavailable("this runtime is stopping".to_owned());
        result.await.unwrap_or(Err(RunError::Unknown(stopped)))
    }

    async fn drive(&self, mut proposal: Proposal) -> Result<Transaction, RunError> {
        // All transactions take their participants in one order, so none waits for another in a circle.
        proposal.parties.sort_by(|(a, _), (b, _)| (&a.name, &a.path).cmp(&(&b.name, &b.path)));
        let mut draft = match self.begin(&proposal).await.map_err(RunError::NotBegun)? {
            Beginning::New(record) => record,
            Beginning::Existing(record) if record.fingerprint == proposal.fingerprint => {
                return Ok(record);
            }
            Beginning::Existing(_) => return Err(RunError::Different),
        };

        let id = draft.id.clone();
        let name = draft.name.clone();
        let deciding = async {
            self.prepare(&mut draft, &proposal).await;
            if Bug::CommitBeforeDecision.is_planted() {
                self.tell(&draft).await;
            }
            self.decide(&draft).await
        };

        match self.holding((&id, &name), deciding).await {
            Ok(decided) => Ok(self.settle(decided).await),
            // Only this process could have decided to commit.
            Err(_) if draft.decision() == Decision::Abort => Ok(self.settle(draft).await),
            Err(fault) => Err(RunError::Unknown(fault)),
        }
    }

    /// Stores a new transaction, unless its id is taken.
    async fn begin(&self, proposal: &Proposal) -> Result<Beginning, StoreFault> {
        let app = &(self.0.app.clone(),);
        let random = self.world().random();
        let body = |tx: Tx| async move {
            if let Some(existing) = self.read(&tx, &proposal.id).await? {
                return Ok(Beginning::Existing(existing));
            }

            let identity = match tx.get(&IDENTITIES, app).await? {
                Some((identity, _)) => identity,
                None => {
                    let prefix = format!("outrigger:{:016x}:", self.world().random());
                    let identity = Identity { prefix, lost_after_ms: None };
                    tx.put(&IDENTITIES, app, &identity, None);
                    identity
                }
            };

            let mut new = Transaction {
                id: proposal.id.clone(),
                name: format!("{}{random:016x}", identity.prefix),
                fingerprint: proposal.fingerprint.clone(),
                parties: proposal.parties.iter().map(|(party, _)| party.clone()).collect(),
                began_ms: self.0.space.now().0,
                timeout_ms: whole_millis(proposal.timeout),
                trace: proposal.trace.clone(),
                ..Transaction::default()
            };
            self.write(&tx, &mut new, self.0.lease);
            Ok(Beginning::New(new))
        };
        self.transact(body).await
    }

    /// Prepares the participants until one does not agree, and notes in `draft` what this process would decide.
    async fn prepare(&self, draft: &mut Transaction, proposal: &Proposal) {
        let deadline = Deadline::after(self.world(), proposal.timeout);
        for (index, (party, work)) in proposal.parties.iter().enumerate() {
            let branch = Branch { name: &draft.branch(index), transaction: draft, party, deadline };
            let vote =
                within(self.world(), deadline, self.0.participants.prepare(branch, work)).await;
            let vote =
                vote.unwrap_or_else(|_| Err(No::Unknown(ParticipantError::Elapsed.to_string())));

            // The participants from `first_unprepared` on hold nothing, so they need not be told of the abort.
            let (first_unprepared, why) = match vote {
                Ok(token) => {
                    draft.parties[index].token = token;
                    continue;
                }
                Err(No::Refused(why)) => (index, why),
                Err(No::Unknown(why)) => (index + 1, why),
            };
            draft.parties[first_unprepared..].iter_mut().for_each(|party| party.is_settled = true);
            draft.reason = format!("{} was not prepared: {why:.500}", party.name);
            return draft.set_decision(Decision::Abort);
        }
        draft.set_decision(Decision::Commit);
    }

    /// Stores the decision in `draft`, unless another process has aborted first. Returns the record.
    async fn decide(&self, draft: &Transaction) -> Result<Transaction, StoreFault> {
        let body = |tx: Tx| async move {
            let found = self.read(&tx, &draft.id).await?.filter(|record| record.name == draft.name);
            let gone = || {
                TransactError::Refused(StoreFault::Unavailable("the record has expired".to_owned()))
            };
            let mut record = found.ok_or_else(gone)?;
            if record.decision() == Decision::Undecided || record.decision == draft.decision {
                record.decision = draft.decision;
                record.reason.clone_from(&draft.reason);
            }

            // Those that were told of an abort before this process had prepared them are told again.
            record.parties.clone_from(&draft.parties);
            self.write(&tx, &mut record, self.0.lease);
            Ok(record)
        };

        for _ in 1..DECIDING_ATTEMPTS {
            match self.transact(body).await {
                Err(_) if draft.decision() == Decision::Commit => {
                    self.world().sleep(RETRY_DELAY).await
                }
                decided => return decided,
            }
        }
        self.transact(body).await
    }

    /// Tells the participants that are in doubt, and returns each as it stands then.
    async fn tell(&self, record: &Transaction) -> Vec<Party> {
        // A participant that needs longer than the timeout gets more time at each attempt.
        let age = Duration::from_millis(self.0.space.now().0.saturating_sub(record.began_ms));
        let timeout = Duration::from_millis(record.timeout_ms).max(age.clamp(TIMEOUT, TOLD_WITHIN));
        let deadline = Deadline::after(self.world(), timeout);
        let tell = async |(index, party): (usize, &Party)| {
            if party.is_settled {
                return party.clone();
            }

            let branch =
                Branch { name: &record.branch(index), transaction: record, party, deadline };
            let finishing =
                self.0.participants.finish(branch, record.decision() == Decision::Commit);
            let result = within(self.world(), deadline, finishing).await;
            match result.unwrap_or(Err(ParticipantError::Elapsed)) {
                Ok(()) => Party { is_settled: true, error: String::new(), ..party.clone() },
                Err(error) => {
                    Party { error: format!("{:.500}", error.to_string()), ..party.clone() }
                }
            }
        };
        join_all(record.parties.iter().enumerate().map(tell)).await
    }

    /// Tells the participants of a decided transaction, and stores who knows. If that fails, they are told again later.
    pub(crate) async fn settle(&self, mut record: Transaction) -> Transaction {
        record.parties = self.holding((&record.id, &record.name), self.tell(&record)).await;
        let pause =
            (self.0.space.now().since(Wall(record.began_ms)) / 4).clamp(PAUSE_MIN, PAUSE_MAX);
        let note = |stored: &mut Transaction| {
            let open = stored
                .parties
                .iter_mut()
                .zip(&record.parties)
                .filter(|(party, _)| !party.is_settled);
            open.for_each(|(stored, told)| stored.clone_from(told));
            (stored.decision == record.decision).then_some(pause)
        };
        drop(self.update((&record.id, &record.name), note).await);
        record
    }

    /// Runs `work`, and keeps other processes from taking the transaction over meanwhile.
    async fn holding<T>(&self, transaction: (&str, &str), work: impl Future<Output = T>) -> T {
        let renewing = async {
            loop {
                self.world().sleep(self.0.lease / 3).await;
                drop(self.update(transaction, |_| Some(self.0.lease)).await);
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            never = renewing => { let never: Infallible = never; match never {} }
        }
    }

    /// Changes the record of a transaction that is not settled, without waiting for the disk. `change` returns the time of its timer.
    async fn update(
        &self,
        (id, name): (&str, &str),
        change: impl Fn(&mut Transaction) -> Option<Duration>,
    ) -> Result<(), StoreFault> {
        let change = &change;
        let body = |tx: Tx| async move {
            if let Some(mut record) = self.read(&tx, id).await?.filter(|record| {
                record.name == name && record.due_ms > 0 && !record.waits_for_operator()
            }) && let Some(pause) = change(&mut record)
            {
                tx.relaxed();
                self.write(&tx, &mut record, pause);
            }
            Ok(())
        };
        self.transact(body).await
    }

    /// Stops telling the participants of a decided transaction. Returns its record, which is unchanged if it is undecided.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn forget(&self, id: &str) -> Result<Option<Transaction>, StoreFault> {
        let body = |tx: Tx| async move {
            let mut found = self.read(&tx, id).await?;
            if let Some(record) = found
                .as_mut()
                .filter(|record| record.due_ms > 0 && record.decision() != Decision::Undecided)
            {
                record.is_forgotten = true;
                self.write(&tx, record, Duration::ZERO);
            }
            Ok(found)
        };
        self.transact(body).await
    }

    /// The record of a transaction of `app`; `None` means that it is aborted, or settled for over a day.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn get(
        &self,
        app: &StorageName,
        id: &str,
    ) -> Result<Option<Transaction>, StoreFault> {
        let key = TRANSACTIONS.key(&(app.clone(), id.to_owned()));
        let value = self.0.space.snapshot(Level::Linearizable).await?.get(&key).await?;
        Ok(value.map(|row| TRANSACTIONS.decode(row.bytes)).transpose()?)
    }

    /// `None` if `app` has never coordinated a transaction with this store.
    pub(crate) async fn identity(&self, app: &StorageName) -> Result<Option<Identity>, StoreFault> {
        let key = IDENTITIES.key(&(app.clone(),));
        let value = self.0.space.snapshot(Level::Linearizable).await?.get(&key).await?;
        Ok(value.map(|row| IDENTITIES.decode(row.bytes)).transpose()?)
    }

    pub(crate) async fn read(
        &self,
        tx: &Tx,
        id: &str,
    ) -> Result<Option<Transaction>, TransactError<StoreFault>> {
        Ok(tx
            .get(&TRANSACTIONS, &(self.0.app.clone(), id.to_owned()))
            .await?
            .map(|(record, _)| record))
    }

    /// Writes `record`, with a timer after `pause` unless it is settled.
    pub(crate) fn write(&self, tx: &Tx, record: &mut Transaction, pause: Duration) {
        let app = &self.0.app;
        let now = self.0.space.now();
        let timer = |record: &Transaction| (app.clone(), record.due_ms, record.id.clone());
        if record.due_ms > 0 {
            // A full disk must not keep participants in doubt.
            tx.making_room();
            tx.delete(&TIMERS, &timer(record));
        }

        let is_settled = record.decision() != Decision::Undecided
            && record.parties.iter().all(|party| party.is_settled);
        record.due_ms = if is_settled || record.is_forgotten { 0 } else { now.plus(pause).0 };
        if record.due_ms > 0 {
            tx.put(&TIMERS, &timer(record), &Timer {}, None);
        }
        tx.put(
            &TRANSACTIONS,
            &(app.clone(), record.id.clone()),
            record,
            is_settled.then(|| now.plus(KEPT)),
        );
    }

    pub(crate) async fn transact<T, F: Future<Output = Result<T, TransactError<StoreFault>>>>(
        &self,
        body: impl FnMut(Tx) -> F,
    ) -> Result<T, StoreFault> {
        let deadline = Deadline::after(self.world(), TIMEOUT);
        Ok(self.0.space.transact(deadline, body).await.map_err(TransactError::into_error)?.0)
    }
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Coordinator({})", self.0.app)
    }
}
