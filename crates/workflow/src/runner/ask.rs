//! Sends a turn or an activity to a worker, and waits for the result.

use super::{Fresh, Gathered, Next, Nudge, Runner, load::decoded};
use crate::{
    hub::Hub,
    tables::{Instance, Pending},
    turn::{Scene, conclude, news, shown, termination},
    wire::TurnRequest,
    workers::{Kind, RECEIVED_MAX, REFUSALS, Task, too_large},
};
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, StalledReason, TaskFailureDetails, TaskRouter,
    history_event::EventType, workflow_action::WorkflowActionType,
};
use prost::Message;
use std::{future::pending, sync::Arc, time::Duration};

/// How long the commit that creates an instance waits for its first turn, to be one with its.
const HOLD: Duration = Duration::from_millis(30);
/// For how long a client that starts an instance is kept until its first turn is done.
const BEGUN_WITHIN: Duration = Duration::from_secs(5);
/// How long a worker may take to answer an instance that is told to end.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a turn is done with once it is committed.
pub(super) struct Done {
    /// What happened, encoded.
    pub(super) happened: Vec<Bytes>,
    fired: Vec<Pending>,
    /// Rows of the inbox.
    pub(super) rows: Vec<Bytes>,
}

/// What came of asking a worker.
enum Answer {
    By(u64, pb::WorkflowResponse),
    /// The instance is to end, and the worker does not answer.
    Late,
    /// The worker has gone, or the instance is another one than before.
    Lost,
    /// The worker has gone because it cannot receive a turn of this size, as it seems.
    Refused(usize),
    /// It has become another process's.
    Leave,
}

async fn up(timer: &mut Option<BoxFuture<'static, ()>>) {
    match timer {
        Some(timer) => timer.await,
        None => pending().await,
    }
}

impl Runner {
    /// Has a worker run a turn, and commits what it comes to.
    pub(super) async fn turn(&mut self, gathered: Gathered) -> Result<Next, StoreFault> {
        let Gathered { record, has_workers, events, fired, rows } = gathered;
        let Some(Some(loaded)) = &self.loaded else { return Ok(Next::Again) };
        let began = EventType::WorkflowStarted(pb::WorkflowStartedEvent { version: None });
        let mut happened = vec![news(self.hub.now_us(), began)];
        if record.is_new {
            happened.extend(loaded.start.iter().cloned());
        }
        happened.extend(events.iter().map(|fresh| fresh.event.clone()));
        happened.extend(fired.iter().map(|timer| timer.fired(self.hub.now_us())));
        let ends = termination(&happened).is_some();
        let encoded = happened.iter().map(|event| event.encode_to_vec().into()).collect();
        let done = Done { happened: encoded, fired, rows };
        let mut stalls = None;
        let answer = if !has_workers {
            None
        } else {
            match self.ask(&done.happened, ends).await? {
                Answer::By(worker, answer) => {
                    self.last_worker = Some(worker);
                    self.refusals.0 = 0;
                    Some(answer)
                }
                Answer::Late | Answer::Refused(_) if ends => None,
                Answer::Refused(bytes) if self.refusals.0 + 1 >= REFUSALS => {
                    self.refusals = (REFUSALS, self.hub.world().mono());
                    stalls = Some(too_large(bytes));
                    None
                }
                Answer::Refused(_) => {
                    self.refusals = (self.refusals.0 + 1, self.hub.world().mono());
                    self.give_back(events);
                    return Ok(Next::Again);
                }
                Answer::Late | Answer::Lost => {
                    self.give_back(events);
                    return Ok(Next::Again);
                }
                Answer::Leave => {
                    self.give_back(events);
                    return Ok(Next::Leave);
                }
            }
        };
        let concluded = (record.clone(), happened, answer);
        let saved = self.conclude_and_save(concluded, stalls, &done).await;
        let saved = match saved {
            Err(StoreFault::Refused(error)) => {
                // It would be refused again and again.
                let failed = failure(&format!("what the turn came to cannot be kept: {error}"));
                let happened = done.happened.iter().map(decoded).collect::<Result<_, _>>()?;
                self.conclude_and_save((record, happened, Some(failed)), None, &done).await
            }
            saved => saved,
        };
        if !matches!(saved, Ok(true)) {
            self.give_back(events);
        }
        saved.map(|_| Next::Again)
    }

    /// What was gathered for a turn that did not come about is there for the next one.
    fn give_back(&mut self, events: Vec<Fresh>) {
        // What is in the inbox is read there again.
        let (kept, mut own): (Vec<_>, Vec<_>) =
            events.into_iter().partition(|one| one.row.is_some());
        if !kept.is_empty() {
            self.forget();
        }
        own.append(&mut self.fresh);
        self.fresh = own;
    }

    async fn conclude_and_save(
        &mut self,
        (record, happened, answer): (Instance, Vec<HistoryEvent>, Option<pb::WorkflowResponse>),
        stalls: Option<String>,
        done: &Done,
    ) -> Result<bool, StoreFault> {
        let Some(Some(loaded)) = &self.loaded else { return Ok(false) };
        let hub = Arc::clone(&self.hub);
        let scene = Scene {
            app: &hub.app,
            instance: &self.keys.instance,
            now_us: hub.now_us(),
            new_id: &|| hub.new_id(),
            past: &loaded.past,
        };
        let mut turn = conclude(&scene, record, happened, answer);
        if let Some(why) = stalls {
            turn.stall(&scene, StalledReason::PayloadSizeExceeded, why);
        }
        turn.cleared.extend(&done.fired);
        self.save(turn, done).await
    }

    /// Meanwhile collects new events, and creates the instance if that takes its time.
    async fn ask(&mut self, happened: &[Bytes], ends: bool) -> Result<Answer, StoreFault> {
        let Some(Some(loaded)) = &self.loaded else { return Ok(Answer::Lost) };
        let source_app_id = self.hub.app.clone();
        let request = TurnRequest {
            instance_id: self.keys.instance.clone(),
            execution_id: Some(loaded.record.run.clone()),
            new_events: happened.to_vec(),
            router: Some(TaskRouter { source_app_id, ..TaskRouter::default() }),
            propagated_history: loaded.record.ancestry.clone(),
            ..TurnRequest::default()
        };
        let task = Task { request, past: loaded.past.clone() };
        let (hub, last, name) =
            (Arc::clone(&self.hub), self.last_worker, loaded.record.name.clone());
        let mut asking = Box::pin(async move {
            let _permit = hub.permit(Kind::Turn, &name).await;
            hub.workers.turn(last, &task).await
        });
        let world = Arc::clone(self.hub.world());
        let mut hold = self.creating.is_some().then(|| world.sleep(HOLD));
        let mut is_held = true;
        let mut terminate_timer = ends.then(|| world.sleep(TERMINATE_TIMEOUT));
        loop {
            tokio::select! {
                biased;
                answer = &mut asking => return Ok(match answer {
                    Ok((worker, answer)) => Answer::By(worker, answer),
                    Err(bytes) if bytes > RECEIVED_MAX => Answer::Refused(bytes),
                    Err(_) => Answer::Lost,
                }),
                () = up(&mut hold) => {
                    if is_held && !self.create().await? {
                        return Ok(Answer::Lost);
                    }
                    if !std::mem::take(&mut is_held) {
                        self.created(Ok(()));
                    }
                    hold = self.creating.is_some().then(|| world.sleep(BEGUN_WITHIN));
                }
                () = up(&mut terminate_timer) => return Ok(Answer::Late),
                nudge = self.nudges.recv() => {
                    let looks = matches!(nudge.as_deref(), Some(Nudge::Look));
                    nudge.into_iter().for_each(|nudge| self.hear(*nudge));
                    if self.is_leaving && self.hub.workers.count() == 0 {
                        return Ok(Answer::Leave);
                    }
                    if looks && std::mem::take(&mut self.is_unread) {
                        self.read_inbox().await?;
                        let told = self.fresh.iter().any(|fresh| {
                            termination(std::slice::from_ref(&fresh.event)).is_some()
                        });
                        if told && terminate_timer.is_none() {
                            terminate_timer = Some(world.sleep(TERMINATE_TIMEOUT));
                        }
                    }
                }
            }
        }
    }

    /// Has an activity run that the instance wants, unless that is under way.
    pub(super) fn dispatch(&mut self, scheduled: &HistoryEvent) {
        let Some(Some(loaded)) = &self.loaded else { return };
        let target = scheduled.router.as_ref().and_then(|router| router.target_app_id.as_deref());
        let Some(EventType::TaskScheduled(task)) = &scheduled.event_type else { return };
        let run = loaded.record.run.clone();
        if target.is_some() || !self.under_way.insert((run.clone(), scheduled.event_id)) {
            return;
        }
        let scope = task.history_propagation_scope;
        let (app, instance) = (&self.hub.app, &self.keys.instance);
        let history = shown(app, instance, &loaded.record, scope, &loaded.past, &[]);
        let request = request(instance, &run, scheduled.event_id, task, history);
        let (hub, instance) = (Arc::clone(&self.hub), instance.clone());
        let running = async move {
            let event = run_activity(&hub, request).await;
            hub.deliver(&instance, run, event).await;
        };
        drop(self.hub.world().spawn("activity", Box::pin(running)));
    }

    /// Has an activity run that another app wants.
    pub(super) fn serve(&mut self, row: Bytes, caller: crate::tables::Caller, event: HistoryEvent) {
        let Some(EventType::TaskScheduled(task)) = &event.event_type else { return };
        if !self.serving.insert(row.clone()) {
            return;
        }
        let request = request(&caller.instance, &caller.run, event.event_id, task, None);
        let (hub, instance) = (Arc::clone(&self.hub), self.keys.instance.clone());
        let running = async move {
            let event = run_activity(&hub, request).await;
            hub.nudge(&instance, Nudge::Served(row, caller, event));
        };
        drop(self.hub.world().spawn("activity", Box::pin(running)));
    }
}

/// Has a worker run an activity; answers what its workflow is told.
async fn run_activity(hub: &Arc<Hub>, request: pb::ActivityRequest) -> HistoryEvent {
    let wanted = hub.world().mono();
    let permit = hub.permit(Kind::Activity, &request.name).await;
    let answer = hub.workers.activity(&request).await;
    drop(permit);
    if let Some(observer) = hub.observer.get() {
        let took = hub.world().mono().since(wanted);
        observer.activity_ended(&request, answer.failure_details.is_none(), took);
    }
    outcome(hub.now_us(), request, answer)
}

fn request(
    instance: &str,
    run: &str,
    id: i32,
    task: &pb::TaskScheduledEvent,
    propagated_history: Option<pb::PropagatedHistory>,
) -> pb::ActivityRequest {
    pb::ActivityRequest {
        name: task.name.clone(),
        version: task.version.clone(),
        input: task.input.clone(),
        workflow_instance: Some(pb::WorkflowInstance {
            instance_id: instance.to_owned(),
            execution_id: Some(run.to_owned()),
        }),
        task_id: id,
        parent_trace_context: task.parent_trace_context.clone(),
        task_execution_id: task.task_execution_id.clone(),
        propagated_history,
    }
}

/// What came of an activity, as its workflow is told.
fn outcome(now_us: u64, asked: pb::ActivityRequest, answer: pb::ActivityResponse) -> HistoryEvent {
    let (task_scheduled_id, task_execution_id) = (asked.task_id, asked.task_execution_id);
    let told = match answer.failure_details {
        Some(failure) => EventType::TaskFailed(pb::TaskFailedEvent {
            task_scheduled_id,
            failure_details: Some(failure),
            task_execution_id,
        }),
        None => EventType::TaskCompleted(pb::TaskCompletedEvent {
            task_scheduled_id,
            result: answer.result,
            task_execution_id,
        }),
    };
    news(now_us, told)
}

/// The answer of a turn that failed.
fn failure(why: &str) -> pb::WorkflowResponse {
    let completed = pb::CompleteWorkflowAction {
        workflow_status: OrchestrationStatus::Failed.into(),
        failure_details: Some(TaskFailureDetails {
            error_type: "OutriggerRefused".to_owned(),
            error_message: why.to_owned(),
            ..TaskFailureDetails::default()
        }),
        ..pb::CompleteWorkflowAction::default()
    };
    let workflow_action_type = Some(WorkflowActionType::CompleteWorkflow(completed));
    let action = pb::WorkflowAction { id: -1, router: None, workflow_action_type };
    pb::WorkflowResponse { actions: vec![action], ..pb::WorkflowResponse::default() }
}
