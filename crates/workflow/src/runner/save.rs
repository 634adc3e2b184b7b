//! Commits the result of a turn, and then starts its activities and passes on its messages.

use super::{Begin, Loaded, Next, Nudge, Runner, ask::Done, load};
use crate::{
    error::WorkflowError,
    tables::{
        Batch, Due, Instance, Keys, Message, PURGE_TIMER, Pending, START_TIMER, Timer, ended_early,
        put,
    },
    turn::{Outgoing, Turn, news},
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Direction, Level, StoreFault, TransactError, Tx, Write};
use outrigger_proto::workflows::{self as pb, HistoryEvent, history_event::EventType};
use prost::Message as _;
use std::time::Duration;

/// How long conflicting writers may keep a turn from being committed.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// The instance is not what it was when the change was decided on.
#[derive(Debug)]
struct Changed;

/// Whether an instance has to be driven, so that a new owner begins with it.
fn needs_owner(record: &Instance, now_us: u64) -> bool {
    let begins = record.is_new && record.scheduled_us <= now_us;
    begins || record.is_stalled || !record.activities.is_empty()
}

/// The workflows that an instance has started: whose they are, and their ids. Those that the instance it is a copy of had started are
/// not its own.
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
    /// Commits `writes` and that `rows` of the inbox are done with, if the instance is still what it was read as; answers the
    /// revision. Otherwise it is read anew.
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
                (false, true) => tx.write(keys.marked()),
                (true, false) => tx.write(Write::Delete { key: keys.mark() }),
                _ => {}
            }
            Ok(has_more)
        };
        let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
        match space.transact(deadline, body).await {
            Ok((has_more, committed)) => {
                self.is_marked = stays_marked || has_more;
                self.is_unread |= has_more;
                Ok(Some(committed.revision))
            }
            Err(TransactError::Refused(Changed)) => {
                self.forget();
                Ok(None)
            }
            Err(TransactError::Read(error)) => Err(error.into()),
            Err(TransactError::Corrupt(error)) => Err(error.into()),
            Err(TransactError::Commit(error)) => Err(error.into()),
            Err(TransactError::Contended) => Err(StoreFault::Contended),
            Err(TransactError::Elapsed) => Err(StoreFault::Elapsed),
        }
    }

    /// What sends messages, with the instances that are to be told here once it is committed.
    fn sending(&self, outgoing: &[Outgoing]) -> (Vec<Write>, Vec<String>) {
        let (mut writes, mut own) = (Vec::with_capacity(outgoing.len() * 2), Vec::new());
        for Outgoing { app, instance, message } in outgoing {
            let keys = Keys::new(app, instance);
            writes.extend(keys.sent(message));
            if self.hub.owns(app, instance) {
                own.push(instance.clone());
            } else {
                writes.push(keys.noticed());
            }
        }
        (writes, own)
    }

    fn told(&self, own: &[String]) {
        own.iter().for_each(|instance| self.hub.nudge(instance, Nudge::Look));
    }

    /// Commits a turn; `false` if the instance had changed meanwhile.
    pub(super) async fn save(&mut self, mut turn: Turn, done: &Done) -> Result<bool, StoreFault> {
        let Some(Some(loaded)) = &self.loaded else { return Ok(false) };
        // It begins with what happened; only the first event says more by now.
        let encoded =
            turn.events.iter().enumerate().map(|(at, event)| match done.happened.get(at) {
                Some(encoded) if at > 0 => encoded.clone(),
                _ => event.encode_to_vec().into(),
            });
        let encoded: Vec<Bytes> = encoded.collect();
        if let Some(told) = turn.ends_children.take() {
            let all: Vec<Bytes> = loaded.past.iter().chain(&encoded).cloned().collect();
            turn.outgoing.extend(self.ending(&children_of(&all)?, &told));
        }
        let now_us = turn.record.updated_us;
        let mut record = turn.record;
        turn.cleared.extend(record.timers.extract_if(.., |timer| timer.number == START_TIMER));
        let mut writes = loaded.replacing(&self.keys);
        let rows: Vec<Bytes> = done.rows.iter().cloned().chain(loaded.row.clone()).collect();
        let first = u32::try_from(loaded.past.len()).unwrap_or(u32::MAX);
        if turn.again.is_empty() {
            record.events = first.saturating_add(u32::try_from(encoded.len()).unwrap_or(u32::MAX));
            writes.push(put(self.keys.batch(first), &Batch { events: encoded.clone() }));
        } else {
            record.events = 0;
            let events = turn.again.iter().map(|event| event.encode_to_vec().into()).collect();
            writes.push(Write::DeleteRange { range: self.keys.history() });
            writes.push(put(self.keys.start(), &Batch { events }));
        }
        if record.has_ended()
            && let Some(kept) = self.hub.kept_for(record.state())
        {
            let due_us = record.ended_us.saturating_add(kept.as_micros() as u64);
            let purge = Pending { number: PURGE_TIMER, due_us };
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
        writes.extend(self.keys.relisted(loaded.listed, record.listed()));
        let (sent, own) = self.sending(&turn.outgoing);
        writes.extend(sent);
        let to_itself = turn.outgoing.iter().any(|out| out.instance == self.keys.instance);
        let stays_marked = to_itself || needs_owner(&record, now_us);
        let Some(revision) = self.commit(writes, &rows, stays_marked).await? else {
            return Ok(false);
        };
        if let Some(Some(loaded)) = &mut self.loaded {
            loaded.saved(record, revision, encoded, turn.again);
        }
        if let (Some(observer), Some(record)) = (self.hub.observer.get(), self.record())
            && record.has_ended()
        {
            observer.ended(&self.keys.instance, record);
        }
        self.created(Ok(()));
        self.told(&own);
        turn.activities.iter().for_each(|scheduled| self.dispatch(scheduled));
        Ok(true)
    }

    /// Tells who waits for the instance to exist.
    pub(super) fn created(&mut self, answer: Result<(), WorkflowError>) {
        if let Some(creating) = self.creating.take() {
            // The client may have gone.
            let _told = creating.send(answer);
        }
    }

    /// Writes down an instance that has not had a turn yet; `false` if there is another one with its id.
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
        writes.extend(self.keys.relisted(loaded.listed, record.listed()));
        if !self.hub.owns(&self.keys.app, &self.keys.instance) {
            writes.push(self.keys.noticed());
        }
        let rows: Vec<Bytes> = loaded.row.clone().into_iter().collect();
        let stays_marked = needs_owner(&record, record.updated_us);
        let Some(revision) = self.commit(writes, &rows, stays_marked).await? else {
            self.created(Err(WorkflowError::Exists(self.keys.instance.clone())));
            return Ok(false);
        };
        if let Some(Some(loaded)) = &mut self.loaded {
            (loaded.revision, loaded.row) = (revision, None);
            loaded.listed = record.listed();
            loaded.leftover.clear();
        }
        Ok(true)
    }

    /// An instance cannot begin, because its id is taken.
    pub(super) async fn refuse(&mut self, begin: Begin) -> Result<Next, StoreFault> {
        let Begin { event, answer, row, .. } = begin;
        if let Some(answer) = answer {
            // The client may have gone.
            let _told = answer.send(Err(WorkflowError::Exists(self.keys.instance.clone())));
        }
        let Some(row) = row else { return Ok(Next::Again) };
        let mut outgoing = Vec::new();
        if let Some(EventType::ExecutionStarted(begins)) = event.event_type
            && let Some(parent) = begins.parent_instance
        {
            let waiting = parent.workflow_instance.unwrap_or_default();
            let mut failed = ended_early(parent.task_scheduled_id, &self.keys.instance);
            if let Some(failure) = &mut failed.failure_details {
                failure.error_type = "WorkflowExists".to_owned();
                failure.error_message =
                    WorkflowError::Exists(self.keys.instance.clone()).to_string();
            }
            let failed = EventType::ChildWorkflowInstanceFailed(failed);
            let event = news(self.hub.now_us(), failed).encode_to_vec().into();
            let run = waiting.execution_id.unwrap_or_default();
            outgoing.push(Outgoing {
                app: parent.app_id.unwrap_or_else(|| self.hub.app.clone()),
                instance: waiting.instance_id,
                message: Message { event, run, ..Message::default() },
            });
        }
        self.send(outgoing, vec![row]).await
    }

    /// Sends messages, and is done with `rows`.
    async fn send(
        &mut self,
        outgoing: Vec<Outgoing>,
        rows: Vec<Bytes>,
    ) -> Result<Next, StoreFault> {
        let (writes, own) = self.sending(&outgoing);
        let stays = self.needs_owner();
        if self.commit(writes, &rows, stays).await?.is_some() {
            self.told(&own);
        }
        Ok(Next::Again)
    }

    fn needs_owner(&self) -> bool {
        self.record().is_some_and(|record| needs_owner(record, self.hub.now_us()))
    }

    /// Is done with messages that change nothing.
    pub(super) async fn remove(&mut self, rows: Vec<Bytes>) -> Result<Next, StoreFault> {
        self.send(Vec::new(), rows).await
    }

    /// There is nothing to do: says so in the store, if that says otherwise.
    pub(super) async fn tidy(&mut self) -> Result<Next, StoreFault> {
        let rows: Vec<Bytes> = self.fresh.drain(..).filter_map(|fresh| fresh.row).collect();
        let is_busy = self.needs_owner() || !self.serving.is_empty();
        if !rows.is_empty() || (self.is_marked && !is_busy) {
            return Ok(match self.commit(Vec::new(), &rows, is_busy).await? {
                Some(_) if !self.is_unread => Next::Wait,
                _ => Next::Again,
            });
        }
        Ok(Next::Wait)
    }

    /// What comes after the end changes nothing any more, but that those it started are to end too.
    pub(super) async fn after_the_end(&mut self) -> Result<Next, StoreFault> {
        let Some(Some(loaded)) = &self.loaded else { return Ok(Next::Again) };
        let (mut record, before) = (loaded.record.clone(), loaded.record.activities.len());
        let (mut rows, mut told) = (Vec::new(), None);
        for fresh in std::mem::take(&mut self.fresh) {
            rows.extend(fresh.row);
            match fresh.event.event_type {
                Some(EventType::ExecutionTerminated(end)) if end.recurse => told = Some(end),
                Some(EventType::TaskCompleted(_) | EventType::TaskFailed(_)) => {
                    record.take(&fresh.event);
                }
                _ => {}
            }
        }
        let mut outgoing = Vec::new();
        if let Some(told) = told.filter(|_| record.has_children) {
            let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
            let (app, instance) = (&self.keys.app, &self.keys.instance);
            let past = load::history(&*snapshot, app, instance).await?;
            outgoing = self.ending(&children_of(&past)?, &told);
        }
        if record.activities.len() == before {
            if rows.is_empty() && outgoing.is_empty() {
                return self.tidy().await;
            }
            return self.send(outgoing, rows).await;
        }
        let (mut writes, own) = self.sending(&outgoing);
        writes.push(put(self.keys.record.clone(), &record));
        let stays = needs_owner(&record, self.hub.now_us());
        if let Some(revision) = self.commit(writes, &rows, stays).await? {
            if let Some(Some(loaded)) = &mut self.loaded {
                (loaded.record, loaded.revision) = (record, revision);
            }
            self.told(&own);
        }
        Ok(Next::Again)
    }

    /// Tells workflows that they are to end, and so are those that they started.
    fn ending(
        &self,
        children: &[(Option<String>, String)],
        told: &pb::ExecutionTerminatedEvent,
    ) -> Vec<Outgoing> {
        let event = news(self.hub.now_us(), EventType::ExecutionTerminated(told.clone()));
        let event = Bytes::from(event.encode_to_vec());
        let end = |(app, instance): &(Option<String>, String)| Outgoing {
            app: app.clone().unwrap_or_else(|| self.hub.app.clone()),
            instance: instance.clone(),
            message: Message { event: event.clone(), ..Message::default() },
        };
        children.iter().map(end).collect()
    }

    /// Tells other apps what came of the activities that they wanted.
    pub(super) async fn answer_others(&mut self) -> Result<(), StoreFault> {
        let served = std::mem::take(&mut self.served);
        let answer = |(_, caller, event): &(Bytes, crate::tables::Caller, HistoryEvent)| {
            let event = event.encode_to_vec().into();
            let message = Message { event, run: caller.run.clone(), ..Message::default() };
            Outgoing { app: caller.app.clone(), instance: caller.instance.clone(), message }
        };
        let outgoing = served.iter().map(answer).collect();
        let rows: Vec<Bytes> = served.iter().map(|(row, ..)| row.clone()).collect();
        let sent = self.send(outgoing, rows.clone()).await;
        match sent {
            Ok(_) => self.serving.retain(|row| !rows.contains(row)),
            Err(_) => self.served = served,
        }
        sent.map(drop)
    }

    /// Another process goes on: leaves it what is only known here. Answers whether the task is over.
    pub(super) async fn leave(&mut self) -> bool {
        for fresh in std::mem::take(&mut self.fresh) {
            if fresh.row.is_none() {
                let event = fresh.event.encode_to_vec().into();
                let message = Message { event, run: fresh.run, ..Message::default() };
                let (app, instance) = (&self.keys.app, &self.keys.instance);
                if let Err(fault) = self.hub.post(app, instance, &message).await {
                    tracing::warn!(instance, %fault, "the result of an activity is lost");
                }
            }
        }
        self.created(Err(StoreFault::Unavailable("this runtime is ending".to_owned()).into()));
        self.is_leaving = false;
        self.forget();
        self.hub.retire(&self.keys.instance, &mut self.nudges)
    }
}

impl Loaded {
    /// What makes room for a run that begins, where there was another one before.
    fn replacing(&self, keys: &Keys) -> Vec<Write> {
        if !self.record.is_new || self.revision == 0 {
            return Vec::new();
        }
        let timers = self.leftover.iter().map(|timer| Write::Delete { key: keys.timer(*timer) });
        let start = Write::Delete { key: keys.start() };
        let history = Write::DeleteRange { range: keys.history() };
        [start, history].into_iter().chain(timers).collect()
    }

    /// The instance is what was committed.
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
        self.listed = record.listed();
        (self.record, self.revision, self.row) = (record, revision, None);
        self.leftover.clear();
    }
}

/// What is due when a timer is.
fn due(timer: Pending) -> Timer {
    let what = match timer.number {
        START_TIMER => Due::Start,
        PURGE_TIMER => Due::Purge,
        _ => Due::Timer,
    };
    Timer { what: what.into() }
}
