//! Workflows in memory, for one worker. A workflow may only call activities, one after the other.
//!
//! As the runtime does, it sends only the part of a history that the worker has not cached. It leaves out the optional fields, such as
//! completion tokens, which spares the SDK a little work.

use super::Responses;
use futures_util::StreamExt;
use outrigger_proto::workflows::{
    self as pb, history_event::EventType, work_item::Request as Work,
    workflow_action::WorkflowActionType as Action,
};
use parking_lot::Mutex;
use std::{collections::HashMap, time::SystemTime};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

/// The id of the events that do not stand for an action.
const NO_ACTION: i32 = -1;

/// The open instances, and the queue of work for the worker.
pub(super) struct Hub {
    instances: Mutex<HashMap<String, Instance>>,
    work: mpsc::UnboundedSender<Work>,
    /// Until the worker has connected.
    queue: Mutex<Option<mpsc::UnboundedReceiver<Work>>>,
}

struct Instance {
    /// How many events the worker has cached.
    cached: i32,
    /// The events of the last turn.
    uncached: Vec<pb::HistoryEvent>,
    /// Until the workflow has ended.
    end: Option<oneshot::Sender<Option<String>>>,
    /// Until a client waits.
    output: Option<oneshot::Receiver<Option<String>>>,
}

impl Default for Hub {
    fn default() -> Self {
        let (work, queue) = mpsc::unbounded_channel();
        Self { instances: Mutex::default(), work, queue: Mutex::new(Some(queue)) }
    }
}

impl Hub {
    pub(super) fn work_items(&self) -> Result<Responses<pb::WorkItem>, Status> {
        let queue = self.queue.lock().take().ok_or_else(|| Status::already_exists("a worker"))?;
        let item = |work| Ok(pb::WorkItem { request: Some(work), ..Default::default() });
        Ok(Box::pin(UnboundedReceiverStream::new(queue).map(item)))
    }

    pub(super) fn start(
        &self,
        request: pb::CreateInstanceRequest,
    ) -> Result<pb::CreateInstanceResponse, Status> {
        let pb::CreateInstanceRequest { instance_id, name, input, .. } = request;
        let (end, output) = oneshot::channel();
        let mut instance =
            Instance { cached: 0, uncached: Vec::new(), end: Some(end), output: Some(output) };
        let started = pb::ExecutionStartedEvent { name, input, ..Default::default() };
        let turn = instance.turn(instance_id.clone(), EventType::ExecutionStarted(started));
        self.instances.lock().insert(instance_id.clone(), instance);
        self.send(turn)?;
        Ok(pb::CreateInstanceResponse { instance_id })
    }

    /// Waits for the end of an instance, and forgets it.
    pub(super) async fn wait(
        &self,
        request: pb::GetInstanceRequest,
    ) -> Result<pb::GetInstanceResponse, Status> {
        let instance_id = request.instance_id;
        let output = self.with(&instance_id, |instance| instance.output.take())?;
        let output = output.ok_or_else(|| Status::already_exists("a waiting client"))?;
        let output = output.await.map_err(|_| Status::aborted("the instance was replaced"))?;
        self.instances.lock().remove(&instance_id);
        let workflow_status = pb::OrchestrationStatus::Completed.into();
        let state =
            pb::WorkflowState { instance_id, workflow_status, output, ..Default::default() };
        Ok(pb::GetInstanceResponse { exists: true, workflow_state: Some(state) })
    }

    pub(super) fn turn_done(&self, response: pb::WorkflowResponse) -> Result<(), Status> {
        let pb::WorkflowResponse { instance_id, mut actions, .. } = response;
        let action = actions.pop().unwrap_or_default();
        match action.workflow_action_type {
            Some(Action::ScheduleTask(task)) => self.schedule(instance_id, action.id, task),
            Some(Action::CompleteWorkflow(completion)) => {
                let end = self.with(&instance_id, |instance| instance.end.take())?;
                // The client may have gone.
                drop(end.map(|end| end.send(completion.result)));
                Ok(())
            }
            _ => Err(Status::unimplemented("this action")),
        }
    }

    fn schedule(
        &self,
        instance_id: String,
        task_id: i32,
        pb::ScheduleTaskAction { name, input, .. }: pb::ScheduleTaskAction,
    ) -> Result<(), Status> {
        let scheduled = pb::TaskScheduledEvent { name: name.clone(), ..Default::default() };
        let scheduled = event(task_id, EventType::TaskScheduled(scheduled));
        self.with(&instance_id, |instance| instance.uncached.push(scheduled))?;
        let workflow_instance = Some(pb::WorkflowInstance { instance_id, execution_id: None });
        let activity =
            pb::ActivityRequest { name, input, workflow_instance, task_id, ..Default::default() };
        self.send(Work::ActivityRequest(activity))
    }

    pub(super) fn activity_done(&self, response: pb::ActivityResponse) -> Result<(), Status> {
        let pb::ActivityResponse { instance_id, task_id, result, .. } = response;
        let completed =
            pb::TaskCompletedEvent { task_scheduled_id: task_id, result, ..Default::default() };
        let completed = EventType::TaskCompleted(completed);
        let turn = |instance: &mut Instance| instance.turn(instance_id.clone(), completed);
        self.send(self.with(&instance_id, turn)?)
    }

    fn with<T>(&self, id: &str, change: impl FnOnce(&mut Instance) -> T) -> Result<T, Status> {
        self.instances.lock().get_mut(id).map(change).ok_or_else(|| Status::not_found(id))
    }

    fn send(&self, work: Work) -> Result<(), Status> {
        self.work.send(work).map_err(|_| Status::unavailable("the worker has gone"))
    }
}

impl Instance {
    /// The turn in which the workflow learns of `news`.
    fn turn(&mut self, instance_id: String, news: EventType) -> Work {
        let begun = EventType::WorkflowStarted(pb::WorkflowStartedEvent::default());
        let new_events = vec![event(NO_ACTION, begun), event(NO_ACTION, news)];
        let past_events = std::mem::replace(&mut self.uncached, new_events.clone());
        let cached_history =
            (self.cached > 0).then_some(pb::CachedHistory { event_count: self.cached });
        self.cached += past_events.len() as i32;
        Work::WorkflowRequest(pb::WorkflowRequest {
            instance_id,
            past_events,
            new_events,
            cached_history,
            ..Default::default()
        })
    }
}

fn event(event_id: i32, event_type: EventType) -> pb::HistoryEvent {
    let timestamp = Some(SystemTime::now().into());
    pb::HistoryEvent { event_id, timestamp, event_type: Some(event_type), router: None }
}
