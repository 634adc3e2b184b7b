//! The workflows that are stuck, the number that run, and their backlog, for all apps that share the store.
//!
//! Unlike [`Workflows::stuck`], this runs every few seconds. It looks only at instances that have work or a timer, and reads more
//! than their last turns only if those show failures.

use crate::{
    client::{
        Obstacle, TURNS_MAX, failing, failing_in_runs, interrupted, last_events,
        survey::{InstanceTimer, SlotSet, Survey, limit},
    },
    events::decoded,
    findings::Findings,
    flow,
    names::EngineName,
    partitions::waiting_parcels,
    read::{current_record, stored_engines},
    record::{Instance, PURGE_TIMER, listed},
    search::recent_failures,
    tables::{BY_STATUS, Caller, INBOX, Keys, MARKS, TIMERS},
    time::micros,
    vault::Lack,
    workflows::Workflows,
};
use futures_util::future::try_join_all;
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Snapshot, StoreFault};
use outrigger_proto::workflows::{HistoryEvent, OrchestrationStatus, history_event::EventType};
use outrigger_server::{
    metrics::{Declared, Sample},
    problems::{Apps, HANGS_AFTER, ListedProblem, Severity, command_line, most_urgent},
};
use outrigger_work::Scan;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// For each slot, how many instances with work are inspected, and how many with timers.
const INSPECTED_MAX: usize = 32;
/// How many instances are inspected one after the other. It covers a slot of the main store.
const IN_A_ROW_MAX: usize = 2 * INSPECTED_MAX + 1;
/// How many rows of a slot are read for the backlog, and how many of an app to count a status.
const SLOT_ROWS_MAX: usize = 1_000;
const COUNTED_MAX: usize = 10_000;
/// How many of the last turns are searched for a sign of failures.
const RECENT_TURNS: usize = 12;
/// Fewer failures of an activity are not reported, since a retry may well succeed.
const FAILURES_MIN: u32 = 3;
/// How long work may wait for a worker before that is a warning, and before it is an error.
const UNSERVED_WARNING_US: u64 = 5_000_000;
const UNSERVED_ERROR_US: u64 = 60_000_000;

pub(crate) static GAUGES: [Declared; 5] = [
    Declared {
        name: "outrigger_workflows_running",
        kind: "gauge",
        labels: &["app_id"],
        help: "Workflow instances with the status running, counted up to 10,000",
    },
    Declared {
        name: "outrigger_workflows_queued",
        kind: "gauge",
        labels: &["app_id", "workflow_name"],
        help: "Workflow instances that wait for the concurrency or the rate of their key, counted up to 10,000 for an app",
    },
    super::store_problems::PARTITIONS,
    super::store_problems::UP,
    super::store_problems::TO_MOVE,
];

/// The problems of `apps`, of which those in `running` have a runtime. `workflows` are those of any app.
pub(crate) async fn problems(
    workflows: &Workflows,
    apps: &Apps,
    running: &BTreeSet<String>,
) -> Result<Vec<ListedProblem>, StoreFault> {
    let survey = &Survey::new(workflows.hub()).await?;
    let snapshot = &*survey.snapshot;
    let now_us = workflows.hub().now_us();

    // An engine without a mark or a timer has no instance that this search would inspect.
    let mut active = stored_engines(snapshot, &MARKS, |(engine, ..)| engine.into()).await?;
    active.extend(stored_engines(snapshot, &TIMERS, |(engine, ..)| engine.into()).await?);
    active.retain(|engine| apps.contains(engine.app()));

    let mut problems = Vec::new();
    for engine in &active {
        let has_workers = !workflows.hub().ownership.members(engine).await?.is_empty();
        let is_app_running = running.contains(engine.app().as_str());
        let search = Search { survey, snapshot, engine, now_us, has_workers, is_app_running };
        let app = engine.app();
        let slots = survey.slots(engine).await?;
        let slots =
            try_join_all(slots.into_iter().map(|slots| search.inspect_slots(slots))).await?;

        if has_workers && slots.iter().any(|slot| !slot.is_complete) {
            let what = "not all workflow instances were checked";
            let problem = ListedProblem::new(Severity::Warning, "not-checked", app, what);
            let next = command_line("workflow list", &[], Some(app));
            problems.push(problem.cause("too many of them have work at once").next(next));
        }
        problems.extend(slots.into_iter().flat_map(|slot| slot.items));
    }

    problems.extend(recent_failures(snapshot, apps).await?);
    for ((app, store), why) in survey.skipped.stores_by_app() {
        if apps.contains(&app) {
            let what = format!("the instances in the workflow store {store:?} were not checked");
            let problem = ListedProblem::new(Severity::Warning, "not-checked", &app, what);
            problems.push(problem.cause(why).next(command_line(
                "workflow stores",
                &[],
                Some(&app),
            )));
        }
    }
    problems.extend(super::queues::problems(workflows, apps).await?);
    Ok(most_urgent(problems))
}

/// The problem of an app whose workers in this process have no room left.
pub(crate) fn blocked(workflows: &Workflows) -> Option<ListedProblem> {
    let app = workflows.name().app();
    let why = Obstacle::Blocked(workflows.hub().workers.blocked_by()?);
    let problem =
        ListedProblem::new(Severity::Error, "workers-blocked", app, "no activity can start");
    Some(problem.cause(why.to_string()).next(command_line("workflow list", &[], Some(app))))
}

/// The instances whose code has not ended a turn that this process has given to a worker long ago.
pub(crate) fn hanging_turns(workflows: &Workflows) -> Vec<ListedProblem> {
    let app = workflows.name().app();
    let now = workflows.hub().world().wall();
    most_urgent(workflows.hub().turns.select(|(id, since)| {
        (since.plus(HANGS_AFTER) <= now).then(|| {
            let what = format!("the code of the workflow {id} has run for over five minutes");
            ListedProblem::new(Severity::Warning, "workflow-hangs", app, what)
                .since(*since)
                .cause("it blocks or loops, or its worker is frozen; waiting belongs in a timer or an activity")
                .next(command_line("workflow history", &[id], Some(app)))
                .about("workflow", id)
        })
    }))
}

/// The search among the instances of one engine.
struct Search<'a> {
    survey: &'a Survey,
    snapshot: &'a dyn Snapshot,
    engine: &'a EngineName,
    now_us: u64,
    has_workers: bool,
    /// Whether its app has a runtime.
    is_app_running: bool,
}

/// An activity that an instance of another app has requested.
struct ActivityRequest {
    caller: Caller,
    /// The event with which the caller has scheduled it.
    event: HistoryEvent,
}

/// What a look at the history of an instance has found.
struct Diagnosis {
    obstacle: Option<Obstacle>,
    /// The events that were read to tell.
    events: Vec<HistoryEvent>,
}

/// An activity that a worker has taken.
struct RunningActivity {
    /// The number of its event.
    number: i32,
    since_us: u64,
}

impl Search<'_> {
    /// The problems in some slots. They are complete if all of their instances with work were inspected.
    async fn inspect_slots(
        &self,
        slots: SlotSet,
    ) -> Result<Findings<Vec<ListedProblem>>, StoreFault> {
        let max = slots.share_of(INSPECTED_MAX);
        // One more than the limit shows whether any are left out.
        let marked = self.survey.marked(self.engine, slots, max + 1).await?.items;
        let is_complete = marked.len() <= max;
        let mut has_work_by_id: BTreeMap<_, _> = marked.into_iter().map(|id| (id, true)).collect();

        // The timers for purging lie between the others.
        let timers = self.survey.timers_before(self.engine, slots, u64::MAX, 4 * max).await?.items;
        for InstanceTimer { id, due_us } in timers.into_iter().take(max) {
            *has_work_by_id.entry(id).or_default() |= due_us <= self.now_us;
        }

        let instances = Vec::from_iter(has_work_by_id);
        let inspections =
            Vec::from_iter(instances.chunks(IN_A_ROW_MAX).map(|some| self.inspect_all(some)));
        let items = try_join_all(inspections).await?.into_iter().flatten().collect();
        Ok(Findings { items, is_complete })
    }

    async fn inspect_all(
        &self,
        instances: &[(String, bool)],
    ) -> Result<Vec<ListedProblem>, StoreFault> {
        let mut problems = Vec::new();
        for (id, has_work) in instances {
            match self.inspect_instance(id, *has_work).await {
                // The history of another app is inspected by the runtimes that can read it.
                Err(fault) if Lack::of(&fault).is_some() => {}
                // The caller of a requested activity may be in a store that is down.
                Err(StoreFault::Unavailable(_)) if !self.survey.skipped.is_empty() => {}
                problem => problems.extend(problem?),
            }
        }
        Ok(problems)
    }

    async fn inspect_instance(
        &self,
        id: &str,
        has_work: bool,
    ) -> Result<Option<ListedProblem>, StoreFault> {
        let keys = Keys::new(self.engine, id);
        let (instance, request) = match current_record(self.snapshot, &keys).await? {
            Some(instance) => (instance, None),
            None => {
                let Some((instance, request)) = self.request(&keys).await? else { return Ok(None) };
                (instance, Some(request))
            }
        };
        if instance.has_ended() || instance.is_suspended {
            return Ok(None);
        }

        let is_request = request.is_some();
        let app = self.engine.app();
        let subject = match &request {
            Some(ActivityRequest { caller, .. }) => {
                format!("the workflow {} of {}", caller.instance, caller.engine)
            }
            None => format!("the workflow {id} ({})", instance.name),
        };
        let problem = |severity, kind, what: &str, since_us: u64| {
            let problem = ListedProblem::new(severity, kind, app, format!("{subject} {what}"));
            let problem = problem.since(Wall(since_us / 1_000));
            if is_request {
                // `id` is that of the request, and names no workflow that an operator could look at.
                problem.next("outrigger list")
            } else if self.is_app_running {
                problem
                    .next(command_line("workflow history", &[id], Some(app)))
                    .about("workflow", id)
            } else {
                problem.next("outrigger list").about("workflow", id)
            }
        };

        if has_work && !self.has_workers {
            let Some(since_us) = self.waiting_since(&keys, &instance).await? else {
                return Ok(None);
            };
            let waited_us = self.now_us.saturating_sub(since_us);
            let severity =
                if waited_us < UNSERVED_ERROR_US { Severity::Warning } else { Severity::Error };
            let cause = if self.is_app_running {
                Obstacle::NoWorker.to_string()
            } else {
                "the app does not run".to_owned()
            };
            let problem = problem(severity, "workflow-stuck", "is stuck", since_us).cause(cause);
            return Ok((waited_us >= UNSERVED_WARNING_US).then_some(problem));
        }

        let Diagnosis { obstacle, events } = match request {
            // A request has no history here, so it can only hang.
            Some(request) => Diagnosis { obstacle: None, events: vec![request.event] },
            None => self.diagnose(&keys, &instance).await?,
        };
        Ok(match obstacle {
            Some(Obstacle::Failing { activity, times, error }) => {
                let what =
                    format!("has an activity, {activity}, that has failed {times} times in a row");
                let since_us = failing_since(&instance, &events, &activity, times);
                Some(problem(Severity::Error, "activity-failing", &what, since_us).cause(error))
            }
            Some(why) => {
                let stuck =
                    problem(Severity::Error, "workflow-stuck", "is stuck", instance.updated_us);
                Some(self.with_retry(stuck.cause(why.to_string()), id, &instance))
            }
            None => self.hanging(&instance).map(|RunningActivity { number, since_us }| {
                let what = format!(
                    "has an activity, {}, that does not end",
                    activity_name(&events, number)
                );
                let minutes = (self.now_us - since_us) / 60_000_000;
                problem(Severity::Warning, "activity-hangs", &what, since_us)
                    .cause(format!("a worker took it {minutes} minutes ago, and has not answered"))
            }),
        })
    }

    /// Makes a retry the next step of `problem`, if an error has paused the instance.
    fn with_retry(&self, problem: ListedProblem, id: &str, instance: &Instance) -> ListedProblem {
        if !self.is_app_running || !instance.needs_repair() {
            return problem;
        }
        problem.next(command_line("workflow retry", &[id], Some(self.engine.app())))
    }

    /// An activity that another app has requested has no record. Returns a stand-in with its claim, and the request; `None`
    /// if the caller no longer waits.
    async fn request(
        &self,
        keys: &Keys,
    ) -> Result<Option<(Instance, ActivityRequest)>, StoreFault> {
        let first = Scan::new(self.snapshot, &INBOX, keys.inbox()).limit(limit(1)).next().await?;
        let Some(message) = first.map(|row| row.value) else { return Ok(None) };
        let (Some(caller), Ok(event)) = (message.requested_by, decoded(&message.event)) else {
            return Ok(None);
        };

        let is_wanted = caller.wants(self.snapshot, event.event_id).await?;
        let instance =
            Instance { claims: message.claim.into_iter().collect(), ..Instance::default() };
        Ok(is_wanted.then_some((instance, ActivityRequest { caller, event })))
    }

    /// What holds the instance up although its app has workers.
    async fn diagnose(&self, keys: &Keys, instance: &Instance) -> Result<Diagnosis, StoreFault> {
        if instance.is_stalled {
            let obstacle = Some(Obstacle::Stalled(instance.stall_reason.clone()));
            return Ok(Diagnosis { obstacle, events: Vec::new() });
        }

        // Each failure takes two events at least.
        let may_fail = instance.events > 2 * FAILURES_MIN || instance.failing.is_some();
        if !may_fail && instance.interruptions.is_empty() && self.hanging(instance).is_none() {
            return Ok(Diagnosis { obstacle: None, events: Vec::new() });
        }

        let mut events = last_events(self.snapshot, keys, RECENT_TURNS).await?;
        // In a fan-out, or in a loop with other steps, the last turns hold only some of the failures.
        let has_failed = events.iter().any(is_failure) || instance.failing.is_some();
        if has_failed || !instance.interruptions.is_empty() {
            events = last_events(self.snapshot, keys, TURNS_MAX).await?;
        }

        let obstacle = match failing(&events) {
            Some(why @ Obstacle::Failing { times, .. }) if times >= FAILURES_MIN => Some(why),
            _ => failing_in_runs(instance, &events, FAILURES_MIN)
                .or_else(|| interrupted(instance, &events)),
        };
        Ok(Diagnosis { obstacle, events })
    }

    /// The activity that has run longest, if that is too long.
    fn hanging(&self, instance: &Instance) -> Option<RunningActivity> {
        let running = instance.claims.iter().filter_map(|claim| {
            Some(RunningActivity { number: *claim.activities.first()?, since_us: claim.since_us })
        });
        let longest = running.min_by_key(|activity| activity.since_us)?;
        let running_for = Duration::from_micros(self.now_us.saturating_sub(longest.since_us));
        (running_for >= HANGS_AFTER).then_some(longest)
    }

    /// Since when the instance has had work; `None` if it has none.
    async fn waiting_since(
        &self,
        keys: &Keys,
        instance: &Instance,
    ) -> Result<Option<u64>, StoreFault> {
        let first = Scan::new(self.snapshot, &INBOX, keys.inbox()).limit(limit(1)).next().await?;
        let sent_us =
            first.and_then(|row| decoded(&row.value.event).ok()?.timestamp.as_ref().map(micros));
        let timers_due_us = instance
            .timers
            .iter()
            .filter(|timer| timer.due_us <= self.now_us && timer.number != PURGE_TIMER)
            .map(|timer| timer.due_us);
        let own_work_us = instance.needs_worker().then_some(instance.updated_us);

        Ok(timers_due_us.chain(sent_us).chain(own_work_us).min())
    }
}

fn activity_name(events: &[HistoryEvent], number: i32) -> String {
    let name = events.iter().find_map(|event| match &event.event_type {
        Some(EventType::TaskScheduled(task)) if event.event_id == number => Some(task.name.clone()),
        _ => None,
    });
    name.unwrap_or_else(|| format!("number {number}"))
}

/// When `activity` has failed first in an earlier run, or else the time of the first of the last `times` failures.
fn failing_since(instance: &Instance, events: &[HistoryEvent], activity: &str, times: u32) -> u64 {
    if let Some(earlier) = &instance.failing
        && earlier.name == activity
    {
        return earlier.since_us;
    }

    let newest_first = events.iter().rev().filter(|event| is_failure(event));
    let first = newest_first.take(times as usize).last();
    first.and_then(|event| event.timestamp.as_ref()).map_or(instance.updated_us, micros)
}

fn is_failure(event: &HistoryEvent) -> bool {
    matches!(event.event_type, Some(EventType::TaskFailed(_)))
}

/// The instances of `engine` that have work for its workers, or work in flight. A suspended one counts only while an activity runs.
pub(crate) async fn backlog(workflows: &Workflows, engine: &EngineName) -> Result<u64, StoreFault> {
    let survey = &Survey::new(workflows.hub()).await?;
    let snapshot = &*survey.snapshot;
    let now_us = workflows.hub().now_us();

    let mut instances = BTreeSet::new();
    for slots in survey.slots(engine).await? {
        let max = slots.share_of(SLOT_ROWS_MAX);
        let marked = survey.marked(engine, slots, max).await?.items;
        let inspected = marked.iter().take(slots.share_of(INSPECTED_MAX));
        let waiting =
            try_join_all(inspected.map(|id| waits_for_other_apps(snapshot, engine, id))).await?;
        for (at, id) in marked.into_iter().enumerate() {
            // Those beyond the inspected ones count.
            if waiting.get(at) != Some(&true) {
                instances.insert(id);
            }
        }

        let due = survey.timers_before(engine, slots, now_us + 1, max).await?.items;
        instances.extend(due.into_iter().map(|timer| timer.id));
    }

    if !instances.is_empty() {
        // The suspended ones are taken out, and those with a running activity are put back.
        let mut suspended = with_status(snapshot, engine, OrchestrationStatus::Suspended).await?;
        suspended.retain(|id| instances.remove(id));
        let keys: Vec<_> =
            suspended.iter().take(SLOT_ROWS_MAX).map(|id| Keys::new(engine, id)).collect();
        let records = try_join_all(keys.iter().map(|keys| current_record(snapshot, keys))).await?;
        for (id, record) in suspended.into_iter().zip(records) {
            if record.is_some_and(|record| !record.claims.is_empty()) {
                instances.insert(id);
            }
        }
    }

    let mut count =
        instances.len() as u64 + flow::report::due_gates(snapshot, engine, now_us).await?;
    // Only the processes of the app deliver its parcels, so it must not be scaled to zero while it has any.
    if engine.is_code_of(engine.app()) && workflows.hub().directory().is_mapped(engine.app()) {
        count += waiting_parcels(snapshot, engine.app()).await?;
    }
    Ok(count)
}

/// Whether the instance only waits for activities that other apps run. These count in their backlog.
async fn waits_for_other_apps(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    id: &str,
) -> Result<bool, StoreFault> {
    let keys = Keys::new(engine, id);
    let waits = |instance: Instance| instance.needs_owner() && !instance.needs_worker();
    Ok(current_record(snapshot, &keys).await?.is_some_and(waits)
        && Scan::new(snapshot, &INBOX, keys.inbox()).limit(limit(1)).next().await?.is_none())
}

/// The number of running instances of each of `apps` that has any instance or is in `running`.
pub(crate) async fn gauges(
    workflows: &Workflows,
    apps: &Apps,
    running: BTreeSet<String>,
) -> Result<Vec<Sample>, StoreFault> {
    let snapshot = Survey::new(workflows.hub()).await?.snapshot;
    let stored = stored_engines(&*snapshot, &BY_STATUS, |(engine, ..)| engine.into()).await?;
    let mut shown = BTreeSet::from_iter(running.into_iter().map(StorageName::from_text));
    shown.extend(stored.iter().map(|engine| engine.app().clone()));
    shown.retain(|app| apps.contains(app));

    let [running_gauge, queued_gauge, ..] = &GAUGES;
    let mut samples = Vec::new();
    for app in shown {
        let mut value = 0.0;
        for name in workflows.engine_names(&app).iter().filter(|name| stored.contains(*name)) {
            value +=
                with_status(&*snapshot, name, OrchestrationStatus::Running).await?.len() as f64;
        }
        samples.push(Sample { gauge: running_gauge, labels: vec![app.into()], value });
    }

    for (labels, count) in flow::report::queued_counts(&*snapshot, apps).await? {
        samples.push(Sample { gauge: queued_gauge, labels: labels.into(), value: count as f64 });
    }
    Ok(samples)
}

async fn with_status(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    status: OrchestrationStatus,
) -> Result<Vec<String>, StoreFault> {
    let range = BY_STATUS.range(&(engine.clone(), listed(status).unwrap_or_default()));
    let scanned = Scan::new(snapshot, &BY_STATUS, range).limit(limit(COUNTED_MAX)).rows().await?;
    Ok(scanned.into_iter().map(|row| row.key).map(|(.., id)| id).collect())
}
