//! Planted bugs (mutation testing): mistakes that tests switch on to show that the simulation finds them. Not in release
//! builds.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    AcknowledgeBeforeSync,
    VoteWithoutSync,
    KeepLostBatch,
    LoseIdsInSnapshot,
    LoseEntriesAtCheckpoint,
    PromoteEmptyLearner,
    SkipReadIndex,
    ResendUnderNewId,
}

#[cfg(test)]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn is(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

#[cfg(not(test))]
pub(crate) const fn is(_bug: Bug) -> bool {
    false
}
