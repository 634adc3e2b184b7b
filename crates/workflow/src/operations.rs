//! Client operations on a workflow instance: start, raise an event, terminate, suspend and resume.

use crate::{
    error::{ID_BYTES_MAX, WorkflowError},
    hub::{Hub, Workflows},
    read::record,
    runner::{Signal, StartRequest, children_of},
    tables::{Instance, Keys, Message},
    time::timestamp,
    turn::unnumbered_event,
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, TaskRouter, TraceContext, history_event::EventType,
};
use prost::Message as _;
use prost_types::Timestamp;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::oneshot;

/// How long to wait for an instance's owner before this process applies a control event itself.
const OWNER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a start waits for this process's slot assignment.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to start an instance.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Start {
    /// The instance id; if empty, one is generated.
    pub id: String,
    /// The workflow name.
    pub name: String,
    /// The workflow version.
    pub version: Option<String>,
    /// The workflow's input, usually JSON.
    pub input: Option<String>,
    /// The earliest start time.
    pub at: Option<Timestamp>,
    /// Tags that are stored with the instance.
    pub tags: BTreeMap<String, String>,
    /// Whether to reject the id even if the instance that has it has ended.
    pub is_unique: bool,
    /// The trace context of the request.
    pub trace: Option<TraceContext>,
}

pub(crate) fn check(id: &str) -> Result<(), WorkflowError> {
    let is_valid = (1..=ID_BYTES_MAX).contains(&id.len());
    if is_valid { Ok(()) } else { Err(WorkflowError::Id(id.len())) }
}

impl Workflows {
    /// Starts an instance. Returns its id once the instance, and usually its first turn, is on disk.
    ///
    /// # Errors
    /// [`WorkflowError::Exists`] while there is an instance with that id that has not ended; see [`WorkflowError`].
    pub async fn start(&self, start: Start) -> Result<String, WorkflowError> {
        let hub = &self.0;
        let id = if start.id.is_empty() { hub.new_id() } else { start.id };
        check(&id)?;
        if start.name.is_empty() {
            return Err(WorkflowError::Unnamed);
        }
        let started = pb::ExecutionStartedEvent {
            name: start.name,
            version: start.version,
            input: start.input,
            workflow_instance: Some(pb::WorkflowInstance {
                instance_id: id.clone(),
                execution_id: Some(hub.new_id()),
            }),
            scheduled_start_timestamp: start.at,
            parent_trace_context: start.trace,
            tags: start.tags,
            ..pb::ExecutionStartedEvent::default()
        };
        let router = TaskRouter { source_app_id: hub.app.clone(), ..TaskRouter::default() };
        let event = unnumbered_event(hub.now_us(), EventType::ExecutionStarted(started));
        let event = HistoryEvent { router: Some(router), ..event };
        // If a worker has just connected, the slot assignment is imminent: wait for it, to know who runs the first
        // turn.
        let mut assigned = hub.is_assigned.subscribe();
        let deadline = Deadline::after(&**hub.world(), ASSIGNMENT_TIMEOUT);
        if within(&**hub.world(), deadline, assigned.wait_for(|is_assigned| *is_assigned))
            .await
            .is_err()
        {
            // Other processes have all the slots.
            hub.is_assigned.send_replace(true);
        }
        let (response, created) = oneshot::channel();
        let (response, ancestry) = (Some(response), bytes::Bytes::new());
        let is_unique = start.is_unique;
        hub.signal(
            &id,
            Signal::Start(StartRequest { event, is_unique, response, row: None, ancestry }),
        );
        match created.await {
            Ok(created) => created.map(|()| id),
            Err(_) => {
                Err(StoreFault::Unavailable("this runtime is shutting down".to_owned()).into())
            }
        }
    }

    /// Raises an event on an instance. The event is buffered until the workflow waits for an event of that name.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn raise(
        &self,
        id: &str,
        name: &str,
        input: Option<String>,
    ) -> Result<(), WorkflowError> {
        let raised = pb::EventRaisedEvent { name: name.to_owned(), input };
        self.0.send_event(id, EventType::EventRaised(raised)).await.map(drop)
    }

    /// Terminates an instance with this output, and with `recurse` its descendants. Returns once the instance has
    /// ended. An instance that has already ended is not changed.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn terminate(
        &self,
        id: &str,
        output: Option<String>,
        recurse: bool,
    ) -> Result<(), WorkflowError> {
        let event = pb::ExecutionTerminatedEvent { input: output, recurse };
        let ended = |instance: &Instance| instance.has_ended();
        self.0.send_and_wait(id, EventType::ExecutionTerminated(event), ended).await
    }

    /// Suspends an instance. Returns once it is suspended or has ended.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn suspend(&self, id: &str, reason: Option<String>) -> Result<(), WorkflowError> {
        let event = pb::ExecutionSuspendedEvent { input: reason };
        let is_paused = |instance: &Instance| instance.is_suspended || instance.has_ended();
        self.0.send_and_wait(id, EventType::ExecutionSuspended(event), is_paused).await
    }

    /// Resumes an instance. Returns once it is resumed or has ended.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn resume(&self, id: &str, reason: Option<String>) -> Result<(), WorkflowError> {
        let event = pb::ExecutionResumedEvent { input: reason };
        let is_resumed = |instance: &Instance| !instance.is_suspended || instance.has_ended();
        self.0.send_and_wait(id, EventType::ExecutionResumed(event), is_resumed).await
    }

    /// Suspends or resumes an instance, and with `recurse` its descendants, each parent before its children.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn set_suspended(
        &self,
        id: &str,
        suspended: bool,
        recurse: bool,
    ) -> Result<(), WorkflowError> {
        // Ids can be reused, so an id may appear among its own descendants.
        let (mut open, mut seen) = (vec![(self.clone(), id.to_owned())], BTreeSet::new());
        while let Some((workflows, id)) = open.pop() {
            if !seen.insert((workflows.app().to_owned(), id.clone())) {
                continue;
            }
            let done = if suspended {
                workflows.suspend(&id, None).await
            } else {
                workflows.resume(&id, None).await
            };
            match done {
                // A child that was purged.
                Err(WorkflowError::NotFound(_)) if seen.len() > 1 => continue,
                done => done?,
            }
            if recurse {
                let children = children_of(&workflows.history(&id).await?)?.into_iter();
                open.extend(
                    children.map(|(app, child)| (workflows.for_app(app.as_deref()), child)),
                );
            }
        }
        Ok(())
    }
}

impl Hub {
    /// Sends an event to an instance. Returns the instance's record from before the event.
    async fn send_event(
        self: &Arc<Self>,
        id: &str,
        event_type: EventType,
    ) -> Result<Instance, WorkflowError> {
        check(id)?;
        let instance = record(&self.space, &self.app, id).await?;
        let instance = instance.ok_or_else(|| WorkflowError::NotFound(id.to_owned()))?;
        if !instance.has_ended() || matches!(event_type, EventType::ExecutionTerminated(_)) {
            let event = unnumbered_event(self.now_us(), event_type);
            let timestamp = Some(timestamp(self.now_us()));
            let event = HistoryEvent { timestamp, ..event }.encode_to_vec().into();
            self.post(&self.app, id, &Message { event, ..Message::default() }).await?;
        }
        Ok(instance)
    }

    /// Sends an event to an instance and waits until it `is_done`.
    async fn send_and_wait(
        self: &Arc<Self>,
        id: &str,
        event_type: EventType,
        is_done: impl Fn(&Instance) -> bool,
    ) -> Result<(), WorkflowError> {
        if is_done(&self.send_event(id, event_type).await?) {
            return Ok(());
        }
        let mut changes = self.space.watch(Keys::new(&self.app, id).record_range());
        loop {
            match record(&self.space, &self.app, id).await? {
                Some(instance) if !is_done(&instance) => {}
                // An instance that was purged meanwhile has ended too.
                _ => return Ok(()),
            }
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                // The instance may have no owner.
                () = self.world().sleep(OWNER_TIMEOUT) => self.signal(id, Signal::Wake),
            }
        }
    }
}
