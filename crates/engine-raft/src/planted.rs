//! Planted bugs: mistakes that tests switch on to prove that the simulation finds them. Nothing of them is in what is shipped.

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
