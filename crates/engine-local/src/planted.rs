//! Planted bugs (mutation testing): deliberate mistakes that only tests can switch on, to show that the crash tests find
//! them.
//!
//! At the place of each bug, the code calls [`is`]. Without the feature `planted` the result is a constant `false` and
//! the bug is compiled out. With the feature, a bug is planted for one thread and for as long as `with` runs, so the
//! engine must be driven step by step. `docs/reference/planted-bugs.md` lists which test finds which bug.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A commit is acknowledged once it is written, without a flush.
    AnswerBeforeFlush,
    /// A batch that could not be written is still made visible to readers.
    ShowWhatFailed,
    /// The checksum of a frame is not verified.
    SkipFrameChecksum,
    /// A frame is accepted whichever segment it was written for.
    IgnoreSalt,
    /// After a crash, revisions continue where the log ends, even if later revisions were visible.
    ReuseRevisions,
    /// A new segment's name is not synced.
    ForgetSegmentName,
    /// The rename of a recycled segment is not synced before its header changes.
    ForgetOldName,
    /// A new segment's zeros and header are not synced.
    ForgetSegmentHeader,
    /// A layer is written to the index before the log is flushed up to the checkpoint's position.
    CheckpointAheadOfLog,
    /// The log is released before the index contains its commits.
    ReleaseBeforeIndex,
    /// A torn tail is left as it is.
    LeaveTornTail,
    /// Commit ids are not stored in the index's checkpoint.
    ForgetIdsAtCheckpoint,
    /// Commit ids are not read back from the log.
    ForgetIdsAtReplay,
    /// A partial write is treated as complete.
    BelieveShortWrite,
    /// A failed sync is retried, and the retry is trusted.
    RetrySync,
    /// Range deletes are not replayed.
    ForgetClearsAtReplay,
    /// Frames claim that all earlier frames are on disk, synced or not.
    ClaimTooMuch,
    /// Expiries are not read back from the log.
    ForgetExpiryAtReplay,
    /// The log that is replayed at startup becomes visible without being synced.
    ShowUnsyncedTail,
    /// The log that is replayed at startup is synced, but not rewritten: an earlier failed sync may have dropped its
    /// pages.
    TrustWhatIsShown,
    /// A file of the index is not synced before the manifest names it.
    ForgetTableSync,
    /// The manifest's new name is not synced before the log is released.
    ForgetManifestName,
    /// A layer's removals are not written into the index.
    ForgetRemovals,
    /// Where several runs have a row, the oldest run's row is used.
    PreferOldRows,
    /// The checksum of a block of the index is not verified.
    SkipBlockChecksum,
}

/// Whether `bug` is planted on this thread.
#[cfg(feature = "planted")]
#[must_use]
pub fn is(bug: Bug) -> bool {
    let planted = PLANTED.get() == Some(bug);
    if planted {
        REACHED.set(true);
    }
    planted
}

/// Whether `bug` is planted: never, in a release.
#[cfg(not(feature = "planted"))]
#[inline]
#[must_use]
pub const fn is(_bug: Bug) -> bool {
    false
}

#[cfg(feature = "planted")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
    static REACHED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Runs `body` on this thread with `bug` planted.
#[cfg(feature = "planted")]
pub fn with<T>(bug: Bug, body: impl FnOnce() -> T) -> T {
    /// Restores the previous state even when `body` panics.
    struct Restore(Option<Bug>);
    impl Drop for Restore {
        fn drop(&mut self) {
            PLANTED.set(self.0);
        }
    }
    REACHED.set(false);
    let _restore = Restore(PLANTED.replace(Some(bug)));
    body()
}

/// Whether execution has reached the last planted bug.
#[cfg(feature = "planted")]
#[must_use]
pub fn was_reached() -> bool {
    REACHED.get()
}
