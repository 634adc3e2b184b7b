//! Sends a turn or an activity to a worker, and waits for the result.

use super::{NewEvent, Next, Runner, Signal, TurnInput, load::decoded};
use crate::{
    hub::Hub,
    tables::{Instance, PendingTimer},
    turn::{TurnContext, conclude, propagated_history, termination, unnumbered_event},
    wire::TurnRequest,
    workers::{Kind, MESSAGE_BYTES_MAX, REFUSALS_MAX, Task, too_large},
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

/// How long the creation of an instance is delayed, so that it can share a commit with the first turn.
const CREATE_DELAY: Duration = Duration::from_millis(30);
/// How long a start request waits for the instance's first turn.
const FIRST_TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a worker may take to respond to the turn of an instance that is being terminated.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The inputs of a turn, which its commit consumes.
pub(super) struct Consumed {
    /// The new events, encoded.
    pub(super) new_events: Vec<Bytes>,
    fired: Vec<PendingTimer>,
    /// Rows of the inbox.
    pub(super) rows: Vec<Bytes>,
}

/// The outcome of sending a turn to a worker.
enum TurnOutcome {
    Response(u64, pb::WorkflowResponse),
    /// The instance is being terminated, and the worker did not respond in time.
    TimedOut,
    /// The worker has disconnected, or the instance was replaced.
    Lost,
    /// The worker has disconnected, apparently because it cannot receive a turn of this size in bytes.
    TooLarge(usize),
    /// Another process owns the instance now.
    Leave,
}

async fn elapsed(timer: &mut Option<BoxFuture<'static, ()>>) {
    match timer {
        Some(timer) => timer.await,
        None => pending().await,
    }
}

impl Runner {
    /// Runs a turn on a worker and commits the result.
    pub(super) async fn turn(&mut self, input: TurnInput) -> Result<Next, StoreFault> {
        let TurnInput { record, has_workers, events, fired, rows } = input;
        let Some(Some(loaded)) = &self.loaded else { return Ok(Next::Again) };
        let began = EventType::WorkflowStarted(pb::WorkflowStartedEvent { version: None });
        let mut new_events = vec![unnumbered_event(self.hub.now_us(), began)];
        if record.is_new {
            new_events.extend(loaded.start.iter().cloned());
        }
        new_events.extend(events.iter().map(|new| new.event.clone()));
        new_events.extend(fired.iter().map(|timer| timer.fired(self.hub.now_us())));
        let terminates = termination(&new_events).is_some();
        let encoded = new_events.iter().map(|event| event.encode_to_vec().into()).collect();
        let done = Consumed { new_events: encoded, fired, rows };
        let mut stall_reason = None;
        let response = if !has_workers {
            None
        } else {
            match self.request_turn(&done.new_events, terminates).await? {
                TurnOutcome::Response(worker, response) => {
                    self.last_worker = Some(worker);
                    self.refusals.0 = 0;
                    Some(response)
                }
                TurnOutcome::TimedOut | TurnOutcome::TooLarge(_) if terminates => None,
                TurnOutcome::TooLarge(bytes) if self.refusals.0 + 1 >= REFUSALS_MAX => {
                    self.refusals = (REFUSALS_MAX, self.hub.world().mono());
                    stall_reason = Some(too_large(bytes));
                    None
                }
                TurnOutcome::TooLarge(_) => {
                    self.refusals = (self.refusals.0 + 1, self.hub.world().mono());
                    self.requeue(events);
                    return Ok(Next::Again);
                }
                TurnOutcome::TimedOut | TurnOutcome::Lost => {
                    self.requeue(events);
                    return Ok(Next::Again);
                }
                TurnOutcome::Leave => {
                    self.requeue(events);
                    return Ok(Next::Leave);
                }
            }
        };
        let concluded = (record.clone(), new_events, response);
        let saved = self.conclude_and_save(concluded, stall_reason, &done).await;
        let saved = match saved {
            Err(StoreFault::Refused(error)) => {
                // The store would refuse every retry, so the workflow fails.
                let failed =
                    failure(&format!("the result of the workflow turn cannot be saved: {error}"));
                let new_events = done.new_events.iter().map(decoded).collect::<Result<_, _>>()?;
                self.conclude_and_save((record, new_events, Some(failed)), None, &done).await
            }
            saved => saved,
        };
        if !matches!(saved, Ok(true)) {
            self.requeue(events);
        }
        saved.map(|_| Next::Again)
    }

    /// Returns the events of an aborted turn to the queue for the next turn.
    fn requeue(&mut self, events: Vec<NewEvent>) {
        // Events from the inbox are read from there again.
        let (kept, mut own): (Vec<_>, Vec<_>) =
            events.into_iter().partition(|one| one.row.is_some());
        if !kept.is_empty() {
            self.invalidate();
        }
        own.append(&mut self.unprocessed);
        self.unprocessed = own;
    }

    async fn conclude_and_save(
        &mut self,
        (record, new_events, response): (Instance, Vec<HistoryEvent>, Option<pb::WorkflowResponse>),
        stall_reason: Option<String>,
        done: &Consumed,
    ) -> Result<bool, StoreFault> {
        let Some(Some(loaded)) = &self.loaded else { return Ok(false) };
        let hub = Arc::clone(&self.hub);
        let context = TurnContext {
            app: &hub.app,
            instance: &self.keys.instance,
            now_us: hub.now_us(),
            new_id: &|| hub.new_id(),
            past: &loaded.past,
        };
        let mut turn = conclude(&context, record, new_events, response);
        if let Some(why) = stall_reason {
            turn.stall(&context, StalledReason::PayloadSizeExceeded, why);
        }
        turn.cleared.extend(&done.fired);
        self.save(turn, done).await
    }

    /// Sends the turn to a worker. While waiting, collects new events, and commits a new instance if its first turn is
    /// slow.
    async fn request_turn(
        &mut self,
        new_events: &[Bytes],
        terminates: bool,
    ) -> Result<TurnOutcome, StoreFault> {
        let Some(Some(loaded)) = &self.loaded else { return Ok(TurnOutcome::Lost) };
        let source_app_id = self.hub.app.clone();
        let request = TurnRequest {
            instance_id: self.keys.instance.clone(),
            execution_id: Some(loaded.record.run.clone()),
            new_events: new_events.to_vec(),
            router: Some(TaskRouter { source_app_id, ..TaskRouter::default() }),
            propagated_history: loaded.record.ancestry.clone(),
            ..TurnRequest::default()
        };
        let task = Task { request, past: loaded.past.clone() };
        let (hub, last, name) =
            (Arc::clone(&self.hub), self.last_worker, loaded.record.name.clone());
        let mut response_future = Box::pin(async move {
            let _permit = hub.permit(Kind::Turn, &name).await;
            hub.workers.turn(last, &task).await
        });
        let world = Arc::clone(self.hub.world());
        let mut hold = self.creating.is_some().then(|| world.sleep(CREATE_DELAY));
        let mut is_held = true;
        let mut terminate_timer = terminates.then(|| world.sleep(TERMINATE_TIMEOUT));
        loop {
            tokio::select! {
                biased;
                response = &mut response_future => return Ok(match response {
                    Ok((worker, response)) => TurnOutcome::Response(worker, response),
                    Err(bytes) if bytes > MESSAGE_BYTES_MAX => TurnOutcome::TooLarge(bytes),
                    Err(_) => TurnOutcome::Lost,
                }),
                () = elapsed(&mut hold) => {
                    if is_held && !self.create().await? {
                        return Ok(TurnOutcome::Lost);
                    }
                    if !std::mem::take(&mut is_held) {
                        self.created(Ok(()));
                    }
                    hold = self.creating.is_some().then(|| world.sleep(FIRST_TURN_TIMEOUT));
                }
                () = elapsed(&mut terminate_timer) => return Ok(TurnOutcome::TimedOut),
                signal = self.signals.recv() => {
                    let is_wake = matches!(signal.as_deref(), Some(Signal::Wake));
                    signal.into_iter().for_each(|signal| self.handle(*signal));
                    if self.is_leaving && self.hub.workers.count() == 0 {
                        return Ok(TurnOutcome::Leave);
                    }
                    if is_wake && std::mem::take(&mut self.has_unread) {
                        self.read_inbox().await?;
                        let is_terminated = self.unprocessed.iter().any(|unprocessed| {
                            termination(std::slice::from_ref(&unprocessed.event)).is_some()
                        });
                        if is_terminated && terminate_timer.is_none() {
                            terminate_timer = Some(world.sleep(TERMINATE_TIMEOUT));
                        }
                    }
                }
            }
        }
    }

    /// Starts an activity of this instance, unless it is in flight already or targets another app.
    pub(super) fn dispatch(&mut self, scheduled: &HistoryEvent) {
        let Some(Some(loaded)) = &self.loaded else { return };
        let target = scheduled.router.as_ref().and_then(|router| router.target_app_id.as_deref());
        let Some(EventType::TaskScheduled(task)) = &scheduled.event_type else { return };
        let run = loaded.record.run.clone();
        if target.is_some() || !self.in_flight.insert((run.clone(), scheduled.event_id)) {
            return;
        }
        let scope = task.history_propagation_scope;
        let (app, instance) = (&self.hub.app, &self.keys.instance);
        let history = propagated_history(app, instance, &loaded.record, scope, &loaded.past, &[]);
        let request = request(instance, &run, scheduled.event_id, task, history);
        let (hub, instance) = (Arc::clone(&self.hub), instance.clone());
        let running = async move {
            let event = run_activity(&hub, request).await;
            hub.deliver(&instance, run, event).await;
        };
        drop(self.hub.world().spawn("activity", Box::pin(running)));
    }

    /// Starts an activity that another app has requested.
    pub(super) fn serve(&mut self, row: Bytes, caller: crate::tables::Caller, event: HistoryEvent) {
        let Some(EventType::TaskScheduled(task)) = &event.event_type else { return };
        if !self.serving.insert(row.clone()) {
            return;
        }
        let request = request(&caller.instance, &caller.run, event.event_id, task, None);
        let (hub, instance) = (Arc::clone(&self.hub), self.keys.instance.clone());
        let running = async move {
            let event = run_activity(&hub, request).await;
            hub.signal(&instance, Signal::RemoteActivityDone(row, caller, event));
        };
        drop(self.hub.world().spawn("activity", Box::pin(running)));
    }
}

/// Runs an activity on a worker. Returns the result event for its workflow.
async fn run_activity(hub: &Arc<Hub>, request: pb::ActivityRequest) -> HistoryEvent {
    let requested_at = hub.world().mono();
    let permit = hub.permit(Kind::Activity, &request.name).await;
    let response = hub.workers.activity(&request).await;
    drop(permit);
    if let Some(observer) = hub.observer.get() {
        let took = hub.world().mono().since(requested_at);
        observer.activity_ended(&request, response.failure_details.is_none(), took);
    }
    outcome(hub.now_us(), request, response)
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

/// Converts an activity's response into the event for its workflow.
fn outcome(
    now_us: u64,
    request: pb::ActivityRequest,
    response: pb::ActivityResponse,
) -> HistoryEvent {
    let (task_scheduled_id, task_execution_id) = (request.task_id, request.task_execution_id);
    let event_type = match response.failure_details {
        Some(failure) => EventType::TaskFailed(pb::TaskFailedEvent {
            task_scheduled_id,
            failure_details: Some(failure),
            task_execution_id,
        }),
        None => EventType::TaskCompleted(pb::TaskCompletedEvent {
            task_scheduled_id,
            result: response.result,
            task_execution_id,
        }),
    };
    unnumbered_event(now_us, event_type)
}

/// A turn response that fails the workflow.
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
