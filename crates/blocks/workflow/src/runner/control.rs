//! Terminates, suspends and resumes an instance, which needs no worker and no owner; and cleans up after its end.

use super::{
    commit::Commit,
    loaded::{Loaded, NewEvent},
    state::{Next, Runner},
};
use crate::{
    descendants::visit_descendants,
    error::WorkflowError,
    family,
    functions::reserved::{CANCELLED, is_cancellation},
    hub::Action,
    names::EngineName,
    record::{Instance, PURGE_TIMER, PendingTimer},
    tables::Message,
    turn::{self, Outgoing},
    withheld,
};
use outrigger_keyspace::{Level, StoreFault, Write};
use outrigger_proto::workflows::{
    ExecutionTerminatedEvent, HistoryEvent, history_event::EventType,
};
use outrigger_work::planted::Bug;
use std::future::ready;

/// The shortest and the longest delay of a purge that has to wait for descendants: a second and an hour.
const PURGE_DELAY_MIN_US: u64 = 1_000_000;
const PURGE_DELAY_MAX_US: u64 = 3_600_000_000;

impl Runner {
    /// Turns a cancellation into a termination if no code would take it: the instance has not begun, or is the child of a durable
    /// function and runs on one of the SDKs. Its parent would otherwise wait for it.
    pub(super) fn terminate_if_cancelled(&mut self) {
        let Some(Loaded { record, .. }) = &self.loaded else { return };
        if record.is_function || self.hub.extension().is_some() {
            return;
        }
        let ends = |new: &NewEvent| {
            is_cancellation(&new.event) && (record.started_us == 0 || new.is_from_parent())
        };
        if let Some(at) = self.inbox.events.iter().position(ends) {
            let mut new = self.inbox.events.remove(at);
            let terminated =
                ExecutionTerminatedEvent { input: Some(CANCELLED.to_owned()), recurse: true };
            new.event.event_type = Some(EventType::ExecutionTerminated(terminated));
            self.inbox.controls.push_back(new);
        }
    }

    /// Applies the next control event; `None` if there is none.
    pub(super) async fn apply_control(&mut self) -> Result<Option<Next>, StoreFault> {
        let Some(loaded) = &self.loaded else {
            return Ok(None);
        };
        let mut record = loaded.record.clone();
        if !self.create().await? || record.is_new && !self.load_events().await? {
            return Ok(Some(Next::Again));
        }
        let Some(control) = self.inbox.controls.pop_front() else { return Ok(None) };
        let mut commit =
            Commit { rows: control.row.iter().cloned().collect(), ..Commit::default() };
        let was_stopped = record.is_stopped();
        if control.is_for(&self.keys.engine, &record) && record.apply_event(&control.event) {
            match control.event.event_type {
                Some(EventType::ExecutionResumed(_)) if was_stopped => {
                    Box::pin(withheld::release(&self.hub.space, &self.keys)).await?;
                }
                Some(EventType::ExecutionTerminated(_)) if was_stopped => {
                    commit.writes.push(withheld::deletion(&self.keys));
                }
                _ => {}
            }
            commit.outgoing = self.terminations(&control.event).await?;

            let events = self.events();
            let start = events.map_or(&[][..], |events| &events.start);
            let turn =
                self.with_context(|context| turn::control(context, record, start, control.event));
            self.save(turn, &[], commit).await?;
        } else {
            self.commit(commit).await?;
        }
        Ok(Some(Next::Again))
    }

    /// If `event` is a recursive termination, the messages that pass it on to the instance's children.
    async fn terminations(&self, event: &HistoryEvent) -> Result<Vec<Outgoing>, StoreFault> {
        let recurses = matches!(&event.event_type, Some(EventType::ExecutionTerminated(terminated)) if terminated.recurse);
        let Some(record) = self.record().filter(|record| recurses && record.has_children) else {
            return Ok(Vec::new());
        };

        let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
        let children = family::requested(&*snapshot, &self.keys, record).await?;
        let message = Message::new(event, "");
        let terminate = children.into_iter().map(|(origin, child)| Outgoing {
            engine: EngineName::from_text(child.engine),
            instance: child.instance,
            message: Message { origin: Some(origin), ..message.clone() },
        });
        Ok(terminate.collect())
    }

    /// Handles an instance that has ended or does not exist: passes a recursive termination on, keeps or deletes other messages,
    /// and purges the instance when its retention is over.
    pub(super) async fn after_end(&mut self) -> Result<Next, StoreFault> {
        self.results.clear();
        if Bug::StartActivitiesAfterEnd.is_planted()
            && let Some(next) = self.start_activities().await?
        {
            return Ok(next);
        }

        let mut commit = Commit::default();
        let controls: Vec<NewEvent> = self.inbox.controls.drain(..).collect();
        for control in controls {
            // With that bug, strangers can be each other's children, and would pass a termination around forever.
            if self.record().is_some_and(|record| control.is_for(&self.keys.engine, record))
                && !Bug::ChildrenById.is_planted()
            {
                commit.outgoing.extend(self.terminations(&control.event).await?);
            }
            commit.rows.extend(control.row);
        }

        let late = std::mem::take(&mut self.inbox.events);
        self.keep_for_retry(&late, &mut commit);
        commit.rows.extend(late.into_iter().filter_map(|new| new.row));
        if !commit.rows.is_empty() {
            return self.commit(commit).await.map(|_| Next::Again);
        }

        let now_us = self.hub.now_us();
        let Some(record) = self.record().filter(|record| {
            record.timers.iter().any(|timer| timer.number == PURGE_TIMER && timer.due_us <= now_us)
        }) else {
            return self.tidy().await;
        };
        if Box::pin(self.links_running_workflows(record)).await? {
            let waited = now_us.saturating_sub(record.ended_us);
            let mut record = record.clone();
            let due_us = now_us + waited.clamp(PURGE_DELAY_MIN_US, PURGE_DELAY_MAX_US);
            let timer = PendingTimer { number: PURGE_TIMER, due_us };
            let due = std::mem::replace(&mut record.timers, vec![timer]).into_iter();
            commit.writes.extend(due.map(|due| Write::Delete { key: self.keys.timer(due) }));
            commit.writes.push(self.keys.timer_write(timer));
            commit.record = Some(record);
            return self.commit(commit).await.map(|_| Next::Again);
        }

        commit.writes = self.keys.cleanup_writes(record);
        commit.writes.extend(self.keys.index_writes(Some(record.indexed()), None));
        commit.writes.push(Write::Delete { key: self.keys.record.clone() });
        self.commit(commit).await?;
        self.invalidate();
        Ok(Next::Again)
    }

    /// Whether the instance is a child with a descendant that has not ended, which its ancestors find only through it.
    async fn links_running_workflows(&self, record: &Instance) -> Result<bool, StoreFault> {
        if record.parent.is_none() || !record.has_children {
            return Ok(false);
        }

        let root = (&*self.keys.instance, record);
        let has_ended = |_, found: Instance| ready(Ok(found.has_ended()));
        match visit_descendants(&self.hub, root, Action::Terminate, has_ended).await {
            Err(WorkflowError::Store(fault)) => Err(fault),
            ended => Ok(ended.is_ok_and(|ended| ended.contains(&false))),
        }
    }
}
