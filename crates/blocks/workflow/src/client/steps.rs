//! What a running step of a durable function asks of the runtime: to take its heartbeat, and to store its result in a commit of state.

use super::functions::memo_in;
use crate::{
    events::{from_app, unnumbered_event},
    hub::{Hub, Signal},
    read::current_record,
    record::Instance,
    tables::{Caller, Keys, MemoKind, Message, unawaited_mark},
    workers::AwaitedStep,
    workflows::Workflows,
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Level, ReadError, Snapshot, Space, StoreFault, TransactError, Tx, Write};
use outrigger_proto::workflows::{self as pb, history_event::EventType};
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
    /// The run that has asked for it, which may be of another app than `hub`.
    fn caller(&self, hub: &Hub) -> Caller {
        let of_request = |id| Caller::of_request(id, &self.instance, &self.run, self.number);
        let requested = self.request_id.as_deref().and_then(of_request);
        requested.unwrap_or_else(|| Caller::of(&Keys::new(&hub.engine, &self.instance), &self.run))
    }
}

/// Whether a workflow still wants its step.
enum Demand {
    /// The instance with this record waits for it.
    Awaited(Box<Instance>),
    /// Its run has ended without waiting for it, so it runs all the same.
    Unawaited,
    /// It has another outcome, its workflow has withdrawn it, or its instance was terminated.
    GivenUp,
}

impl Caller {
    /// Whether `record` waits for the step `number` of this run, and has not withdrawn it.
    fn awaits(&self, record: &Instance, number: i32) -> bool {
        self.waits(record, number) && !record.withdrawn.contains(&number)
    }

    async fn demand(&self, snapshot: &dyn Snapshot, number: i32) -> Result<Demand, StoreFault> {
        Ok(match current_record(snapshot, &self.keys()).await? {
            Some(record) if self.awaits(&record, number) => Demand::Awaited(Box::new(record)),
            Some(record) if self.waits(&record, number) => Demand::GivenUp,
            _ if self.wants(snapshot, number).await? => Demand::Unawaited,
            _ => Demand::GivenUp,
        })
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
        let demand = step.caller(hub).demand(&*snapshot, step.number).await?;
        let is_wanted = !matches!(demand, Demand::GivenUp);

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
        let caller = step.caller(hub);
        let keys = caller.keys();
        let is_same_store = space.is_some_and(|space| space.has_same_keys(&hub.vault.stored))
            && !hub.has_stores().await?;
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let record = match caller.demand(&*snapshot, step.number).await? {
            Demand::GivenUp => return Ok(None),
            // The result of a requested step has to pass through its request.
            Demand::Awaited(record) if is_same_store && step.request_id.is_none() => record,
            Demand::Awaited(_) | Demand::Unawaited => return Ok(Some(OpenStep::apart())),
        };
        drop(snapshot);

        let completed = pb::TaskCompletedEvent {
            task_scheduled_id: step.number,
            result: Some(result),
            task_execution_id: String::new(),
        };
        let event = unnumbered_event(hub.now_us(), EventType::TaskCompleted(completed));
        let event = pb::HistoryEvent { router: from_app(&hub.engine), ..event };
        let mut writes =
            Vec::from(keys.enqueue_writes_in(record.lane(), &Message::new(&event, &step.run)));
        if hub.ownership.slot_of(&keys).is_none() {
            writes.push(keys.notice_write());
        }
        // The commit of state does not pass through the view that encrypts.
        hub.vault.seal_all(&mut writes).await?;

        let instance = Arc::clone(&step.instance);
        let commit = StepCommit { hub: Arc::clone(hub), caller, number: step.number, writes };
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
    caller: Caller,
    number: i32,
    writes: Vec<Write>,
}

impl Condition for StepCommit {
    fn add_to<'a>(&'a self, tx: &'a Tx) -> BoxFuture<'a, Result<bool, TransactError<Infallible>>> {
        Box::pin(async move {
            // The commit of state goes to the main store, which the instance may be about to leave.
            if self.hub.directory().has_map(self.hub.engine.app()).await? {
                let why = "the workflows of the app are moving to stores of their own";
                return Err(ReadError::Unavailable(why.to_owned()).into());
            }
            let stored = tx.get_raw(&self.caller.keys().record).await?;
            let record = stored.and_then(|stored| self.hub.vault.record_of(stored.bytes).ok());
            if record.is_some_and(|record| self.caller.awaits(&record, self.number)) {
                self.writes.iter().cloned().for_each(|write| tx.write(write));
                return Ok(true);
            }
            // The run may have ended just now, without waiting for the step.
            Ok(tx.get_raw(&unawaited_mark(self.caller.request_id(self.number))).await?.is_some())
        })
    }
}

impl fmt::Debug for StepCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StepCommit({}, {})", self.caller.instance, self.number)
    }
}
