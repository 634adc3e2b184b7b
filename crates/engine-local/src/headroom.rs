//! Free-space check that refuses writes before the disk is full. The file system is queried rarely.
//!
//! A full disk in the middle of a log write stops the engine. So writes are rejected earlier, while there is still
//! space for deletes and for the index writes that make deletes take effect. The reserve is used in two parts:
//!
//! | free space | accepted |
//! |---|---|
//! | more than the reserve | every commit |
//! | more than half of it | commits that make room or lead to it ([`Transaction::makes_room`]): else a full store could not be drained |
//! | less | nothing but deletes ([`Transaction::frees_space`]) |
//!
//! Other processes may fill the disk to the last byte. Then the log determines what can still be written
//! ([`SpaceBudget`]): its segments are already allocated, and half a segment is reserved for commits that free space.
//!
//! The store frees space itself where it can: a committer that finds none releases the retained history of the log
//! ([`Headroom::release_history`]) and writes the active layer to the index, which releases that layer's log.
//!
//! [`Transaction::frees_space`]: outrigger_keyspace::Transaction::frees_space
//! [`Transaction::makes_room`]: outrigger_keyspace::Transaction::makes_room

use crate::log::SpaceBudget;
use outrigger_kernel::{Mono, disk::Disk};
use std::{path::PathBuf, sync::Arc, time::Duration};

/// How long a free-space reading is used. Other processes fill the disk too, so it goes stale even without writes here.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Headroom {
    disk: Arc<dyn Disk>,
    /// The folder's path, for messages.
    location: PathBuf,
    reserve_bytes: Option<u64>,
    space_budget: Arc<SpaceBudget>,
    /// The bytes that may be written before the free space is queried again.
    credit_bytes: u64,
    queried_at: Option<Mono>,
    /// The free space beyond the reserve, at the last query.
    spare_bytes: u64,
}

/// The default reserve. A checkpoint writes new files before it removes old ones, so more data needs a larger reserve.
fn default_reserve(total_bytes: u64) -> u64 {
    const MIB: u64 = 1024 * 1024;
    (total_bytes / 20).clamp(64 * MIB, 1024 * MIB)
}

impl Headroom {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        location: PathBuf,
        reserve_bytes: Option<u64>,
        space_budget: Arc<SpaceBudget>,
    ) -> Self {
        Self {
            disk,
            location,
            reserve_bytes,
            space_budget,
            credit_bytes: 0,
            queried_at: None,
            spare_bytes: u64::MAX,
        }
    }

    /// The reason for rejecting a commit, if the log has no space for `bytes` in addition to the pending frames.
    pub(crate) fn check_log_space(&self, bytes: usize, makes_room: bool) -> Option<String> {
        self.space_budget.lacks_space(bytes, makes_room).then(|| {
            format!(
                "there is no room for more of the log on the file system of {}, {}; free some space",
                self.location.display(),
                if makes_room { "not even for deletes" } else { "but for deletes" }
            )
        })
    }

    /// Like `check_log_space`, for a time step, which other commits wait for.
    pub(crate) fn check_log_space_for_step(&self, bytes: usize) -> Option<String> {
        self.space_budget.lacks_space(bytes, true).then(|| {
            format!(
                "keys that have expired cannot be removed: there is no room for more of the log on the file system of {}; \
                 free some space",
                self.location.display()
            )
        })
    }

    /// Whether fewer than `bytes` are free beyond the reserve.
    pub(crate) fn has_less_than(&self, bytes: usize) -> bool {
        self.spare_bytes < bytes as u64
    }

    /// Releases the log's retained history.
    pub(crate) fn release_history(&self) {
        self.space_budget.release_history();
    }

    /// Reserves log space for a frame of `bytes` that is about to be written.
    pub(crate) fn promise(&self, bytes: usize) {
        self.space_budget.promise(bytes);
    }

    /// Accounts for `bytes` about to be written. Returns a reason for rejecting them if they would use the reserve, or
    /// its inner half if they make room.
    pub(crate) fn check_free_space(
        &mut self,
        bytes: usize,
        makes_room: bool,
        now: Mono,
    ) -> Option<String> {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let fresh =
            self.queried_at.is_some_and(|queried_at| now.since(queried_at) < QUERY_INTERVAL);
        if fresh && bytes <= self.credit_bytes {
            self.credit_bytes -= bytes;
            return None;
        }

        // If the free space is unknown, accept: the write itself will fail on a full disk.
        let room = self.disk.room().ok()?;
        let free_bytes = room.free_bytes;
        let reserve_bytes = self.reserve_bytes.unwrap_or_else(|| default_reserve(room.total_bytes));
        self.queried_at = Some(now);
        self.spare_bytes = free_bytes.saturating_sub(reserve_bytes);
        if free_bytes < reserve_bytes.saturating_add(bytes) {
            self.credit_bytes = 0;
            if makes_room && free_bytes >= (reserve_bytes / 2).saturating_add(bytes) {
                return None;
            }
            return Some(format!(
                "the file system of {} has {free_bytes} bytes left, of which {reserve_bytes} are kept for \
                 deletes; free some space",
                self.location.display()
            ));
        }

        // Logged data is written again to the index, so query again after a quarter of the available space.
        self.credit_bytes = (free_bytes - reserve_bytes) / 4;
        None
    }
}
