//! [`Observation`]: one call, event, state operation or workflow step that has ended, as blocks report it to the app's [`Observer`].
//!
//! Unlike spans, observations are not sampled. They borrow all their text, so one that is only counted allocates nothing.

pub use outrigger_calls::{WatchedWork, WorkKind};
use outrigger_kernel::TraceContext;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, time::Duration};

/// Receives the observations of one app. It is called on the request's own task, so it must not wait.
pub trait Observer: fmt::Debug + Send + Sync + 'static {
    /// Takes an operation that has just ended.
    fn observe(&self, observation: &Observation<'_>);

    /// The app is a gateway, so the calls that it makes are the requests that it serves.
    fn note_gateway(&self) {}

    /// The first attempt of a delivery begins. The result is dropped when it ends.
    fn begin_delivery(&self, _topic: &str) -> Option<Box<dyn Send + Sync>> {
        None
    }
}

/// The kind of an operation. The numbers are stored.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    prost::Enumeration,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "camelCase")]
#[repr(i32)]
pub enum EdgeKind {
    /// The app calls another app or an endpoint.
    Call = 0,
    /// The app publishes to a topic.
    Publish = 1,
    /// An event of a topic is delivered to the app.
    Delivery = 2,
    /// The app uses a state store.
    State = 3,
    /// The app calls an output binding.
    Binding = 4,
    /// An input binding calls the app.
    Trigger = 5,
    /// The app is called for a job.
    Job = 6,
    /// An instance of the app's workflow has ended.
    Workflow = 7,
    /// An activity of the app has run.
    Activity = 8,
}

/// How an operation ended.
#[derive(Clone, Copy)]
pub enum Outcome<'a> {
    /// It succeeded, or was refused through the fault of its request.
    Ok,
    /// A fallback or a stale cached response has answered it.
    Degraded(&'a dyn fmt::Display),
    /// It failed, with this cause.
    Failed(&'a dyn fmt::Display),
}

impl<'a> Outcome<'a> {
    /// A failure if there is a `cause`.
    pub fn of<E: fmt::Display>(cause: Option<&'a E>) -> Self {
        cause.map_or(Self::Ok, |cause| Self::Failed(cause))
    }
}

/// An operation that has just ended.
#[derive(Clone, Copy)]
pub struct Observation<'a> {
    /// Its kind.
    pub kind: EdgeKind,
    /// The callee, topic, component, workflow or activity: its namespace or broker if it has one, and its name.
    pub target: (&'a str, &'a str),
    /// The HTTP method of a call.
    pub method: &'a str,
    /// The path of a call, the type of an event, the operation on a component, or the name of a job.
    pub operation: &'a str,
    /// Its trace, if it has one.
    pub trace: Option<TraceContext>,
    /// Whether the app has passed that trace on, so that it did not begin here.
    pub continues_trace: bool,
    /// Its duration.
    pub took: Duration,
    /// How long an event has waited since it was published.
    pub waited: Duration,
    /// How it ended.
    pub outcome: Outcome<'a>,
    /// The number of events that it stands for. With 0 it only shows that the app is at work.
    pub count: u32,
    /// The id of its event or workflow instance, or the name of its job.
    pub subject: &'a str,
    /// For a child workflow, the id of its parent.
    pub parent_instance: &'a str,
    /// The number of attempts of a call, or the number of this attempt at a delivery.
    pub attempts: u32,
    /// The facts that only calls have.
    pub call: CallFacts,
    /// The key prefix of a state store, if other apps can have the same.
    pub shared_prefix: Option<&'a str>,
    /// Where the target is, if it is another system: the place of a state store's keys, or the endpoint or URL of a call.
    pub location: Option<&'a str>,
    /// The path of a call, if `operation` is a pattern in its place.
    pub path: Option<&'a str>,
}

/// What the policy of a call allows, and what it did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallFacts {
    /// Why no further attempt was made.
    pub decision: Option<&'static str>,
    /// Whether nothing limits the wait for the response.
    pub has_no_timeout: bool,
    /// The most attempts of a retry policy without rules that keep retries from multiplying; otherwise 0.
    pub unchecked_attempts: u32,
    /// Whether a `POST` without an idempotency key was sent more than once.
    pub was_resent_unsafely: bool,
    /// Whether the callee was named by its id alone and was not found, so that its namespace is taken to be the caller's.
    pub is_namespace_guessed: bool,
    /// Whether a feature flag has asked for the substitute that answered it.
    pub is_switched_off: bool,
}

impl<'a> Observation<'a> {
    /// An operation that was refused because the app has no such target, or may not use it.
    #[must_use]
    pub fn refused(
        kind: EdgeKind,
        target: (&'a str, &'a str),
        cause: &'a dyn fmt::Display,
    ) -> Self {
        Self::new(kind, target, Duration::ZERO, Outcome::Failed(cause))
    }

    /// One attempt at an operation without a name or a trace.
    #[must_use]
    pub fn new(
        kind: EdgeKind,
        target: (&'a str, &'a str),
        took: Duration,
        outcome: Outcome<'a>,
    ) -> Self {
        Self {
            kind,
            target,
            method: "",
            operation: "",
            trace: None,
            continues_trace: true,
            took,
            waited: Duration::ZERO,
            outcome,
            count: 1,
            subject: "",
            parent_instance: "",
            attempts: 1,
            call: CallFacts::default(),
            shared_prefix: None,
            location: None,
            path: None,
        }
    }
}
