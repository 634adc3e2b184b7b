//! What other apps ask for, in the words of an access policy.

use crate::functions::reserved::CANCEL;
use outrigger_proto::workflows::history_event::EventType;

/// What another app asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// To run an activity.
    Activity,
    /// To start a workflow.
    Schedule,
    /// To terminate an instance.
    Terminate,
    /// To send an event to an instance.
    Raise,
    /// To suspend an instance.
    Pause,
    /// To resume an instance.
    Resume,
    /// To delete an instance.
    Purge,
    /// To read an instance or its history.
    Get,
    /// To rerun an instance.
    Rerun,
}

impl Action {
    /// The operation, as policies name it.
    #[must_use]
    pub fn operation(self) -> &'static str {
        match self {
            Self::Activity | Self::Schedule => "schedule",
            Self::Terminate => "terminate",
            Self::Raise => "raise",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Purge => "purge",
            Self::Get => "get",
            Self::Rerun => "rerun",
        }
    }

    /// What it applies to: `workflow` or `activity`.
    #[must_use]
    pub fn kind(self) -> &'static str {
        if self == Self::Activity { "activity" } else { "workflow" }
    }

    /// Whether it takes an instance out of the hands of its app.
    pub(super) fn is_of_owner(self) -> bool {
        matches!(self, Self::Terminate | Self::Pause | Self::Resume | Self::Purge | Self::Rerun)
    }

    /// What sending this event asks for. Results of activities and child workflows ask for nothing.
    pub(crate) fn of(event: &EventType) -> Option<Self> {
        Some(match event {
            EventType::TaskScheduled(_) => Self::Activity,
            EventType::ExecutionStarted(_) => Self::Schedule,
            EventType::ExecutionTerminated(_) => Self::Terminate,
            EventType::EventRaised(raised) if raised.name == CANCEL => Self::Terminate,
            EventType::EventRaised(_) => Self::Raise,
            EventType::ExecutionSuspended(_) => Self::Pause,
            EventType::ExecutionResumed(_) => Self::Resume,
            _ => return None,
        })
    }
}

/// What a request is about.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subject<'a> {
    /// The workflow or activity of this name.
    Named(&'a str),
    /// Every workflow of the app.
    All,
}
