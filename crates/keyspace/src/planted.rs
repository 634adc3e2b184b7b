//! Planted bugs (mutation testing): deliberate mistakes that only tests can switch on, to show that the conformance tests
//! and the history checkers find them.
//!
//! At the place of each bug, the code calls [`is`]. Without the feature `planted` (and outside this crate's own tests)
//! the result is a constant `false` and the bug is compiled out. With the feature, a bug is planted for one thread and
//! for as long as `with` runs: an engine with threads of its own must be stepped by the test.

/// A planted bug. `docs/reference/planted-bugs.md` says which test finds each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A key that was read and has changed is no conflict.
    IgnoreReadKeys,
    /// A range that was read and has changed is no conflict.
    IgnoreReadRanges,
    /// A range delete is no conflict for a transaction that read in the range.
    ForgetClears,
    /// A change at the revision right after the read revision is no conflict: an off-by-one.
    OverlookTheNext,
    /// A transaction that read too long ago is checked against the remaining conflict window instead of being rejected.
    AcceptTooOld,
    /// Every fourth commit gets the revision, and so the stamps, of the one before.
    ReuseRevision,
    /// A commit is stamped with a time before the last one's.
    TimeGoesBack,
    /// Commit ids are not remembered.
    ForgetIds,
    /// A known commit id is looked up only after conflicts were checked.
    IdsAfterConflicts,
    /// The id of a rejected commit is remembered as accepted.
    RememberRefused,
    /// A range delete is applied after the other writes of its commit.
    ClearsLast,
    /// A key is removed when its entry in the expiry index is due, without checking its current expiry.
    TrustTheAgenda,
    /// A refused transaction leaves its first write behind.
    KeepHalf,
    /// A commit is visible before it is decided whether it is accepted.
    ShowBeforeDeciding,
    /// Watchers are woken before the change is visible.
    WakeBeforeShowing,
    /// The last change before a reader waits does not wake the reader.
    LoseTheLastWake,
    /// A range delete wakes no watch.
    ClearsWakeNobody,
    /// Every commit wakes its watchers again, however many became visible at once.
    WakePerCommit,
}

/// Whether `bug` is planted on this thread.
#[cfg(any(test, feature = "planted"))]
#[must_use]
pub fn is(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Whether `bug` is planted: never, in a release.
#[cfg(not(any(test, feature = "planted")))]
#[inline]
#[must_use]
pub const fn is(_bug: Bug) -> bool {
    false
}

#[cfg(any(test, feature = "planted"))]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Runs `body` on this thread with `bug` planted.
#[cfg(any(test, feature = "planted"))]
pub fn with<T>(bug: Bug, body: impl FnOnce() -> T) -> T {
    /// Restores the previous state even when `body` panics, which is how most bugs are found.
    struct Restore(Option<Bug>);
    impl Drop for Restore {
        fn drop(&mut self) {
            PLANTED.set(self.0);
        }
    }
    let _restore = Restore(PLANTED.replace(Some(bug)));
    body()
}
