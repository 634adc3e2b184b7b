//! Planted bugs of the blocks that do background work: mistakes that the model test must find.
//!
//! They work like those of [`outrigger_keyspace::planted`]. Without the feature `planted` they are compiled out.

/// A planted bug. `docs/reference/planted-bugs.md` describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// An activity whose result waits for a turn is started again.
    RepeatFinishedActivity,
    /// The new owner of a slot starts activities that another process is running.
    IgnoreActivityClaims,
    /// The queued activities of an instance start after it has ended.
    StartActivitiesAfterEnd,
    /// An instance that is resumed without a worker gets no turn.
    ForgetTurnAfterResume,
    /// Any instance with the id of a child counts as that child.
    ChildrenById,
    /// A turn is offered to one worker only.
    AskOneWorker,
    /// The id of an instance that ended with an activity in flight cannot be used again.
    RefuseIdAfterEnd,
    /// A call of a job that did not reach the app counts as a failed attempt.
    AwayCountsAsFailure,
    /// A job that waits for a retry holds one of 64 places for calls.
    RetryHoldsCall,
    /// The failed attempts of a job are forgotten at a restart.
    ForgetJobAttempts,
    /// The interval of a job counts from the end of its last call.
    IntervalFromEnd,
    /// Running jobs are cancelled at a graceful stop.
    CancelJobsAtStop,
    /// The new owner of the jobs starts those that another process is running.
    IgnoreJobClaims,
    /// The result of a call is recorded for the job that has replaced the called one.
    FinishReplacedJob,
    /// A job is not called at the time at which it expires.
    DropLastJobCall,
    /// A call that has waited for the app is made without another look at its job.
    CallJobsUnconfirmed,
    /// A dead letter, and an event that is redriven, keeps its `expiration` attribute.
    ExpireDeadLetters,
    /// An event that is published when delayed events of its key are due does not wait for them.
    OvertakeDelayed,
    /// Each attempt at a step of a saga has another idempotency key.
    ChangeSagaKeys,
    /// A step whose outcome is unknown is not compensated.
    ForgetUnknownSteps,
    /// The participants of a transaction are told to commit before the decision is stored.
    CommitBeforeDecision,
    /// Prepared transactions that arrive after their abort are not looked for.
    IgnoreLatePrepares,
    /// An append does not check in its commit that the stream is unchanged.
    AppendUnchecked,
    /// The events of a stream are published without its name as their key.
    StreamsWithoutOrder,
    /// A cache is used although it has not read the invalidations lately.
    TrustCacheWhenCutOff,
    /// A pending write is deleted after a flush, even if a newer one has replaced it.
    DropNewerPendingWrite,
    /// The guard of a shard is checked before a write, and not in its commit.
    GuardWithoutLock,
    /// A key is copied to its new shard although its marker has appeared meanwhile.
    CopyWithoutMarkers,
    /// The copy of another site is not brought to one moment by a replay of the log.
    CopyWithoutReplay,
    /// A site does not log that it has caught up by a copy.
    CopyWithoutJump,
    /// A merge keeps the versions that one side has seen and lacks.
    MergeAsUnion,
    /// The writes of an actor have no condition.
    WriteActorsUnfenced,
    /// A turn ends when its caller leaves.
    TurnEndsWithCaller,
    /// An actor that the app may still have is not deactivated before a turn under a new ownership.
    KeepActorAcrossOwners,
    /// A runtime that starts does not read which actors its app may have.
    ForgetActivations,
    /// The new owner of a slot does not wait for the turns that go on at the former.
    IgnoreActorClaims,
    /// A message between partitions of workflows is applied although it has arrived before.
    ApplyParcelsTwice,
    /// A commit to a partition of workflows does not depend on the guard of its store.
    CommitWithoutGuard,
    /// Partitions of workflows change their store without being frozen for the last changes.
    SwitchWithoutFreeze,
}

#[cfg(feature = "planted")]
thread_local! {
    /// The bug that is planted on this thread.
    pub static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    /// Whether this bug is planted: never, in a release.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        #[cfg(feature = "planted")]
        return PLANTED.get() == Some(self);
        #[cfg(not(feature = "planted"))]
        false
    }
}
