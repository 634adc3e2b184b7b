//! The timeouts of a call, as separate bounds that are easily mistaken for one another.
//!
//! No timeout applies unless it is set: without any, a call lasts as long as its caller, its callee and their
//! connection.

use outrigger_kernel::{Deadline, World};
use std::time::Duration;

/// The time limits of a call. [`Duration::MAX`] means no limit.
///
/// ```text
///   request body moving ...|.. waiting ..| headers |...... bodies moving ......| end
///   <-------------------- answer_by -------------->
///                         <-- response -->         <- idle -> between frames
///   <------------------------------- end_by ----------------------------------->
/// ```
///
/// | made by | until the response headers | from then on |
/// |---|---|---|
/// | [`Timeouts::until`] a deadline | the deadline | [`IDLE_DEFAULT`] without a byte |
/// | [`Timeouts::idle`], HTTP | `idle` after the last byte of the request | `idle` without a byte in either direction |
/// | the same, when the response is server-sent events or gRPC | `idle` after the last byte of the request | [`Timeouts::stream_idle`] without a byte |
/// | [`Timeouts::stream`], gRPC | [`Timeouts::stream_idle`] after the last byte of the request | the same |
///
/// A deadline set by the caller replaces these: [`Timeouts::answer_by`] for the response headers, [`Timeouts::end_by`]
/// for the whole call. Otherwise a body times out only when it stalls, never for being long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The deadline for the response headers, even if the request body is still being sent. For a configured timeout.
    pub(crate) answer_by: Option<Deadline>,
    /// How long the response headers may take after the last byte of the request; a slow upload does not time out while
    /// it makes progress. `None` only if `answer_by`, or the timeout of a policy, replaces it.
    pub(crate) response: Option<Duration>,
    /// Whether `response` was asked for, and so also holds beside the timeout of a policy.
    pub(crate) is_response_fixed: bool,
    /// Whether the callee gets `response` as the deadline of each attempt.
    pub(crate) is_response_announced: bool,
    /// How long both bodies may be idle after the response headers have arrived.
    pub(crate) idle: Duration,
    /// The same for gRPC and server-sent events, which are idle between messages.
    pub(crate) stream_idle: Duration,
    /// The deadline for the whole call, body included.
    pub(crate) end_by: Option<Deadline>,
    /// The connect timeout, if a policy sets one.
    pub(crate) connect: Option<Duration>,
}

/// The idle timeout of bodies when only the response headers have a deadline.
pub const IDLE_DEFAULT: Duration = Duration::from_secs(60);
/// The minimum idle timeout that [`Timeouts::idle`] gives to streams of messages.
pub const STREAM_IDLE_DEFAULT: Duration = Duration::from_secs(600);

impl Timeouts {
    /// The response headers must arrive by `deadline`; after that the idle timeout is [`IDLE_DEFAULT`].
    #[must_use]
    pub fn until(deadline: Deadline) -> Self {
        Self::idle(IDLE_DEFAULT).answer_by(deadline)
    }

    /// No deadline, but an idle timeout of `idle` in every phase of the call.
    #[must_use]
    pub fn idle(idle: Duration) -> Self {
        Self { stream_idle: idle.max(STREAM_IDLE_DEFAULT), ..Self::stream(idle) }
    }

    /// An idle timeout of `idle` that also applies to streams of messages.
    #[must_use]
    pub fn stream(idle: Duration) -> Self {
        let response = Some(idle);
        let stream_idle = idle;
        Self {
            answer_by: None,
            response,
            is_response_fixed: false,
            is_response_announced: false,
            idle,
            stream_idle,
            end_by: None,
            connect: None,
        }
    }

    /// Sets the idle timeout for responses that are streams of messages.
    #[must_use]
    pub fn stream_idle(self, stream_idle: Duration) -> Self {
        Self { stream_idle, ..self }
    }

    /// Limits the wait for the response to each attempt, counted from when the request last got on. A policy's timeout replaces it.
    #[must_use]
    pub fn respond_within(self, time: Duration) -> Self {
        Self { response: Some(time), ..self }
    }

    /// The same, whatever the timeout of a policy is.
    #[must_use]
    pub fn always_respond_within(self, time: Duration) -> Self {
        Self { is_response_fixed: true, ..self.respond_within(time) }
    }

    /// Tells the callee the time of [`Timeouts::always_respond_within`] as its deadline, anew with each attempt.
    ///
    /// Not for a request that streams: its wait begins only after the last byte. Nor for a gRPC stream, which the deadline would end.
    #[must_use]
    pub fn announced(self) -> Self {
        Self { is_response_announced: self.is_response_fixed, ..self }
    }

    /// The time that the callee is told for an attempt, besides the deadline of the call.
    pub(crate) fn announced_wait(&self) -> Option<Duration> {
        if self.is_response_announced { self.response } else { None }
    }

    /// Sets a deadline for the response headers, in place of the idle timeout of that phase.
    #[must_use]
    pub fn answer_by(self, deadline: Deadline) -> Self {
        let answer_by = Some(earlier(self.answer_by, deadline));
        let response = if self.is_response_fixed { self.response } else { None };
        Self { answer_by, response, ..self }
    }

    /// Sets a deadline for the whole call, in place of all idle timeouts.
    #[must_use]
    pub fn end_by(self, deadline: Deadline) -> Self {
        let end_by = Some(earlier(self.end_by, deadline));
        Self { response: None, idle: Duration::MAX, stream_idle: Duration::MAX, end_by, ..self }
    }

    /// The deadline for the whole call, if it has one.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        self.end_by
    }

    /// The deadline for the response headers, regardless of progress.
    pub(crate) fn due(&self) -> Option<Deadline> {
        [self.answer_by, self.end_by].into_iter().flatten().min()
    }

    /// When the call times out if it makes no progress from now on.
    #[must_use]
    pub fn ends(&self, world: &dyn World) -> Option<Deadline> {
        let idle_deadline = self.response.map(|idle| Deadline::after(world, idle));
        self.due().into_iter().chain(idle_deadline).min()
    }
}

fn earlier(own: Option<Deadline>, other: Deadline) -> Deadline {
    own.map_or(other, |own| own.earliest(other))
}
