//! What a running step of a durable function asks of the runtime: to take its heartbeat, and to store its result in a commit of state.

use super::functions::memo_in;
use crate::{
    events::{from_app, unnumbered_event},
    hub::{Hub, Signal},
    read::current_record,
    record::Instance,
    tables::{Keys, MemoKind, Message},
    workers::AwaitedStep,
    workflows::Workflows,
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx, Write};
use outrigger_proto::workflows::{self as pb, OrchestrationStatus, history_event::EventType};
use outrigger_server::idempotency::workflow_step::{OpenStep, WorkflowSteps};
use outrigger_work::idempotency::{Condition, Receipt};
use std::{convert::Infallible, fmt, sync::Arc};

/// The response to a heartbeat.
pub(crate) struct Pulse {
    /// Whether anything still waits for the attempt.
    pub(crate) is_wanted: bool,
    /// What an attempt of the step has last reported.
    pub(crate) progress: Option<String>,
}

impl AwaitedStep {
    /// Whether the step is of this run. If not, it is of another app, or has outlived its run.
    fn is_of(&self, record: &Instance) -> bool {
        record.run == self.run
    }

    fn is_pending_in(&self, record: &Instance) -> bool {
        self.is_of(record) && record.activities.contains(&self.number)
    }

    /// Whether its instance has been terminated, or has gone on with another outcome of the step.
    fn is_given_up_in(&self, record: &Instance) -> bool {
        let outlives_run = record.has_ended() && record.state() != OrchestrationStatus::Terminated;
        self.is_of(record) && !self.is_pending_in(record) && !outlives_run
    }
}

impl Workflows {
    /// Takes a heartbeat of the attempt with this `token`, and keeps its `progress` under the idempotency `key` of its step.
    pub(crate) async fn heartbeat(
        &self,
        token: &str,
        key: &str,
        progress: Option<String>,
    ) -> Result<Pulse, StoreFault> {
        let hub = self.hub();
        let Some(step) = hub.workers.hear_from(token) else {
            return Ok(Pulse { is_wanted: false, progress: None });
        };
        let keys = Keys::new(&hub.engine, &step.instance);
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let is_unwanted = |record: Instance| {
            step.is_given_up_in(&record)
                || step.is_of(&record) && record.withdrawn.contains(&step.number)
        };
        let is_wanted = !current_record(&*snapshot, &keys).await?.is_some_and(is_unwanted);

        let stored = memo_in(&*snapshot, &keys.memo(MemoKind::Progress, key)).await?;
        drop(snapshot);
        if is_wanted && progress.is_some() && progress != stored {
            let write = keys.memo_write(MemoKind::Progress, key, progress.clone(), hub.now_us());
            hub.space.write(vec![write]).await?;
        }
        Ok(Pulse { is_wanted, progress: progress.or(stored) })
    }

    async fn open_step(
        &self,
        token: &str,
        result: String,
        space: Option<&Space>,
    ) -> Result<Option<OpenStep>, StoreFault> {
        let hub = self.hub();
        let Some(step) = hub.workers.hear_from(token) else { return Ok(None) };
        let keys = Keys::new(&hub.engine, &step.instance);
        let record =
            current_record(&*hub.space.snapshot(Level::Linearizable).await?, &keys).await?;
        if record.as_ref().is_some_and(|record| step.is_given_up_in(record)) {
            return Ok(None);
        }
        let is_same_store = space.is_some_and(|space| space.has_same_keys(&hub.vault.stored));
        let Some(record) = record.filter(|record| is_same_store && step.is_pending_in(record))
        else {
            return Ok(Some(OpenStep::apart()));
        };

        let completed = pb::TaskCompletedEvent {
            task_scheduled_id: step.number,
            result: Some(result),
            task_execution_id: String::new(),
        };
        let event = unnumbered_event(hub.now_us(), EventType::TaskCompleted(completed));
        let event = pb::HistoryEvent { router: from_app(&hub.engine), ..event };
        let mut writes =
            Vec::from(keys.enqueue_writes_in(record.lane(), &Message::new(&event, &step.run)));
        if hub.ownership.slot(keys.slot).is_none() {
            writes.push(keys.notice_write());
        }
        // The commit of state does not pass through the view that encrypts.
        hub.vault.seal_all(&mut writes).await?;

        let instance = Arc::clone(&step.instance);
        let commit = StepCommit { hub: Arc::clone(hub), keys, step, writes };
        let hub = Arc::clone(hub);
        let wake = move || hub.signal(&instance, Signal::Wake);
        Ok(Some(OpenStep::joined(Receipt::on_condition(Arc::new(commit)), wake)))
    }
}

impl WorkflowSteps for Workflows {
    fn open<'a>(
        &'a self,
        token: &'a str,
        result: String,
        space: Option<&'a Space>,
    ) -> BoxFuture<'a, Result<Option<OpenStep>, StoreFault>> {
        Box::pin(self.open_step(token, result, space))
    }
}

/// The part of a commit of state that stores the result of a step in the inbox of its instance.
struct StepCommit {
    hub: Arc<Hub>,
    keys: Keys,
    step: AwaitedStep,
    writes: Vec<Write>,
}

impl Condition for StepCommit {
    fn add_to<'a>(&'a self, tx: &'a Tx) -> BoxFuture<'a, Result<bool, TransactError<Infallible>>> {
        Box::pin(async move {
            let Some(stored) = tx.get_raw(&self.keys.record).await? else { return Ok(false) };
            let Ok(record) = self.hub.vault.record_of(stored.bytes) else { return Ok(false) };
            if self.step.is_given_up_in(&record) {
                return Ok(false);
            }
            self.writes.iter().cloned().for_each(|write| tx.write(write));
            Ok(true)
        })
    }
}

impl fmt::Debug for StepCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StepCommit({}, {})", self.keys.instance, self.step.number)
    }
}
