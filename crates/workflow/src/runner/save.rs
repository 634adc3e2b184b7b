//! Commits the result of a turn, and then starts its activities and passes on its messages.

use super::{Loaded, Next, Runner, Signal, StartRequest, dispatch::Consumed, load};
use crate::{
    error::WorkflowError,
    tables::{
        Batch, Due, Instance, Keys, Message, PURGE_TIMER, PendingTimer, START_TIMER, Timer,
        ended_early, put,
    },
    turn::{Outgoing, Turn, unnumbered_event},
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Direction, Level, StoreFault, TransactError, Tx, Write};
use outrigger_proto::workflows::{self as pb, HistoryEvent, history_event::EventType};
use prost::Message as _;
use std::time::Duration;

/// How long a commit is retried on conflicts.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// The instance's record has changed since it was read.
#[derive(Debug)]
struct Changed;

/// Whether the instance has pending work, so that a new owner of its slot must resume it.
fn needs_owner(record: &Instance, now_us: u64) -> bool {
    let starts = record.is_new && record.scheduled_us <= now_us;
    starts || record.is_stalled || !record.activities.is_empty()
}

/// The child workflows in a history, as target app and id. Children that a rerun inherited from its source are left
/// out.
pub(crate) fn children_of(events: &[Bytes]) -> Result<Vec<(Option<String>, String)>, StoreFault> {
    let mut children = Vec::new();
    for event in events {
        let event = load::decoded(event)?;
        if let Some(EventType::ChildWorkflowInstanceCreated(child)) = event.event_type
            && child.rerun_parent_instance_info.is_none()
        {
            let app = event.router.and_then(|router| router.target_app_id);
            children.push((app, child.instance_id));
        }
    }
    Ok(children)
}

impl Runner {
    /// Commits `writes` and deletes the inbox `rows`, if the record is unchanged since it was read. Returns the
    /// revision, or `None` if the record has changed and must be read again.
    async fn commit(
        &mut self,
        writes: Vec<Write>,
        rows: &[Bytes],
        stays_marked: bool,
    ) -> Result<Option<u64>, StoreFault> {
        let expected = self.loaded.iter().flatten().next().map_or(0, |loaded| loaded.revision);
        let (space, keys, inbox) = (&self.hub.space, &self.keys, self.keys.inbox());
        let was_marked = self.is_marked;
        let body = async |tx: Tx| {
            let found = tx.get_raw(&keys.record).await?;
            if found.map_or(0, |value| value.revision) != expected {
                return Err(TransactError::Refused(Changed));
            }
            let mut has_more = false;
            if was_marked && !stays_marked {
                let page = tx.scan(&inbox, rows.len() + 1, Direction::Forward).await?;
                has_more = page.entries.len() > rows.len();
            }
            writes.iter().cloned().for_each(|write| tx.write(write));
            rows.iter().for_each(|row| tx.write(Write::Delete { key: row.clone() }));
            match (was_marked, stays_marked || has_more) {
                (false, true) => tx.write(keys.mark_write()),
                (true, false) => tx.write(Write::Delete { key: keys.mark() }),
                _ => {}
            }
            Ok(has_more)
        };
        let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
        match space.transact(deadline, body).await {
            Ok((has_more, committed)) => {
                self.is_marked = stays_marked || has_more;
                self.has_unread |= has_more;
                Ok(Some(committed.revision))
            }
            Err(TransactError::Refused(Changed)) => {
                self.invalidate();
                Ok(None)
            }
            Err(TransactError::Read(error)) => Err(error.into()),
            Err(TransactError::Corrupt(error)) => Err(error.into()),
            Err(TransactError::Commit(error)) => Err(error.into()),
            Err(TransactError::Contended) => Err(StoreFault::Contended),
            Err(TransactError::Elapsed) => Err(StoreFault::Elapsed),
        }
    }

    /// The writes that send these messages, and the instances of this process to wake after the commit.
    fn message_writes(&self, outgoing: &[Outgoing]) -> (Vec<Write>, Vec<String>) {
        let (mut writes, mut own) = (Vec::with_capacity(outgoing.len() * 2), Vec::new());
        for Outgoing { app, instance, message } in outgoing {
            let keys = Keys::new(app, instance);
            writes.extend(keys.enqueue_writes(message));
            if self.hub.owns(app, instance) {
                own.push(instance.clone());
            } else {
                writes.push(keys.notice_write());
            }
        }
        (writes, own)
    }

    fn wake(&self, own: &[String]) {
        own.iter().for_each(|instance| self.hub.signal(instance, Signal::Wake));
    }

    /// Commits a turn. Returns `false` if the instance had changed meanwhile.
    pub(super) async fn save(
        &mut self,
        mut turn: Turn,
        done: &Consumed,
    ) -> Result<bool, StoreFault> {
        let Some(Some(loaded)) = &self.loaded else { return Ok(false) };
        // The turn starts with the new events, whose encoding is reused; only the first one has been changed.
        let encoded =
            turn.events.iter().enumerate().map(|(at, event)| match done.new_events.get(at) {
                Some(encoded) if at > 0 => encoded.clone(),
                _ => event.encode_to_vec().into(),
            });
        let encoded: Vec<Bytes> = encoded.collect();
        if let Some(termination) = turn.ends_children.take() {
            let all: Vec<Bytes> = loaded.past.iter().chain(&encoded).cloned().collect();
            turn.outgoing.extend(self.terminations(&children_of(&all)?, &termination));
        }
        let now_us = turn.record.updated_us;
        let mut record = turn.record;
        turn.cleared.extend(record.timers.extract_if(.., |timer| timer.number == START_TIMER));
        let mut writes = loaded.replacing(&self.keys);
        let rows: Vec<Bytes> = done.rows.iter().cloned().chain(loaded.row.clone()).collect();
        let first = u32::try_from(loaded.past.len()).unwrap_or(u32::MAX);
        if turn.next_run.is_empty() {
            record.events = first.saturating_add(u32::try_from(encoded.len()).unwrap_or(u32::MAX));
            writes.push(put(self.keys.batch(first), &Batch { events: encoded.clone() }));
        } else {
            record.events = 0;
            let events = turn.next_run.iter().map(|event| event.encode_to_vec().into()).collect();
            writes.push(Write::DeleteRange { range: self.keys.history() });
            writes.push(put(self.keys.start(), &Batch { events }));
        }
        if record.has_ended()
            && let Some(kept) = self.hub.retention_for(record.state())
        {
            let due_us = record.ended_us.saturating_add(kept.as_micros() as u64);
            let purge = PendingTimer { number: PURGE_TIMER, due_us };
            record.timers.push(purge);
            turn.timers.push(purge);
        }
        for timer in &turn.cleared {
            writes.push(Write::Delete { key: self.keys.timer(*timer) });
        }
        for timer in &turn.timers {
            writes.push(put(self.keys.timer(*timer), &due(*timer)));
        }
        writes.push(put(self.keys.record.clone(), &record));
        writes.extend(self.keys.index_writes(loaded.listed, record.indexed_status()));
        let (sent, own) = self.message_writes(&turn.outgoing);
        writes.extend(sent);
        let to_itself = turn.outgoing.iter().any(|out| out.instance == self.keys.instance);
        let stays_marked = to_itself || needs_owner(&record, now_us);
        let Some(revision) = self.commit(writes, &rows, stays_marked).await? else {
            return Ok(false);
        };
        if let Some(Some(loaded)) = &mut self.loaded {
            loaded.saved(record, revision, encoded, turn.next_run);
        }
        if let (Some(observer), Some(record)) = (self.hub.observer.get(), self.record())
            && record.has_ended()
        {
            observer.ended(&self.keys.instance, record);
        }
        self.created(Ok(()));
        self.wake(&own);
        turn.activities.iter().for_each(|scheduled| self.dispatch(scheduled));
        Ok(true)
    }

    /// Responds to the client that waits for the instance to be created.
    pub(super) fn created(&mut self, response: Result<(), WorkflowError>) {
        if let Some(creating) = self.creating.take() {
            // The client may have disconnected.
            let _sent = creating.send(response);
        }
    }

    /// Commits an instance that has not had a turn yet. Returns `false` if its id is taken.
    pub(super) async fn create(&mut self) -> Result<bool, StoreFault> {
        let Some(Some(loaded)) = &self.loaded else { return Ok(false) };
        let record = loaded.record.clone();
        let events = loaded.start.iter().map(|event| event.encode_to_vec().into()).collect();
        let mut writes = loaded.replacing(&self.keys);
        writes.push(put(self.keys.start(), &Batch { events }));
        for timer in &record.timers {
            writes.push(put(self.keys.timer(*timer), &due(*timer)));
        }
        writes.push(put(self.keys.record.clone(), &record));
        writes.extend(self.keys.index_writes(loaded.listed, record.indexed_status()));
        if !self.hub.owns(&self.keys.app, &self.keys.instance) {
            writes.push(self.keys.notice_write());
        }
        let rows: Vec<Bytes> = loaded.row.clone().into_iter().collect();
        let stays_marked = needs_owner(&record, record.updated_us);
        let Some(revision) = self.commit(writes, &rows, stays_marked).await? else {
            self.created(Err(WorkflowError::Exists(self.keys.instance.clone())));
            return Ok(false);
        };
        if let Some(Some(loaded)) = &mut self.loaded {
            (loaded.revision, loaded.row) = (revision, None);
            loaded.listed = record.indexed_status();
            loaded.leftover.clear();
        }
        Ok(true)
    }

    /// Refuses a start because the id is taken, and notifies the client or the parent workflow.
    pub(super) async fn refuse(&mut self, begin: StartRequest) -> Result<Next, StoreFault> {
        let StartRequest { event, response, row, .. } = begin;
        if let Some(response) = response {
            // The client may have disconnected.
            let _sent = response.send(Err(WorkflowError::Exists(self.keys.instance.clone())));
        }
        let Some(row) = row else { return Ok(Next::Again) };
        let mut outgoing = Vec::new();
        if let Some(EventType::ExecutionStarted(starts)) = event.event_type
            && let Some(parent) = starts.parent_instance
        {
            let waiting = parent.workflow_instance.unwrap_or_default();
            let mut failed = ended_early(parent.task_scheduled_id, &self.keys.instance);
            if let Some(failure) = &mut failed.failure_details {
                failure.error_type = "WorkflowExists".to_owned();
                failure.error_message =
                    WorkflowError::Exists(self.keys.instance.clone()).to_string();
            }
            let failed = EventType::ChildWorkflowInstanceFailed(failed);
            let event = unnumbered_event(self.hub.now_us(), failed).encode_to_vec().into();
            let run = waiting.execution_id.unwrap_or_default();
            outgoing.push(Outgoing {
                app: parent.app_id.unwrap_or_else(|| self.hub.app.clone()),
                instance: waiting.instance_id,
                message: Message { event, run, ..Message::default() },
            });
        }
        self.send(outgoing, vec![row]).await
    }

    /// Sends messages and deletes the inbox `rows`, in one commit.
    async fn send(
        &mut self,
        outgoing: Vec<Outgoing>,
        rows: Vec<Bytes>,
    ) -> Result<Next, StoreFault> {
        let (writes, own) = self.message_writes(&outgoing);
        let stays = self.needs_owner();
        if self.commit(writes, &rows, stays).await?.is_some() {
            self.wake(&own);
        }
        Ok(Next::Again)
    }

    fn needs_owner(&self) -> bool {
        self.record().is_some_and(|record| needs_owner(record, self.hub.now_us()))
    }

    /// Deletes inbox messages that have no effect.
    pub(super) async fn remove(&mut self, rows: Vec<Bytes>) -> Result<Next, StoreFault> {
        self.send(Vec::new(), rows).await
    }

    /// Deletes the leftover messages of an idle instance, and its mark if that is no longer needed.
    pub(super) async fn tidy(&mut self) -> Result<Next, StoreFault> {
        let rows: Vec<Bytes> = self.unprocessed.drain(..).filter_map(|new| new.row).collect();
        let is_busy = self.needs_owner() || !self.serving.is_empty();
        if !rows.is_empty() || (self.is_marked && !is_busy) {
            return Ok(match self.commit(Vec::new(), &rows, is_busy).await? {
                Some(_) if !self.has_unread => Next::Wait,
                _ => Next::Again,
            });
        }
        Ok(Next::Wait)
    }

    /// Handles events for an ended instance: records late activity results, and passes a recursive termination on to
    /// its children.
    pub(super) async fn after_end(&mut self) -> Result<Next, StoreFault> {
        let Some(Some(loaded)) = &self.loaded else { return Ok(Next::Again) };
        let (mut record, before) = (loaded.record.clone(), loaded.record.activities.len());
        let (mut rows, mut termination) = (Vec::new(), None);
        for unprocessed in std::mem::take(&mut self.unprocessed) {
            rows.extend(unprocessed.row);
            match unprocessed.event.event_type {
                Some(EventType::ExecutionTerminated(end)) if end.recurse => termination = Some(end),
                Some(EventType::TaskCompleted(_) | EventType::TaskFailed(_)) => {
                    record.apply_event(&unprocessed.event);
                }
                _ => {}
            }
        }
        let mut outgoing = Vec::new();
        if let Some(termination) = termination.filter(|_| record.has_children) {
            let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
            let (app, instance) = (&self.keys.app, &self.keys.instance);
            let past = load::history(&*snapshot, app, instance).await?;
            outgoing = self.terminations(&children_of(&past)?, &termination);
        }
        if record.activities.len() == before {
            if rows.is_empty() && outgoing.is_empty() {
                return self.tidy().await;
            }
            return self.send(outgoing, rows).await;
        }
        let (mut writes, own) = self.message_writes(&outgoing);
        writes.push(put(self.keys.record.clone(), &record));
        let stays = needs_owner(&record, self.hub.now_us());
        if let Some(revision) = self.commit(writes, &rows, stays).await? {
            if let Some(Some(loaded)) = &mut self.loaded {
                (loaded.record, loaded.revision) = (record, revision);
            }
            self.wake(&own);
        }
        Ok(Next::Again)
    }

    /// The messages that recursively terminate these child workflows.
    fn terminations(
        &self,
        children: &[(Option<String>, String)],
        termination: &pb::ExecutionTerminatedEvent,
    ) -> Vec<Outgoing> {
        let event = unnumbered_event(
            self.hub.now_us(),
            EventType::ExecutionTerminated(termination.clone()),
        );
        let event = Bytes::from(event.encode_to_vec());
        let end = |(app, instance): &(Option<String>, String)| Outgoing {
            app: app.clone().unwrap_or_else(|| self.hub.app.clone()),
            instance: instance.clone(),
            message: Message { event: event.clone(), ..Message::default() },
        };
        children.iter().map(end).collect()
    }

    /// Sends other apps the results of the activities that they requested.
    pub(super) async fn send_remote_results(&mut self) -> Result<(), StoreFault> {
        let served = std::mem::take(&mut self.served);
        let response = |(_, caller, event): &(Bytes, crate::tables::Caller, HistoryEvent)| {
            let event = event.encode_to_vec().into();
            let message = Message { event, run: caller.run.clone(), ..Message::default() };
            Outgoing { app: caller.app.clone(), instance: caller.instance.clone(), message }
        };
        let outgoing = served.iter().map(response).collect();
        let rows: Vec<Bytes> = served.iter().map(|(row, ..)| row.clone()).collect();
        let sent = self.send(outgoing, rows.clone()).await;
        match sent {
            Ok(_) => self.serving.retain(|row| !rows.contains(row)),
            Err(_) => self.served = served,
        }
        sent.map(drop)
    }

    /// Hands the instance over to another process: writes the events that are only in memory to the inbox. Returns
    /// whether the runner must exit.
    pub(super) async fn leave(&mut self) -> bool {
        for unprocessed in std::mem::take(&mut self.unprocessed) {
            if unprocessed.row.is_none() {
                let event = unprocessed.event.encode_to_vec().into();
                let message = Message { event, run: unprocessed.run, ..Message::default() };
                let (app, instance) = (&self.keys.app, &self.keys.instance);
                if let Err(fault) = self.hub.post(app, instance, &message).await {
                    tracing::warn!(instance, %fault, "the result of an activity is lost");
                }
            }
        }
        self.created(Err(
            StoreFault::Unavailable("this runtime is shutting down".to_owned()).into()
        ));
        self.is_leaving = false;
        self.invalidate();
        self.hub.retire(&self.keys.instance, &mut self.signals)
    }
}

impl Loaded {
    /// The writes that delete the previous run before a new run starts.
    fn replacing(&self, keys: &Keys) -> Vec<Write> {
        if !self.record.is_new || self.revision == 0 {
            return Vec::new();
        }
        let timers = self.leftover.iter().map(|timer| Write::Delete { key: keys.timer(*timer) });
        let start = Write::Delete { key: keys.start() };
        let history = Write::DeleteRange { range: keys.history() };
        [start, history].into_iter().chain(timers).collect()
    }

    /// Updates the state in memory after a commit.
    fn saved(
        &mut self,
        record: Instance,
        revision: u64,
        new: Vec<Bytes>,
        again: Vec<HistoryEvent>,
    ) {
        self.past.extend(new);
        if record.has_ended() || record.is_new {
            self.past = Vec::new();
        }
        self.start = again;
        self.listed = record.indexed_status();
        (self.record, self.revision, self.row) = (record, revision, None);
        self.leftover.clear();
    }
}

/// The row in the timer table for a pending timer.
fn due(timer: PendingTimer) -> Timer {
    let kind = match timer.number {
        START_TIMER => Due::Start,
        PURGE_TIMER => Due::Purge,
        _ => Due::Timer,
    };
    Timer { kind: kind.into() }
}
