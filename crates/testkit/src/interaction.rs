//! [`Interaction`]: one request between an app and the runtime, in terms that HTTP and gRPC share.

use crate::fault_kind::FaultKind;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The sender of the requests of a test or scenario.
pub(crate) const TEST: &str = "test";
/// The operation of a call on its way from the caller to the runtime. From there to the callee it is a `call`.
pub(crate) const INVOKE: &str = "invoke";

/// What an interaction is, as far as that decides what can happen to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// A request to the runtime that changes nothing.
    #[default]
    Read,
    /// A request to the runtime that changes something.
    Write,
    /// A request to the runtime to call an app, an actor or an external system.
    Invoke,
    /// A workflow worker reports the result of an activity.
    ActivityResult,
    /// The runtime passes a call on to an app.
    Call,
    /// The runtime calls a step of a saga.
    Step,
    /// The runtime calls a compensation of a saga.
    Compensation,
    /// The runtime delivers something at least once: an event, a job, a reminder or the input of a binding.
    Delivery,
}

impl Kind {
    /// Whether the runtime is the sender.
    pub(crate) fn is_callback(self) -> bool {
        self == Self::Call || self.is_retried_by_runtime()
    }

    pub(crate) fn is_retried_by_runtime(self) -> bool {
        matches!(self, Self::Step | Self::Compensation | Self::Delivery)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Interaction {
    pub(crate) kind: Kind,
    pub(crate) from: String,
    pub(crate) to: String,
    /// Such as `save`, `publish` or `call`.
    pub(crate) operation: String,
    /// The first key, the topic or the path.
    pub(crate) subject: String,
    /// The subject of the request that the sender was handling; empty if that is not known.
    pub(crate) cause: String,
    /// Whether the runtime promises that no other attempt overtakes it: it has a checked key, an ordering key or an actor's turn.
    pub(crate) is_exclusive: bool,
    /// The app that a `kill-after` or `kill-before` would kill. A stub and a test have no process.
    pub(crate) process: Option<String>,
    /// The status of the response, even if that was then lost. A gRPC status is given as the nearest HTTP status.
    pub(crate) status: Option<u16>,
    pub(crate) fault: Option<FaultKind>,
}

impl Interaction {
    pub(crate) fn new(kind: Kind, from: &str, to: &str, operation: &str, subject: &str) -> Self {
        Self {
            kind,
            from: from.to_owned(),
            to: to.to_owned(),
            operation: operation.to_owned(),
            subject: subject.to_owned(),
            ..Self::default()
        }
    }

    /// The operation with its subject.
    pub(crate) fn label(&self) -> String {
        format!("{} {}", self.operation, self.subject.escape_debug()).trim_end().to_owned()
    }

    /// Whether it can get faults. What a test asks of the runtime itself only sets the scene.
    pub(crate) fn takes_faults(&self) -> bool {
        self.kind.is_callback() || self.process.is_some() || self.from != TEST
    }
}

impl fmt::Display for Interaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}: {}", self.from, self.to, self.label())
    }
}
