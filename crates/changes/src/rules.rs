//! The rules about changes, each with its verdict, and what a start, a reload and a pod do with a verdict.

/// A kind of change. The manual has a row for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A component is new.
    Added,
    /// A component is gone. Its data stays where it is.
    Removed,
    /// A component has another type or database. Its data is not copied.
    Relocated,

    /// A queue with work loses its component, while a runtime of the app runs.
    WorkWaits,
    /// The same while none runs.
    Stranded,
    /// The same, and the operator allows leftovers.
    GivenUp,
    /// The work has no order, and a runtime of the app runs. That goes on publishing delayed events, and ends the sagas that hold locks.
    UnorderedWorkStays,
    /// The component still exists, but the app does not get it. Taking access away must not wait.
    Withdrawn,
    /// The runtimes of the app have let go of the queue, in this change or in an earlier one.
    Released,
    /// The work is up to other apps.
    OfOtherApps,
    /// The database of the queue does not respond. That may be the very reason for the change.
    Unreachable,
    /// The queue is in a database that the wanted components do not reach.
    WorkUnseen,
    /// An outbox with events keeps its component, and loses its broker.
    BrokerMissing,
    /// A store is renamed while running sagas hold locks under its name. Under the new name, their keys would be unlocked.
    RenamedWithLocks,

    /// The server of a component does not respond, while the former one does.
    ServerSilent,
    /// An entry changes that defines a queue on the server.
    QueueRedefined,
    /// A component needs the session at an MQTT broker that the component which it replaces still has.
    SessionHeld,
    /// A default component would replace a declared one. A document is often missing for a moment during a deployment.
    DefaultTakesOver,
    /// Actors would get another store.
    ActorsMove,
    /// The store of actors is gone, and no other takes its place.
    ActorsLoseStore,

    /// A component would leave its stand-in without being asked to, or while an app of the store runs.
    MoveNotAllowed,
    /// That move would leave waiting events or uncopied changes behind.
    MoveLeavesWork,
    /// It leaves something behind that may be unwanted, or that it cannot take along.
    MoveLeavesRest,

    /// A saga is renamed, and its trigger would skip or repeat events.
    SagaRenamed,
    /// A saga has the steps of a removed one, which gets no events at present.
    SagaMayRepeat,
    /// A saga may have been renamed, and the store does not respond.
    SagaUnchecked,

    /// A [part](crate::Partial) of a change looks like one half of the rename of a saga, or of the store of actors.
    HalfRenamed,
    /// A part of a change would leave out a component that works.
    LeftOut,
}

/// What becomes of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// It may go ahead.
    Apply,
    /// It may go ahead later, with the same resources.
    Wait(Until),
    /// It would lose or repeat work, and waiting does not help.
    Refuse,
}

/// What a change waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Until {
    /// The work has been passed on.
    WorkIsDone,
    /// The sagas that hold locks have ended.
    SagasEnd,
    /// A server responds.
    ServerResponds,
    /// A new process starts.
    Restart,
    /// An operator shows that it is meant. With files, a start shows that. Pods start at any time, so they need a setting.
    Confirmed,
    /// The other resources of the change arrive, or a broken one is corrected.
    ResourcesArrive,
}

impl Rule {
    /// All rules.
    pub const ALL: &[Self] = &[
        Self::Added,
        Self::Removed,
        Self::Relocated,
        Self::WorkWaits,
        Self::Stranded,
        Self::GivenUp,
        Self::UnorderedWorkStays,
        Self::Withdrawn,
        Self::Released,
        Self::OfOtherApps,
        Self::Unreachable,
        Self::WorkUnseen,
        Self::BrokerMissing,
        Self::RenamedWithLocks,
        Self::ServerSilent,
        Self::QueueRedefined,
        Self::SessionHeld,
        Self::DefaultTakesOver,
        Self::ActorsMove,
        Self::ActorsLoseStore,
        Self::MoveNotAllowed,
        Self::MoveLeavesWork,
        Self::MoveLeavesRest,
        Self::SagaRenamed,
        Self::SagaMayRepeat,
        Self::SagaUnchecked,
        Self::HalfRenamed,
        Self::LeftOut,
    ];

    /// The verdict, which is the same on every [`Occasion`].
    #[must_use]
    pub fn verdict(self) -> Verdict {
        match self {
            Self::Added
            | Self::Removed
            | Self::Relocated
            | Self::GivenUp
            | Self::UnorderedWorkStays
            | Self::Withdrawn
            | Self::Released
            | Self::OfOtherApps
            | Self::Unreachable
            | Self::MoveLeavesRest
            | Self::SagaMayRepeat => Verdict::Apply,
            Self::WorkWaits | Self::WorkUnseen | Self::BrokerMissing => {
                Verdict::Wait(Until::WorkIsDone)
            }
            Self::RenamedWithLocks => Verdict::Wait(Until::SagasEnd),
            Self::ServerSilent | Self::SagaUnchecked => Verdict::Wait(Until::ServerResponds),
            Self::QueueRedefined | Self::SessionHeld => Verdict::Wait(Until::Restart),
            Self::DefaultTakesOver | Self::ActorsMove | Self::ActorsLoseStore => {
                Verdict::Wait(Until::Confirmed)
            }
            Self::HalfRenamed | Self::LeftOut => Verdict::Wait(Until::ResourcesArrive),
            Self::Stranded | Self::MoveNotAllowed | Self::MoveLeavesWork | Self::SagaRenamed => {
                Verdict::Refuse
            }
        }
    }
}

/// When a change is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// A process starts with files, or a container starts again with the resources that it had.
    Start,
    /// A running process reloads its files.
    Reload,
    /// A pod chooses its first resources.
    NewPod {
        /// Whether its operator allows leftovers.
        is_confirmed: bool,
    },
    /// A running pod gets other resources.
    RunningPod,
}

impl Occasion {
    /// Whether a change with a step of this `rule` is held back.
    #[must_use]
    pub fn is_held_by(self, rule: Rule) -> bool {
        let until = match rule.verdict() {
            Verdict::Apply => return false,
            Verdict::Refuse => return true,
            Verdict::Wait(until) => until,
        };
        match self {
            // It has no former components to go on with. To keep it out would turn the outage of a broker into that of the app.
            Self::Start => false,
            // Only the actors wait: they keep their store until a restart.
            Self::Reload => !matches!(rule, Rule::ActorsMove | Rule::ActorsLoseStore),
            // Taking a store from an app must not wait. Its actors then fail, and new pods do not start.
            Self::RunningPod => rule != Rule::ActorsLoseStore,
            // A pod waits for a default by going without it, so any default that it has chosen is allowed.
            Self::NewPod { .. } if rule == Rule::DefaultTakesOver => false,
            Self::NewPod { is_confirmed } => match until {
                Until::ServerResponds | Until::ResourcesArrive => true,
                // It is a restart, and it knows of a rename only from the records, which may be out of date.
                Until::SagasEnd | Until::Restart => false,
                Until::WorkIsDone | Until::Confirmed => !is_confirmed,
            },
        }
    }
}
