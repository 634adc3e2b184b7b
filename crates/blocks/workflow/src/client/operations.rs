//! Client operations on a workflow instance: start, raise an event, terminate, suspend and resume.

use crate::{
    descendants::visit_descendants,
    error::WorkflowError,
    events::unnumbered_event,
    functions::reserved::CANCEL,
    hub::{Action, Reuse, Signal, StartRequest, Subject},
    names::check_id,
    read::record,
    record::Instance,
    tables::{INBOX, Keys, Message},
    workflows::Workflows,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{KeyRange, Level, StoreFault};
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, TaskRouter, TraceContext, history_event::EventType,
};
use outrigger_work::idempotency::Receipt;
use prost_types::Timestamp;
use std::{collections::BTreeMap, time::Duration};
use tokio::sync::oneshot;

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
    /// Whether an instance that has the id and has ended is replaced.
    pub reuse: Reuse,
    /// The trace context of the request.
    pub trace: Option<TraceContext>,
}

impl Workflows {
    /// Starts an instance. Returns its id once the instance, and usually its first turn, is on disk.
    ///
    /// # Errors
    /// [`WorkflowError::Exists`] if an instance with that id has not ended, or is not to be [replaced](Reuse); see [`WorkflowError`].
    pub async fn start(&self, start: Start) -> Result<String, WorkflowError> {
        self.start_with(start, None).await
    }

    /// Like [`Workflows::start`], and stores an idempotency key in the same commit. If that is taken, the instance exists.
    pub(crate) async fn start_with(
        &self,
        mut start: Start,
        receipt: Option<Receipt>,
    ) -> Result<String, WorkflowError> {
        self.engine_for(&mut start).await?.create(start, receipt, None).await
    }

    /// The engine that is to run `start`, which is adapted to it. Fails if another engine has the id.
    pub(crate) async fn engine_for(&self, start: &mut Start) -> Result<&Self, WorkflowError> {
        let mut engine = self;
        if let Some((definer, version)) = self.definer(&start.name).await? {
            start.version = Some(version);
            start.reuse = Reuse::No;
            engine = definer;
        }
        for other in self.engines_in_use() {
            if other.name() != engine.name() && Box::pin(other.has(&start.id)).await? {
                return Err(WorkflowError::Exists(start.id.clone()));
            }
        }
        Ok(engine)
    }

    /// Creates an instance in this engine. Its first turn is given the event `raised`.
    pub(crate) async fn create(
        &self,
        start: Start,
        receipt: Option<Receipt>,
        raised: Option<pb::EventRaisedEvent>,
    ) -> Result<String, WorkflowError> {
        let hub = self.hub();
        let id = if start.id.is_empty() { hub.new_id() } else { start.id };
        check_id(&id)?;
        if start.name.is_empty() {
            return Err(WorkflowError::Unnamed);
        }
        hub.access.authorize(Action::Schedule, Subject::Named(&start.name)).await?;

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

        let router = TaskRouter { source_app_id: hub.engine.to_text(), ..TaskRouter::default() };
        let event = unnumbered_event(hub.now_us(), EventType::ExecutionStarted(started));
        let event = HistoryEvent { router: Some(router), ..event };

        // If a worker has just connected, the slot assignment is imminent: wait for it, to know who runs the first
        // turn.
        let mut assigned = hub.ownership.is_assigned.subscribe();
        let deadline = Deadline::after(&**hub.world(), ASSIGNMENT_TIMEOUT);
        if within(&**hub.world(), deadline, assigned.wait_for(|is_assigned| *is_assigned))
            .await
            .is_err()
        {
            // Other processes have all the slots.
            hub.ownership.is_assigned.send_replace(true);
        }

        let raised = raised
            .map(|raised| Box::new(unnumbered_event(hub.now_us(), EventType::EventRaised(raised))));
        let (response, created) = oneshot::channel();
        hub.signal(
            &id,
            Signal::Start(StartRequest { event, raised, reuse: start.reuse, receipt, response }),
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
        if let Some(extension) = self.hub().extension() {
            extension.check_event_name(name)?;
        }
        let raised = pb::EventRaisedEvent { name: name.to_owned(), input };
        let action = if name == CANCEL { Action::Terminate } else { Action::Raise };
        let instance = self.existing(id, action).await?;
        // A failed instance keeps the event for its retry.
        if !instance.has_ended() || instance.has_failed() {
            self.send(id, &instance, EventType::EventRaised(raised)).await?;
        }
        Ok(())
    }

    /// Terminates an instance with this output, and with `recurse` its descendants. Returns once they have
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
        self.terminate_found((id, &self.existing(id, Action::Terminate).await?), output, recurse)
            .await
    }

    /// Terminates this instance, and none that has its id later.
    pub(crate) async fn terminate_found(
        &self,
        (id, instance): (&str, &Instance),
        output: Option<String>,
        recurse: bool,
    ) -> Result<(), WorkflowError> {
        let event = |recurse| {
            EventType::ExecutionTerminated(pb::ExecutionTerminatedEvent {
                input: output.clone(),
                recurse,
            })
        };
        // The instance passes this on, so its descendants end even if this process does not get to them.
        self.control(id, instance, event(recurse)).await?;
        if recurse {
            self.control_descendants((id, instance), Action::Terminate, &event(false)).await?;
        }
        Ok(())
    }

    /// Suspends an instance. Returns once it is suspended or has ended.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn suspend(&self, id: &str, reason: Option<String>) -> Result<(), WorkflowError> {
        let event = pb::ExecutionSuspendedEvent { input: reason };
        self.control(
            id,
            &self.existing(id, Action::Pause).await?,
            EventType::ExecutionSuspended(event),
        )
        .await
    }

    /// Resumes an instance. Returns once it is resumed or has ended.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn resume(&self, id: &str, reason: Option<String>) -> Result<(), WorkflowError> {
        let event = pb::ExecutionResumedEvent { input: reason };
        self.control(
            id,
            &self.existing(id, Action::Resume).await?,
            EventType::ExecutionResumed(event),
        )
        .await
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
        let (action, event) = if suspended {
            (Action::Pause, EventType::ExecutionSuspended(pb::ExecutionSuspendedEvent::default()))
        } else {
            (Action::Resume, EventType::ExecutionResumed(pb::ExecutionResumedEvent::default()))
        };
        let instance = self.existing(id, action).await?;
        self.control(id, &instance, event.clone()).await?;
        if recurse {
            self.control_descendants((id, &instance), action, &event).await?;
        }
        Ok(())
    }

    /// The record of an instance that must exist, for a client that may do `action` with it.
    pub(crate) async fn existing(
        &self,
        id: &str,
        action: Action,
    ) -> Result<Instance, WorkflowError> {
        check_id(id)?;
        let instance = record(&self.hub().space, &self.hub().engine, id).await?;
        self.hub().access.authorize_for(action, instance.as_ref()).await?;
        instance.ok_or_else(|| WorkflowError::NotFound(id.to_owned()))
    }

    pub(crate) async fn control_descendants(
        &self,
        root: (&str, &Instance),
        action: Action,
        event: &EventType,
    ) -> Result<(), WorkflowError> {
        let control = |keys: Keys, instance: Instance| async move {
            if instance.has_ended() {
                return Ok(());
            }
            self.stored_as(&keys.engine).control(&keys.instance, &instance, event.clone()).await
        };
        visit_descendants(self.hub(), root, action, control).await.map(drop)
    }

    /// Sends a control event to an instance, and waits until it has been applied. This process applies it unless the
    /// owner is faster.
    async fn control(
        &self,
        id: &str,
        instance: &Instance,
        event: EventType,
    ) -> Result<(), WorkflowError> {
        let row = self.send(id, instance, event).await?;
        self.until_applied(id, row).await
    }

    /// Waits until the control event at the inbox key `row` has been applied, and sees to that.
    pub(crate) async fn until_applied(&self, id: &str, row: Bytes) -> Result<(), WorkflowError> {
        // Only a runtime with the key can apply it, and none may be running.
        if self.hub().vault.keys.lacks_key(self.name().app()).await? {
            return Ok(());
        }
        let mut changes = self.hub().space.watch(KeyRange::prefix(row.clone()));
        self.hub().signal(id, Signal::Wake);
        while self.hub().space.snapshot(Level::Linearizable).await?.get(&row).await?.is_some() {
            changes.changed().await;
        }
        Ok(())
    }

    /// Writes an event to the inbox of `instance`, and a notice for its owner. Returns the key of the message.
    pub(crate) async fn send(
        &self,
        id: &str,
        instance: &Instance,
        event: EventType,
    ) -> Result<Bytes, StoreFault> {
        let hub = self.hub();
        let keys = Keys::new(&self.hub().engine, id);
        let message = Message::for_instance(&unnumbered_event(hub.now_us(), event), instance);
        let writes = keys
            .enqueue_writes_in(instance.lane(), &message)
            .into_iter()
            .chain([keys.notice_write()]);
        let committed = hub.space.write(writes.collect()).await?;
        Ok(INBOX.key(&(keys.engine, keys.instance, committed.stamp(0))))
    }
}
