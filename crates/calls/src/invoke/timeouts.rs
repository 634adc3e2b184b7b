//! The timeouts of a call, as separate bounds that are easily mistaken for one another.
//!
//! None of them is there unless it is set: then a call lasts as long as its caller, its callee and their connection.

use outrigger_kernel::{Deadline, World};
use std::time::Duration;

/// How long a call may take; with [`Duration::MAX`] for a time there is no bound.
///
/// ```text
///   request body moving ...|.. waiting ..| headers |...... bodies moving ......| end
///   <-------------------- answer_by -------------->
///                          <-- answer --->          <- idle -> between pieces
///   <------------------------------- end_by ----------------------------------->
/// ```
///
/// | made by | until the answer begins | from then on |
/// |---|---|---|
/// | [`Timeouts::until`] a deadline | the deadline | [`IDLE_DEFAULT`] without a byte |
/// | [`Timeouts::idle`], HTTP | so long after the last byte of the request | as long without a byte, either way |
/// | the same, when the answer is server-sent events or gRPC | so long after the last byte of the request | [`Timeouts::stream_idle`] without a byte |
/// | [`Timeouts::stream`], gRPC | [`Timeouts::stream_idle`] after the last byte of the request | the same |
///
/// A time that the caller names takes the place of these: [`Timeouts::answer_by`] for the wait for the answer,
/// [`Timeouts::end_by`] for everything. What moves may go on: a body is not cut off for being long, only for standing
/// still.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// When the response headers must be there, however busy the request body is. For a timeout that is configured.
    pub(crate) answer_by: Option<Deadline>,
    /// How long the response headers may take after the last byte of the request; a slow upload is not cut off as long
    /// as it moves. `None` only where `answer_by`, or the timeout of a policy, takes its place.
    pub(crate) answer: Option<Duration>,
    /// How long neither body may move once the response headers are there.
    pub(crate) idle: Duration,
    /// The same for gRPC and server-sent events, which are silent when there is no message.
    pub(crate) stream_idle: Duration,
    /// When the call must be over, body included.
    pub(crate) end_by: Option<Deadline>,
    /// How long a new connection may take, where a policy says so.
    pub(crate) connect: Option<Duration>,
}

/// How long a body may stand still where only the beginning of the answer has a deadline.
pub const IDLE_DEFAULT: Duration = Duration::from_secs(60);
/// The least that [`Timeouts::idle`] grants calls that may be idle only because there is no message.
pub const STREAM_IDLE_DEFAULT: Duration = Duration::from_secs(600);

impl Timeouts {
    /// The answer must begin by `deadline`, then no more than [`IDLE_DEFAULT`] without a byte.
    #[must_use]
    pub fn until(deadline: Deadline) -> Self {
        Self::idle(IDLE_DEFAULT).answer_by(deadline)
    }

    /// No deadline, but no more than `idle` without anything moving, at any time.
    #[must_use]
    pub fn idle(idle: Duration) -> Self {
        Self { stream_idle: idle.max(STREAM_IDLE_DEFAULT), ..Self::stream(idle) }
    }

    /// For calls that may turn out to be streams of messages: no more than `idle` without anything moving.
    #[must_use]
    pub fn stream(idle: Duration) -> Self {
        let (answer, stream_idle) = (Some(idle), idle);
        Self { answer_by: None, answer, idle, stream_idle, end_by: None, connect: None }
    }

    /// The same, with another bound for answers that turn out to be streams of messages.
    #[must_use]
    pub fn stream_idle(self, stream_idle: Duration) -> Self {
        Self { stream_idle, ..self }
    }

    /// The same, with the answer due by `deadline` and not before.
    #[must_use]
    pub fn answer_by(self, deadline: Deadline) -> Self {
        let answer_by = Some(earlier(self.answer_by, deadline));
        Self { answer_by, answer: None, ..self }
    }

    /// The same, with the whole call to be over by `deadline` and not before, be it silent until then.
    #[must_use]
    pub fn end_by(self, deadline: Deadline) -> Self {
        let end_by = Some(earlier(self.end_by, deadline));
        Self { answer: None, idle: Duration::MAX, stream_idle: Duration::MAX, end_by, ..self }
    }

    /// When the answer is due whatever moves.
    pub(crate) fn due(&self) -> Option<Deadline> {
        [self.answer_by, self.end_by].into_iter().flatten().min()
    }

    /// When a call that gets nowhere gives up, seen from now.
    pub(crate) fn ends(&self, world: &dyn World) -> Option<Deadline> {
        let silent = self.answer.map(|idle| Deadline::after(world, idle));
        self.due().into_iter().chain(silent).min()
    }
}

fn earlier(own: Option<Deadline>, other: Deadline) -> Deadline {
    own.map_or(other, |own| own.earliest(other))
}
