//! The dispatcher's use of the [delivery machine](crate::delivery): it starts deliveries, and passes their outcomes on to the ledger.

use super::{
    adoption::{Adoption, Offered},
    assignment::Assignment,
    source::{LogSource, Pass},
};
use crate::{
    claim_check::Downloader,
    delivery::{
        CommandSender, Consumers, FinishedDelivery, Machine, Next, NextMessage, Outcome, Runner,
        Subscriber,
    },
    ledger::{Ledger, Pending},
    tables::Members,
};
use outrigger_kernel::Mono;
use std::{
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
};

/// The consumers of the group, and what is in flight to them.
pub(super) struct Deliveries {
    pub(super) machine: Machine<Pending>,
    pub(super) runner: Runner,
    pub(super) adoption: Adoption,
    /// Deliveries that have ended while their messages were being parked.
    postponed: Vec<(u64, Outcome)>,
    /// Where the group last began to read.
    pass: Pass,
}

impl Deliveries {
    /// `members` are the processes that had consumers at the last dispatcher.
    pub(super) fn new(
        assignment: &Assignment,
        commands: CommandSender,
        members: Members,
        pass: Pass,
    ) -> Self {
        let world = assignment.space().world();
        Self {
            adoption: Adoption::new(members, assignment.context.peers.as_ref(), world),
            machine: Machine::new(Arc::clone(world)),
            runner: Runner::new(Arc::clone(world), commands),
            postponed: Vec::new(),
            pass,
        }
    }

    pub(super) fn consumers(&self) -> &Consumers {
        &self.machine.consumers
    }

    /// Whether a consumer takes messages, or may be working on some.
    pub(super) fn are_possible(&self) -> bool {
        self.consumers().any_active()
            || self.machine.messages_in_flight() > 0
            || self.adoption.is_pending()
    }

    /// Adds a consumer, with the deliveries that it brings from an earlier dispatcher.
    pub(super) fn join(
        &mut self,
        assignment: &Assignment,
        ledger: &Ledger,
        subscriber: &Arc<Subscriber>,
    ) {
        self.machine.consumers.join(Arc::clone(subscriber));
        let Some(survivor) = &subscriber.survivor else { return };
        if let Some(process) = survivor.process().or(assignment.context.own()) {
            self.adoption.stop_awaiting(process);
        }
        // It may be back before the end of its last connection has been noticed here.
        for earlier in self.machine.consumers.earlier_of(subscriber) {
            self.machine.consumers.leave(&earlier, None, ledger.verdict_count());
            self.take_back(ledger, |other| Arc::ptr_eq(other, &earlier));
        }

        let offer = survivor.offer();
        self.machine.consumers.pause(subscriber, offer.is_some());
        let reads_since = self.pass.reads_since;
        match offer.filter(|offer| offer.reads_since == reads_since && !offer.attempts.is_empty()) {
            Some(offer) => self.adoption.keep_offer(&mut self.machine.consumers, subscriber, offer),
            None => drop(survivor.adopt(reads_since, Vec::new())),
        }
    }

    /// See [`Adoption::answer_offers`].
    pub(super) fn adopt(&mut self, ledger: &mut Ledger, offered: &Offered) {
        let Self { adoption, machine, runner, pass, .. } = self;
        adoption.answer_offers(ledger, machine, runner, pass.reads_since, offered);
    }

    /// Cancels deliveries; each still reports its end.
    pub(super) fn take_back(&mut self, ledger: &Ledger, of: impl Fn(&Arc<Subscriber>) -> bool) {
        self.adoption.drop_offers(ledger, &mut self.machine.consumers, &of);
        self.runner.cancel(self.machine.deliveries_to(of));
    }

    /// Starts a delivery of ready messages to the consumer whose turn it is. Breaks if none is ready, or no consumer has credit.
    pub(super) fn start_next(
        &mut self,
        assignment: &Assignment,
        ledger: &mut Ledger,
        holds_streams: bool,
        now: Mono,
    ) -> ControlFlow<()> {
        let context = &assignment.context;
        let next = ledger.peek().map(|next| NextMessage {
            stamp: next.stamp,
            key: next.key.as_deref(),
            failed: next.failed,
        });
        self.machine.consumers.divide(|address| context.directory.get()?.split(address), next);

        let mut source = LogSource::new(assignment, ledger, self.pass, holds_streams);
        let bytes_max = context.settings.in_flight_bytes;
        let mut started = match self.machine.next_delivery(&mut source, now, bytes_max) {
            Next::Deliver(started) => started,
            Next::AskAgain => return ControlFlow::Continue(()),
            Next::Wait => return ControlFlow::Break(()),
        };
        let blobs = source.downloads_for(&started.batch);
        if !blobs.is_empty() {
            let claim_checks = Arc::clone(&context.claim_checks);
            started.consumer =
                Arc::new(Downloader { claim_checks, consumer: started.consumer, blobs });
        }

        assignment.counters.delivered.fetch_add(started.batch.len() as u64, Ordering::Relaxed);
        self.runner.run(started);
        ControlFlow::Continue(())
    }

    /// Records in the ledger what becomes of the messages of the delivery `number`.
    pub(super) fn finish(
        &mut self,
        assignment: &Assignment,
        ledger: &mut Ledger,
        holds_streams: bool,
        number: u64,
        outcome: Outcome,
    ) {
        if ledger.is_parking_any(self.machine.messages_of(number)) {
            return self.postponed.push((number, outcome));
        }
        ledger.note_parked(self.machine.messages_of_mut(number));
        self.runner.forget(number);
        let mut source = LogSource::new(assignment, ledger, self.pass, holds_streams);
        if let Some(FinishedDelivery { subscriber, judged, released }) =
            self.machine.finish(&mut source, number, outcome)
        {
            subscriber.forget(released);
            self.machine.consumers.judged(&subscriber, judged, ledger.verdict_count());
        }
    }

    /// The deliveries whose end had to wait for a commit. They are to be [finished](Self::finish) again.
    pub(super) fn take_postponed(&mut self) -> Vec<(u64, Outcome)> {
        std::mem::take(&mut self.postponed)
    }
}
