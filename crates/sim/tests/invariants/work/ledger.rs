//! The ledger of a run: every execution, every fault, and what is expected to happen. It makes the checks that all blocks
//! share.
//!
//! - **Once.** A piece of work starts once, and once more for each fault that hit a process where it started. An
//!   outage of the store that hits all processes is no such fault for work that is claimed.
//! - **Not after its end**, and **never early**.
//! - **In time.** What is [expected](Ledger::expect) happens within [`GRACE_PERIOD`], unless one of its *excuses* holds, such
//!   as "the app is away". Other work that waits or fails is no excuse. The answer to a request is expected too.

use super::plan::{MILLI, SECOND};
use crate::cluster::{Findings, locked};
use outrigger_kernel::{Mono, World};
use outrigger_sim::simulation::Process;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// How long anything may be late without an excuse.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(8);
/// How long work that was handed out before an end may take to reach the app.
pub(super) const ON_ITS_WAY: Duration = Duration::from_millis(100);
/// How long slots may take to move after a process or an app has come or gone.
const REBALANCING: Duration = Duration::from_secs(10);
/// The excuse that everything has: a fault, or slots that move.
const UNREST: &str = "unrest";

/// A fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    /// The node that it hits; `None` for all.
    pub(super) node: Option<usize>,
    pub(super) lasts: Duration,
    /// Whether it keeps a process from learning of an end, or from handing out work at once.
    pub(super) delays: bool,
    /// Whether work may start again because of it.
    pub(super) repeats: bool,
}

impl Fault {
    /// The end of a process or an app, which takes no time.
    pub(super) fn end_on(node: usize) -> Self {
        Self { node: Some(node), lasts: Duration::ZERO, delays: false, repeats: true }
    }

    /// A fault that `lasts`.
    pub(super) fn lasting(node: Option<usize>, lasts: Duration) -> Self {
        Self { node, lasts, delays: true, repeats: true }
    }

    fn hits(&self, node: Option<usize>) -> bool {
        self.node.zip(node).is_none_or(|(hit, node)| hit == node)
    }
}

pub(super) struct Ledger {
    /// The process that no fault hits. Its clock is the true time.
    judge: Arc<Process>,
    findings: Findings,
    lease: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The time and the node of each start, by piece of work.
    starts: BTreeMap<String, Vec<(Duration, Option<usize>)>>,
    /// When each instance, job or lifetime ended.
    ends: BTreeMap<String, Duration>,
    /// Each fault with the time of its end.
    faults: Vec<(Fault, Duration)>,
    /// How wrong a wall clock may be.
    skew: Duration,
    /// When each thing is due, and its excuses.
    expected: BTreeMap<String, (Duration, Vec<String>)>,
    happened: BTreeSet<String>,
    excuses: BTreeMap<String, Excuse>,
    checked_at: Duration,
    /// How many executions and clients have not finished.
    busy: usize,
}

#[derive(Default)]
struct Excuse {
    is_set: bool,
    guards: usize,
    /// When it ceased to hold, or will.
    until: Duration,
}

/// Keeps the run from ending, and its excuse in force, until it is dropped.
pub(super) struct Busy(Arc<Ledger>, Option<String>);

impl Drop for Busy {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.busy -= 1;
        if let Some(excuse) = self.1.as_ref().and_then(|name| state.excuses.get_mut(name)) {
            excuse.guards -= 1;
            excuse.until = excuse.until.max(self.0.now());
        }
    }
}

impl State {
    /// Since when something has been due without an excuse; `None` while it has one.
    fn due_since(&self, (due, excuses): &(Duration, Vec<String>)) -> Option<Duration> {
        let names = excuses.iter().map(String::as_str).chain([UNREST]);
        names.filter_map(|name| self.excuses.get(name)).try_fold(*due, |since, excuse| {
            (!excuse.is_set && excuse.guards == 0).then(|| since.max(excuse.until))
        })
    }

    fn excuse(&mut self, name: &str) -> &mut Excuse {
        self.excuses.entry(name.to_owned()).or_default()
    }
}

impl Ledger {
    pub(super) fn new(judge: Arc<Process>, findings: Findings, lease: Duration) -> Arc<Self> {
        Arc::new(Self { judge, findings, lease, state: Mutex::default() })
    }

    /// The true time since the start of the run.
    pub(super) fn now(&self) -> Duration {
        self.judge.mono().since(Mono::default())
    }

    /// The state, after a check for what is overdue: no change can hide that.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = locked(&self.state);
        let now = self.now();
        if now >= state.checked_at + 100 * MILLI {
            state.checked_at = now;
            let due = state.expected.iter().filter(|(_, (due, _))| *due + GRACE_PERIOD < now);
            let mut due = due.filter_map(|(what, due)| Some((what, state.due_since(due)?)));
            if let Some((what, since)) = due.find(|(_, since)| *since + GRACE_PERIOD < now) {
                self.broken(format!("overdue, with no excuse since {since:?}: {what}"));
            }
        }
        state
    }

    /// Adds a line to the trace.
    pub(super) fn note(&self, what: &str) {
        self.judge.node().note(what);
    }

    /// Counts a situation that must occur in some runs, or else a check would hold vacuously.
    pub(super) fn seen(&self, what: &'static str) {
        self.findings.count(what);
    }

    /// Reports a violation, which ends the run.
    pub(super) fn broken(&self, why: String) {
        self.note(&format!("BROKEN: {why}"));
        self.findings.report(why);
    }

    /// Records that the app on `node` starts a piece of work, which belongs to each of `owners`. Without a node, a fault
    /// of any process may hit it.
    pub(super) fn start(
        self: &Arc<Self>,
        work: &str,
        owners: &[String],
        node: Option<usize>,
    ) -> Busy {
        self.note(&format!("{work} starts on node {node:?}"));
        let mut state = self.state();
        let now = self.now();
        state.starts.entry(work.to_owned()).or_default().push((now, node));

        let starts = &state.starts[work];
        let faults = state.faults.iter().filter(|(fault, until)| {
            fault.repeats
                && *until + self.recovery() >= starts[0].0
                && starts.iter().any(|(_, node)| fault.hits(*node))
        });
        let times = starts.len();
        let faults = faults.count();
        if times > 1 + faults {
            self.broken(format!("{work} starts again: {times} times with {faults} faults"));
        } else if times > 1 {
            self.seen("a repeat after a fault");
        }

        let is_delayed = state
            .faults
            .iter()
            .any(|(fault, until)| fault.delays && fault.hits(node) && *until + SECOND >= now);
        for (owner, end) in owners.iter().filter_map(|owner| state.ends.get_key_value(owner)) {
            if *end + ON_ITS_WAY < now && !is_delayed {
                self.broken(format!("{work} starts after the end of {owner}, at {end:?}"));
            }
        }
        drop(state);
        self.happens(work);
        self.busy()
    }

    /// Records that nothing of `owner` may start after the time `at`.
    pub(super) fn end(&self, owner: &str, at: Duration) {
        self.state().ends.entry(owner.to_owned()).or_insert(at);
    }

    /// Checks that the time for `what` has come.
    pub(super) fn not_before(&self, what: &str, due: Duration) {
        if self.now() + self.state().skew + MILLI < due {
            self.broken(format!("{what} is early: it is due at {due:?}"));
        }
    }

    /// Expects that `what` happens at the time `due`, unless it has happened. A later call replaces an earlier one.
    pub(super) fn expect(&self, what: &str, due: Duration, excuses: Vec<String>) {
        let mut state = self.state();
        if !state.happened.contains(what) {
            state.expected.insert(what.to_owned(), (due.max(self.now()), excuses));
        }
    }

    /// Records that `what` has happened. The start of a piece of work counts under the name of the work.
    pub(super) fn happens(&self, what: &str) {
        let mut state = self.state();
        if !state.happened.contains(what) {
            state.expected.remove(what);
            state.happened.insert(what.to_owned());
        }
    }

    /// Whether `what` is expected, and has been due for longer than [`GRACE_PERIOD`], with or without an excuse.
    pub(super) fn is_waiting(&self, what: &str) -> bool {
        self.state().expected.get(what).is_some_and(|(due, _)| *due + GRACE_PERIOD < self.now())
    }

    /// Sets whether an excuse holds.
    pub(super) fn excuse(&self, name: &str, holds: bool) {
        let mut state = self.state();
        let excuse = state.excuse(name);
        if std::mem::replace(&mut excuse.is_set, holds) {
            excuse.until = excuse.until.max(self.now());
        }
    }

    /// Lets an excuse hold for good from the time `at`.
    pub(super) fn excuse_from(self: &Arc<Self>, name: &str, at: Duration) {
        let ledger = Arc::clone(self);
        let name = name.to_owned();
        let time = self.judge.sleep(at.saturating_sub(self.now()));
        let begins = async move {
            time.await;
            ledger.excuse(&name, true);
        };
        drop(self.judge.spawn("excuse", Box::pin(begins)));
    }

    /// Keeps the run from ending.
    pub(super) fn busy(self: &Arc<Self>) -> Busy {
        self.state().busy += 1;
        Busy(Arc::clone(self), None)
    }

    /// Keeps the run from ending, and an excuse in force.
    pub(super) fn busy_with(self: &Arc<Self>, excuse: &str) -> Busy {
        let mut state = self.state();
        state.busy += 1;
        state.excuse(excuse).guards += 1;
        Busy(Arc::clone(self), Some(excuse.to_owned()))
    }

    /// Records that a process or an app has come or gone. That is no fault, but slots may move. After a fault, their new
    /// owner gives the sessions that have expired a lease to be opened again.
    pub(super) fn change(&self, what: &str) {
        self.note(what);
        let grace = if self.has_faults_since(Duration::ZERO) { self.lease } else { Duration::ZERO };
        self.unrest(REBALANCING + grace);
    }

    fn unrest(&self, lasts: Duration) {
        let mut state = self.state();
        let excuse = state.excuse(UNREST);
        excuse.until = excuse.until.max(self.now() + lasts);
    }

    /// Records a fault that begins now.
    pub(super) fn fault(&self, what: &str, fault: Fault) {
        self.note(&format!("FAULT: {what}: {fault:?}"));
        self.unrest(fault.lasts + self.recovery());
        self.state().faults.push((fault, self.now() + fault.lasts));
    }

    /// Records that a wall clock is wrong by up to `by`.
    pub(super) fn skew(&self, by: Duration) {
        self.state().skew += by;
    }

    /// How long the effects of a fault may last. A store's clock runs slow after it was set back.
    fn recovery(&self) -> Duration {
        self.lease * 9 / 4 + REBALANCING
    }

    /// Whether a fault has had effects since the time `since`.
    pub(super) fn has_faults_since(&self, since: Duration) -> bool {
        self.state().faults.iter().any(|(_, until)| *until + self.recovery() >= since)
    }

    /// Whether nothing runs, and nothing is expected that has no excuse.
    pub(super) fn is_at_rest(&self) -> bool {
        let state = self.state();
        state.busy == 0 && state.expected.values().all(|due| state.due_since(due).is_none())
    }
}
