//! The dispatcher: delivers the messages of one topic to the consumers of one group, and commits their verdicts.
//!
//! One task per (broker, topic, group) owns all its state, so it needs no locks:
//!
//! ```text
//!            watch -+                           +-> delivery task --> consumer
//!   log -- page ----+-> ledger --> consumers ---+-> delivery task --> consumer
//!   failed - load --+     |                     +-> ...      |
//!                         +<-------- commands <--------------+ verdicts, joins, leaves
//!                         |
//!                         +-> save: one commit at a time; verdicts that arrive meanwhile go into the next
//! ```
//!
//! On each wake-up it starts all work that is possible (a commit, a page read, a load, deliveries) and then waits. Deliveries to a stream
//! start a few at a time.
//! Without messages it has no work and no timer: an idle group costs no processor time.
//!
//! This file has the loop, and the conditions that involve several parts. Each part has its own state, and works on the
//! [ledger](crate::ledger). A message that is acknowledged at its first attempt passes only these:
//!
//! | file | what |
//! |---|---|
//! | `read_ahead.rs` | reading the log |
//! | `deliveries.rs` | driving the [delivery machine](crate::delivery) |
//! | `source.rs` | from stored messages to deliveries, and from their fates to changes of the ledger |
//! | `commits.rs` | committing those changes |
//!
//! The others run when needed:
//!
//! | file | when |
//! |---|---|
//! | `start.rs` | once, to claim the group and read its cursor |
//! | `inheritance.rs` | the group is new, and a former one of its app has parked messages |
//! | `adoption.rs` | consumers come from an earlier dispatcher of the group |
//! | `lease.rs` | there are messages, and no commit has confirmed the claim for some seconds |
//! | `loading.rs` | a failed message, or one that waited for its key, has to be read again, or spilled |
//! | `slow.rs` | too many messages wait behind deliveries that do not end |
//! | `urgent.rs` | the group has a backlog, in which there may be urgent messages |
//! | `notices.rs` | an administrative operation changed the group, or the topic has dropped messages |

mod adoption;
mod assignment;
mod commits;
mod deliveries;
mod inheritance;
mod lease;
mod loading;
mod notices;
mod read_ahead;
mod reads;
mod slow;
mod source;
mod start;
mod timer;
mod urgent;

pub(crate) use adoption::REJOIN_WITHIN;
pub(crate) use assignment::{Assignment, DispatchContext};

use crate::{
    delivery::{Command, CommandSender, Outcome},
    error::SubscribeError,
    groups::claim::{ForeignClaim, OwnClaim},
    ledger::Ledger,
    limits::IN_FLIGHT_MAX,
    running::finished,
    volume::Volume,
};
use commits::{CommitOutcome, Commits};
use deliveries::Deliveries;
use lease::Lease;
use loading::{LOAD_MAX, Loader, on_loaded, on_read_for_spill};
use notices::NoticeReader;
use outrigger_kernel::StorageName;
use outrigger_keyspace::Watch;
use read_ahead::ReadAhead;
use reads::Reads;
use slow::SlowDeliveries;
use start::{OpenedGroup, open};
use std::{
    future::ready,
    sync::{Arc, atomic::Ordering},
};
use timer::Timer;
use tokio::sync::{mpsc, oneshot};
use urgent::UrgentSearch;

/// Most messages read at once in the search for those that consumers offer.
const ADOPTION_PAGE: usize = 1_024;

/// What a dispatcher needs to start, besides its [`Assignment`].
pub(crate) struct Start {
    /// For delivery tasks to report their end.
    pub(crate) commands: CommandSender,
    pub(crate) inbox: mpsc::UnboundedReceiver<Command>,
    /// The claim of another process that may be taken over.
    pub(crate) over: Option<ForeignClaim>,
    /// The app of the first consumer.
    pub(crate) app: StorageName,
    /// Whether that consumer is a handler of the app with a group of its own.
    pub(crate) is_handler: bool,
}

/// Runs the dispatcher until it has no consumers. However it ends, even by a panic, its queue closes, which wakes all
/// tasks that wait for a reply.
pub(crate) async fn run(assignment: Assignment, mut start: Start) {
    // Before the first read, so that nothing published after it goes unnoticed.
    let watch = assignment.space().watch(assignment.topic_keys.all());
    // Boxed: this future is larger than the dispatcher, and the task would keep that memory for its lifetime.
    match Box::pin(open(&assignment, &start.app, start.is_handler, start.over.as_ref())).await {
        Ok(opened) => Dispatcher::new(assignment, start, watch, opened).run().await,
        Err(error) => {
            start.inbox.close();
            while let Some(command) = start.inbox.recv().await {
                if let Command::Join { reply, .. } = command {
                    // The subscriber may have given up.
                    drop(reply.send(Err(SubscribeError::Store(error.clone()))));
                }
            }
        }
    }
}

struct Dispatcher {
    assignment: Assignment,
    inbox: mpsc::UnboundedReceiver<Command>,
    claimed: OwnClaim,
    lease: Lease,
    ledger: Ledger,
    deliveries: Deliveries,
    reads: Reads,
    read_ahead: ReadAhead,
    notices: NoticeReader,
    urgent: UrgentSearch,
    loader: Loader,
    slow: SlowDeliveries,
    commits: Commits,
    timer: Timer,
    /// Dropped with the dispatcher, which answers [`Command::Close`].
    closing: Vec<oneshot::Sender<()>>,
    /// Whether its claim is gone.
    superseded: bool,
}

impl Dispatcher {
    fn new(assignment: Assignment, start: Start, watch: Watch, opened: OpenedGroup) -> Self {
        let notices = NoticeReader::new(&assignment, opened.registered.paused);
        let urgent = UrgentSearch::new(&assignment, opened.cursor.floor.into());
        let now = assignment.now();
        let deliveries =
            Deliveries::new(&assignment, start.commands, opened.members, opened.registered.into());
        Self {
            assignment,
            inbox: start.inbox,
            claimed: opened.claimed,
            lease: Lease::new(now),
            ledger: opened.ledger,
            deliveries,
            reads: Reads::new(opened.seen),
            read_ahead: ReadAhead::new(watch, opened.holds_streams),
            notices,
            urgent,
            loader: Loader::new(),
            slow: SlowDeliveries::default(),
            commits: Commits::new(now),
            timer: Timer::default(),
            closing: Vec::new(),
            superseded: false,
        }
    }

    async fn run(mut self) {
        loop {
            if self.claimed.is_void_at(self.reads.seen()) {
                let Assignment { topic, group, .. } = &self.assignment;
                tracing::warn!(%topic, %group, "the store may have lost commits, so this group is read again");
                return;
            }

            while let Ok(command) = self.inbox.try_recv() {
                self.handle_command(command);
            }

            self.start_work();
            self.report();
            if self.superseded {
                let Assignment { topic, group, .. } = &self.assignment;
                tracing::info!(%topic, %group, "another dispatcher took this group over, or it was replayed or forgotten");
                return;
            }
            if self.is_done() {
                return;
            }
            self.set_timer();

            let has_more_to_start = self.deliveries.runner.is_turn_over();
            if has_more_to_start {
                let ended = self.deliveries.runner.end_turn().await;
                ended.into_iter().for_each(|(number, outcome)| self.finish(number, outcome));
            }

            let assignment = &self.assignment;
            let reads = &mut self.reads;
            let ledger = &mut self.ledger;

            // Running work has priority: it always ends, whereas commands may never stop, and are drained before every
            // wait anyway.
            tokio::select! {
                biased;
                saved = finished(&mut self.commits.saving) => self.on_saved(saved),
                confirmed = finished(&mut self.lease.confirming) => match confirmed {
                    Some((at, true)) => self.lease.confirm(at),
                    Some((_, false)) => self.superseded = true,
                    None => {}
                },
                // Before pages, which may have messages that were published after a pause.
                revision = self.notices.watch.changed(), if self.notices.is_caught_up() => {
                    reads.see(revision);
                    self.notices.on_signal();
                    self.lease.challenge();
                }
                page = finished(&mut self.read_ahead.reading) => {
                    self.read_ahead.on_page(assignment, reads, ledger, page);
                }
                loaded = finished(&mut self.loader.loading) => {
                    on_loaded(assignment, reads, ledger, loaded);
                }
                loaded = finished(&mut self.loader.spilling) => {
                    on_read_for_spill(assignment, reads, ledger, loaded);
                }
                notices = finished(&mut self.notices.reading) => {
                    let dropped_to = ledger.dropped_to;
                    self.superseded |= self.notices.on_read(assignment, reads, ledger, notices);
                    if ledger.dropped_to != dropped_to {
                        // The next page corrects the count of settled messages.
                        self.read_ahead.on_signal();
                    }
                }
                found = finished(&mut self.urgent.searching) => {
                    self.urgent.on_found(assignment, reads, ledger, found);
                }
                () = self.deliveries.adoption.until_member_is_lost() => {}
                ended = self.deliveries.runner.ordered_outcomes() => {
                    ended.into_iter().for_each(|(number, outcome)| self.finish(number, outcome));
                }
                Some(command) = self.inbox.recv() => self.handle_command(command),
                revision = self.read_ahead.watch.changed(), if self.read_ahead.is_caught_up() => {
                    reads.see(revision);
                    self.read_ahead.on_signal();
                }
                revision = self.urgent.watch.changed(), if self.urgent.is_caught_up() => {
                    reads.see(revision);
                    self.urgent.on_signal();
                }
                () = self.timer.elapsed() => {}
                () = ready(()), if has_more_to_start => {}
            }
        }
    }

    fn handle_command(&mut self, command: Command) {
        let Self { assignment, ledger, deliveries, .. } = self;
        let consumers = &mut deliveries.machine.consumers;
        match command {
            Command::Join { subscriber, reply } => {
                let answer = if self.closing.is_empty() {
                    deliveries.join(assignment, ledger, &subscriber);
                    Ok(())
                } else {
                    Err(SubscribeError::Closed)
                };
                // A subscriber that stopped waiting leaves when its handle is dropped.
                drop(reply.send(answer));
            }
            Command::Pause { subscriber, paused } => consumers.pause(&subscriber, paused),
            // The command only wakes the loop, which reads the new limit.
            Command::SetInFlightLimit { .. } => {}
            Command::Leave { subscriber, reply } => {
                consumers.leave(&subscriber, reply, ledger.verdict_count());
            }
            Command::TakeBack { subscriber } => {
                deliveries.take_back(ledger, |other| Arc::ptr_eq(other, &subscriber));
            }
            Command::Close { done } => {
                self.closing.push(done);
                consumers.leave_all(ledger.verdict_count());
            }
            Command::TakeBackAll => {
                consumers.pass_on_leaving();
                deliveries.take_back(ledger, |other| other.process().is_none());
            }
            Command::Ended { delivery, outcome } => self.finish(delivery, outcome),
        }
    }

    /// Starts all work that is possible now.
    fn start_work(&mut self) {
        self.reads.end_backoff(|| self.assignment.now());
        self.notices.start(&self.assignment, &self.reads, &self.claimed, self.commits.saved());
        self.continue_adoption();
        self.loader.load_due(
            &self.assignment,
            &self.reads,
            &mut self.ledger,
            self.deliveries.consumers(),
        );
        self.check_lease();
        self.start_deliveries();
        self.read_on();
        self.search_urgent();

        let Self { assignment, claimed, ledger, commits, .. } = self;
        let Deliveries { machine, adoption, .. } = &mut self.deliveries;
        machine.consumers.remove_left(commits.saved());
        adoption.store_members(ledger, &machine.consumers);
        commits.start(assignment, claimed, ledger, &machine.consumers);
    }

    /// Once the members are back: reads the messages that they offer, and when those are read, answers the offers.
    fn continue_adoption(&mut self) {
        let Self { assignment, reads, ledger, deliveries, read_ahead, loader, .. } = self;
        if !deliveries.adoption.has_all_offers() {
            return;
        }

        let is_reading = read_ahead.is_reading() || loader.is_loading();
        let is_overtaking = self.urgent.is_searching() || ledger.is_overtaking();
        let is_taking_back = deliveries.runner.is_cancelling();
        if is_reading || is_overtaking || is_taking_back || reads.is_backing_off() {
            return;
        }
        let offered = deliveries.adoption.offered();
        let parked =
            ledger.take_parked(LOAD_MAX, |stamp, attempt| offered.contains_key(&(stamp, attempt)));
        let is_unread =
            offered.last_key_value().is_some_and(|((stamp, _), _)| *stamp > ledger.unread().after);

        // The last dispatcher had no more than this in flight.
        let Volume { count: messages, bytes } = ledger.read_ahead();
        let has_room = messages < IN_FLIGHT_MAX
            && bytes <= assignment.settings().in_flight_bytes
            && ledger.held() < assignment.held_max();
        if !parked.is_empty() {
            loader.load(assignment, reads, ledger, parked);
        } else if is_unread && has_room && !read_ahead.is_caught_up() {
            read_ahead.read(assignment, reads, ledger, ADOPTION_PAGE);
        } else {
            deliveries.adopt(ledger, &offered);
        }
    }

    fn check_lease(&mut self) {
        self.lease.answer_challenge(&mut self.ledger, || self.deliveries.are_possible());
        let has_work = self.ledger.ready().messages > 0
            || !self.read_ahead.is_caught_up()
            || self.read_ahead.is_reading();
        self.lease.check(&self.assignment, &self.claimed, has_work);
    }

    /// Starts deliveries of ready messages to the consumers that have credit, until the turn is over.
    fn start_deliveries(&mut self) {
        let now = self.assignment.now();
        let holds_streams = self.read_ahead.holds_streams();
        while !self.deliveries.runner.is_turn_over() && !self.is_blocked() {
            let next =
                self.deliveries.start_next(&self.assignment, &mut self.ledger, holds_streams, now);
            if next.is_break() {
                return;
            }
        }
    }

    /// Reads further messages of the log, and spills those that are in the way of that.
    fn read_on(&mut self) {
        let Self { assignment, reads, ledger, deliveries, read_ahead, .. } = self;
        if !self.urgent.is_searching() {
            read_ahead.fill_window(assignment, reads, ledger, deliveries.consumers());
        }
        // Spilling copies messages, for which a full store has no room.
        let has_room = !self.commits.is_store_full();
        let is_overfull = read_ahead.is_overfull();
        self.slow.check(assignment, ledger, &deliveries.machine, is_overfull && has_room);
        let must_wait = !has_room || reads.is_backing_off() || deliveries.adoption.is_pending();
        if !must_wait && deliveries.consumers().any_active() {
            self.loader.start_spill(assignment, reads, ledger, is_overfull);
        }
    }

    /// Looks for urgent messages in the backlog, if there is one and they could be delivered.
    fn search_urgent(&mut self) {
        let is_behind = !self.read_ahead.is_reading() && !self.read_ahead.is_caught_up();
        if is_behind
            && !self.urgent.is_caught_up()
            && self.deliveries.consumers().any_active()
            && !self.is_blocked()
            && !self.commits.is_store_full()
        {
            self.urgent.start(&self.assignment, &self.reads, &self.ledger);
        }
    }

    fn finish(&mut self, number: u64, outcome: Outcome) {
        let holds_streams = self.read_ahead.holds_streams();
        self.deliveries.finish(&self.assignment, &mut self.ledger, holds_streams, number, outcome);
    }

    fn on_saved(&mut self, saved: CommitOutcome) {
        match saved {
            CommitOutcome::At(revision) => {
                self.reads.see(revision);
                // The claim was a condition of the commit.
                self.lease.confirm(self.commits.started_at());
            }
            CommitOutcome::Superseded => self.superseded = true,
            CommitOutcome::NoRoom | CommitOutcome::TooLarge => {}
        }

        self.commits.on_saved(&self.assignment, &mut self.ledger, saved);
        self.deliveries.machine.consumers.committed(self.commits.saved());
        for (number, outcome) in self.deliveries.take_postponed() {
            self.finish(number, outcome);
        }
    }

    /// Whether no consumer needs this dispatcher, and all is committed. If so, the command queue is closed.
    fn is_done(&mut self) -> bool {
        let machine = &self.deliveries.machine;
        let is_closed = !self.closing.is_empty() && !machine.consumers.any_awaited();
        let is_unused = machine.consumers.len() == 0 && machine.messages_in_flight() == 0;
        (is_closed || is_unused)
            && self.commits.are_done(&self.ledger)
            && self.assignment.context.dispatchers.close_if_empty(&mut self.inbox)
    }

    /// Whether new deliveries must wait: the group is paused or changes its dispatcher, the claim is unconfirmed, commits
    /// fail or lag, or an in-flight limit is reached.
    fn is_blocked(&self) -> bool {
        let settings = self.assignment.settings();
        let machine = &self.deliveries.machine;
        let Volume { count: changes, bytes } = self.ledger.backlog();
        let messages_out = machine.messages_in_flight();
        self.notices.holds_deliveries()
            || self.deliveries.adoption.is_pending()
            || !self.closing.is_empty()
            || !self.lease.is_held()
            || self.commits.are_behind(&self.ledger)
            || changes > settings.window_messages
            || bytes > settings.window_bytes
            || messages_out >= IN_FLIGHT_MAX
            || (messages_out > 0 && machine.bytes_in_flight() >= settings.in_flight_bytes)
    }

    /// Sets the timer to the earliest time at which waiting work can start.
    fn set_timer(&mut self) {
        let machine = &self.deliveries.machine;
        let batch = if self.is_blocked() { None } else { machine.next_due(self.ledger.ready()) };
        let commit = self.commits.next_due(&self.ledger);
        let load = self.loader.next_due(&self.assignment, &self.ledger, &machine.consumers);
        let times = [load, batch, self.reads.retry_at(), commit, self.slow.next_due()];
        let next = times.into_iter().flatten().min();
        // A load that only waits for its turn is no retry in the future.
        let retry_at = load.filter(|at| Some(*at) == self.ledger.next_due());
        let is_busy = machine.messages_in_flight() > 0 || batch.is_some();
        self.timer.set(&**self.assignment.space().world(), next, retry_at, is_busy);
    }

    fn report(&self) {
        let counters = &self.assignment.counters;
        counters.consumers.store(self.deliveries.machine.consumers.len(), Ordering::Relaxed);
        counters.waiting.store(self.ledger.in_memory(), Ordering::Relaxed);
        counters.in_flight.store(self.deliveries.machine.messages_in_flight(), Ordering::Relaxed);
        let loaded = self.ledger.parked_without_failure();
        counters.parked.store(self.ledger.parked() - loaded, Ordering::Relaxed);
        counters.spilled.store(self.ledger.spilled() + loaded, Ordering::Relaxed);
        counters.settled.store(self.ledger.settled_count, Ordering::Relaxed);
    }
}
