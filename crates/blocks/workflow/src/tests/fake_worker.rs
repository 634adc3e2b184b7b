//! A minimal fake worker, whose workflows are functions from the history to the next actions.

use crate::{TurnRequest, Work, Workflows};
use bytes::Bytes;
use futures_util::StreamExt;
use outrigger_kernel::World;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, history_event::EventType,
    workflow_action::WorkflowActionType as Action,
};
use parking_lot::Mutex;
use prost::Message;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

/// The results of activities by execution id, each applied once however often it ran.
#[derive(Default)]
pub(super) struct ActivityLog {
    pub(super) applied: Mutex<BTreeMap<String, String>>,
    pub(super) runs: Mutex<usize>,
    /// The duration of an activity in milliseconds, then the current and the peak number in flight.
    pub(super) duration_ms: AtomicU64,
    in_flight: AtomicUsize,
    pub(super) peak: AtomicUsize,
}

/// A workflow's view of its history.
pub(super) struct Replay {
    events: Vec<HistoryEvent>,
    actions: Vec<pb::WorkflowAction>,
    pub(super) input: String,
}

impl Replay {
    fn new(events: Vec<HistoryEvent>) -> Self {
        let input = events.iter().find_map(|event| match &event.event_type {
            Some(EventType::ExecutionStarted(begins)) => begins.input.clone(),
            _ => None,
        });
        Self { events, actions: Vec::new(), input: input.unwrap_or_default() }
    }

    fn schedule(&mut self, id: i32, action: Action) {
        let asked = |event: &HistoryEvent| {
            event.event_id == id
                && !matches!(event.event_type, Some(EventType::ExecutionCompleted(_)))
        };
        if !self.events.iter().any(asked) {
            let workflow_action_type = Some(action);
            self.actions.push(pb::WorkflowAction { id, router: None, workflow_action_type });
        }
    }

    fn found(&self, find: impl Fn(&EventType) -> Option<String>) -> Option<String> {
        self.events.iter().find_map(|event| find(event.event_type.as_ref()?))
    }

    /// The result of an activity.
    pub(super) fn activity(&mut self, id: i32, input: &str) -> Option<String> {
        let name = "add".to_owned();
        let input = Some(input.to_owned());
        let task = pb::ScheduleTaskAction { name, input, ..pb::ScheduleTaskAction::default() };
        self.schedule(id, Action::ScheduleTask(task));
        self.found(|event| match event {
            EventType::TaskCompleted(done) if done.task_scheduled_id == id => done.result.clone(),
            _ => None,
        })
    }

    pub(super) fn timer(&mut self, id: i32, after: Duration) -> Option<String> {
        let began = self.events.iter().find_map(|event| event.timestamp);
        let mut fire_at = began.unwrap_or_default();
        fire_at.seconds += after.as_secs() as i64;
        let timer = pb::CreateTimerAction { fire_at: Some(fire_at), ..Default::default() };
        self.schedule(id, Action::CreateTimer(timer));
        self.found(|event| match event {
            EventType::TimerFired(fired) if fired.timer_id == id => Some(String::new()),
            _ => None,
        })
    }

    pub(super) fn child(&mut self, id: i32, name: &str, input: &str) -> Option<String> {
        let name = name.to_owned();
        let input = Some(input.to_owned());
        let instance_id = if name == "attempt" { name.clone() } else { String::new() };
        let child =
            pb::CreateChildWorkflowAction { instance_id, name, input, ..Default::default() };
        self.schedule(id, Action::CreateChildWorkflow(child));
        self.found(|event| match event {
            EventType::ChildWorkflowInstanceCompleted(done) if done.task_scheduled_id == id => {
                done.result.clone()
            }
            EventType::ChildWorkflowInstanceFailed(failed) if failed.task_scheduled_id == id => {
                Some("failed".to_owned())
            }
            _ => None,
        })
    }

    pub(super) fn event(&self, name: &str) -> Option<String> {
        self.found(|event| match event {
            EventType::EventRaised(raised) if raised.name == name => raised.input.clone(),
            _ => None,
        })
    }
}

fn add(text: &str, more: i64) -> String {
    (text.parse::<i64>().unwrap_or(-1_000) + more).to_string()
}

/// The workflow's output, or as `Err` the input for continue-as-new; `None` while it waits.
fn run(name: &str, replay: &mut Replay) -> Option<Result<String, String>> {
    let input = replay.input.clone();
    match name {
        "sequence" => {
            let first = replay.activity(0, &input)?;
            let second = replay.activity(1, &first)?;
            replay.activity(2, &second).map(Ok)
        }
        "parallel" => {
            let parts = [0, 1, 2].map(|id| replay.activity(id, &input));
            let [Some(a), Some(b), Some(c)] = parts else { return None };
            Some(Ok(add(&add(&a, b.parse().ok()?), c.parse().ok()?)))
        }
        "timer" => {
            replay.timer(0, Duration::from_secs(5))?;
            replay.activity(1, &input).map(Ok)
        }
        "due" => replay.timer(0, Duration::ZERO).map(|_| Ok(input)),
        "event" => {
            let given = replay.event("go")?;
            replay.activity(0, &given).map(Ok)
        }
        "order" => replay.child(0, "approval", &input).map(Ok),
        "approval" => {
            replay.activity(0, &input)?;
            replay.event("go").map(Ok)
        }
        "family" => {
            let one = replay.child(0, "sequence", &input)?;
            let two = replay.child(1, "empty", &one)?;
            replay.activity(2, &two).map(Ok)
        }
        "again" => {
            let next = replay.activity(0, &input)?;
            Some(if next.parse::<i64>().ok()? < 4 { Err(next) } else { Ok(next) })
        }
        "parent" => replay.child(0, "deaf", &input).map(Ok),
        // Each of three runs leaves a child behind.
        "spawner" => {
            replay.child(input.parse().ok()?, "deaf", &input);
            let next = if input == "0" { add(&input, 1) } else { replay.activity(9, &input)? };
            (input != "2").then_some(Err(next))
        }
        "grandparent" => replay.child(0, "parent", &input).and(None),
        "retrier" => {
            replay.child(0, "attempt", "1").and_then(|_| replay.child(1, "attempt", "2")).and(None)
        }
        "insists" => {
            (0..3).try_for_each(|id| replay.child(id, "deaf", &input).map(drop)).map(|()| Ok(input))
        }
        "looper" => {
            replay.child(0, "attempt", &input).filter(|_| input == "1").map(|_| Err("2".into()))
        }
        // The first attempt leaves a child behind.
        "attempt" => (input == "1").then(|| replay.child(0, "deaf", &input)).map(|_| Ok(input)),
        "deaf" => None,
        _ => Some(Ok(input)),
    }
}

/// Spawns a worker that runs the turns and activities of `workflows`.
pub(super) fn worker(workflows: &Workflows, world: &Arc<dyn World>, log: &Arc<ActivityLog>) {
    let capabilities = [pb::WorkerCapability::StatefulHistory as i32];
    let mut items = workflows.connect(&capabilities, crate::WORKER_CONCURRENCY);
    let workflows = workflows.clone();
    let log = Arc::clone(log);
    let clock = Arc::clone(world);
    let working = async move {
        let mut known: HashMap<String, Vec<Bytes>> = HashMap::new();
        while let Some(item) = items.next().await {
            match item.work {
                Some(Work::Turn(request)) => {
                    let response = turn(&mut known, request, item.completion_token);
                    workflows.turn_done(response);
                }
                Some(Work::Activity(request)) => {
                    *log.runs.lock() += 1;
                    let duration_ms = Duration::from_millis(log.duration_ms.load(Ordering::SeqCst));
                    if !duration_ms.is_zero() {
                        let now = log.in_flight.fetch_add(1, Ordering::SeqCst) + 1;
                        log.peak.fetch_max(now, Ordering::SeqCst);
                        clock.sleep(duration_ms).await;
                        log.in_flight.fetch_sub(1, Ordering::SeqCst);
                    }

                    let result = add(request.input.as_deref().unwrap_or_default(), 1);
                    let mut applied = log.applied.lock();
                    let id = request.task_execution_id;
                    let result = applied.entry(id).or_insert(result).clone();
                    drop(applied);
                    workflows.activity_done(pb::ActivityResponse {
                        instance_id: request.workflow_instance.unwrap().instance_id,
                        task_id: request.task_id,
                        result: Some(result),
                        failure_details: None,
                        completion_token: item.completion_token,
                    });
                }
                _ => {}
            }
        }
    };
    drop(world.spawn("worker", Box::pin(working)));
}

pub(super) fn turn(
    known: &mut HashMap<String, Vec<Bytes>>,
    request: TurnRequest,
    completion_token: String,
) -> pb::WorkflowResponse {
    let mut past = Vec::new();
    if let Some(cached) = request.cached_history {
        past = known[&request.instance_id].clone();
        assert_eq!(past.len(), cached.event_count as usize);
    }
    past.extend(request.past_events);
    known.insert(request.instance_id.clone(), past.clone());

    let all = past.into_iter().chain(request.new_events);
    let events: Vec<HistoryEvent> = all.map(|event| HistoryEvent::decode(event).unwrap()).collect();
    let name = events.iter().find_map(|event| match &event.event_type {
        Some(EventType::ExecutionStarted(begins)) => Some(begins.name.clone()),
        _ => None,
    });
    let mut replay = Replay::new(events);
    let ended = run(&name.unwrap(), &mut replay);
    let complete = |status: OrchestrationStatus, result| {
        let done = pb::CompleteWorkflowAction {
            workflow_status: status.into(),
            result: Some(result),
            ..Default::default()
        };
        let workflow_action_type = Some(Action::CompleteWorkflow(done));
        pb::WorkflowAction { id: 1_000, router: None, workflow_action_type }
    };

    replay.actions.extend(ended.map(|ended| match ended {
        Ok(output) => complete(OrchestrationStatus::Completed, output),
        Err(input) => complete(OrchestrationStatus::ContinuedAsNew, input),
    }));
    pb::WorkflowResponse {
        instance_id: request.instance_id,
        actions: replay.actions,
        completion_token,
        ..Default::default()
    }
}
