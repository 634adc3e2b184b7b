//! # Bindings: the interfaces of input and output bindings
//!
//! An [`Output`] binding acts on an external system when the app asks: sends a mail, writes a file, runs a statement. An
//! [`Input`] binding delivers external events to the app: a tick of a clock, a message in a queue. One component can be
//! both.
//!
//! A binding does not call the app itself: [`api`] gives an input a [`Handler`] that does, under the component's
//! policies. It also has the route and the method that invoke an output.
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod local_files;
mod metrics;

pub use block::BindingsBlock;
pub use local_files::{LocalFiles, RootError};

use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline};
use std::{collections::BTreeMap, sync::Arc};

/// Key-value metadata of a request, response or event.
pub type Metadata = BTreeMap<String, String>;

/// A request to an output binding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// One of [`Output::operations`].
    pub operation: String,
    /// The payload.
    pub data: Bytes,
    /// Options; keys are compared without regard to case.
    pub metadata: Metadata,
}

/// The response of an output binding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// The result, if there is one.
    pub data: Option<Bytes>,
    /// The response metadata.
    pub metadata: Metadata,
}

/// Why an operation was not carried out, in a message without secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BindingError {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The operation certainly had no effect, and a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The external system refused the operation, or its outcome is unknown.
    #[error("{0}")]
    Failed(String),
    /// The operation may have taken effect. It is retried only if it [is repeatable](Output::is_repeatable).
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The system refused, and returned metadata with the reason.
    #[error("{reason}")]
    Refused {
        /// The reason for the refusal.
        reason: String,
        /// Response metadata for the app.
        metadata: Metadata,
    },
}

/// An output binding: an external system that the app calls.
pub trait Output: Send + Sync + 'static {
    /// The supported operations, such as `create`.
    fn operations(&self) -> Vec<&'static str>;

    /// Whether a retry policy may repeat `request` after an attempt whose outcome is unknown.
    fn is_repeatable(&self, _request: &Request) -> bool {
        true
    }

    /// The system as a participant of two-phase commit, if it can be one.
    fn two_phase(&self) -> Option<Arc<dyn TwoPhase>> {
        None
    }

    /// Performs an operation, with the deadline `due`.
    ///
    /// # Errors
    /// See [`BindingError`].
    fn invoke(
        &self,
        request: Request,
        due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>>;
}

/// An SQL statement of a transaction.
#[derive(Clone, Debug)]
pub struct Statement {
    /// Its text.
    pub sql: String,
    /// The values of its parameters.
    pub params: Vec<outrigger_resources::json::Json>,
    /// How many rows it must affect.
    pub rows_affected: Option<u64>,
}

/// A database that has prepared transactions. Their names consist of letters, digits and `-_.:`.
pub trait TwoPhase: Send + Sync + 'static {
    /// Runs `statements` in a transaction, and prepares that as `name`. Returns a token for [`TwoPhase::finish`].
    ///
    /// # Errors
    /// [`BindingError::Unknown`] if it may be prepared all the same.
    fn prepare<'a>(
        &'a self,
        name: &'a str,
        statements: Vec<Statement>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<String, BindingError>>;

    /// Commits or rolls back the transaction with this name and token, which may be empty. That may have been done before.
    ///
    /// # Errors
    /// Why it is not known to have ended that way.
    fn finish<'a>(
        &'a self,
        transaction: (&'a str, &'a str),
        commits: bool,
    ) -> BoxFuture<'a, Result<(), BindingError>>;

    /// The names of the prepared transactions that begin with `prefix`.
    ///
    /// # Errors
    /// The system's error message.
    fn prepared<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<String>, BindingError>>;
}

/// An event of an input binding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The payload.
    pub data: Bytes,
    /// The event's metadata.
    pub metadata: Metadata,
}

/// A topic to publish events to, and their content type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    /// The pub/sub component.
    pub pubsub: String,
    /// The topic name.
    pub name: String,
    /// The content type of the payload.
    pub content_type: String,
}

/// Why an event was not published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unpublished {
    /// The event itself was refused, so others may succeed.
    Refused(String),
    /// The broker failed. The event may have been published.
    Failed(String),
    /// The event was not sent, because the binding is stopping or the broker still waits for its subscribers.
    Closed,
}

/// Why the app has not handled an event, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unhandled {
    /// It has not received the event, and was not waited for.
    #[error("{0}")]
    Unreachable(String),
    /// The delivery or the app's handler has failed.
    #[error("{0}")]
    Failed(String),
}

/// Whether an event is still to be sent. It is asked before each attempt, after all waits for limits and policies.
pub type IsWanted<'a> = &'a (dyn Fn() -> bool + Sync);

/// Delivers events to the app.
pub trait Handler: Send + Sync + 'static {
    /// Delivers `event` to the app, and waits for an app that is unavailable. Returns the app's response, which the source of
    /// the event may use.
    ///
    /// # Errors
    /// Why the app did not handle the event. The source redelivers it, if it can.
    fn handle(&self, event: Event) -> BoxFuture<'_, Result<Option<Bytes>, Unhandled>>;

    /// Like [`Handler::handle`], but does not wait for an app that is unavailable: for an event that another instance can be
    /// given instead. Returns `false` if the app has not received it, which is also the end if it is no longer wanted.
    fn handle_unless_away<'a>(
        &'a self,
        event: Event,
        is_wanted: IsWanted<'a>,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            if !is_wanted() {
                return false;
            }
            drop(self.handle(event).await);
            true
        })
    }

    /// Like [`Handler::handle`], but returns `None` instead of waiting for an app that is unavailable.
    fn offer(&self, event: Event) -> BoxFuture<'_, Option<Result<(), Unhandled>>> {
        Box::pin(async move { Some(self.handle(event).await.map(drop)) })
    }

    /// Publishes `event` on behalf of the app, instead of delivering it.
    ///
    /// # Errors
    /// Why it was not published.
    fn publish(&self, topic: Topic, event: Event) -> BoxFuture<'_, Result<(), Unpublished>> {
        drop(event);
        let why = format!("the topic {} cannot be published to from here", topic.name);
        Box::pin(async move { Err(Unpublished::Failed(why)) })
    }

    /// The ordering key with which `event` is published; empty if it has none.
    fn key(&self, _topic: &Topic, _event: &Event) -> String {
        String::new()
    }

    /// Says that events cannot be read or passed on, at every try that fails. If that lasts, it is a listed problem.
    fn report_stall(&self, _cause: &str) {}

    /// Waits until the app takes events.
    fn until_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Waits until the app no longer takes events, so that a source can leave them to other instances.
    fn until_unready(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// An input binding: an external system that calls the app.
pub trait Input: Send + Sync + 'static {
    /// Delivers events to `handler` until the future is dropped, and reconnects by itself after an outage. It returns only
    /// with a permanent error, which is shown to the user.
    fn run(&self, handler: Arc<dyn Handler>) -> BoxFuture<'_, String>;

    /// Whether a stop would now lose events, because it has yet to store where it begins to read.
    fn is_starting(&self) -> bool {
        false
    }

    /// Whether all its events are published to a topic, so that it runs without the app.
    fn publishes(&self) -> bool {
        false
    }
}

/// A binding, ready for use.
#[derive(Clone, Default)]
pub struct Binding {
    /// The output side, if it has one.
    pub output: Option<Arc<dyn Output>>,
    /// The input side, if it has one.
    pub input: Option<Arc<dyn Input>>,
}

impl std::fmt::Debug for Binding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Binding(output: {}, input: {})", self.output.is_some(), self.input.is_some())
    }
}

impl Request {
    /// The metadata value for `name`, ignoring case.
    #[must_use]
    pub fn entry(&self, name: &str) -> Option<&str> {
        let entry = self.metadata.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        entry.map(|(_, value)| value.as_str())
    }
}
