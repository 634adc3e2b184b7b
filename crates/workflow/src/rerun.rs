//! Rerun: copies a finished instance up to one of its history events and continues from there, without repeating earlier
//! steps.

use crate::{
    error::WorkflowError,
    hub::Workflows,
    operations::check,
    runner::{Nudge, history},
    tables::{Batch, INSTANCES, Instance, Keys, Pending, Timer, put},
    time::due,
    turn::{Outgoing, Scene, Turn, remote},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Corrupt, Level, StoreFault, TransactError, Tx};
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, history_event::EventType,
};
use prost::Message;
use std::time::Duration;

const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// What is to be run again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rerun {
    /// The instance.
    pub of: String,
    /// The number of the activity, the timer or the other workflow that the copy begins with.
    pub event: u32,
    /// The id of the copy; empty for one that is made up.
    pub id: String,
    /// What that is given instead, if something else is.
    pub input: Option<Option<String>>,
    /// Its id, if it is another workflow; otherwise one is made up.
    pub child: Option<String>,
}

impl Workflows {
    /// Starts a copy of an instance that has ended, which goes on from one of its events; answers its id.
    ///
    /// # Errors
    /// [`WorkflowError::NoEvent`] where the history has nothing to begin with under that number; see [`WorkflowError`].
    pub async fn rerun(&self, rerun: Rerun) -> Result<String, WorkflowError> {
        let hub = &self.0;
        let id = if rerun.id.is_empty() { hub.new_id() } else { rerun.id.clone() };
        check(&id)?;
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let source = snapshot.get(&Keys::new(&hub.app, &rerun.of).record).await?;
        let source = source.ok_or_else(|| WorkflowError::NotFound(rerun.of.clone()))?;
        let source = INSTANCES.decode(source.bytes)?;
        if !source.has_ended() {
            return Err(WorkflowError::NotEnded(rerun.of));
        }
        let events = history(&*snapshot, &hub.app, &rerun.of).await?;
        let events = events.into_iter().map(HistoryEvent::decode).collect::<Result<Vec<_>, _>>();
        let events = events.map_err(|_| StoreFault::from(Corrupt("not an event of a workflow")))?;
        let run = hub.new_id();
        let scene = Scene {
            app: &hub.app,
            instance: &id,
            now_us: hub.now_us(),
            new_id: &|| hub.new_id(),
            past: &[],
        };
        let Some(turn) = copy(&scene, &source, events, &rerun, &run) else {
            return Err(WorkflowError::NoEvent { instance: rerun.of, event: rerun.event });
        };
        let keys = Keys::new(&hub.app, &id);
        let body = async |tx: Tx| {
            if tx.get_raw(&keys.record).await?.is_some() {
                return Err(TransactError::Refused(WorkflowError::Exists(id.clone())));
            }
            let events = turn.events.iter().map(|event| event.encode_to_vec().into()).collect();
            tx.write(put(keys.batch(0), &Batch { events }));
            tx.write(put(keys.record.clone(), &turn.record));
            let listed = keys.relisted(None, turn.record.listed());
            listed.into_iter().for_each(|write| tx.write(write));
            for Outgoing { app, instance, message } in &turn.outgoing {
                let to = Keys::new(app, instance);
                to.sent(message).into_iter().for_each(|write| tx.write(write));
                tx.write(to.noticed());
            }
            for timer in &turn.record.timers {
                tx.write(put(keys.timer(*timer), &Timer::default()));
            }
            tx.write(keys.marked());
            tx.write(keys.noticed());
            Ok(())
        };
        let deadline = Deadline::after(&**hub.world(), COMMIT_WITHIN);
        hub.space.transact(deadline, body).await.map_err(TransactError::into_error)?;
        hub.nudge(&id, Nudge::Look);
        Ok(id)
    }
}

/// The instance as it stood when it had just asked for the event, with its history until then. What it waited for at that time
/// begins again.
fn copy(
    scene: &Scene<'_>,
    source: &Instance,
    events: Vec<HistoryEvent>,
    rerun: &Rerun,
    run: &str,
) -> Option<Turn> {
    let asks = |event: &HistoryEvent| {
        use EventType::{ChildWorkflowInstanceCreated, TaskScheduled, TimerCreated};
        matches!(
            event.event_type,
            Some(TaskScheduled(_) | TimerCreated(_) | ChildWorkflowInstanceCreated(_))
        )
    };
    let is_meant = |event: &HistoryEvent| u32::try_from(event.event_id) == Ok(rerun.event);
    let last = events.iter().position(|event| asks(event) && is_meant(event))?;
    let kept = &events[..=last];
    let has_ended = |child: i32| kept.iter().any(|event| ended_child(event) == Some(child));
    let mut turn = Turn { record: begun(scene, source, run), ..Turn::default() };
    for event in kept {
        let input = rerun.input.clone().filter(|_| is_meant(event));
        match &event.event_type {
            Some(EventType::ChildWorkflowInstanceCreated(child)) if !has_ended(event.event_id) => {
                let id = rerun.child.clone().filter(|_| is_meant(event));
                again(scene, &mut turn, event, child, id, input);
            }
            _ => turn.keep(scene, event.clone(), input, is_meant(event), &rerun.of),
        }
    }
    let waits = |event: &&HistoryEvent| turn.record.activities.contains(&event.event_id);
    for scheduled in turn.events.iter().filter(waits) {
        if let Some(EventType::TaskScheduled(_)) = scheduled.event_type
            && let Some(app) = target(scheduled)
        {
            let id = scheduled.event_id;
            turn.outgoing.push(remote(scene, &turn.record, app, id, scheduled));
        }
    }
    turn.record.events = u32::try_from(turn.events.len()).unwrap_or(u32::MAX);
    Some(turn)
}

/// The copy before anything has happened to it.
fn begun(scene: &Scene<'_>, source: &Instance, run: &str) -> Instance {
    let mut record = Instance {
        name: source.name.clone(),
        version: source.version.clone(),
        created_us: scene.now_us,
        updated_us: scene.now_us,
        started_us: scene.now_us,
        run: run.to_owned(),
        tags: source.tags.clone(),
        code_version: source.code_version.clone(),
        trace: source.trace.clone(),
        ..Instance::default()
    };
    record.set_state(OrchestrationStatus::Running);
    record
}

/// The app that an activity or a workflow was asked of, if that is another one.
fn target(event: &HistoryEvent) -> Option<String> {
    event.router.as_ref().and_then(|router| router.target_app_id.clone())
}

/// Which of the workflows that were waited for has ended.
fn ended_child(event: &HistoryEvent) -> Option<i32> {
    match &event.event_type {
        Some(EventType::ChildWorkflowInstanceCompleted(done)) => Some(done.task_scheduled_id),
        Some(EventType::ChildWorkflowInstanceFailed(failed)) => Some(failed.task_scheduled_id),
        _ => None,
    }
}

/// Starts a workflow for the copy that was started for the source.
fn again(
    scene: &Scene<'_>,
    turn: &mut Turn,
    event: &HistoryEvent,
    child: &pb::ChildWorkflowInstanceCreatedEvent,
    id: Option<String>,
    input: Option<Option<String>>,
) {
    let action = pb::CreateChildWorkflowAction {
        instance_id: id.unwrap_or_default(),
        name: child.name.clone(),
        version: child.version.clone(),
        input: input.unwrap_or_else(|| child.input.clone()),
        history_propagation_scope: child.history_propagation_scope,
        retry_parent_instance_info: child.retry_parent_instance_info.clone(),
    };
    let app = target(event).unwrap_or_else(|| scene.app.to_owned());
    let router = event.router.clone().unwrap_or_default();
    turn.start_child(scene, app, event.event_id, router, action);
}

impl Turn {
    /// Takes over an event of the history of `source`.
    fn keep(
        &mut self,
        scene: &Scene<'_>,
        mut event: HistoryEvent,
        input: Option<Option<String>>,
        is_meant: bool,
        source: &str,
    ) {
        let (record, number) = (&mut self.record, event.event_id);
        match &mut event.event_type {
            Some(EventType::ExecutionStarted(begins)) => {
                begins.parent_instance = None;
                if let Some(instance) = &mut begins.workflow_instance {
                    instance.instance_id = scene.instance.to_owned();
                    instance.execution_id = Some(record.run.clone());
                }
            }
            Some(EventType::WorkflowStarted(began)) => {
                if let Some(version) = &began.version {
                    record.patches.clone_from(&version.patches);
                }
            }
            Some(EventType::TaskScheduled(task)) => {
                if let Some(input) = input {
                    task.input = input;
                }
                if is_meant {
                    // Another execution, as far as the activity can tell.
                    task.task_execution_id = format!("{}-{number}", record.run);
                }
                record.activities.push(number);
            }
            Some(EventType::TimerCreated(timer)) => {
                let due_us = due(timer.fire_at.as_ref());
                let pending = |due_us| Pending { number: number.cast_unsigned(), due_us };
                record.timers.extend(due_us.map(pending));
            }
            Some(EventType::ChildWorkflowInstanceCreated(child)) => {
                let instance_id = source.to_owned();
                child
                    .rerun_parent_instance_info
                    .get_or_insert(pb::RerunParentInstanceInfo { instance_id });
            }
            _ => {
                record.take(&event);
            }
        }
        self.events.push(event);
    }
}
