//! What the clones of a [`Space`] know about their store: whether it is unavailable, answers no commits, or refuses them for lack of room.
//!
//! Work that has a last known value to go on with asks here, so that only the first request of an outage waits. While
//! the store counts as unavailable, one task reads from it until it answers. Otherwise nothing runs.

use super::Space;
use crate::{CommitError, Committed, Level, ReadError, Write};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono, World, within};
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::watch;

/// The key that probes use. It is in table 0, which no block has, and never has a value.
const PROBED: &[u8] = b"\0\0probe";
/// The pause between two reads from a store that is unavailable, and the timeout of each.
const PING_PAUSE: Duration = Duration::from_millis(250);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a store may be unavailable for an election or a failover.
const FAILOVER_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Availability {
    is_unavailable: AtomicBool,
    /// The start and the latest cause of the last absence.
    absence: Mutex<Option<(Mono, ReadError)>>,
    /// When the first commit began after which none was answered, in nanoseconds; 0 if there is none.
    unanswered_since: AtomicU64,
    /// The reason of the last commit that was refused for lack of room.
    refusals: watch::Sender<String>,
    pub(super) hold: watch::Sender<super::Hold>,
    /// The engine of the whole store, once there is a view of it.
    pub(super) whole: std::sync::OnceLock<Arc<dyn crate::KeySpace>>,
}

impl Availability {
    pub(super) fn expect_answer(&self, world: &dyn World) {
        if self.unanswered_since.load(SeqCst) == 0 {
            self.unanswered_since.store(world.mono().0.max(1), SeqCst);
        }
    }

    pub(super) fn observe(&self, result: &Result<Committed, CommitError>) {
        let is_answered = match result {
            Err(error @ CommitError::Unavailable(_)) => error.is_throttled(),
            Err(CommitError::Unknown(_)) => false,
            Ok(_) | Err(_) => true,
        };
        if is_answered {
            self.unanswered_since.store(0, SeqCst);
        }

        match result {
            // A read that follows the commit must see it.
            Ok(_) if self.is_unavailable.load(SeqCst) => self.is_unavailable.store(false, SeqCst),
            // A quota says nothing about the disk.
            Err(CommitError::Full(why)) if !why.starts_with(crate::StoreFault::OVER_QUOTA) => {
                drop(self.refusals.send_replace(why.clone()))
            }
            _ => {}
        }
    }
}

impl Space {
    /// Whether the store depends on another process or machine. May access the disk.
    #[must_use]
    pub fn can_be_unavailable(&self) -> bool {
        !matches!(self.engine.status().engine, "local" | "memory")
    }

    /// Another name for [`Self::can_be_unavailable`].
    #[must_use]
    pub fn can_be_away(&self) -> bool {
        self.can_be_unavailable()
    }

    /// Whether the store was [suspected](Space::suspect), and has not answered since.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        self.availability.is_unavailable.load(SeqCst)
    }

    /// Another name for [`Self::is_unavailable`].
    #[must_use]
    pub fn is_away(&self) -> bool {
        self.is_unavailable()
    }

    /// For how long commits have been sent without an answer to any. A commit that its caller gave up counts too.
    #[must_use]
    pub fn unanswered_for(&self) -> Duration {
        match self.availability.unanswered_since.load(SeqCst) {
            0 => Duration::ZERO,
            since => self.world.mono().since(Mono(since)),
        }
    }

    /// Fails at once if the store has been unavailable for longer than a failover takes.
    ///
    /// # Errors
    /// Why the store is unavailable.
    pub fn check_outage(&self) -> Result<(), ReadError> {
        match self.absence() {
            Some((since, why)) if self.world.mono().since(since) >= FAILOVER_MAX => Err(why),
            _ => Ok(()),
        }
    }

    /// Waits up to `timeout` for `read`, and not at all while the store is unavailable.
    ///
    /// # Errors
    /// When the store is unavailable, which it counts as once `timeout` has run out.
    pub async fn unless_unavailable<F: Future>(
        &self,
        timeout: Duration,
        read: F,
    ) -> Result<F::Output, ReadError> {
        if let Some((_, why)) = self.absence() {
            return Err(why);
        }
        within(&*self.world, Deadline::after(&*self.world, timeout), read).await.map_err(|_| {
            let why = ReadError::Unavailable("it does not answer".to_owned());
            self.suspect(why.clone());
            why
        })
    }

    /// Another name for [`Self::unless_unavailable`].
    ///
    /// # Errors
    /// When the store is unavailable.
    pub async fn unless_away<F: Future>(
        &self,
        timeout: Duration,
        read: F,
    ) -> Result<F::Output, ReadError> {
        self.unless_unavailable(timeout, read).await
    }

    /// Counts the store as unavailable until it answers a read or accepts a commit.
    pub fn suspect(&self, why: ReadError) {
        let mut absence = self.availability.absence.lock();
        if !self.availability.is_unavailable.swap(true, SeqCst) {
            *absence = Some((self.world.mono(), why));
            drop(absence);
            drop(self.world.spawn("store away", Box::pin(self.clone().ping_until_back())));
        }
    }

    /// Makes one linearizable read.
    ///
    /// # Errors
    /// When the engine cannot be read.
    pub async fn ping(&self) -> Result<(), ReadError> {
        self.latest_revision().await.map(drop)
    }

    /// The revision that a linearizable read sees.
    ///
    /// # Errors
    /// When the engine cannot be read.
    pub async fn latest_revision(&self) -> Result<u64, ReadError> {
        let snapshot = self.snapshot(Level::Linearizable).await?;
        snapshot.get(PROBED).await?;
        Ok(snapshot.revision())
    }

    /// Makes a commit that needs room, and leaves nothing behind.
    ///
    /// # Errors
    /// As [`Space::write`].
    pub async fn probe_room(&self) -> Result<(), CommitError> {
        let key = Bytes::from_static(PROBED);
        let put = Write::Put { key: key.clone(), value: key.clone(), expires_at: None };
        self.write(vec![put, Write::Delete { key }]).await.map(drop)
    }

    /// Changes with every commit that is refused for lack of room, and has the reason.
    #[must_use]
    pub fn refusals(&self) -> watch::Receiver<String> {
        self.availability.refusals.subscribe()
    }

    fn absence(&self) -> Option<(Mono, ReadError)> {
        if !self.is_unavailable() {
            return None;
        }
        self.availability.absence.lock().clone()
    }

    async fn ping_until_back(self) {
        // The count is 1 once this task has the last clone of the space.
        while self.is_unavailable() && Arc::strong_count(&self.availability) > 1 {
            let deadline = Deadline::after(&*self.world, PING_TIMEOUT);
            match within(&*self.world, deadline, self.ping()).await {
                Ok(Ok(())) => return self.availability.is_unavailable.store(false, SeqCst),
                Ok(Err(error)) => {
                    if let Some((_, why)) = &mut *self.availability.absence.lock() {
                        *why = error;
                    }
                }
                Err(_) => {}
            }
            self.world.sleep(PING_PAUSE).await;
        }
    }
}
