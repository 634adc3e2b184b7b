//! Which rows of an outbox wait for one that fails with an error that an outage gives too. Pure: no clock, no I/O.
//!
//! The outbox goes through its table in *passes*. As in the relay of stored events, each topic is judged on its own:
//!
//! ```text
//!   a row fails --> its topic waits in order, and other topics go on --> now and then a *trial* of the topic's later rows
//!                          ^                                                         | one is published
//!                          +---- further rows keep failing ---- the topic is *open*: a row that fails counts as refused
//! ```
//!
//! A failed attempt holds up the whole table while it lasts, and a trial lets a row overtake if an outage ends meanwhile. So both get a
//! small share of the time. The order of keys is the caller's job.

use outrigger_kernel::Mono;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long all rows wait for the first one that fails. Most outages are over by then.
const ALL_WAIT_FOR: Duration = Duration::from_secs(10);
/// When rows have failed one after another for this long, the rest of their topic is not tried.
const WASTED_MAX: Duration = Duration::from_secs(1);
/// The pause after failed attempts, as a multiple of the time that they took.
const PAUSE_FACTOR: u32 = 20;
/// The longest pause before a trial.
const TRIAL_PAUSE_MAX: Duration = Duration::from_secs(600);
/// The longest pause that one failed attempt causes before a retry.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// A pub/sub component and a topic of it.
pub(super) type Destination = (String, String);

/// A failed attempt to publish a row.
pub(super) struct Failure {
    pub(super) label: String,
    pub(super) cause: String,
    pub(super) started: Mono,
    pub(super) ended: Mono,
}

/// What follows from a [`Failure`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ruling {
    AllWait,
    /// The row is passed over, and so is the rest of its topic, apart from a trial.
    TopicWaits {
        has_new_cause: bool,
    },
    /// The row is passed over, since the broker takes others of its topic.
    Refused,
}

/// The failing topics of one outbox. Rows are named by their labels.
#[derive(Default)]
pub(super) struct Stalls {
    topics: BTreeMap<Destination, FailingTopic>,
    /// Until when all rows wait. Set by a failure while no topic is failing.
    all_wait_until: Option<Mono>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// This pass has yet to try the topic's first row.
    AtFirstRow,
    /// That row has failed, and this pass tries later ones.
    OnTrial,
    /// This pass tries no further row.
    Waiting,
    /// The broker has taken a row behind one that failed.
    Open,
}

struct FailingTopic {
    state: State,
    /// The row for which the others wait.
    first_row: String,
    cause: String,
    /// Whether the outbox has published a row since the topic first failed.
    do_others_work: bool,
    /// When the first row is tried again.
    retry_at: Mono,
    trial_at: Mono,
    /// How long the failures in a row have taken, in a trial or in an open topic.
    wasted: Duration,
    /// The further rows that have failed, each with the time from which an open topic tries it again.
    failed: BTreeMap<String, Mono>,
    /// The latest of those times. The rows take turns, so that many slow ones cost no more time than one.
    last_turn: Mono,
}

impl Stalls {
    /// Whether a row is to be tried in this pass.
    pub(super) fn admits(&mut self, to: &Destination, label: &str, now: Mono) -> bool {
        let Some(topic) = self.topics.get_mut(to) else { return true };
        if topic.state == State::AtFirstRow && now < topic.retry_at {
            topic.state = State::Waiting;
        }
        match topic.state {
            State::AtFirstRow => true,
            // A trial goes on where the last one has ended.
            State::OnTrial => !topic.failed.contains_key(label),
            State::Waiting => false,
            State::Open => topic.failed.get(label).is_none_or(|turn| *turn <= now),
        }
    }

    pub(super) fn note_failure(&mut self, to: Destination, failure: Failure) -> Ruling {
        if self.topics.is_empty() {
            self.all_wait_until = Some(failure.started.plus(ALL_WAIT_FOR));
        }
        let topic = self.topics.entry(to).or_insert_with(|| FailingTopic::new(&failure));
        if self.all_wait_until.is_some_and(|until| failure.ended < until) {
            return Ruling::AllWait;
        }
        topic.note_failure(failure)
    }

    /// Returns whether the pass is to begin again, because this row may have overtaken others at the end of an outage.
    pub(super) fn note_published(&mut self, to: &Destination, label: &str, now: Mono) -> bool {
        for topic in self.topics.values_mut() {
            topic.do_others_work = true;
        }

        let Some(topic) = self.topics.get_mut(to) else { return false };
        let was_on_trial = topic.state == State::OnTrial;
        if was_on_trial {
            topic.state = State::Open;
            topic.failed.insert(topic.first_row.clone(), now);
        } else if topic.failed.remove(label).is_some() {
            // What has cured this row may have cured the others.
            topic.failed.values_mut().for_each(|turn| *turn = now);
            topic.last_turn = now;
        }

        topic.wasted = Duration::ZERO;
        if topic.state != State::Open || topic.failed.is_empty() {
            self.topics.remove(to);
        }
        was_on_trial
    }

    pub(super) fn begin_pass(&mut self) {
        for topic in self.topics.values_mut().filter(|topic| topic.state != State::Open) {
            topic.state = State::AtFirstRow;
        }
    }

    /// Notes that the pass has reached the end of the table, and has passed over the rows in `held`.
    pub(super) fn reach_end(&mut self, held: &[String]) {
        if self.topics.is_empty() {
            return;
        }

        let held = BTreeSet::from_iter(held);
        self.topics.retain(|_, topic| {
            // A row that is written later must not overtake without need. The next trial starts at the front.
            if topic.state == State::OnTrial {
                topic.state = State::Waiting;
                topic.failed.clear();
            }
            // The others have been deleted or corrected.
            topic.failed.retain(|label, _| held.contains(label));
            !topic.failed.is_empty() || held.contains(&topic.first_row)
        });
    }

    /// Why rows wait, for each failing topic.
    pub(super) fn causes(&self) -> impl Iterator<Item = &str> {
        self.topics.values().map(|topic| topic.cause.as_str())
    }
}

impl FailingTopic {
    fn new(failure: &Failure) -> Self {
        let Failure { started, ended, .. } = *failure;
        let before_trial = pause(ended.since(started), TRIAL_PAUSE_MAX).max(ALL_WAIT_FOR);
        Self {
            state: State::AtFirstRow,
            first_row: failure.label.clone(),
            cause: String::new(),
            do_others_work: false,
            retry_at: ended,
            trial_at: started.plus(before_trial),
            wasted: Duration::ZERO,
            failed: BTreeMap::new(),
            last_turn: ended,
        }
    }

    fn note_failure(&mut self, failure: Failure) -> Ruling {
        let Failure { label, cause, started, ended: now } = failure;
        let took = now.since(started);
        if self.state == State::AtFirstRow {
            // In an outage of everything, a retry keeps nothing from being published.
            if self.do_others_work {
                self.retry_at = now.plus(pause(took, RETRY_PAUSE_MAX));
            }
            self.state = if now < self.trial_at { State::Waiting } else { State::OnTrial };
            self.wasted = Duration::ZERO;
            self.first_row = label;
            let has_new_cause = self.cause != cause;
            self.cause = cause;
            return Ruling::TopicWaits { has_new_cause };
        }

        self.last_turn = self.last_turn.max(now).plus(pause(took, RETRY_PAUSE_MAX));
        let is_known = self.failed.insert(label, self.last_turn).is_some();
        let is_open = self.state == State::Open;
        if !is_known {
            // One slow row does not close an open topic.
            let is_alone = is_open && self.wasted.is_zero();
            self.wasted += took;
            self.trial_at = now.plus(pause(self.wasted, TRIAL_PAUSE_MAX));
            if self.wasted >= WASTED_MAX && !is_alone {
                self.state = State::Waiting;
            }
        }

        if self.state == State::Open {
            self.cause = cause;
            return Ruling::Refused;
        }
        Ruling::TopicWaits { has_new_cause: false }
    }
}

fn pause(wasted: Duration, max: Duration) -> Duration {
    wasted.saturating_mul(PAUSE_FACTOR).min(max)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Failure, Mono, Ruling, Stalls};

    const FAST: Duration = Duration::from_millis(10);
    const MINUTE: Duration = Duration::from_secs(60);

    #[derive(Clone, Copy)]
    struct Row {
        id: usize,
        pubsub: &'static str,
        topic: &'static str,
    }

    /// A table of rows without keys, and the loop of its outbox on a simulated clock.
    struct Table {
        stalls: Stalls,
        rows: Vec<Row>,
        published: Vec<usize>,
        now: Mono,
        failure_takes: Duration,
        wasted: Duration,
    }

    impl Table {
        /// `to` gives the pub/sub component and the topic of each id.
        fn new(
            count: usize,
            failure_takes: Duration,
            to: impl Fn(usize) -> (&'static str, &'static str),
        ) -> Self {
            let rows = (0..count).map(|id| Row { id, pubsub: to(id).0, topic: to(id).1 });
            Self {
                stalls: Stalls::default(),
                rows: rows.collect(),
                published: Vec::new(),
                now: Mono(0),
                failure_takes,
                wasted: Duration::ZERO,
            }
        }

        fn run(&mut self, time: Duration, fails: impl Fn(Row) -> bool) {
            let end = self.now.plus(time);
            while self.now < end {
                let pause = self.pass(&fails);
                self.now = self.now.plus(pause);
            }
        }

        /// Returns the pause before the next pass.
        fn pass(&mut self, fails: impl Fn(Row) -> bool) -> Duration {
            self.stalls.begin_pass();
            let mut held = Vec::new();
            for row in self.rows.clone() {
                let to = (row.pubsub.to_owned(), row.topic.to_owned());
                let label = row.id.to_string();
                if !self.stalls.admits(&to, &label, self.now) {
                    held.push(label);
                } else if fails(row) {
                    held.push(label.clone());
                    let started = self.now;
                    self.now = started.plus(self.failure_takes);
                    self.wasted += self.failure_takes;
                    let failure = Failure { label, cause: String::new(), started, ended: self.now };
                    if self.stalls.note_failure(to, failure) == Ruling::AllWait {
                        return Duration::from_secs(2);
                    }
                } else {
                    self.rows.retain(|other| other.id != row.id);
                    self.published.push(row.id);
                    if self.stalls.note_published(&to, &label, self.now) {
                        return Duration::ZERO;
                    }
                }
            }
            self.stalls.reach_end(&held);
            Duration::from_secs(10)
        }
    }

    /// The bad ones of 1,000 rows: alternating with good ones, and in one run.
    const BACKLOGS: [fn(usize) -> bool; 2] = [|id| id.is_multiple_of(2), |id| id < 500];

    #[test]
    fn a_failing_topic_holds_up_no_other_and_keeps_its_order() {
        for is_bad in BACKLOGS {
            for failure_takes in [FAST, MINUTE] {
                let to = |id| ("p", if is_bad(id) { "missing" } else { "t" });
                let mut table = Table::new(1_000, failure_takes, to);
                let (bad, good): (Vec<_>, Vec<_>) = (0..1_000).partition(|id| is_bad(*id));
                table.run(Duration::from_secs(15), |row| row.topic == "missing");
                assert_eq!(table.published, good);
                table.run(MINUTE * 120, |row| row.topic == "missing");
                // At the longest pauses, slow retries take a sixth of the time and trials a twelfth.
                assert!(table.wasted <= MINUTE * 32, "{:?}", table.wasted);
                table.run(MINUTE * 6, |_| false);
                assert_eq!(table.published[500..], bad);
            }
        }
    }

    #[test]
    fn bad_rows_do_not_hold_up_their_own_topic() {
        for is_bad in BACKLOGS {
            let mut table = Table::new(1_000, FAST, |_| ("p", "t"));
            table.run(MINUTE * 3, |row| is_bad(row.id));
            assert_eq!(table.published, Vec::from_iter((0..1_000).filter(|id| !is_bad(*id))));
            table.run(MINUTE * 2, |_| false);
            assert!(table.rows.is_empty());
            assert_eq!(table.stalls.causes().count(), 0);
        }
    }

    #[test]
    fn a_broker_that_works_proves_nothing_about_one_that_is_down() {
        let to = |id: usize| (if id.is_multiple_of(2) { "down" } else { "up" }, "t");
        let mut table = Table::new(20, FAST, to);
        table.run(MINUTE * 5, |row| row.pubsub == "down");
        // It is written between two passes, when the broker has just come back.
        assert!(!table.stalls.admits(&("down".to_owned(), "t".to_owned()), "20", table.now));
        table.run(MINUTE, |_| false);
        assert_eq!(table.published[10..], Vec::from_iter((0..20).step_by(2)));
    }

    #[test]
    fn all_rows_follow_in_order_as_soon_as_an_outage_ends() {
        for failure_takes in [FAST, MINUTE] {
            let to = |id: usize| ("p", if id.is_multiple_of(2) { "a" } else { "b" });
            let mut table = Table::new(500, failure_takes, to);
            table.run(MINUTE * 60, |_| true);
            table.pass(|_| false);
            assert_eq!(table.published, Vec::from_iter(0..500));
        }
    }
}
