//! The channel of one streaming subscription: the events that wait to be sent to the app, and those that wait for its verdict.
//!
//! A verdict names only the `id` of its event, which is not unique: the events of different event streams often share one. So an event
//! is not sent while another with its `id` has no verdict. That holds after a timeout too, since the verdict may still come. If it never
//! does, the stream is ended, which is the only way to make the `id` usable again.

use super::{
    delivery::{Context, NotSent, Transport},
    event::Event,
    grpc_app::of_grpc,
    interruptions::Interruptions,
    stream_message,
};
use crate::{Verdict, api::observed, identity::fingerprint};
use bytes::Bytes;
use foldhash::fast::RandomState;
use outrigger_kernel::Deadline;
use outrigger_server::trace::Trace;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    task::{self, Poll, Waker},
};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// Most events whose verdicts are still expected after their timeouts.
const OVERDUE_MAX: usize = 100_000;

/// The transport over one stream. An event for which no verdict will come is released.
#[derive(Debug)]
pub(super) struct StreamChannel {
    state: Mutex<State>,
    /// Most events that the app has without a verdict.
    sent_max: usize,
    interruptions: Arc<Interruptions>,
    /// Whether an event that keeps ending the stream has a dead-letter topic to go to.
    has_dead_letters: bool,
    /// Cancelled when it is no longer [open](Stage::Open).
    pub(super) leaving: CancellationToken,
}

#[derive(Debug, Default)]
struct State {
    stage: Stage,
    queued: VecDeque<QueuedEvent>,
    /// By the `id` of the event.
    sent: HashMap<String, AwaitedVerdict, RandomState>,
    /// The events that have timed out, by their `id`.
    overdue: HashMap<String, Overdue, RandomState>,
    /// Whether it has to end, because verdicts have not come.
    is_clogged: bool,
    /// Whether the event that was sent last is a suspect, which nothing may join.
    has_sent_suspect: bool,
    /// The sending side, while it has nothing to send.
    sender: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    #[default]
    Open,
    /// It sends nothing more, but takes verdicts.
    Draining,
    Ended,
}

#[derive(Debug)]
struct QueuedEvent {
    id: String,
    message: Bytes,
    is_suspect: bool,
    awaited: AwaitedVerdict,
}

#[derive(Debug)]
struct AwaitedVerdict {
    delivery_id: String,
    /// The event.
    json: Bytes,
    verdict: oneshot::Sender<Verdict>,
}

#[derive(Debug)]
struct Overdue {
    fingerprint: u64,
    /// How many verdicts are missing. The event itself may be sent again meanwhile.
    verdicts: u32,
}

impl StreamChannel {
    pub(super) fn new(
        sent_max: usize,
        interruptions: Arc<Interruptions>,
        has_dead_letters: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            sent_max,
            interruptions,
            has_dead_letters,
            leaving: CancellationToken::new(),
        })
    }

    /// Moves on to `stage`, and releases the events that can no longer get a verdict.
    pub(super) fn advance_to(&self, stage: Stage) {
        self.leaving.cancel();
        let mut state = self.state.lock();
        state.stage = state.stage.max(stage);
        state.queued.clear();
        if state.stage == Stage::Ended {
            state.sent.clear();
        }
        state.wake_sender();
    }

    /// Ends it because no more verdicts will be read. If the app has ended it, the events that it has count as interrupted.
    pub(super) fn hang_up(&self) {
        let mut state = self.state.lock();
        // Otherwise the runtime has ended the stream.
        if std::mem::replace(&mut state.stage, Stage::Ended) == Stage::Open {
            self.interruptions.add(state.sent.values().map(|awaited| awaited.delivery_id.clone()));
        }
        drop(state);
        self.advance_to(Stage::Ended);
    }

    /// The next event to send to the app; `None` once the stream is over.
    pub(super) fn poll_next(&self, context: &task::Context<'_>) -> Poll<Option<Bytes>> {
        let mut state = self.state.lock();
        if state.is_over() {
            return Poll::Ready(None);
        }
        if let Some(next) = state.send_next(self.sent_max) {
            return Poll::Ready(Some(next));
        }
        state.sender = Some(context.waker().clone());
        Poll::Pending
    }

    /// Settles the event `id` with a gRPC status. Returns false if no such event is pending, as after its timeout.
    pub(super) fn settle(&self, id: &str, status: i32) -> bool {
        let mut state = self.state.lock();
        let awaited = state.sent.remove(id);
        if awaited.is_none() {
            state.count_late_verdict(id);
        }
        state.wake_sender();
        drop(state);
        awaited.is_some_and(|awaited| awaited.verdict.send(of_grpc(status)).is_ok())
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().stage == Stage::Ended
    }

    /// Queues an event, and waits for its verdict.
    async fn verdict_on(&self, event: &Event, message: Bytes, is_suspect: bool) -> Option<Verdict> {
        let (verdict, answer) = oneshot::channel();
        {
            let mut state = self.state.lock();
            if state.stage != Stage::Open {
                return None;
            }

            let awaited = AwaitedVerdict {
                delivery_id: event.delivery.id.clone(),
                json: event.json.clone(),
                verdict,
            };
            state.queued.push_back(QueuedEvent {
                id: event.id.clone(),
                message,
                is_suspect,
                awaited,
            });
            state.wake_sender();
        }
        let mut waiting = VerdictWait { channel: self, answer };
        (&mut waiting.answer).await.ok()
    }
}

impl State {
    /// Takes the first queued event that may be sent now.
    fn send_next(&mut self, sent_max: usize) -> Option<Bytes> {
        let index = self
            .queued
            .iter()
            .position(|next| !self.sent.contains_key(&next.id) && !self.is_reserved(next))?;
        let must_be_alone = self.has_sent_suspect || self.queued[index].is_suspect;
        if self.sent.len() >= if must_be_alone { 1 } else { sent_max } {
            return None;
        }
        let QueuedEvent { id, message, is_suspect, awaited } = self.queued.remove(index)?;
        self.has_sent_suspect = is_suspect;
        self.sent.insert(id, awaited);
        Some(message)
    }

    /// Whether a late verdict on another event could be taken for that on `queued`.
    fn is_reserved(&self, queued: &QueuedEvent) -> bool {
        self.overdue
            .get(&queued.id)
            .is_some_and(|overdue| overdue.fingerprint != fingerprint(&queued.awaited.json))
    }

    /// Removes the events for whose verdicts nobody waits any longer.
    fn remove_timed_out(&mut self) {
        let has_waited_in_vain =
            |queued: &QueuedEvent| queued.awaited.verdict.is_closed() && self.is_reserved(queued);
        self.is_clogged |=
            self.queued.iter().any(has_waited_in_vain) || self.overdue.len() >= OVERDUE_MAX;
        self.queued.retain(|queued| !queued.awaited.verdict.is_closed());
        for (id, awaited) in self.sent.extract_if(|_, awaited| awaited.verdict.is_closed()) {
            let first = Overdue { fingerprint: fingerprint(&awaited.json), verdicts: 0 };
            self.overdue.entry(id).or_insert(first).verdicts += 1;
        }
    }

    fn count_late_verdict(&mut self, id: &str) {
        match self.overdue.get_mut(id) {
            Some(overdue) if overdue.verdicts > 1 => overdue.verdicts -= 1,
            _ => drop(self.overdue.remove(id)),
        }
    }

    fn is_over(&self) -> bool {
        self.stage == Stage::Ended || self.is_clogged
    }

    fn wake_sender(&mut self) {
        let has_work = !self.queued.is_empty() || self.is_over();
        if has_work && let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }
}

/// A wait for a verdict. If it is given up, as at a timeout, its event makes room for others.
struct VerdictWait<'a> {
    channel: &'a StreamChannel,
    answer: oneshot::Receiver<Verdict>,
}

impl Drop for VerdictWait<'_> {
    fn drop(&mut self) {
        if self.answer.is_terminated() {
            return;
        }
        self.answer.close();
        let mut state = self.channel.state.lock();
        state.remove_timed_out();
        state.wake_sender();
    }
}

impl Transport for Arc<StreamChannel> {
    const IS_CALL: bool = false;

    async fn send(
        &self,
        context: &Context,
        events: &[Event],
        _trace: &Trace,
        due: Deadline,
    ) -> Result<Vec<Verdict>, NotSent> {
        let Some(event) = events.first() else { return Ok(Vec::new()) };
        let message = match stream_message::encode(event, &context.pubsub) {
            Ok(message) => message,
            Err(error) => return Ok(vec![Verdict::drop(error.to_string())]),
        };
        let id = &event.delivery.id;
        let suspect = self.interruptions.suspect(id);
        if let Some(suspect) = suspect {
            if suspect.is_poison() && self.has_dead_letters {
                self.interruptions.forget(id);
                return Ok(vec![Verdict::drop(suspect.reason())]);
            }
            observed::undelivered(
                &context.target.metrics,
                (&context.pubsub, &context.topic),
                &event.json,
                &suspect.reason(),
            );
            let pause = suspect.pause().min(due.remaining(context.world().mono()) / 2);
            self.leaving.run_until_cancelled(context.world().sleep(pause)).await;
        }

        let Some(verdict) = self.verdict_on(event, message, suspect.is_some()).await else {
            return Ok(vec![Verdict::Release]);
        };
        self.interruptions.forget(id);
        Ok(vec![verdict])
    }
}
