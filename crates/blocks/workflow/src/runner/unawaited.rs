//! Activities that their run has started and has not waited for. They run all the same, unless the instance is terminated.
//!
//! The history may be replaced or purged by then. So the run's last commit turns each queued activity into a request like those of
//! other apps (`remote.rs`), and marks all its requests as wanted.

use super::{Runner, save::Commit};
use crate::{
    history::decoded,
    read::current_record,
    tables::{Caller, Instance, Keys, Mark, UNAWAITED},
    turn::{self, Turn},
};
use bytes::Bytes;
use outrigger_keyspace::{Record, Snapshot, StoreFault, Write};
use outrigger_proto::workflows::{HistoryEvent, OrchestrationStatus, history_event::EventType};
use std::{collections::BTreeSet, time::Duration};

/// A mark is deleted with its request. It expires in case another app has answered the request just before.
const MARK_LIFETIME: Duration = Duration::from_secs(366 * 86_400);

pub(super) fn mark_of(request_id: String) -> Bytes {
    UNAWAITED.key(&(request_id,))
}

impl Caller {
    /// Whether its requested activity `number` is still to run.
    pub(crate) async fn wants(
        &self,
        snapshot: &dyn Snapshot,
        number: i32,
    ) -> Result<bool, StoreFault> {
        match current_record(snapshot, &Keys::new(&self.app, &self.instance)).await? {
            Some(instance) if self.waits(&instance, number) => Ok(true),
            Some(instance) if instance.state() == OrchestrationStatus::Terminated => Ok(false),
            _ => Ok(snapshot.get(&mark_of(self.request_id(number))).await?.is_some()),
        }
    }
}

impl Runner {
    /// Adds that to `commit`. `run` is the record before its end, and `last_events` are those of its last turn.
    pub(super) fn detach_activities(
        &self,
        mut run: Instance,
        last_events: &[HistoryEvent],
        commit: &mut Commit,
    ) -> Result<(), StoreFault> {
        let taken = self.release_claims(&mut run, commit);
        let running = self.hub.activities.in_flight(&self.keys.instance, &run.run);
        let mut queued = BTreeSet::from_iter(
            run.activities
                .iter()
                .copied()
                .filter(|it| !taken.contains(it) && !running.contains(it)),
        );
        let caller = Caller {
            app: self.keys.app.clone(),
            instance: self.keys.instance.clone(),
            run: run.run.clone(),
        };
        let expires_at = Some(self.hub.space.now().plus(MARK_LIFETIME));
        let mark = |number: &i32| Write::Put {
            key: mark_of(caller.request_id(*number)),
            value: Mark {}.encode_record(),
            expires_at,
        };
        commit.writes.extend(queued.iter().map(mark));
        let turn = Turn { record: run, events: last_events.to_vec(), ..Turn::default() };
        self.with_context(|context| {
            for event in context.past.iter().map(decoded).chain(last_events.iter().cloned().map(Ok))
            {
                let event = event?;
                let is_own = event.router.as_ref().is_none_or(|it| it.target_app_id.is_none());
                if matches!(event.event_type, Some(EventType::TaskScheduled(_)))
                    && is_own
                    && queued.remove(&event.event_id)
                {
                    commit.outgoing.push(turn::remote(context, &turn, caller.app.clone(), &event));
                }
            }
            Ok(())
        })
    }
}
