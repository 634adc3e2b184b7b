//! Requests that a durable function takes exactly once, or that are refused: signals, updates and cancellations.
//!
//! Each is stored on the condition that the instance has not ended. The instance in turn cannot end while its inbox has an event that
//! its code has not been given; see [`super::signal`].

use crate::{
    error::WorkflowError,
    events::unnumbered_event,
    functions::{
        history_of,
        messages::WorkflowTurn,
        reserved::{self, Reply, Update},
    },
    history,
    hub::{Action, Signal},
    names::check_id,
    read::current_record,
    record::Instance,
    tables::{INSTANCES, Keys, MEMOS, MemoKind, Message},
    transaction::commit,
    workflows::Workflows,
};
use bytes::Bytes;
use outrigger_keyspace::{KeyRange, Level, Snapshot, StoreFault, TransactError, Tx};
use outrigger_proto::workflows::{EventRaisedEvent, history_event::EventType};

/// Why a durable function has not taken a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FunctionError {
    #[error("{0:?} has ended")]
    Ended(String),
    #[error("{0:?} is not a workflow of Outrigger's client libraries")]
    NotAFunction(String),
    #[error("{0:?} has not begun yet")]
    NotBegun(String),
    #[error("no worker with the code of {0:?} has answered")]
    NoWorker(String),
    #[error(transparent)]
    Workflow(#[from] WorkflowError),
}

impl From<StoreFault> for FunctionError {
    fn from(fault: StoreFault) -> Self {
        Self::Workflow(fault.into())
    }
}

impl Workflows {
    /// Raises an event, unless the instance has ended, or has got one with this `signal_id` before. It works for any workflow.
    pub(crate) async fn signal(
        &self,
        id: &str,
        raised: EventRaisedEvent,
        signal_id: Option<&str>,
    ) -> Result<(), FunctionError> {
        if let Some(extension) = self.hub().extension() {
            extension.check_event_name(&raised.name)?;
        }
        let event = EventType::EventRaised(raised);
        let instance = self.existing(id, Action::of(&event).unwrap_or(Action::Raise)).await?;
        let memo = signal_id.map(|signal_id| (MemoKind::Signal, signal_id));
        self.deliver(id, &instance, event, memo).await
    }

    /// Asks an instance to undo its work and to end. One that has ended is not changed.
    pub(crate) async fn cancel(&self, id: &str) -> Result<(), FunctionError> {
        let instance = self.function(id, Action::Terminate).await?;
        let event = EventType::EventRaised(reserved::cancellation());
        match self.deliver(id, &instance, event, None).await {
            Ok(()) | Err(FunctionError::Ended(_)) => {}
            Err(error) => return Err(error),
        }
        // An instance that has not begun needs no worker to end, and may have no owner.
        if instance.started_us == 0 {
            self.hub().signal(id, Signal::Wake);
        }
        Ok(())
    }

    /// Sends an update, unless the instance has got it before. [`Workflows::reply_to`] has its outcome.
    pub(crate) async fn update(&self, id: &str, update: &Update) -> Result<(), FunctionError> {
        let instance = self.function(id, Action::Raise).await?;
        let event = EventType::EventRaised(update.event());
        self.deliver(id, &instance, event, Some((MemoKind::Update, &update.id))).await
    }

    /// Waits until the turn that has answered an update is stored.
    pub(crate) async fn reply_to(&self, id: &str, update_id: &str) -> Result<Reply, FunctionError> {
        let space = &self.hub().space;
        let keys = Keys::new(self.name(), id);
        let memo = keys.memo(MemoKind::Update, update_id);
        let mut replies = space.watch(KeyRange::prefix(memo.clone()));
        let mut turns = space.watch(keys.record_range());
        loop {
            let snapshot = space.snapshot(Level::Linearizable).await.map_err(StoreFault::from)?;
            if let Some(reply) = reply_in(&*snapshot, &memo).await? {
                return Ok(reply);
            }
            if current_record(&*snapshot, &keys).await?.is_none_or(|record| record.has_ended()) {
                return Err(FunctionError::Ended(id.to_owned()));
            }

            drop(snapshot);
            tokio::select! {
                biased;
                _ = replies.changed() => {}
                _ = turns.changed() => {}
            }
        }
    }

    /// The id of an instance's run, and the history of that run.
    pub(crate) async fn turns(
        &self,
        id: &str,
    ) -> Result<(String, Vec<WorkflowTurn>), FunctionError> {
        self.function(id, Action::Get).await?;
        let keys = Keys::new(self.name(), id);
        let snapshot =
            self.hub().space.snapshot(Level::Linearizable).await.map_err(StoreFault::from)?;
        let record = current_record(&*snapshot, &keys).await?;
        let record = record.ok_or_else(|| WorkflowError::NotFound(id.to_owned()))?;
        Ok((record.run, history_of(&history::encoded(&*snapshot, &keys).await?)?))
    }

    /// The record of a durable function, for a client that may do `action` with it.
    pub(super) async fn function(
        &self,
        id: &str,
        action: Action,
    ) -> Result<Instance, FunctionError> {
        let instance = self.existing(id, action).await?;
        if self.hub().extension().is_some() || !instance.may_be_function() {
            return Err(FunctionError::NotAFunction(id.to_owned()));
        }
        Ok(instance)
    }

    /// Stores `event` for `instance` together with a `memo`, unless that is there already.
    async fn deliver(
        &self,
        id: &str,
        instance: &Instance,
        event: EventType,
        memo: Option<(MemoKind, &str)>,
    ) -> Result<(), FunctionError> {
        if let Some((_, memo_id)) = memo {
            check_id(memo_id)?;
        }
        let hub = &**self.hub();
        let keys = &Keys::new(&hub.engine, id);
        let message = &Message::for_instance(&unnumbered_event(hub.now_us(), event), instance);

        let body = |tx: Tx| async move {
            if let Some((kind, memo_id)) = memo
                && let Some(stored) = tx.get_raw(&keys.memo(kind, memo_id)).await?
            {
                // An update that has found no handler may find one after a deploy.
                let reply = MEMOS.decode(stored.bytes)?.json.as_deref().and_then(Reply::parse);
                if !reply.is_some_and(|reply| reply.is_unhandled()) {
                    return Ok(true);
                }
            }
            match tx.get(&INSTANCES, &keys.pair()).await? {
                Some((record, _)) if record.has_ended() => return Ok(false),
                Some((record, _)) if record.first_run != instance.first_run => return Ok(false),
                Some((mut record, _)) if !record.takes_signals => {
                    record.takes_signals = true;
                    tx.put(&INSTANCES, &keys.pair(), &record, None);
                }
                Some(_) => {}
                // A child exists as soon as its start is in its inbox.
                None if instance.started_us == 0 => {}
                None => return Ok(false),
            }

            if let Some((kind, memo_id)) = memo {
                tx.write(keys.memo_write(kind, memo_id, None, hub.now_us()));
            }
            keys.enqueue_writes_in(instance.lane(), message)
                .into_iter()
                .for_each(|write| tx.write(write));
            tx.write(keys.notice_write());
            Ok::<_, TransactError<WorkflowError>>(true)
        };
        if commit(&hub.space, body).await? {
            Ok(())
        } else {
            Err(FunctionError::Ended(id.to_owned()))
        }
    }
}

/// What the memo with this key holds.
pub(super) async fn memo_in(
    snapshot: &dyn Snapshot,
    key: &Bytes,
) -> Result<Option<String>, StoreFault> {
    let Some(stored) = snapshot.get(key).await? else { return Ok(None) };
    Ok(MEMOS.decode(stored.bytes)?.json)
}

pub(super) async fn reply_in(
    snapshot: &dyn Snapshot,
    key: &Bytes,
) -> Result<Option<Reply>, StoreFault> {
    Ok(memo_in(snapshot, key).await?.as_deref().and_then(Reply::parse))
}
