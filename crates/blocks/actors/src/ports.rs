//! The two ways out of the block: to its app, and to the other hosts. The messages between hosts are protocol buffers.

use bytes::{Buf, BufMut, Bytes};
use outrigger_jobs::Job;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::StoreFault;
use prost::{
    DecodeError,
    encoding::{DecodeContext, WireType},
};
use std::sync::Arc;

/// The app that has the actors' code.
pub trait App: Send + Sync + 'static {
    /// Makes a request of the actor with this type and id. `chain` names the calls that may enter its turn; it may be empty.
    ///
    /// The error is [`Cause::Moved`] if the app is unavailable and has received nothing, and [`Cause::Unanswered`] if it may still be at work.
    fn call<'a>(
        &'a self,
        actor: (&'a str, &'a str),
        request: Request<'a>,
        chain: &'a str,
    ) -> BoxFuture<'a, Result<Reply, ActorError>>;

    /// Whether its process is certain to have ended, after it has left a request unanswered.
    fn has_ended(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    /// Whether it passes its health check.
    fn is_healthy(&self) -> bool {
        true
    }
}

/// The other hosts, each known by its name in the groups.
pub trait Peers: Send + Sync + 'static {
    /// Has `member` [serve](crate::Actors::serve) a message.
    ///
    /// The error is [`Cause::Moved`] if it has received nothing, and else [`Cause::Unanswered`].
    fn send<'a>(
        &'a self,
        member: &'a str,
        message: &'a Message,
    ) -> BoxFuture<'a, Result<Response, ActorError>>;

    /// Whether the heartbeats of `member` have stopped.
    fn is_silent(&self, member: &str) -> bool;
}

/// What an app is asked to do with an actor.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Runs a method.
    Method(&'a Call),
    /// Fires the reminder with this name.
    Reminder(&'a str, &'a Job),
    /// Fires a timer.
    Timer(&'a Timer),
    /// Drops the actor from memory.
    Deactivate {
        /// Whether that is because it goes to another host.
        is_moving: bool,
    },
}

/// A call of a method.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Call {
    /// The method's name.
    #[prost(string, tag = "1")]
    pub method: String,
    /// The query of the request.
    #[prost(string, tag = "2")]
    pub query: String,
    /// Its headers.
    #[prost(message, repeated, tag = "3")]
    pub headers: Vec<Header>,
    /// Its body.
    #[prost(bytes = "bytes", tag = "4")]
    pub body: Bytes,
    /// The chain of reentrant calls that it belongs to; empty for none.
    #[prost(string, tag = "5")]
    pub chain: String,
    /// For how long one other turn may keep it waiting.
    #[prost(uint64, tag = "6")]
    pub patience_ms: u64,
}

/// A header.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Header {
    /// Its name, in lower case.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// The app's answer to a request that has succeeded.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Reply {
    /// Its headers.
    #[prost(message, repeated, tag = "1")]
    pub headers: Vec<Header>,
    /// Its body.
    #[prost(bytes = "bytes", tag = "2")]
    pub body: Bytes,
    /// Whether the reminder or timer is to end.
    #[prost(bool, tag = "3")]
    pub cancels: bool,
}

/// A timer.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Timer {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The method that the SDK runs for it.
    #[prost(string, tag = "2")]
    pub callback: String,
    /// Its times and data; `None` removes the timer.
    #[prost(message, optional, tag = "3")]
    pub job: Option<Job>,
    /// Its period as it was written.
    #[prost(string, tag = "4")]
    pub period: String,
}

/// What one host asks of another.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    #[prost(string, tag = "1")]
    pub(crate) actor_type: String,
    #[prost(string, tag = "2")]
    pub(crate) id: String,
    #[prost(oneof = "Order", tags = "3, 4, 5")]
    pub(crate) order: Option<Order>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Order {
    #[prost(message, tag = "3")]
    Call(SharedCall),
    #[prost(message, boxed, tag = "4")]
    Timer(Box<Timer>),
    /// Counts the active actors of the type, and describes up to this many.
    #[prost(uint32, tag = "5")]
    Report(u32),
}

/// A [`Call`], and encoded as one. Its turn may outlast its message, and shares it instead of copying it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SharedCall(pub(crate) Arc<Call>);

impl prost::Message for SharedCall {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        self.0.encode_raw(buffer);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        Arc::make_mut(&mut self.0).merge_field(tag, wire_type, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }

    fn clear(&mut self) {
        Arc::make_mut(&mut self.0).clear();
    }
}

/// The answer to a [`Message`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Response {
    #[prost(message, optional, tag = "1")]
    pub(crate) error: Option<ActorError>,
    #[prost(message, required, tag = "2")]
    pub(crate) reply: Reply,
    #[prost(message, required, tag = "3")]
    pub(crate) report: Report,
}

/// The actors of a type at one host.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Report {
    #[prost(uint32, tag = "1")]
    pub(crate) active: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) waiting: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) timers: u32,
    /// Those with a turn come first.
    #[prost(message, repeated, tag = "4")]
    pub(crate) actors: Vec<Activation>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Activation {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    /// What its turn runs; empty if it has none.
    #[prost(string, tag = "2")]
    pub(crate) turn: String,
    /// For how long it has had that turn, or none.
    #[prost(uint64, tag = "3")]
    pub(crate) for_ms: u64,
    #[prost(uint32, tag = "4")]
    pub(crate) waiting: u32,
    #[prost(uint32, tag = "5")]
    pub(crate) timers: u32,
}

/// Why an operation on an actor has failed.
#[derive(Clone, PartialEq, Eq, prost::Message, thiserror::Error)]
#[error("{text}")]
pub struct ActorError {
    /// The kind of failure.
    #[prost(enumeration = "Cause", tag = "1")]
    pub cause: i32,
    /// The failure in words.
    #[prost(string, tag = "2")]
    pub text: String,
    /// Whether it is an error of the app at another host.
    #[prost(bool, tag = "3")]
    pub is_remote: bool,
}

/// The kinds of [`ActorError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Cause {
    /// The app may or may not have run the request.
    Unanswered = 0,
    /// No host has taken the request, and another may soon.
    Moved = 1,
    /// The request belongs to a turn that goes on at the member whose name is the text.
    Claimed = 2,
    /// The app has answered with an error.
    Failed = 3,
    /// Another turn has kept it waiting for too long.
    Blocked = 4,
    /// Too many calls wait, the actor has too many timers, or a reminder is held back.
    Full = 5,
    /// Reentrant calls are nested too deeply.
    TooDeep = 6,
    /// The actor is not active at this host.
    NotActive = 7,
}

impl Cause {
    /// An error of this kind.
    pub fn because(self, text: impl Into<String>) -> ActorError {
        ActorError { cause: self.into(), text: text.into(), is_remote: false }
    }
}

impl ActorError {
    pub(crate) fn moved() -> Self {
        Cause::Moved.because("the actor is moving to another host")
    }

    pub(crate) fn replaced() -> Self {
        Cause::NotActive.because("the actor has moved to another host, and nothing was saved")
    }

    /// Whether the request was not taken because of its namespace's rate quota, which no other host escapes.
    pub(crate) fn is_throttled(&self) -> bool {
        self.cause() == Cause::Moved
            && outrigger_kernel::markers::Marker::Throttled.is_in(&self.text)
    }

    /// For a failure of the store before the app was asked.
    pub(crate) fn of_store(fault: impl Into<StoreFault>) -> Self {
        Cause::Moved.because(fault.into().to_string())
    }
}

/// Whether an SDK has made up the name of this timer. The actor's activation hook would set such a timer a second time.
pub(crate) fn is_unnamed(id: &str, name: &str) -> bool {
    name.strip_prefix(id).is_some_and(|rest| rest.starts_with("_Timer_"))
}

#[cfg(test)]
#[test]
fn a_shared_call_is_encoded_as_a_call() {
    use prost::Message as _;
    let headers = vec![Header { name: "a".to_owned(), value: "b".into() }];
    let call = Call { method: "add".to_owned(), headers, patience_ms: 7, ..Call::default() };
    let encoded = call.encode_length_delimited_to_vec();
    let shared = SharedCall(Arc::new(call));
    assert_eq!(shared.encode_length_delimited_to_vec(), encoded);
    assert_eq!(SharedCall::decode_length_delimited(&*encoded).unwrap(), shared);
}
