//! The runner's part in a [retry](crate::repair): it keeps what arrives for a failed instance, and sends the requests and fills the gaps of a retried one.

use super::{
    commit::Commit,
    loaded::NewEvent,
    state::{Next, Runner},
};
use crate::{
    events::{activity_of, decoded, outcome_of},
    history::{Note, history_writes},
    record::{Instance, TURN},
    tables::{Batch, Message, put},
    turn::{Outgoing, Turn, send_again},
};
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use prost::Message as _;
use std::collections::HashMap;

/// How many raised events are kept for a failed instance, and how many bytes of them.
const KEPT_EVENTS_MAX: u32 = 1_000;
const KEPT_BYTES_MAX: u64 = 4 << 20;

impl Runner {
    /// Stores the results that have arrived during the turn in which `run` fails. Otherwise a retry would repeat their activities.
    pub(super) fn store_unseen_results(&self, run: &Instance, commit: &mut Commit) {
        for result in self.results.iter().filter(|result| result.run == run.run) {
            if activity_of(&result.event).is_some_and(|number| run.activities.contains(&number)) {
                let (engine, instance) = self.keys.pair();
                let message = Message::new(&result.event, &result.run);
                commit.outgoing.push(Outgoing { engine, instance, message });
            }
        }
    }

    /// Appends the events and results among `late` to the history of a failed instance, so that they share the history's fate.
    pub(super) fn keep_for_retry(&self, late: &[NewEvent], commit: &mut Commit) {
        let Some(stored) = self.record().filter(|record| self.hub.keeps_events(record)) else {
            return;
        };
        let mut record = stored.clone();
        let mut events = Vec::new();
        for new in late.iter().filter(|new| new.is_for(&self.keys.engine, stored)) {
            if matches!(new.event.event_type, Some(EventType::EventRaised(_))) {
                let repair = record.repair.get_or_insert_default();
                let bytes = repair.kept_bytes + new.event.encoded_len() as u64;
                if repair.kept_events >= KEPT_EVENTS_MAX || bytes > KEPT_BYTES_MAX {
                    repair.dropped_events = repair.dropped_events.saturating_add(1);
                    continue;
                }
                repair.kept_events += 1;
                repair.kept_bytes = bytes;
            }
            events.push(new.event.encode_to_vec().into());
        }

        if !events.is_empty() {
            let key = self.keys.batch(record.events);
            record.events = record.events.saturating_add(events.len() as u32);
            commit.writes.push(put(key, &Batch { events }));
        }
        if record != *stored {
            commit.record = Some(record);
        }
    }

    /// Sends the requests of retried steps; `None` while the instance may not run. Only its owner knows whether it has to queue.
    pub(super) async fn send_requests(&mut self) -> Result<Option<Next>, StoreFault> {
        let may_send = |record: &&Instance| self.is_owner() && self.may_run(record, TURN);
        let Some(record) = self.record().filter(may_send).cloned() else { return Ok(None) };
        if !self.load_events().await? {
            return Ok(Some(Next::Again));
        }
        let Turn { record, outgoing, .. } =
            self.with_context(|context| send_again(context, record))?;
        let commit =
            Commit { record: Some(record), outgoing, is_fenced: true, ..Commit::default() };
        self.commit(commit).await.map(|_| Some(Next::Again))
    }

    /// Puts the outcomes of retried steps where their failures stood; `None` if none has arrived.
    pub(super) async fn fill_gaps(&mut self) -> Result<Option<Next>, StoreFault> {
        let Some(mut record) = self.record().cloned() else { return Ok(None) };
        let mut commit = Commit::default();
        let mut outcomes = HashMap::new();
        for new in self.inbox.events.iter().chain(&self.results) {
            if let Some((number, _)) = outcome_of(&new.event)
                && record.gaps().contains(&number)
                && new.is_for(&self.keys.engine, &record)
                && record.apply_event(&new.event)
            {
                record.repair.get_or_insert_default().gaps.retain(|gap| *gap != number);
                outcomes.insert(number, new.event.clone());
                commit.rows.extend(new.row.clone());
            }
        }

        if outcomes.is_empty() {
            return Ok(None);
        }
        if !self.load_events().await? {
            return Ok(Some(Next::Again));
        }

        let filled: Vec<i32> = outcomes.keys().copied().collect();
        let past = self
            .with_context(|context| context.past.iter().map(decoded).collect::<Result<_, _>>())?;
        commit.writes = history_writes(&self.keys, &mut record, &with_outcomes(past, outcomes));

        let run = record.run.clone();
        commit.record = Some(record);
        if self.commit(commit).await? {
            // A second copy of a failure would undo the next retry.
            let is_filled =
                |new: &NewEvent| activity_of(&new.event).is_some_and(|n| filled.contains(&n));
            self.results.retain(|result| result.run != run || !is_filled(result));
            self.invalidate();
        }
        Ok(Some(Next::Again))
    }
}

/// `history` with each of the `outcomes` after the last note about its step.
fn with_outcomes(
    history: Vec<HistoryEvent>,
    mut outcomes: HashMap<i32, HistoryEvent>,
) -> Vec<HistoryEvent> {
    let mut backwards = Vec::new();
    for event in history.into_iter().rev() {
        if let Some(Note::Outcome { number, .. }) = Note::of(&event) {
            backwards.extend(outcomes.remove(&number));
        }
        backwards.push(event);
    }
    backwards.reverse();
    backwards
}
