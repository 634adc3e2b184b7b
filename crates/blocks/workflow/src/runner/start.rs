//! Creates an instance, at the request of a client or of another workflow, unless its id is taken.
//!
//! If a worker is at hand, the instance is stored together with its first turn.

use super::{
    commit::Commit,
    loaded::{Events, Loaded, NewEvent},
    state::{Creation, Next, Runner, Unstored},
};
use crate::{
    error::WorkflowError,
    events::{failure, unnumbered_event},
    family,
    hub::{Action, DENIED_MESSAGE, DENIED_TYPE, Reuse, StartRequest, Subject},
    names::EngineName,
    read::beginning,
    record::Instance,
    tables::{Message, Origin},
    turn::Outgoing,
};
use bytes::Bytes;
use outrigger_keyspace::{Level, StoreFault, Write};
use outrigger_proto::workflows::{
    ChildWorkflowInstanceFailedEvent, ExecutionStartedEvent, HistoryEvent, history_event::EventType,
};
use outrigger_work::{idempotency::Receipt, planted::Bug};

/// The app whose workflow has sent a start message; empty if the message does not say.
fn sender_of(start: &NewEvent) -> &str {
    match &start.event.event_type {
        Some(EventType::ExecutionStarted(started)) if start.sender.is_empty() => {
            started.parent_instance.as_ref().map_or("", |parent| parent.app_id())
        }
        _ => &start.sender,
    }
}

impl Runner {
    pub(super) fn has_start_request(&self) -> bool {
        !self.inbox.starts.is_empty() || !self.start_requests.is_empty()
    }

    /// Takes the next request to start the instance. Those in the inbox are first, since clients have seen them.
    pub(super) async fn begin(&mut self) -> Result<Next, StoreFault> {
        let is_over = |previous: &Instance| {
            previous.has_ended()
                && (previous.claims.is_empty() || !Bug::RefuseIdAfterEnd.is_planted())
        };
        let is_free = self.record().is_none_or(is_over);

        // Another app may replace only an instance that it could have started.
        let replaced =
            if is_free { self.record().map(|previous| previous.name.clone()) } else { None };
        if let Some(start) = self.inbox.starts.pop_front() {
            // A child replaces any instance that has ended, since a retry starts it again under its id.
            let mut is_allowed = self.hub.admits(sender_of(&start), &start.event, "").await?;
            if is_allowed && let Some(name) = replaced {
                let started = ExecutionStartedEvent { name, ..ExecutionStartedEvent::default() };
                let event = unnumbered_event(0, EventType::ExecutionStarted(started));
                is_allowed = self.hub.admits(sender_of(&start), &event, "").await?;
            }

            if !is_allowed {
                return self
                    .refuse_child(start.event, start.row, (DENIED_TYPE, DENIED_MESSAGE.into()))
                    .await;
            }
            if !is_free {
                let why = WorkflowError::Exists(self.keys.instance.clone()).to_string();
                return self.refuse_child(start.event, start.row, ("WorkflowExists", why)).await;
            }

            let orphans = self.orphans().await?;
            self.prepare(start.event, &start.ancestry, None, (orphans, start.row));
            self.inherit(start.heritage);
        } else if let Some(request) = self.start_requests.pop_front() {
            let is_repeated = request.receipt.as_ref().is_some_and(Receipt::is_taken);
            let is_kept = self.record().is_some_and(|previous| self.keeps(previous, &request));
            let allowed = match replaced {
                _ if !is_free || is_kept || is_repeated => {
                    Err(WorkflowError::Exists(self.keys.instance.clone()))
                }
                Some(name) => {
                    self.hub.access.authorize(Action::Schedule, Subject::Named(&name)).await
                }
                None => Ok(()),
            };

            let orphans = match allowed {
                Ok(()) => self.orphans().await.map_err(WorkflowError::from),
                Err(refusal) => Err(refusal),
            };
            match orphans {
                Ok(orphans) => {
                    self.prepare(
                        request.event.clone(),
                        &Bytes::new(),
                        Some(request),
                        (orphans, None),
                    );
                }
                Err(error) => request.answer(Err(error)),
            }
        }
        Ok(Next::Again)
    }

    /// Whether `previous` keeps its id from `request` even after its end.
    fn keeps(&self, previous: &Instance, request: &StartRequest) -> bool {
        let is_signal = request.raised.is_some();
        let is_refused = match request.reuse {
            Reuse::Unspecified => previous.is_function && !is_signal,
            Reuse::Yes => false,
            Reuse::No => true,
        };
        // An instance that has failed since a signal-with-start has looked for it gets the event instead.
        let wants_event = is_signal && self.hub.keeps_events(previous);
        is_refused || wants_event || self.hub.keeps_id(previous)
    }

    /// The writes with which the children of the instance that is to be replaced remain descendants of its parent.
    async fn orphans(&self) -> Result<Vec<Write>, StoreFault> {
        let Some(previous) = self.record().filter(|previous| previous.has_children) else {
            return Ok(Vec::new());
        };
        let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
        family::adoption(&*snapshot, &self.keys, previous).await
    }

    /// Puts a new instance into memory, in the place of the one that has had its id.
    fn prepare(
        &mut self,
        event: HistoryEvent,
        ancestry: &Bytes,
        client: Option<StartRequest>,
        (mut cleanup, row): (Vec<Write>, Option<Bytes>),
    ) {
        let Some(mut record) = beginning(&event, ancestry, self.hub.now_us()) else { return };
        // The first turn may run in a process that has other documents.
        self.hub.documents.add_destination(&mut record);
        self.hub.documents.derive_tags(&mut record, std::slice::from_ref(&event));
        let raised = client.as_ref().and_then(|client| client.raised.as_deref().cloned());
        record.takes_signals = raised.is_some();

        let previous = self.loaded.take();
        cleanup.extend(
            previous.iter().flat_map(|previous| self.keys.cleanup_writes(&previous.record)),
        );
        let unstored = Some(Unstored { cleanup, row });
        self.creating = Some(Creation { client, unstored });
        let indexed = previous.and_then(|loaded| loaded.indexed);
        let events = Events::beginning_with([event].into_iter().chain(raised).collect());
        self.loaded = Some(Loaded { record, indexed, is_needed: false, events: Some(events) });
    }

    /// Stores a new instance that has not had a turn. Returns `false` if the store had changed meanwhile.
    pub(super) async fn create(&mut self) -> Result<bool, StoreFault> {
        if !self.is_unstored() {
            return Ok(true);
        }
        let Some(record) = self.record().cloned() else { return Ok(true) };
        self.commit(Commit { record: Some(record), ..Commit::default() }).await
    }

    /// Stores a new instance whose first turn has to wait, and answers its client.
    pub(super) async fn create_without_turn(&mut self) -> Result<Next, StoreFault> {
        if self.create().await? {
            self.created(Ok(()));
        }
        Ok(Next::Again)
    }

    /// Deletes the start message `row`, and tells the parent workflow, if there is one, that its child has failed.
    async fn refuse_child(
        &mut self,
        start: HistoryEvent,
        row: Option<Bytes>,
        (error_type, why): (&str, String),
    ) -> Result<Next, StoreFault> {
        let mut commit = Commit { rows: row.iter().cloned().collect(), ..Commit::default() };
        commit.required = row.map(|row| (row, None));
        if let Some(EventType::ExecutionStarted(starts)) = start.event_type
            && let Some(parent) = starts.parent_instance
        {
            let origin = Origin::of(&parent, &self.keys.engine);
            let failed = EventType::ChildWorkflowInstanceFailed(ChildWorkflowInstanceFailedEvent {
                task_scheduled_id: origin.number,
                failure_details: Some(failure(error_type, why)),
            });
            let message = Message::new(&unnumbered_event(self.hub.now_us(), failed), &origin.run);
            commit.writes.push(Write::Delete { key: origin.key() });
            let engine = EngineName::from_text(origin.engine);
            commit.outgoing.push(Outgoing { engine, instance: origin.instance, message });
        }
        self.commit(commit).await.map(|_| Next::Again)
    }
}
