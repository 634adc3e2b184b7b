//! Schedules over HTTP. An order only changes the ledger, so any runtime that has the schedule's document takes it.

use super::{COMMIT_WITHIN, Identity};
use crate::{
    api::{
        codes,
        duties::{Duties, Duty},
    },
    tables::{LEDGERS, Ledger, Names, SCHEDULES},
};
use outrigger_jobs::{
    api::controls::{BackfillBody, NEXT_TIMES, ScheduleControls, refusal, shown_time},
    timetable::{Backfill, Order, times_from},
};
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::{KeyRange, Level, Space, StoreFault, TransactError, Tx};
use outrigger_resources::{
    saga::{Overlap, SchedulePolicy, Trigger},
    spellings::Schedule,
};
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    http::{Exchange, Operation, Request, answer::Json, query::Parameter},
    parameters, routes,
};
use outrigger_workflow::api;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, time::Duration};

/// How many instances of a backfill may be unfinished at once, unless the request says otherwise.
const CONCURRENCY: u32 = 10;
/// The most that a request may ask for. Each of them is read before each start.
const CONCURRENCY_MAX: u32 = 100;
/// How many schedules the error for an unknown name lists.
const NAMED_MAX: usize = 10;
/// How long the request for a run waits for its instance.
const STARTED_WITHIN: Duration = Duration::from_secs(2);
/// The status of an instance whose store is down.
const UNKNOWN: &str = "UNKNOWN";

routes! {
    /// Lists the schedules of the app's workflows and sagas.
    ListSchedules: Read GET ALPHA1 "schedules" {
        api: "workflows",
        console: Read,
        query: ScheduleQuery,
        answer: Json<ScheduleList>,
        handler: list,
    }
    /// Returns a schedule. Its name is that of its workflow or saga, followed by `--` and the name of its trigger, if that has one.
    GetSchedule: Read GET ALPHA1 "schedules/{name}" {
        api: "workflows",
        console: Read,
        query: ScheduleQuery,
        answer: Json<ShownSchedule>,
        handler: get,
    }
    /// Pauses a schedule in all runtimes. Its times are skipped until it is resumed.
    PauseSchedule: App POST ALPHA1 "schedules/{name}/pause" {
        api: "workflows",
        console: Write,
        query: SchedulePauseQuery,
        answer: Json<ShownSchedule>,
        handler: pause,
    }
    /// Resumes a paused schedule.
    ResumeSchedule: App POST ALPHA1 "schedules/{name}/resume" {
        api: "workflows",
        console: Write,
        query: ScheduleQuery,
        answer: Json<ShownSchedule>,
        handler: |x, request| order(x, request, Order::Resume),
    }
    /// Starts an instance for the current time, as soon as the schedule's `overlap` allows it.
    RunSchedule: App POST ALPHA1 "schedules/{name}/run" {
        api: "workflows",
        console: Write,
        query: ScheduleQuery,
        answer: Json<RequestedRun, 202>,
        handler: run,
    }
    /// Starts an instance for each time in a range that has none.
    BackfillSchedule: App POST ALPHA1 "schedules/{name}/backfill" {
        api: "workflows",
        console: Write,
        query: ScheduleQuery,
        json: BackfillBody<'a>,
        answer: Json<ShownSchedule>,
        handler: backfill,
    }
    /// Starts no more instances for the backfill of a schedule.
    CancelScheduleBackfill: App DELETE ALPHA1 "schedules/{name}/backfill" {
        api: "workflows",
        console: Write,
        query: ScheduleQuery,
        answer: Json<ShownSchedule>,
        handler: |x, request| order(x, request, Order::CancelBackfill),
    }
}

parameters! {
    /// Whose schedules are meant.
    ScheduleQuery {
        /// If given, it must be the app of this runtime. Only the runtimes of an app have its documents.
        app_id: Parameter = "appID",
    }
}

parameters! {
    /// How a schedule of a workflow is paused.
    SchedulePauseQuery {
        /// If given, it must be the app of this runtime.
        app_id: Parameter = "appID",
        /// A note for other operators.
        reason: Parameter = "reason",
    }
}

/// The schedules of an app.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ScheduleList {
    /// By name.
    pub schedules: Vec<ShownSchedule>,
}

/// A schedule that starts instances of a workflow or a saga.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Schedule")]
#[non_exhaustive]
pub struct ShownSchedule {
    /// Its name.
    pub name: String,
    /// The workflow or saga that it starts.
    pub workflow_name: String,
    /// Its times, as the document has them.
    pub schedule: String,
    /// `allow`, `skip`, `queue` or `replace`.
    pub overlap: String,
    /// How late a missed time is still started, in seconds. Absent if only the first missed time is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catch_up_seconds: Option<f64>,
    /// Its next times; none while it is paused.
    pub next_times: Vec<String>,
    /// How many times have come, and wait for their start.
    pub waiting: usize,
    /// The instance that it has started last, apart from backfills.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_instance: Option<ScheduledInstance>,
    /// The unfinished instances of its backfills, the oldest first. Further times may wait for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backfill_instances: Vec<ScheduledInstance>,
    /// Its pause, its backfill, and what it has skipped.
    pub controls: ScheduleControls,
}

/// An instance that a schedule has started.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ScheduledInstance {
    /// Its id.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// The time that it is for.
    pub time: String,
    /// Its status, such as `RUNNING`. Absent once it has been purged, and `UNKNOWN` while its store is down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime_status: Option<String>,
}

/// A run outside the times of a schedule.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct RequestedRun {
    /// The id of its instance.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// Whether the instance exists. If not, it starts later, usually when an earlier one has ended.
    pub is_started: bool,
}

/// A schedule in the documents of this runtime.
struct DeclaredSchedule {
    name: String,
    workflow: String,
    text: String,
    policy: SchedulePolicy,
    identity: Identity,
    space: Space,
}

fn store_fault(fault: StoreFault) -> Fault {
    api::fault(&codes::SCHEDULE, &fault.into())
}

/// The app's schedules, by name.
async fn declared(host: &Host, app_id: &Parameter) -> Result<Vec<DeclaredSchedule>, Fault> {
    // Other routes of workflows reach the app that this names. Ignoring it would steer the wrong app's schedule.
    if app_id.get().is_some_and(|id| !["", &*host.app_id, &*host.storage_name()].contains(&id)) {
        return Err(malformed("only the runtimes of an app know its schedules: ask one of them"));
    }
    let Some(duties) = Duties::of(host) else { return Ok(Vec::new()) };
    let space = duties.sagas.space();
    let components = host.components.load_full();
    let names = Names::preview(space, &host.storage_name(), &components.workflows).await;
    let names = names.map_err(store_fault)?;
    let mut schedules = Vec::new();
    for duty in duties.wanted(host) {
        if let Duty::Trigger { name, suffix, trigger, policy, .. } = duty
            && let Trigger::Schedule { schedule: text, .. } = *trigger
        {
            schedules.push(DeclaredSchedule {
                name: format!("{name}{suffix}"),
                identity: Identity::new(host, names.first(&name), &suffix),
                workflow: name,
                text,
                policy,
                space: space.clone(),
            });
        }
    }
    schedules.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(schedules)
}

async fn find(host: &Host, app_id: &Parameter, name: &str) -> Result<DeclaredSchedule, Fault> {
    let mut schedules = declared(host, app_id).await?;
    if let Some(at) = schedules.iter().position(|schedule| schedule.name == name) {
        return Ok(schedules.swap_remove(at));
    }

    // The schedules of a workflow with that name come first.
    schedules.sort_by_key(|schedule| schedule.workflow != name);
    let names =
        Vec::from_iter(schedules.iter().take(NAMED_MAX).map(|schedule| schedule.name.as_str()))
            .join(", ");
    let others = match schedules.len() {
        0 => String::new(),
        1..=NAMED_MAX => format!(", but {names}"),
        count => format!(", but {names} and {} more", count - NAMED_MAX),
    };
    let message = format!("the app {} has no schedule {name}{others}", host.app_id);
    Err(Fault::new(&codes::SCHEDULE_NOT_FOUND, message))
}

impl DeclaredSchedule {
    /// Its ledger, and its stored next time.
    async fn read(&self) -> Result<(Ledger, Option<Wall>), StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let ledger = snapshot.get(&LEDGERS.key(&self.identity.ledger_key())).await?;
        let ledger = ledger.map(|row| LEDGERS.decode(row.bytes)).transpose()?.unwrap_or_default();
        let due = snapshot.get(&SCHEDULES.key(&self.identity.due_key(&self.text))).await?;
        let due = due.map(|row| SCHEDULES.decode(row.bytes)).transpose()?;
        Ok((ledger, due.map(|due| Wall(due.at_ms)).filter(|due| due.0 != u64::MAX)))
    }

    /// Stores `order`, and returns the ledger.
    async fn give(&self, order: &Order) -> Result<Ledger, Fault> {
        let world = &**self.space.world();
        let key = &self.identity.ledger_key();
        let body = |tx: Tx| async move {
            let mut ledger =
                tx.get(&LEDGERS, key).await?.map(|(ledger, _)| ledger).unwrap_or_default();
            let obeyed = ledger.obey(order, world.wall());
            if obeyed.is_ok() {
                tx.put(&LEDGERS, key, &ledger, None);
            }
            Ok::<_, TransactError<StoreFault>>(obeyed.map(|()| ledger))
        };
        let committed = self.space.transact(Deadline::after(world, COMMIT_WITHIN), body).await;
        committed.map_err(|error| store_fault(error.into_error()))?.0.map_err(refusal)
    }

    /// The instance for `time`, and whether it may be unfinished.
    async fn scheduled(&self, host: &Host, time: Wall) -> Result<(ScheduledInstance, bool), Fault> {
        let workflows = api::find(host, None)?;
        let (status, is_open) = match self.identity.instance(&workflows, time).await {
            Ok(Some((_, instance))) => {
                (Some(api::status(&instance).to_owned()), !instance.has_ended())
            }
            Ok(None) => (None, false),
            // The ledger is in the main store. An order that has been stored there must not look as if it had failed.
            Err(StoreFault::Unavailable(_)) => (Some(UNKNOWN.to_owned()), true),
            Err(fault) => return Err(store_fault(fault)),
        };

        let id = self.identity.instance_id(time);
        Ok((ScheduledInstance { id, time: shown_time(time), runtime_status: status }, is_open))
    }

    async fn shown(self, host: &Host) -> Result<ShownSchedule, Fault> {
        let (ledger, due) = self.read().await.map_err(store_fault)?;
        let mut last_instance = None;
        if let Some(time) = ledger.last_ms.map(Wall) {
            let (instance, _) = self.scheduled(host, time).await?;
            last_instance = Some(instance);
        }

        let mut backfill_instances = Vec::new();
        for time in ledger.backfilling_ms.iter().copied().map(Wall) {
            let (instance, is_open) = self.scheduled(host, time).await?;
            if is_open {
                backfill_instances.push(instance);
            }
        }

        let mut next_times = Vec::new();
        if let Ok(schedule) = Schedule::parse(&self.text)
            && ledger.controls.paused().is_none()
            && let Some(first) = due.or_else(|| schedule.after(host.world.wall()))
        {
            next_times.extend(times_from(&schedule, first).take(NEXT_TIMES).map(shown_time));
        }

        let overlap = match self.policy.overlap {
            Overlap::Allow => "allow",
            Overlap::Skip => "skip",
            Overlap::Queue => "queue",
            Overlap::Replace => "replace",
        };
        Ok(ShownSchedule {
            name: self.name,
            workflow_name: self.workflow,
            schedule: self.text,
            overlap: overlap.to_owned(),
            catch_up_seconds: self.policy.catch_up.map(|window| window.as_secs_f64()),
            next_times,
            waiting: ledger.waiting_ms.len(),
            last_instance,
            backfill_instances,
            controls: (&ledger.controls).into(),
        })
    }
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListSchedules>,
) -> Result<Json<ScheduleList>, Fault> {
    let mut schedules = Vec::new();
    let query = request.query();
    for schedule in declared(x.host, &query.app_id).await? {
        schedules.push(schedule.shown(x.host).await?);
    }
    Ok(Json(ScheduleList { schedules }))
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetSchedule>,
) -> Result<Json<ShownSchedule>, Fault> {
    let [name] = request.path()?;
    let query = request.query();
    find(x.host, &query.app_id, &name).await?.shown(x.host).await.map(Json)
}

async fn pause(
    x: &Exchange<'_>,
    request: Request<'_, PauseSchedule>,
) -> Result<Json<ShownSchedule>, Fault> {
    let [name] = request.path()?;
    let query = request.query();
    let schedule = find(x.host, &query.app_id, &name).await?;
    schedule.give(&Order::Pause(query.reason.get().unwrap_or_default().to_owned())).await?;
    schedule.shown(x.host).await.map(Json)
}

async fn order<'a, O>(
    x: &Exchange<'_>,
    request: Request<'a, O>,
    order: Order,
) -> Result<Json<ShownSchedule>, Fault>
where
    O: Operation<Path<Cow<'a, str>> = [Cow<'a, str>; 1], Query = ScheduleQuery>,
{
    let [name] = &request.path()?;
    let query = request.query();
    let schedule = find(x.host, &query.app_id, name).await?;
    schedule.give(&order).await?;
    schedule.shown(x.host).await.map(Json)
}

async fn run(
    x: &Exchange<'_>,
    request: Request<'_, RunSchedule>,
) -> Result<Json<RequestedRun, 202>, Fault> {
    let [name] = request.path()?;
    let query = request.query();
    let schedule = find(x.host, &query.app_id, &name).await?;
    let world = &*x.host.world;
    let workflows = api::find(x.host, None)?;
    let key = LEDGERS.key(&schedule.identity.ledger_key());
    let mut changes = schedule.space.watch(KeyRange::prefix(key));
    let ledger = schedule.give(&Order::Run).await?;
    let time = ledger.controls.requested_ms.map_or_else(|| world.wall(), Wall);
    let until_started = async {
        while !matches!(schedule.identity.instance(&workflows, time).await, Ok(Some(_))) {
            changes.changed().await;
        }
    };
    let started = within(world, Deadline::after(world, STARTED_WITHIN), until_started).await;
    Ok(Json(RequestedRun { id: schedule.identity.instance_id(time), is_started: started.is_ok() }))
}

async fn backfill(
    x: &Exchange<'_>,
    request: Request<'_, BackfillSchedule>,
) -> Result<Json<ShownSchedule>, Fault> {
    let [name] = request.path()?;
    let query = request.query();
    let schedule = find(x.host, &query.app_id, &name).await?;
    let body = request.json().await?;
    let concurrency = body.concurrency.unwrap_or(CONCURRENCY);
    if !(1..=CONCURRENCY_MAX).contains(&concurrency) {
        return Err(malformed(&format!("concurrency is a number from 1 to {CONCURRENCY_MAX}")));
    }

    let range = body.range(&*x.host.world, &schedule.text)?;
    let (_, due) = schedule.read().await.map_err(store_fault)?;
    let known_time = due.unwrap_or_else(|| x.host.world.wall());
    let backfill =
        Backfill::plan(&schedule.text, known_time, &range, concurrency).map_err(refusal)?;
    if body.dry_run == Some(true) {
        let mut shown = schedule.shown(x.host).await?;
        shown.controls.show_plan(&backfill);
        return Ok(Json(shown));
    }
    schedule.give(&Order::Backfill(backfill)).await?;
    schedule.shown(x.host).await.map(Json)
}
