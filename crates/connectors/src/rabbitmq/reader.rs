//! The reader of one queue.
//!
//! When its channel ends, as it does after the server's `consumer_timeout`, the queue takes all unacknowledged messages back. The next
//! reader gets them with the same ids, by which the delivery path acknowledges those that were handled meanwhile.

use super::{
    fault::{Fault, LocatedFault},
    intake::{CHECK_INTERVAL, Intake, Terms},
    publisher::Publisher,
};
use crate::sharing::Membership;
use futures_util::{TryFutureExt, future::try_join_all};
use lapin::options::{BasicAckOptions, BasicRejectOptions};
use outrigger_events::{ConnectorError, Reader, Receipt, Received, dead_letter::Cause};
use outrigger_kernel::{BoxFuture, Deadline, within};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// Half of the shortest `consumer_timeout` that the server supports. The component need not know the real one.
const NEAR_TIMEOUT: Duration = Duration::from_secs(30);
/// How long [`QueueReader::confirm_answers`] waits for a temporary queue.
const CONFIRM_WAIT: Duration = Duration::from_secs(5);

pub(super) struct QueueReader {
    intake: Arc<Intake>,
    /// Dropping it ends the intake.
    arrivals: watch::Receiver<()>,
    _membership: Option<Arc<Membership>>,
}

impl QueueReader {
    pub(super) async fn open(
        publisher: &Arc<Publisher>,
        terms: Terms,
        membership: Option<Arc<Membership>>,
    ) -> Result<Self, Fault> {
        let (sender, arrivals) = watch::channel(());
        let intake = Box::pin(Intake::start(publisher, terms, sender)).await?;
        Ok(Self { intake, arrivals, _membership: membership })
    }

    /// `fault`, or rather the consumer's failure, which has the server's reason.
    pub(super) fn explain(&self, fault: Fault) -> LocatedFault {
        self.intake.server().locate(self.intake.failure.get().cloned().unwrap_or(fault))
    }

    pub(super) fn check(&self) -> Result<(), Fault> {
        if self.intake.channel.status().connected() { Ok(()) } else { Err(Fault::Cancelled) }
    }

    pub(super) async fn read(&self, max: usize) -> Result<Vec<Received>, Fault> {
        let intake = &*self.intake;
        intake.held().is_app_down = false;
        intake.make_room();
        let mut arrivals = self.arrivals.clone();
        let has_news = || self.check().is_err() || !intake.held().unread.is_empty();
        let arrival = async { arrivals.wait_for(|()| has_news()).await.is_ok() };
        let due = Deadline::after(intake.world(), CHECK_INTERVAL);
        let _waited = within(intake.world(), due, arrival).await;
        self.check()?;
        let mut held = intake.held();
        let count = held.unread.len().min(max);
        Ok(held.unread.drain(..count).collect())
    }

    pub(super) async fn answer_all(&self, receipts: Vec<Receipt>) -> Result<(), Fault> {
        let mut answers = Vec::new();
        let mut rejects = false;
        let mut acknowledges = false;
        for receipt in &receipts {
            // A second answer to a message that has gone back would end the channel.
            if let Some(message) = self.intake.held().messages.get_mut(receipt) {
                message.is_busy = true;
                rejects |= message.is_rejected;
                acknowledges |= !message.is_rejected;
                answers.push(self.answer(receipt.number, message.is_rejected));
            }
        }

        // The queue may have gone with a consumer that has looked into it, and the server would then discard the message.
        if rejects && let Some(letters) = &self.intake.terms.dead_letters {
            Box::pin(letters.restore(self.intake.server())).await?;
        }
        try_join_all(answers).await?;
        // A message that is requeued comes back in any case, and must not find its id still held.
        if acknowledges || (rejects && !self.intake.terms.requeues) {
            self.confirm_answers().await?;
        }
        // Not earlier: until this returns, the delivery path takes a message with one of these ids for a redelivery.
        receipts.into_iter().for_each(|receipt| self.intake.held().remove(receipt));
        Ok(())
    }

    /// Fails if the server has ignored the last answers, as it does once a `consumer_timeout` has begun to close the channel.
    /// The caller then recognises the messages when they come again. It takes a round trip, so only if a timeout may be near.
    async fn confirm_answers(&self) -> Result<(), Fault> {
        let world = self.intake.world();
        let age = NEAR_TIMEOUT.min(self.intake.server().consumer_timeout / 2);
        if !self.intake.held().has_older_than(age, world.mono()) {
            return Ok(());
        }
        let flushing = self.intake.flush();
        if !self.intake.terms.is_auto_deleted {
            return flushing.await;
        }
        // A slow server is no reason to end the reader, with which a temporary queue would be deleted.
        within(world, Deadline::after(world, CONFIRM_WAIT), flushing).await.unwrap_or(Ok(()))
    }

    async fn answer(&self, tag: u64, is_rejected: bool) -> lapin::Result<()> {
        let channel = &self.intake.channel;
        if is_rejected {
            let requeue = self.intake.terms.requeues;
            return channel.basic_reject(tag, BasicRejectOptions { requeue }).await;
        }
        channel.basic_ack(tag, BasicAckOptions::default()).await
    }
}

impl Reader for QueueReader {
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, ConnectorError>> {
        Box::pin(self.read(max).map_err(|fault| ConnectorError::new(self.explain(fault))))
    }

    fn begin(&self, receipt: Receipt) -> bool {
        self.check().is_ok() && self.intake.held().begin(receipt, self.intake.world().mono())
    }

    fn put_off(&self, receipt: Receipt) {
        let mut held = self.intake.held();
        let Some(message) = held.messages.get_mut(&receipt) else { return };
        message.is_busy = false;
        let is_first = !std::mem::replace(&mut message.has_failed, true);
        if is_first {
            held.failing.insert(receipt);
        }
    }

    fn give_up(&self, receipt: Receipt, cause: Cause) {
        let has_dead_letters = self.intake.terms.dead_letters.is_some();
        if let Some(message) = self.intake.held().messages.get_mut(&receipt) {
            // A policy on the server may have given the queue a dead-letter exchange, so a failed message is always rejected.
            message.is_rejected = cause == Cause::Exhausted || has_dead_letters;
        }
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        Box::pin(
            self.answer_all(receipts).map_err(|fault| ConnectorError::new(self.explain(fault))),
        )
    }

    fn lease(&self) -> Option<Duration> {
        Some(CHECK_INTERVAL)
    }

    fn keep(&self, _: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        // A deleted queue misses events until the next reader declares it, which must not wait for a slow handler.
        Box::pin(std::future::ready(
            self.check().map_err(|fault| ConnectorError::new(self.explain(fault))),
        ))
    }

    fn may_leave(&self) -> bool {
        // The delivery path asks only while the app is down.
        self.intake.held().is_app_down = true;
        // Any other consumer may be about to leave too.
        !self.intake.terms.is_auto_deleted
    }

    fn give_back(&self, _: Vec<Receipt>) -> BoxFuture<'_, ()> {
        // Either response shows that the server has read the acknowledgements before.
        Box::pin(async move {
            if self.intake.terms.is_auto_deleted {
                drop(self.intake.flush().await);
            } else {
                self.intake.close().await;
            }
        })
    }
}
