//! The dispatcher's use of the delivery machine: it follows commands, starts deliveries, and passes their outcomes on.

use super::{Dispatcher, source::LogSource};
use crate::{
    claim_check::Downloader,
    consumers::Subscriber,
    delivery::{Command, Finished, Next, Outcome},
    error::SubscribeError,
};
use std::sync::{Arc, atomic::Ordering};

impl Dispatcher {
    pub(super) fn handle_command(&mut self, command: Command) {
        match command {
            Command::Join { subscriber, reply } => {
                let answer = if self.closing.is_empty() {
                    self.machine.consumers.join(Arc::clone(&subscriber));
                    self.take_offer(&subscriber);
                    Ok(())
                } else {
                    Err(SubscribeError::Closed)
                };
                // A subscriber that stopped waiting leaves when its handle is dropped.
                drop(reply.send(answer));
            }
            Command::Pause { subscriber, paused } => {
                self.machine.consumers.pause(&subscriber, paused)
            }
            // The command only wakes the loop, which reads the new limit.
            Command::SetInFlightLimit { .. } => {}
            Command::Leave { subscriber, reply } => {
                self.machine.consumers.leave(&subscriber, reply, self.ledger.verdict_count());
            }
            Command::TakeBack { subscriber } => {
                self.take_back(|one| Arc::ptr_eq(one, &subscriber));
            }
            Command::Close { done } => {
                self.closing.push(done);
                self.machine.consumers.leave_all(self.ledger.verdict_count());
            }
            Command::TakeBackAll => {
                self.machine.consumers.pass_on_leaving();
                self.take_back(|one| one.process().is_none());
            }
            Command::Ended { delivery, outcome } => self.finish(delivery, outcome),
        }
    }

    /// Cancels deliveries; each still reports its end.
    pub(super) fn take_back(&mut self, of: impl Fn(&Arc<Subscriber>) -> bool) {
        self.drop_offers(&of);
        self.runner.cancel(self.machine.deliveries_to(of));
    }

    /// Starts deliveries of ready messages to the consumers that have credit.
    pub(super) fn start_deliveries(&mut self) {
        let now = self.now();
        while !self.is_blocked() {
            let shared = &self.start.shared;
            self.machine
                .consumers
                .divide(|app| shared.directory.get()?.split(app), self.ledger.peek());
            let mut source =
                LogSource::new(&self.start, &mut self.ledger, self.pass, self.holds_streams);
            let mut started =
                match self.machine.next_delivery(&mut source, now, shared.settings.in_flight_bytes)
                {
                    Next::Deliver(started) => started,
                    Next::AskAgain => continue,
                    Next::Wait => return,
                };
            let blobs = source.downloads_for(&started.batch);
            if !blobs.is_empty() {
                started.consumer = Arc::new(Downloader {
                    shared: Arc::clone(shared),
                    consumer: started.consumer,
                    blobs,
                });
            }
            self.start.counters.delivered.fetch_add(started.batch.len() as u64, Ordering::Relaxed);
            self.runner.run(started);
        }
    }

    pub(super) fn finish(&mut self, number: u64, outcome: Outcome) {
        if self.ledger.is_parking_any(self.machine.messages_of(number)) {
            return self.slow.postponed.push((number, outcome));
        }
        self.ledger.note_parked(self.machine.messages_of_mut(number));
        self.runner.forget(number);
        let mut source =
            LogSource::new(&self.start, &mut self.ledger, self.pass, self.holds_streams);
        if let Some(Finished { subscriber, judged, released }) =
            self.machine.finish(&mut source, number, outcome)
        {
            subscriber.forget(released);
            self.machine.consumers.judged(&subscriber, judged, self.ledger.verdict_count());
        }
    }
}
