//! Group commit: the task that sequences and writes all commits. Those that queue up during one SQL transaction go into the
//! next, as do those of any [pause](crate::pacing) after it.

use crate::{
    Connect, Shared,
    batch::Batch,
    connection::{self, RETRY_DELAY, RETRY_TIMEOUT, is_transient, message_of},
    failover::FailoverWatch,
    holder::{self, Held},
    latest::LatestCache,
    pacing::Pacing,
    pool::Pool,
    replication,
    schema::{self, CLAIM_TTL, Parameter, signed, unsigned},
    session::Session,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono, Wall, within};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, Transaction, Write,
    sequencer::{Plan, Sequencer},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::{Client, Error, error::SqlState, types::Type};

/// Limits of one SQL transaction: commits and bytes.
const BATCH_COMMITS_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How often the server's clock is read.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);

type CommitResult = Result<Committed, CommitError>;
type Reply = oneshot::Sender<CommitResult>;

/// A request to the committer.
pub(crate) enum Request {
    /// Commits a transaction.
    Commit(Box<Transaction>, Reply),
    /// Expires the keys that are due.
    Advance(oneshot::Sender<()>),
    /// Releases the claim to the database.
    Close(oneshot::Sender<()>),
}

pub(crate) struct Committer {
    connect: Connect,
    readers: Arc<Pool>,
    /// `None` after an error.
    client: Option<Session>,
    name: String,
    epoch: i64,
    sequencer: Sequencer,
    /// Whether the sequencer has accepted commits that will not reach the database, and has to be rebuilt.
    is_stale: bool,
    /// The batch that was sent and not confirmed. It is only ever resent unchanged, since the first copy may still
    /// arrive.
    unconfirmed: Option<SequencedBatch>,
    /// The revision at which this holder began.
    first_revision: u64,
    /// The last commit in the database.
    last: Committed,
    renewed_at: Mono,
    clock_read_at: Mono,
    /// How long the SQL transaction of this round has taken; `None` if it had none.
    write_took: Option<Duration>,
    shared: Arc<Shared>,
}

/// A batch, with the plans to publish and the results to return once it is written.
struct SequencedBatch {
    batch: Batch,
    plans: Vec<Plan>,
    /// One result for each commit; `None` once the callers have received an unknown outcome.
    results: Option<Vec<CommitResult>>,
}

/// Why an attempt has failed.
#[derive(Debug, thiserror::Error)]
enum AttemptFailure {
    #[error("another runtime holds the database now")]
    Replaced,
    #[error("{}", message_of(.0))]
    Database(#[from] Error),
}

impl Committer {
    pub(crate) fn new(
        connect: Connect,
        readers: Arc<Pool>,
        name: &str,
        held: Held,
        shared: Arc<Shared>,
    ) -> Self {
        let Held { client, epoch, last, sequencer, .. } = held;
        let client = Some(client);
        let name = name.to_owned();
        let renewed_at = shared.world.mono();
        Self {
            connect,
            readers,
            client,
            name,
            epoch,
            sequencer,
            is_stale: false,
            unconfirmed: None,
            first_revision: last.revision,
            last,
            renewed_at,
            clock_read_at: renewed_at,
            write_took: None,
            shared,
        }
    }

    pub(crate) async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let mut pending = Vec::new();
        let mut pacing = Pacing::default();
        let world = Arc::clone(&self.shared.world);
        let mut watch = FailoverWatch::new(Arc::clone(&self.connect), self.epoch, world);
        self.publish_next_expiry();
        loop {
            if pending.is_empty() {
                let due = self.sequencer.next_due().map(|due| due.since(self.now()));
                // After a slow commit the claim is renewed at once, but after a failed one there is a pause.
                let age =
                    self.client.as_ref().map(|_| self.shared.world.mono().since(self.renewed_at));
                let renewal = (CLAIM_TTL / 3).saturating_sub(age.unwrap_or_default());
                let idle_for = due.unwrap_or(Duration::MAX).min(renewal);
                tokio::select! {
                    count = requests.recv_many(&mut pending, BATCH_COMMITS_MAX) => {
                        if count == 0 {
                            return self.release_claim().await;
                        }
                    }
                    () = self.shared.world.sleep(idle_for) => {}
                }
            }

            let Round { commits, advances, closing } = take_round(&mut pending);
            let results = self.commit_batch(&commits, &mut watch).await;
            self.publish_next_expiry();
            // Counted before the replies, after which the same writers may come again.
            let writers = commits.len() + pending.len() + requests.len();
            for ((_, reply), result) in commits.into_iter().zip(results) {
                drop(reply.send(result));
            }
            if self.shared.failed.borrow().is_some() {
                return;
            }

            for done in advances {
                let _gone = done.send(());
            }
            if let Some(done) = closing {
                self.release_claim().await;
                let _gone = done.send(());
                return;
            }

            if let Some(took) = self.write_took.take()
                && self.shared.paces_writes.load(Ordering::Relaxed)
                && let Some(pause) = pacing.pause_after(took, writers)
            {
                // Other requests end the pause, since a read or the shutdown is waiting for them.
                let is_commit = |request: &Request| matches!(request, Request::Commit(..));
                let world = &*self.shared.world;
                pause
                    .gather(world, &mut requests, &mut pending, BATCH_COMMITS_MAX, is_commit)
                    .await;
            }
        }
    }

    fn now(&self) -> Wall {
        self.shared.clock.now(&*self.shared.world)
    }

    /// Publishes the time of the next expiry, after which readers must request an `Advance` first.
    fn publish_next_expiry(&self) {
        let due = self.sequencer.next_due().map_or(u64::MAX, |due| due.0);
        self.shared.next_due.store(due, Ordering::Release);
    }

    /// Sequences and writes `commits`, and retries after lost connections.
    async fn commit_batch(
        &mut self,
        commits: &Commits,
        watch: &mut FailoverWatch,
    ) -> Vec<CommitResult> {
        let deadline = Deadline::after(&*self.shared.world, RETRY_TIMEOUT);
        let mut logged = String::new();
        let failure = loop {
            let attempted = tokio::select! {
                biased;
                attempted = self.attempt(commits) => attempted,
                () = watch.until_failover() => {
                    tracing::warn!("a write is waiting at a PostgreSQL server that has failed over; connecting again");
                    self.readers.abandon_connections();
                    continue;
                }
            };
            match attempted {
                Ok(Some(results)) => return results,
                Ok(None) => {}
                Err(AttemptFailure::Database(error)) => {
                    self.shared.world.sleep(RETRY_DELAY).await;
                    if std::mem::replace(&mut logged, message_of(&error)) != logged {
                        tracing::warn!(error = logged, "PostgreSQL cannot be written to");
                    }
                    if !is_transient(&error) || deadline.expired(self.shared.world.mono()) {
                        break AttemptFailure::Database(error);
                    }
                }
                Err(replaced) => {
                    self.shared.failed.send_replace(Some(replaced.to_string()));
                    break replaced;
                }
            }
        };

        let were_sent = self.unconfirmed.as_mut().and_then(|sent| sent.results.take()).is_some();
        let full_codes = [Some(&SqlState::DISK_FULL), Some(&SqlState::OUT_OF_MEMORY)];
        let to_error = match &failure {
            _ if were_sent => CommitError::Unknown,
            AttemptFailure::Database(error) if full_codes.contains(&error.code()) => {
                CommitError::Full
            }
            _ => CommitError::Unavailable,
        };
        vec![Err(to_error(failure.to_string())); commits.len()]
    }

    /// Writes the unconfirmed batch, or else a new one of `commits`. `None` if the batch was that of an earlier round.
    /// It may be cancelled at any point, which counts as a lost connection.
    async fn attempt(
        &mut self,
        commits: &Commits,
    ) -> Result<Option<Vec<CommitResult>>, AttemptFailure> {
        let (client, stored_revision) = match self.client.take() {
            Some(client) => (client, self.last.revision),
            None => self.reconnect().await?,
        };
        let decided = match self.unconfirmed.take() {
            Some(decided) => decided,
            None => self.decide(&client, commits).await?,
        };
        let SequencedBatch { batch, plans, results } = self.unconfirmed.insert(decided);
        let now = self.shared.world.mono();

        // After a lost connection, the database may have this batch already.
        let is_written = batch.last.revision == stored_revision;
        let is_renewal_due = plans.is_empty() && now.since(self.renewed_at) >= CLAIM_TTL / 3;
        if !is_written || is_renewal_due {
            let adds_long = batch.has_long();
            let has_long = self.shared.has_long.fetch_or(adds_long, Ordering::AcqRel) || adds_long;
            if let Err(error) = batch.write(&client, self.epoch, has_long).await {
                self.is_stale = !is_transient(&error);
                if self.is_stale {
                    self.unconfirmed = None;
                }
                return Err(error.into());
            }
            self.renewed_at = now;
            self.write_took = Some(self.shared.world.mono().since(now));
        }

        let plans = std::mem::take(plans);
        let results = results.take();
        self.client = Some(client);
        self.last = batch.last;
        self.unconfirmed = None;
        self.publish(&plans);
        Ok(results)
    }

    async fn decide(
        &mut self,
        client: &Client,
        commits: &Commits,
    ) -> Result<SequencedBatch, Error> {
        if self.shared.world.mono().since(self.clock_read_at) >= CLOCK_INTERVAL {
            self.shared.clock.refresh(client, &*self.shared.world).await?;
            self.clock_read_at = self.shared.world.mono();
        }

        // Stale until the end, since any query below may fail halfway.
        if std::mem::replace(&mut self.is_stale, true) {
            self.sequencer = holder::sequencer(client, self.last, &*self.shared.world).await?;
        }
        holder::look_up_expiries(client, &mut self.sequencer).await?;

        let now = self.now();
        let mono = self.shared.world.mono();
        let mut cache = LatestCache::default();
        let mut batch = Batch::after(self.last);
        let mut plans = Vec::new();
        loop {
            match self.sequencer.advance(now, mono, &cache) {
                Ok(None) => break,
                Ok(Some(plan)) => accept(plan, &mut cache, &mut batch, &mut plans),
                Err(_) => cache.fetch_expiries(client).await?,
            }
        }

        let added =
            commits.iter().flat_map(|(commit, _)| &commit.writes).filter_map(|write| match write {
                Write::Add { key, .. } => Some(key.clone()),
                _ => None,
            });
        let added: Vec<Bytes> = added.collect();
        cache.fetch(client, added).await?;

        let results = commits.iter().map(|(transaction, _)| {
            // Cloned: after a failover that lost commits, the transaction is sequenced again.
            let plan = self.sequencer.sequence(mono, (**transaction).clone(), &cache)?;
            let committed = plan.committed;
            if !plan.is_empty() {
                accept(plan, &mut cache, &mut batch, &mut plans);
            }
            Ok(committed)
        });
        let results = Some(results.collect());
        self.is_stale = false;
        Ok(SequencedBatch { batch, plans, results })
    }

    /// A new connection, or else one of the readers', which may have all that the server allows.
    async fn connection(&self) -> Result<Session, Error> {
        let world = &*self.shared.world;
        match connection::open(&self.connect, world).await {
            Err(error) if error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS) => {
                let due = Deadline::after(world, CLAIM_TTL / 3);
                let client = within(world, due, self.readers.give_up_connection()).await;
                client.ok().flatten().ok_or(error)
            }
            opened => Session::prepare(opened?).await,
        }
    }

    /// Reconnects, and returns the database's revision: that of the last commit, or that of the unconfirmed batch.
    async fn reconnect(&mut self) -> Result<(Session, u64), AttemptFailure> {
        let client = self.connection().await?;
        // As a write, this waits for a transaction still in progress, and until a synchronous standby has the state it
        // reads.
        let claim: [Parameter<'_>; 2] = [(&self.epoch, Type::INT8), (&self.name, Type::TEXT)];
        let Some(head) = holder::claim(&client, schema::RECLAIM, &claim).await? else {
            replication::report_loss_to_successor(&client, self.first_revision..self.last.revision)
                .await;
            return Err(AttemptFailure::Replaced);
        };
        let stored_revision = unsigned(head.get(0));
        let timeline = holder::timeline(&client).await?;
        if stored_revision < self.last.revision {
            replication::report_loss(&client, stored_revision, self.last.revision).await;
        }

        let is_intact = stored_revision == self.last.revision
            || self
                .unconfirmed
                .as_ref()
                .is_some_and(|sent| sent.batch.last.revision == stored_revision);
        let revision = if is_intact {
            stored_revision
        } else {
            stored_revision.max(self.last.revision) + schema::REVISION_GAP
        };
        if !is_intact || timeline != head.get::<_, &str>(1) {
            let moved: [Parameter<'_>; 3] = [
                (&signed(revision), Type::INT8),
                (&timeline, Type::TEXT),
                (&self.epoch, Type::INT8),
            ];
            client.execute_typed(schema::SET_TIMELINE, &moved).await?;
        }

        if !is_intact {
            self.unconfirmed = None;
            self.is_stale = true;
            self.last.revision = revision;
            self.shared.history().clear();
            // Any key may have changed back.
            self.shared.has_long.fetch_or(head.get(2), Ordering::AcqRel);
            self.shared.visible.send_replace(revision);
            self.shared.registry.notify([], [(revision, &KeyRange::all())]);
        }
        Ok((client, revision))
    }

    /// Makes written commits visible, and wakes watches.
    fn publish(&self, plans: &[Plan]) {
        let Some(last) = plans.last() else { return };
        self.shared.history().add(plans);
        self.shared.visible.send_replace(last.committed.revision);
        let changed = plans.iter().flat_map(Plan::changed);
        let cleared = plans.iter().flat_map(Plan::cleared);
        self.shared.registry.notify(changed, cleared);
    }

    async fn release_claim(&self) {
        if let Some(client) = &self.client {
            let released =
                client.execute_typed(schema::RELEASE_CLAIM, &[(&self.epoch, Type::INT8)]).await;
            if let Err(error) = released {
                tracing::debug!(%error, "the claim to the database could not be released; it will expire");
            }
        }
    }
}

type Commits = Vec<(Box<Transaction>, Reply)>;

/// The requests that one SQL transaction answers.
struct Round {
    commits: Commits,
    advances: Vec<oneshot::Sender<()>>,
    closing: Option<oneshot::Sender<()>>,
}

/// Takes as many requests as fit into one SQL transaction.
fn take_round(requests: &mut Vec<Request>) -> Round {
    let mut commits = Vec::new();
    let mut advances = Vec::new();
    let mut closing = None;
    let mut bytes = 0;
    let mut taken = 0;
    for request in requests.iter() {
        taken += 1;
        if let Request::Commit(transaction, _) = request {
            bytes += outrigger_keyspace::sequencer::size(transaction).unwrap_or(0);
        }
        if bytes > BATCH_BYTES_MAX || matches!(request, Request::Close(_)) {
            break;
        }
    }

    for request in requests.drain(..taken) {
        match request {
            Request::Commit(transaction, reply) => commits.push((transaction, reply)),
            Request::Advance(done) => advances.push(done),
            Request::Close(done) => closing = Some(done),
        }
    }
    Round { commits, advances, closing }
}

fn accept(plan: Plan, cache: &mut LatestCache, batch: &mut Batch, plans: &mut Vec<Plan>) {
    cache.apply(&plan);
    batch.add(&plan);
    plans.push(plan);
}
