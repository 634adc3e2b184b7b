//! Commits the verdicts of a group, fenced by its claim: one commit at a time, with all that have arrived since the last.

use super::assignment::Assignment;
use crate::{
    claim_check::granted::inline_dead_letters,
    delivery::Consumers,
    groups::claim::OwnClaim,
    ledger::{Ledger, Plan, Rollback},
    limits::COMMIT_WITHIN,
    log_scope,
    running::Running,
    writes::referrers,
};
use outrigger_kernel::{Deadline, Mono};
use outrigger_keyspace::{CommitError, Space, Stamp, TransactError, Tx, accepted::continuing};
use outrigger_work::LoopBackoff;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// Most uncommitted verdicts; beyond, no new deliveries start.
const UNSAVED_MAX: u64 = 16_384;
/// Verdicts that arrive within this time of the last commit are batched: a commit for each would cost as much as a
/// publish.
pub(super) const COMMIT_INTERVAL: Duration = Duration::from_millis(10);
/// With this many uncommitted verdicts, a commit starts without waiting.
const COMMIT_VERDICTS: u64 = 256;
/// Most changes of one commit.
const CHANGES_MAX: usize = 2_000;
/// How long to wait before writing to a full store again.
const FULL_PAUSE: Duration = Duration::from_secs(1);
/// The backoff after a failed commit. Shorter than a challenge leaves for its answer, so
/// that a group is not lost just after the store has returned.
const SAVE_BACKOFF: LoopBackoff =
    LoopBackoff::new(Duration::from_millis(50), Duration::from_secs(1));

pub(super) struct Commits {
    pub(super) saving: Running<CommitOutcome>,
    /// When the last commit was started, and the floor and the last verdict that it saves.
    started_at: Mono,
    floor: Stamp,
    covers: u64,
    /// The number of the last committed verdict.
    saved: u64,
    /// The earliest time of the next batched commit.
    next_at: Mono,
    /// The floor for which a sweep was last requested.
    swept: Stamp,
    /// Set while the running commit is being retried.
    failing: Arc<AtomicBool>,
    /// While the store is full: when to retry writes that need space.
    full_until: Option<Mono>,
    /// How many changes go into a commit: one, after several were too large together.
    changes_max: usize,
}

impl Commits {
    pub(super) fn new(now: Mono) -> Self {
        Self {
            saving: None,
            started_at: now,
            floor: Stamp::default(),
            covers: 0,
            saved: 0,
            next_at: Mono(0),
            swept: Stamp::default(),
            failing: Arc::default(),
            full_until: None,
            changes_max: CHANGES_MAX,
        }
    }

    /// The number of the last committed verdict.
    pub(super) fn saved(&self) -> u64 {
        self.saved
    }

    /// When the last commit was started.
    pub(super) fn started_at(&self) -> Mono {
        self.started_at
    }

    pub(super) fn is_store_full(&self) -> bool {
        self.full_until.is_some()
    }

    /// Whether commits fail, or lag so far behind the verdicts that no delivery may start.
    pub(super) fn are_behind(&self, ledger: &Ledger) -> bool {
        self.failing.load(Ordering::Relaxed) || ledger.verdict_count() - self.saved > UNSAVED_MAX
    }

    /// Whether nothing is left to commit.
    pub(super) fn are_done(&self, ledger: &Ledger) -> bool {
        self.saving.is_none() && !ledger.is_dirty()
    }

    /// When [`Commits::start`] may find something to do although nothing has happened.
    pub(super) fn next_due(&self, ledger: &Ledger) -> Option<Mono> {
        if self.saving.is_some() {
            return None;
        }
        let commit = ledger.has_commit(!self.is_store_full()).then_some(self.next_at);
        self.full_until.into_iter().chain(commit).min()
    }

    /// Starts a commit of the ledger's changes, unless one is running or more verdicts are worth waiting for.
    pub(super) fn start(
        &mut self,
        assignment: &Assignment,
        claimed: &OwnClaim,
        ledger: &mut Ledger,
        consumers: &Consumers,
    ) {
        let now = assignment.now();
        self.full_until = self.full_until.filter(|at| *at > now);
        let room = !self.is_store_full();
        let batching = now < self.next_at && !self.should_start_now(ledger, consumers);
        if self.saving.is_some() || !ledger.has_commit(room) || batching {
            return;
        }
        self.next_at = now.plus(COMMIT_INTERVAL);

        let mut plan = ledger.plan(room, self.changes_max);
        self.started_at = now;
        self.floor = plan.floor;
        self.covers = plan.covers;

        let context = Arc::clone(&assignment.context);
        let claimed = claimed.clone();
        let failing = Arc::clone(&self.failing);
        self.saving = Some(Box::pin(async move {
            if !plan.makes_room {
                Box::pin(inline_dead_letters(&context.claim_checks, &mut plan.writes)).await;
            }
            save(context.space.clone(), claimed, plan, failing).await
        }));
    }

    /// Whether the next commit should start without waiting for more verdicts.
    fn should_start_now(&self, ledger: &Ledger, consumers: &Consumers) -> bool {
        let unsaved = ledger.verdict_count() - self.saved;
        unsaved >= COMMIT_VERDICTS || ledger.is_awaited() || consumers.any_leaving()
    }

    pub(super) fn on_saved(
        &mut self,
        assignment: &Assignment,
        ledger: &mut Ledger,
        saved: CommitOutcome,
    ) {
        match saved {
            CommitOutcome::At(revision) => {
                self.saved = self.covers;
                self.changes_max = CHANGES_MAX;
                ledger.saved();
                ledger.note_revision(revision);
                if self.floor > self.swept {
                    self.swept = self.floor;
                    assignment.context.sweeper.request(Arc::clone(&assignment.topic));
                }
            }
            // The dispatcher ends.
            CommitOutcome::Superseded => {}
            CommitOutcome::NoRoom => {
                let Assignment { topic, group, .. } = assignment;
                tracing::warn!(target: log_scope::DISPATCH, %topic, %group, "the store is full: failed messages are kept in memory only");
                self.refused(ledger, Rollback::AlsoQueued);
                self.full_until = Some(assignment.now().plus(FULL_PAUSE));
            }
            CommitOutcome::TooLarge => {
                self.refused(ledger, Rollback::OnlyRefused);
                self.changes_max = 1;
            }
        }
    }

    /// Rolls back the failures in the refused commit: their messages are not settled, and no leaving consumer waits for
    /// them.
    fn refused(&mut self, ledger: &mut Ledger, rollback: Rollback) {
        ledger.refused(rollback);
        if !ledger.is_dirty() {
            self.saved = ledger.verdict_count();
        }
    }
}

/// How a commit ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum CommitOutcome {
    /// Durable, at this revision.
    At(u64),
    /// The group was claimed by another dispatcher, or deleted.
    Superseded,
    /// The store is full; nothing was changed.
    NoRoom,
    /// The commit exceeds a limit of the key space; nothing was changed.
    TooLarge,
}

/// Commits `plan`, fenced by the claim. Retries for as long as the store is unavailable, since later commits build on
/// this one; `failing` is set meanwhile.
pub(super) async fn save(
    space: Space,
    claimed: OwnClaim,
    plan: Plan,
    failing: Arc<AtomicBool>,
) -> CommitOutcome {
    let mut backoff = SAVE_BACKOFF;
    loop {
        let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
        let error = match continuing(
            space.transact(deadline, |tx| write_as_holder(tx, &claimed, &plan)),
        )
        .await
        {
            Ok(((), committed)) => {
                failing.store(false, Ordering::Relaxed);
                return CommitOutcome::At(committed.revision);
            }
            Err(TransactError::Refused(NotHolder)) => return CommitOutcome::Superseded,
            Err(TransactError::Commit(CommitError::Full(_))) if !plan.makes_room => {
                return CommitOutcome::NoRoom;
            }
            Err(TransactError::Commit(error)) if exceeds_limit(&error) => {
                tracing::error!(target: log_scope::DISPATCH, %error, "verdicts exceed a limit of the store");
                return CommitOutcome::TooLarge;
            }
            Err(error) => error,
        };
        if !failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(target: log_scope::DISPATCH, %error, "verdicts could not be committed; trying again");
        }
        backoff.wait(&**space.world()).await;
    }
}

/// Whether the same commit would fail again.
fn exceeds_limit(error: &CommitError) -> bool {
    matches!(
        error,
        CommitError::TransactionTooLarge { .. }
            | CommitError::ValueTooLarge { .. }
            | CommitError::KeyTooLong { .. }
            | CommitError::TooManyStamped { .. }
    )
}

/// Another dispatcher holds the claim.
#[derive(Debug, thiserror::Error)]
#[error("another dispatcher holds the claim")]
struct NotHolder;

async fn write_as_holder(
    tx: Tx,
    claimed: &OwnClaim,
    plan: &Plan,
) -> Result<(), TransactError<NotHolder>> {
    let claim = tx.get_raw(&claimed.key).await?;
    if claim.is_none_or(|claim| claim.revision != claimed.revision)
        || claimed.is_void_at(tx.read_revision())
    {
        return Err(TransactError::Refused(NotHolder));
    }
    if plan.makes_room {
        tx.making_room();
    }

    // No flush: a verdict lost in a power failure only causes a redelivery, and publishers do not wait behind it for
    // the disk.
    tx.relaxed();
    plan.writes.iter().for_each(|write| tx.write(write.clone()));
    // Only a plan that needs space has copies of messages, which may refer to blobs.
    if !plan.makes_room {
        referrers(&plan.writes).into_iter().for_each(|write| tx.write(write));
    }
    Ok(())
}
