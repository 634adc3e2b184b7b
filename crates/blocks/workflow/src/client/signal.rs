//! Signal-with-start: an event for an instance that is started with it unless it is running; and ids that are never reused.
//!
//! The event takes one of two ways, each a single commit. It is stored in the inbox on the condition that the instance runs or may be retried,
//! or among the first events of a new instance on the condition that the id is free. If the condition fails, the other way is tried.
//!
//! An instance that [takes signals](crate::Instance::takes_signals) cannot end by itself while its inbox has an event that its code has not
//! been given: that turn is run again, with the event. See `runner/turns.rs`.

use super::operations::Start;
use crate::{
    error::WorkflowError,
    events::unnumbered_event,
    hub::{Action, Reuse, Subject},
    names::check_id,
    tables::{INSTANCES, Keys, Message, put},
    transaction::commit,
    workflows::Workflows,
};
use outrigger_keyspace::{StoreFault, TransactError, Tx};
use outrigger_proto::workflows::{EventRaisedEvent, history_event::EventType};
use outrigger_work::idempotency::Receipt;

/// How often both ways are tried. Each failure means that another instance with the id has started and ended meanwhile.
const ROUNDS_MAX: usize = 1_000;

impl Workflows {
    /// Raises the event `name` on the instance `start.id`. If that is absent or has ended, starts it with the event.
    /// A failed workflow is not replaced: it keeps the event for its retry.
    ///
    /// # Errors
    /// [`WorkflowError::Exists`] if the instance is of another workflow, or has ended and its id cannot be reused; see [`WorkflowError`].
    pub async fn signal_with_start(
        &self,
        start: Start,
        name: &str,
        data: Option<String>,
    ) -> Result<String, WorkflowError> {
        self.signal_with(start, EventRaisedEvent { name: name.to_owned(), input: data }, None).await
    }

    /// Like [`Workflows::signal_with_start`], and stores an idempotency key in the same commit.
    pub(crate) async fn signal_with(
        &self,
        mut start: Start,
        raised: EventRaisedEvent,
        receipt: Option<Receipt>,
    ) -> Result<String, WorkflowError> {
        check_id(&start.id)?;
        let engine = self.engine_for(&mut start).await?;
        if let Some(extension) = engine.hub().extension() {
            extension.check_event_name(&raised.name)?;
        }

        // Both are needed either way, so that the response does not depend on a race.
        let raise = Action::of(&EventType::EventRaised(raised.clone())).unwrap_or(Action::Raise);
        for action in [Action::Schedule, raise] {
            engine.hub().access.authorize(action, Subject::Named(&start.name)).await?;
        }

        for _ in 0..ROUNDS_MAX {
            if engine.raise_if_wanted(&start, &raised, receipt.as_ref()).await? {
                return Ok(start.id);
            }
            match engine.create(start.clone(), receipt.clone(), Some(raised.clone())).await {
                Err(WorkflowError::Exists(_))
                    if !receipt.as_ref().is_some_and(Receipt::is_taken) => {}
                created => return created,
            }
        }
        Err(StoreFault::Contended.into())
    }

    /// Stores the event for the instance of `start`. Returns `false` if that has to be started instead.
    async fn raise_if_wanted(
        &self,
        start: &Start,
        raised: &EventRaisedEvent,
        receipt: Option<&Receipt>,
    ) -> Result<bool, WorkflowError> {
        let hub = &**self.hub();
        let keys = &Keys::new(&hub.engine, &start.id);
        let taken = || TransactError::Refused(WorkflowError::Exists(start.id.clone()));
        let body = |tx: Tx| async move {
            let Some((mut record, _)) = tx.get(&INSTANCES, &keys.pair()).await? else {
                return Ok(false);
            };
            if record.has_ended() && !hub.keeps_events(&record) {
                let is_free = start.reuse != Reuse::No && !hub.keeps_id(&record);
                return if is_free { Ok(false) } else { Err(taken()) };
            }
            if !hub.documents.is_same_workflow(&record.name, &start.name) {
                return Err(taken());
            }
            if let Some(receipt) = receipt
                && !receipt.add_to(&tx).await?
            {
                return Err(taken());
            }

            // The write also fails the commit of a turn in flight, which does not know yet that it must look for this event.
            if !std::mem::replace(&mut record.takes_signals, true) {
                tx.write(put(keys.record.clone(), &record));
            }
            let event = unnumbered_event(hub.now_us(), EventType::EventRaised(raised.clone()));
            let message = Message::for_instance(&event, &record);
            let enqueued = keys.enqueue_writes_in(record.lane(), &message);
            for write in enqueued.into_iter().chain([keys.notice_write()]) {
                tx.write(write);
            }
            Ok(true)
        };
        commit(&hub.space, body).await
    }
}
