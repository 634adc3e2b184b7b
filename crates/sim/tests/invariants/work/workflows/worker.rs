//! Workers that come and go. Each runs all its turns and activities at once, and every item that it gets.

use super::{
    Shop,
    replay::Replay,
    script::{APPS, Activity, Code, LIMITED, NEW, Step, TIMED},
};
use crate::{
    cluster::locked,
    work::{
        ledger::Fault,
        model::{Host, OnDrop},
        plan::MINUTE,
    },
};
use bytes::Bytes;
use futures_util::StreamExt;
use outrigger_kernel::World;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, history_event::EventType, workflow_action::WorkflowActionType,
};
use outrigger_workflow::{TurnRequest, WORKER_CONCURRENCY, Work, WorkItem, Workflows};
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Where a worker runs, and what code it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seat {
    pub(super) app: usize,
    pub(super) node: usize,
    pub(super) is_old: bool,
}

/// An activity that runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Execution {
    seat: Seat,
    name: &'static str,
    flow: usize,
    step: usize,
}

/// The workers that are connected, and their activities.
#[derive(Default)]
pub(super) struct Staff {
    workers: Vec<Seat>,
    running: Vec<Execution>,
    /// When a worker of each app last came or went.
    changed_at: [Duration; 2],
    /// The activities that have met a process in which no worker had them.
    pub(super) unknown: BTreeSet<String>,
}

impl Staff {
    /// Since when `app` has had no worker.
    pub(super) fn absent_since(&self, app: usize) -> Option<Duration> {
        self.workers.iter().all(|seat| seat.app != app).then_some(self.changed_at[app])
    }
}

fn remove<T: PartialEq>(list: &mut Vec<T>, one: &T) {
    list.iter().position(|other| other == one).map(|at| list.remove(at));
}

/// One connection of a worker.
struct Worker {
    shop: Arc<Shop>,
    host: Host,
    workflows: Workflows,
    seat: Seat,
    returns_tokens: bool,
    in_flight: watch::Sender<usize>,
    /// Cancelled when the worker dies, and its work with it.
    died: CancellationToken,
}

impl Shop {
    /// Connects one worker after the other.
    pub(super) async fn staff(self: Arc<Self>, host: Host, workflows: Workflows, seat: Seat) {
        let model = &self.model;
        let mut is_late = model.chance(300);
        for left in (0..=model.below(3)).rev().chain(std::iter::repeat(0)) {
            if std::mem::replace(&mut is_late, model.chance(700)) {
                model.sleep_before_calm(model.time()).await;
            }
            drop(
                self.unavailable[seat.app]
                    .subscribe()
                    .wait_for(|unavailable| *unavailable == 0)
                    .await,
            );

            let worker = Worker {
                shop: Arc::clone(&self),
                host: host.clone(),
                workflows: workflows.clone(),
                seat,
                returns_tokens: model.chance(700),
                in_flight: watch::Sender::new(0),
                died: CancellationToken::new(),
            };
            Arc::new(worker).serve((left > 0).then(|| model.time())).await;
        }
    }

    /// Changes the staff, and with it the excuses.
    pub(super) fn update(&self, app: usize, change: impl FnOnce(&mut Staff)) {
        let mut staff = locked(&self.staff);
        change(&mut staff);
        let ledger = &self.model.ledger;
        let name = APPS[app];
        let limit = &self.limits.activities;
        let workers = || staff.workers.iter().filter(|seat| seat.app == app);
        let running = || staff.running.iter().filter(|one| one.seat.app == app);
        ledger.excuse(&format!("{name} has no worker"), workers().next().is_none());
        let lacks_new = |old: &Seat| workers().all(|seat| seat.node != old.node || seat.is_old);
        ledger
            .excuse(&format!("a process has old workers of {name} only"), workers().any(lacks_new));

        let most = limit.per_process.unwrap_or(usize::MAX).min(self.capacity);
        let is_full = |node| running().filter(|one| one.seat.node == node).count() >= most;
        let is_full = (0..self.model.plan.nodes).any(is_full)
            || limit.global.is_some_and(|most| running().count() >= most as usize);
        ledger.excuse(&format!("{name} is at its limit"), is_full);
        let limited = running().filter(|one| one.name == LIMITED).count();
        let is_full = limit.by_name.get(LIMITED).is_some_and(|most| limited >= *most as usize);
        ledger.excuse(&format!("{LIMITED} of {name} is at its limit"), is_full);
        if is_full {
            ledger.seen("a saturated limit");
        }
    }

    /// Checks that the activities beside `new` leave room for it. Those that the engine has given up need not count.
    fn check_limits(&self, new: &Execution) {
        let staff = locked(&self.staff);
        let limit = &self.limits.activities;
        let counts = |one: &&Execution| {
            one.seat.app == new.seat.app && one.name != TIMED && self.runs(one.flow, one.step)
        };
        let others: Vec<_> = staff.running.iter().filter(counts).collect();
        let here = others.iter().filter(|one| one.seat.node == new.seat.node).count();
        let named = others.iter().filter(|one| one.name == new.name).count();
        let is_full = limit.per_process.is_some_and(|most| here >= most)
            || limit.global.is_some_and(|most| others.len() >= most as usize)
            || limit.by_name.get(new.name).is_some_and(|most| named >= *most as usize);
        if is_full && !self.model.ledger.has_faults_since(Duration::ZERO) {
            self.model.ledger.broken(format!("{new:?} exceeds {limit:?}, beside {others:?}"));
        }
    }
}

impl Worker {
    /// Works for the time `stay`, or until the app goes away.
    async fn serve(self: Arc<Self>, stay: Option<Duration>) {
        let shop = &self.shop;
        let seat = self.seat;
        let model = &self.shop.model;
        let keeps_history = model.chance(500);
        let capabilities = keeps_history.then_some(pb::WorkerCapability::StatefulHistory as i32);
        let concurrency = [WORKER_CONCURRENCY[0], shop.capacity];
        let mut items = self.workflows.connect(capabilities.as_slice(), concurrency);
        let change = |what: &str, change: fn(&mut Vec<Seat>, Seat)| {
            model.ledger.change(&format!("a worker {what}: {seat:?}"));
            shop.update(seat.app, |staff| {
                change(&mut staff.workers, seat);
                staff.changed_at[seat.app] = model.ledger.now();
            });
        };
        change(if self.returns_tokens { "connects" } else { "without tokens connects" }, Vec::push);

        let _connected = OnDrop(|| change("leaves", |workers, seat| remove(workers, &seat)));
        let mut leaves = pin!(self.leave(stay));
        let mut cache = BTreeMap::new();
        loop {
            let WorkItem { work, completion_token } = tokio::select! {
                biased;
                Some(item) = items.next() => item,
                () = &mut leaves => return,
            };
            let token = if self.returns_tokens { completion_token } else { String::new() };
            match work {
                Some(Work::Turn(request)) => self.turn(&mut cache, request, token),
                Some(Work::Activity(request)) => self.activity(request, token),
                _ => {}
            }
        }
    }

    /// Returns when the worker disconnects: with nothing in flight, or else as a fault.
    async fn leave(&self, stay: Option<Duration>) {
        let model = &self.shop.model;
        let stayed = async {
            match stay {
                Some(stay) if model.sleep_before_calm(stay).await => {}
                _ => pending().await,
            }
        };

        let mut unavailable = self.shop.unavailable[self.seat.app].subscribe();
        tokio::select! {
            biased;
            () = stayed => {}
            _ = unavailable.wait_for(|unavailable| *unavailable > 0) => {}
        }
        if !(model.plan.has_faults && model.chance(500)) {
            drop(self.in_flight.subscribe().wait_for(|count| *count == 0).await);
        } else if *self.in_flight.borrow() > 0 {
            let fault = Fault::end_on(self.seat.node);
            model.ledger.fault("a worker disconnects with work in flight", fault);
            // Otherwise it answers later. Without a token, nothing could tell which item such an answer is for.
            if !self.returns_tokens || model.chance(500) {
                self.died.cancel();
            }
        }
    }

    /// Responds after the time `takes`.
    fn respond(self: &Arc<Self>, takes: Duration, respond: impl FnOnce(&Self) + Send + 'static) {
        let worker = Arc::clone(self);
        self.in_flight.send_modify(|count| *count += 1);
        self.host.spawn(async move {
            if worker.died.run_until_cancelled(worker.host.process.sleep(takes)).await.is_some() {
                respond(&worker);
            }
            worker.in_flight.send_modify(|count| *count -= 1);
        });
    }

    fn turn(
        self: &Arc<Self>,
        cache: &mut BTreeMap<String, Vec<Bytes>>,
        request: TurnRequest,
        completion_token: String,
    ) {
        let shop = &self.shop;
        let model = &self.shop.model;
        let instance_id = request.instance_id;
        let past = cache.entry(instance_id.clone()).or_default();
        match request.cached_history {
            Some(cached) => assert_eq!(past.len(), cached.event_count as usize, "{instance_id}"),
            None => past.clear(),
        }
        past.extend(request.past_events);

        let is_check = request.new_events.len() == 1;
        let history = past.iter().cloned().chain(request.new_events);
        let history: Vec<_> =
            history.filter_map(|event| HistoryEvent::decode(event).ok()).collect();
        let number = history.iter().find_map(|event| match &event.event_type {
            Some(EventType::ExecutionStarted(started)) => shop.number_of(&started.name),
            _ => None,
        });
        let Some(number) = number else {
            return model.ledger.broken(format!("a turn of {instance_id} has no start event"));
        };
        let flow = &shop.flows[number];
        let actions = if flow.code == Code::None || flow.code == Code::New && self.seat.is_old {
            model.ledger.seen("a worker that lacks the code");
            let lacks = WorkflowActionType::WorkflowVersionNotAvailable(Default::default());
            vec![pb::WorkflowAction { id: 0, router: None, workflow_action_type: Some(lacks) }]
        } else {
            Replay::new(shop, number, &history).only_checking(is_check).actions()
        };

        let is_slow = model.chance(shop.slow_turns);
        let takes = if is_slow { model.time().min(2 * MINUTE) } else { model.plan.latency };
        let name = &flow.name;
        let events = history.len();
        let count = actions.len();
        let node = self.seat.node;
        model.ledger.note(&format!(
            "a turn of {name} on node {node}: {events} events, {count} actions, takes {takes:?}"
        ));

        let busy = match is_slow {
            true => model.ledger.busy_with(&shop.slow_turn(number)),
            false => model.ledger.busy(),
        };
        let response =
            pb::WorkflowResponse { instance_id, actions, completion_token, ..Default::default() };
        self.respond(takes, move |worker| {
            worker.workflows.turn_done(response);
            drop(busy);
        });
    }

    fn activity(self: &Arc<Self>, request: pb::ActivityRequest, completion_token: String) {
        let shop = Arc::clone(&self.shop);
        let seat = self.seat;
        let work = request.task_execution_id;
        let ledger = &shop.model.ledger;
        let mut response = pb::ActivityResponse {
            instance_id: request.workflow_instance.unwrap_or_default().instance_id,
            task_id: request.task_id,
            completion_token,
            ..Default::default()
        };
        if seat.is_old && request.name == NEW {
            return self.refuse(work, response);
        }

        let found = shop.activity(&work).filter(|(.., activity)| activity.app == seat.app);
        let Some((flow, step, activity)) = found.filter(|(flow, ..)| shop.has_appeared(*flow))
        else {
            return ledger.broken(format!("{work} starts at {seat:?}, but is not stored for it"));
        };
        let busy = ledger.start(&work, &[shop.flows[flow].run_name(step)], Some(seat.node));
        let limit = if activity.name == TIMED { shop.time_limit } else { Duration::MAX };
        let due = activity.takes.min(limit);
        let excuses = shop.activity_excuses(flow, step, &activity);
        ledger.expect(&format!("the result of {work}"), ledger.now() + due, excuses);

        let execution = Execution { seat, name: activity.name, flow, step };
        shop.check_limits(&execution);
        shop.update(seat.app, |staff| staff.running.push(execution.clone()));

        let running =
            OnDrop(move || shop.update(seat.app, |staff| remove(&mut staff.running, &execution)));
        let failure = pb::TaskFailureDetails { error_message: work.clone(), ..Default::default() };
        response.result = (!activity.fails).then(|| work.clone());
        response.failure_details = activity.fails.then_some(failure);
        self.respond(activity.takes, move |worker| {
            let is_taken = worker.workflows.activity_done(response);
            worker.shop.model.ledger.note(&format!("{work} ends; its result is taken: {is_taken}"));
            drop((running, busy));
        });
    }

    /// Responds that it does not have an activity. That fails the activity only if no worker beside it has.
    fn refuse(&self, work: String, response: pb::ActivityResponse) {
        let ledger = &self.shop.model.ledger;
        let mut staff = locked(&self.shop.staff);
        ledger.note(&format!("{work} is not registered on node {}", self.seat.node));
        if !staff.workers.contains(&Seat { is_old: false, ..self.seat }) {
            staff.unknown.insert(work);
        }
        drop(staff);
        let error_message = format!("the activity named '{NEW}' is not registered");
        let failure_details = Some(pb::TaskFailureDetails { error_message, ..Default::default() });
        self.workflows.activity_done(pb::ActivityResponse { failure_details, ..response });
    }
}

impl Shop {
    /// The flow, the step and the activity that `work` names.
    fn activity(&self, work: &str) -> Option<(usize, usize, Activity)> {
        let mut parts = work.split('/');
        let flow = self.number_of(parts.next()?)?;
        let mut numbers = parts.filter_map(|part| part.parse::<usize>().ok());
        let step = numbers.next()?;
        let Step::Call(activities, _) = self.flows[flow].steps.get(step)? else { return None };
        Some((flow, step, *activities.get(numbers.next()?)?))
    }
}
