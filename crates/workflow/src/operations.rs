//! Client operations on a workflow instance: start, raise an event, terminate, suspend and resume.

use crate::{
    error::{ID_BYTES_MAX, WorkflowError},
    hub::{Hub, Workflows},
    read::record,
    runner::{Begin, Nudge, children_of},
    tables::{Instance, Keys, Message},
    time::timestamp,
    turn::news,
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

/// How long the owner of an instance has before this process does itself what needs no worker.
const OWNER_WITHIN: Duration = Duration::from_millis(500);

/// How long a start waits until this process knows which instances it drives.
const PLACED_WITHIN: Duration = Duration::from_secs(1);

/// An instance that is to be started.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Start {
    /// Its id; empty for one that is made up.
    pub id: String,
    /// Which workflow it runs.
    pub name: String,
    /// Which version of that.
    pub version: Option<String>,
    /// What the workflow is given: JSON, usually.
    pub input: Option<String>,
    /// Before when it does not begin.
    pub at: Option<Timestamp>,
    /// What is to be known of it.
    pub tags: BTreeMap<String, String>,
    /// Whether an instance that has ended may not have had the id either.
    pub is_unique: bool,
    /// Where in a trace the request stands.
    pub trace: Option<TraceContext>,
}

pub(crate) fn check(id: &str) -> Result<(), WorkflowError> {
    let known = (1..=ID_BYTES_MAX).contains(&id.len());
    if known { Ok(()) } else { Err(WorkflowError::Id(id.len())) }
}

impl Workflows {
    /// Starts an instance; answers its id once it is on disk, and usually once its first turn is.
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
        let begins = pb::ExecutionStartedEvent {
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
        let event = news(hub.now_us(), EventType::ExecutionStarted(begins));
        let event = HistoryEvent { router: Some(router), ..event };
        // With a worker that has just come, the first turn is not far: it is known soon who runs it.
        let mut placed = hub.is_placed.subscribe();
        let soon = Deadline::after(&**hub.world(), PLACED_WITHIN);
        if within(&**hub.world(), soon, placed.wait_for(|is_placed| *is_placed)).await.is_err() {
            // Other processes have all the slots.
            hub.is_placed.send_replace(true);
        }
        let (answer, created) = oneshot::channel();
        let (answer, ancestry) = (Some(answer), bytes::Bytes::new());
        let is_unique = start.is_unique;
        hub.nudge(&id, Nudge::Begin(Begin { event, is_unique, answer, row: None, ancestry }));
        match created.await {
            Ok(created) => created.map(|()| id),
            Err(_) => Err(StoreFault::Unavailable("this runtime is ending".to_owned()).into()),
        }
    }

    /// Sends an event to an instance, which has it as soon as its code waits for one of that name.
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
        self.0.tell(id, EventType::EventRaised(raised)).await.map(drop)
    }

    /// Ends an instance with this output, and with `recurse` those that it started; answers once it has ended. One that has
    /// ended stays as it is.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn terminate(
        &self,
        id: &str,
        output: Option<String>,
        recurse: bool,
    ) -> Result<(), WorkflowError> {
        let told = pb::ExecutionTerminatedEvent { input: output, recurse };
        let ended = |instance: &Instance| instance.has_ended();
        self.0.have(id, EventType::ExecutionTerminated(told), ended).await
    }

    /// Has an instance pause; answers once it does.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn suspend(&self, id: &str, reason: Option<String>) -> Result<(), WorkflowError> {
        let told = pb::ExecutionSuspendedEvent { input: reason };
        let pauses = |instance: &Instance| instance.is_suspended || instance.has_ended();
        self.0.have(id, EventType::ExecutionSuspended(told), pauses).await
    }

    /// Has it go on; answers once it does.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; see [`WorkflowError`].
    pub async fn resume(&self, id: &str, reason: Option<String>) -> Result<(), WorkflowError> {
        let told = pb::ExecutionResumedEvent { input: reason };
        let goes_on = |instance: &Instance| !instance.is_suspended || instance.has_ended();
        self.0.have(id, EventType::ExecutionResumed(told), goes_on).await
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
        // Ids can be reused, so the same one may be its own descendant.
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
                open.extend(children.map(|(app, child)| (workflows.at(app.as_deref()), child)));
            }
        }
        Ok(())
    }
}

impl Hub {
    /// Sends an event to an instance; answers how that stood.
    async fn tell(self: &Arc<Self>, id: &str, told: EventType) -> Result<Instance, WorkflowError> {
        check(id)?;
        let instance = record(&self.space, &self.app, id).await?;
        let instance = instance.ok_or_else(|| WorkflowError::NotFound(id.to_owned()))?;
        if !instance.has_ended() || matches!(told, EventType::ExecutionTerminated(_)) {
            let event = news(self.now_us(), told);
            let timestamp = Some(timestamp(self.now_us()));
            let event = HistoryEvent { timestamp, ..event }.encode_to_vec().into();
            self.post(&self.app, id, &Message { event, ..Message::default() }).await?;
        }
        Ok(instance)
    }

    /// Sends an event to an instance and waits until it `is_done`.
    async fn have(
        self: &Arc<Self>,
        id: &str,
        told: EventType,
        is_done: impl Fn(&Instance) -> bool,
    ) -> Result<(), WorkflowError> {
        if is_done(&self.tell(id, told).await?) {
            return Ok(());
        }
        let mut changes = self.space.watch(Keys::new(&self.app, id).own());
        loop {
            match record(&self.space, &self.app, id).await? {
                Some(instance) if !is_done(&instance) => {}
                // Removed meanwhile, it has ended too.
                _ => return Ok(()),
            }
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                // There may be no process that drives it.
                () = self.world().sleep(OWNER_WITHIN) => self.nudge(id, Nudge::Look),
            }
        }
    }
}
