//! A worker with bugs that a test can fix, for retries.
//!
//! The input of a workflow is a script. Each word is waited for, and the first failure fails the workflow.
//!
//! | word | what |
//! |---|---|
//! | `a`, `app/a` | an activity. `slow` takes a minute, `declined` is refused for good, and names with `bad` fail until the fix |
//! | `a&b` | several steps at once |
//! | `a~60` | a step with a timeout in seconds |
//! | `a!b` | if `a` fails, runs `b`, and then fails with the error of `a` |
//! | `a*` | `a` under a retry policy without pauses. All attempts ask for one task execution id, and the odd ones fail |
//! | `a?` | ignores a failure |
//! | `@a+b`, `app/@a+b` | a child workflow with the script `a b`, and the id `PARENT:NUMBER` |
//! | `#e` | the event `e` |
//! | `bug` | raises until the fix |

use super::{Setup, scripted::decoded};
use crate::{
    TurnRequest, Work, Workflows,
    events::{failure, outcome_of},
};
use bytes::Bytes;
use futures_util::StreamExt;
use outrigger_kernel::World;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, TaskFailureDetails, history_event::EventType,
    workflow_action::WorkflowActionType as Action,
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// The code of all apps of a test.
#[derive(Default)]
pub(super) struct Code {
    is_fixed: AtomicBool,
    /// The name and the execution id of each activity that has begun.
    pub(super) ran: Mutex<Vec<(String, String)>>,
}

impl Code {
    pub(super) fn fix(&self) {
        self.is_fixed.store(true, Ordering::SeqCst);
    }

    fn is_fixed(&self) -> bool {
        self.is_fixed.load(Ordering::SeqCst)
    }

    /// The names of the activities that have begun, sorted.
    pub(super) fn names(&self) -> String {
        let mut names: Vec<_> = self.ran.lock().iter().map(|it| it.0.clone()).collect();
        names.sort();
        names.join(" ")
    }
}

impl Setup {
    /// Connects a worker that caches histories.
    pub(super) fn repairable(&self, workflows: &Workflows, code: &Arc<Code>) {
        let capabilities = [pb::WorkerCapability::StatefulHistory as i32];
        let mut items = workflows.connect(&capabilities, crate::WORKER_CONCURRENCY);
        let workflows = workflows.clone();
        let code = Arc::clone(code);
        let working = async move {
            let mut cache = HashMap::new();
            while let Some(item) = items.next().await {
                match item.work {
                    Some(Work::Turn(turn)) => {
                        workflows.turn_done(pb::WorkflowResponse {
                            instance_id: turn.instance_id.clone(),
                            actions: actions(&code, &whole_history(&mut cache, turn)),
                            completion_token: item.completion_token,
                            ..Default::default()
                        });
                    }
                    Some(Work::Activity(request)) => {
                        let code = Arc::clone(&code);
                        let running = run(workflows.clone(), code, request, item.completion_token);
                        drop(workflows.hub().world().spawn("activity", Box::pin(running)));
                    }
                    _ => {}
                }
            }
        };
        drop(self.world.spawn("worker", Box::pin(working)));
    }
}

fn whole_history(cache: &mut HashMap<String, Vec<Bytes>>, turn: TurnRequest) -> Vec<HistoryEvent> {
    let past = cache.entry(turn.instance_id).or_default();
    past.truncate(turn.cached_history.map_or(0, |cached| cached.event_count as usize));
    past.extend(turn.past_events);
    decoded([past.clone(), turn.new_events].concat())
}

async fn run(workflows: Workflows, code: Arc<Code>, request: pb::ActivityRequest, token: String) {
    let name = request.name;
    code.ran.lock().push((name.clone(), request.task_execution_id));
    let attempts = code.ran.lock().iter().filter(|it| it.0 == name).count();
    let seconds = if name == "slow" { 60 } else { 1 };
    workflows.hub().world().sleep(Duration::from_secs(seconds)).await;

    let failure_details = match &*name {
        "declined" => Some(failure("NonRetryableError", "no funds".to_owned())),
        _ if name.ends_with('*') && attempts % 2 == 1 => Some(failure("Busy", "later".to_owned())),
        _ if name.contains("bad") && !code.is_fixed() => {
            Some(failure("Down", format!("{name} is down")))
        }
        _ => None,
    };
    workflows.activity_done(pb::ActivityResponse {
        instance_id: request.workflow_instance.unwrap().instance_id,
        task_id: request.task_id,
        result: Some(name),
        failure_details,
        completion_token: token,
    });
}

/// Why a script does not go on.
enum Stop {
    Waits,
    Fails(TaskFailureDetails),
}

struct Replay<'a> {
    events: &'a [HistoryEvent],
    actions: Vec<pb::WorkflowAction>,
    next: i32,
}

impl Replay<'_> {
    fn ask(&mut self, app: &str, action: Action) -> i32 {
        let id = self.next;
        self.next += 1;
        if !self.events.iter().any(|event| event.event_id == id) {
            let router =
                pb::TaskRouter { target_app_id: Some(app.to_owned()), ..Default::default() };
            let workflow_action_type = Some(action);
            self.actions.push(pb::WorkflowAction {
                id,
                router: Some(router),
                workflow_action_type,
            });
        }
        id
    }

    fn start(&mut self, step: &str) -> i32 {
        let (app, step) =
            step.split_once('/').filter(|it| !it.0.contains('@')).unwrap_or(("", step));
        let action = match step.strip_prefix('@') {
            Some(script) => Action::CreateChildWorkflow(pb::CreateChildWorkflowAction {
                name: "child".to_owned(),
                input: Some(script.replace('+', " ")),
                ..Default::default()
            }),
            None => Action::ScheduleTask(pb::ScheduleTaskAction {
                name: step.to_owned(),
                task_execution_id: if step.ends_with('*') { step } else { "" }.to_owned(),
                ..Default::default()
            }),
        };
        self.ask(app, action)
    }

    fn timer(&mut self, seconds: i64) -> i32 {
        let is_turn =
            |it: &&HistoryEvent| matches!(it.event_type, Some(EventType::WorkflowStarted(_)));
        let mut fire_at = self.events.iter().rfind(is_turn).unwrap().timestamp.unwrap();
        fire_at.seconds += seconds;
        self.ask(
            "",
            Action::CreateTimer(pb::CreateTimerAction {
                fire_at: Some(fire_at),
                ..Default::default()
            }),
        )
    }

    /// The results of the `steps`, or the first failure among them. The `timeout` is a failure too.
    fn all(&self, steps: &[i32], timeout: Option<i32>) -> Result<String, Stop> {
        let mut results = Vec::new();
        for event in self.events {
            match (outcome_of(event), &event.event_type) {
                (Some((number, _)), _) if Some(number) == timeout => {
                    return Err(Stop::Fails(failure("Timeout", "too late".to_owned())));
                }
                (Some((number, _)), _) if !steps.contains(&number) => {}
                (Some((_, Some(cause))), _) => {
                    let message = format!("a step has failed: {}", cause.error_message);
                    return Err(Stop::Fails(failure("Error", message)));
                }
                (_, Some(EventType::TaskCompleted(it))) => results.extend(it.result.clone()),
                (_, Some(EventType::ChildWorkflowInstanceCompleted(it))) => {
                    results.extend(it.result.clone())
                }
                _ => {}
            }
            if results.len() == steps.len() {
                results.sort();
                return Ok(results.join("&"));
            }
        }
        Err(Stop::Waits)
    }

    fn word(&mut self, word: &str) -> Result<String, Stop> {
        if let Some(name) = word.strip_prefix('#') {
            let data = self.events.iter().find_map(|event| match &event.event_type {
                Some(EventType::EventRaised(it)) if it.name == name => it.input.clone(),
                _ => None,
            });
            return data.ok_or(Stop::Waits);
        }

        if let Some(step) = word.strip_suffix('?') {
            return match self.word(step) {
                Err(Stop::Fails(_)) => Ok("ignored".to_owned()),
                other => other,
            };
        }
        if let Some((step, compensation)) = word.split_once('!').filter(|_| !word.starts_with('@'))
        {
            return match self.word(step) {
                Err(error @ Stop::Fails(_)) => self.word(compensation).and(Err(error)),
                other => other,
            };
        }

        let (steps, seconds) = word.split_once('~').unwrap_or((word, ""));
        let steps: Vec<i32> = steps.split('&').map(|step| self.start(step)).collect();
        let timeout = seconds.parse().ok().map(|seconds| self.timer(seconds));
        match self.all(&steps, timeout) {
            Err(Stop::Fails(_)) if word.ends_with('*') => self.word(word),
            other => other,
        }
    }
}

fn actions(code: &Code, events: &[HistoryEvent]) -> Vec<pb::WorkflowAction> {
    let script = events.iter().find_map(|event| match &event.event_type {
        Some(EventType::ExecutionStarted(it)) => it.input.as_deref(),
        _ => None,
    });
    let mut replay = Replay { events, actions: Vec::new(), next: 0 };
    let words = script.unwrap().split(' ').filter(|word| *word != "bug" || !code.is_fixed());
    let results = words.map(|word| match word {
        "bug" => Err(Stop::Fails(failure("KeyError", "currency".to_owned()))),
        word => replay.word(word),
    });
    let mut end = pb::CompleteWorkflowAction::default();
    match results.collect::<Result<Vec<_>, _>>() {
        Err(Stop::Waits) => return replay.actions,
        Err(Stop::Fails(error)) => {
            end.set_workflow_status(OrchestrationStatus::Failed);
            end.failure_details = Some(error);
        }
        Ok(results) => {
            end.set_workflow_status(OrchestrationStatus::Completed);
            end.result = Some(results.join(" "));
        }
    }
    replay.ask("", Action::CompleteWorkflow(end));
    replay.actions
}
