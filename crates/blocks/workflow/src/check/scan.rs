//! Reads the open and the failed instances of an app, a page at a time. Sagas are not among them: an instance keeps its definition.

use super::{paths::Paths, recording::Recording};
use crate::{
    client::Order,
    error::WorkflowError,
    record::{Instance, START_TIMER},
    tables::Keys,
    workflows::Workflows,
};
use futures_util::future::try_join_all;
use outrigger_keyspace::Level;
use outrigger_proto::workflows::OrchestrationStatus as Status;

/// In the order in which instances usually go through them, so that one that moves on during a scan is still met.
const STATUSES: [Status; 5] =
    [Status::Pending, Status::Running, Status::Suspended, Status::Stalled, Status::Failed];
/// A page ends after this many instances, or after this many bytes of their histories.
const PAGE_INSTANCES: usize = 4_096;
const PAGE_BYTES: usize = 32 << 20;
/// How many histories are read at once.
const READS_AT_ONCE: usize = 16;

/// Which of the instances are wanted.
pub(crate) struct Selection<'a> {
    /// Only those of this workflow.
    pub(crate) name: Option<&'a str>,
    /// See [`Workflows::suspects`].
    pub(crate) is_for_rollout: bool,
}

impl Selection<'_> {
    fn includes(&self, record: &Instance) -> bool {
        // No code gets through the history until the retried steps have ended.
        if !record.gaps().is_empty() || !record.may_be_replayed() {
            return false;
        }
        let is_scheduled = record.timers.iter().any(|timer| timer.number == START_TIMER);
        let is_starting = record.is_new && !is_scheduled && !record.is_queued();
        let proves_nothing = record.cannot_be_replayed() || record.has_ended() || is_starting;
        self.name.is_none_or(|name| name == record.name) && !(self.is_for_rollout && proves_nothing)
    }
}

/// The index into [`STATUSES`], and the last id, of a position.
fn parse(position: &str) -> Option<(usize, String)> {
    let (status, id) = position.split_once(':')?;
    Some((status.parse().ok().filter(|status| *status < STATUSES.len())?, id.to_owned()))
}

impl Workflows {
    /// Adds the page after the position `after` to `paths`. Returns the next position, unless it was the last page.
    pub(crate) async fn scan_open(
        &self,
        selection: &Selection<'_>,
        after: Option<&str>,
        paths: &mut Paths,
    ) -> Result<Option<String>, WorkflowError> {
        let (mut status, mut last) = match after {
            Some(after) => parse(after).ok_or_else(|| WorkflowError::Position(after.to_owned()))?,
            None => (0, String::new()),
        };
        let mut instances = 0;
        let mut bytes = 0;
        let is_wanted =
            |status: &&Status| !(selection.is_for_rollout && **status == Status::Failed);
        while let Some(wanted) = STATUSES.get(status).filter(is_wanted) {
            let (listed, has_more) =
                self.list((Order::Id, Some(&last)), PAGE_INSTANCES, Some(*wanted)).await?;
            let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
            for batch in listed.chunks(READS_AT_ONCE) {
                let mut keys = Vec::new();
                for (id, record) in batch {
                    if selection.includes(record) {
                        keys.push(Keys::new(self.name(), id));
                    }
                    last.clone_from(id);
                }
                let mut reads = Vec::new();
                for keys in &keys {
                    reads.push(Recording::read(&*snapshot, keys));
                }

                let found = try_join_all(reads).await?;
                for (record, recording) in found.into_iter().flatten() {
                    bytes += recording.bytes();
                    // It may have changed since it was listed.
                    if selection.includes(&record) {
                        paths.add(recording, 1)?;
                    }
                }
                instances += batch.len();
                if instances >= PAGE_INSTANCES || bytes >= PAGE_BYTES {
                    return Ok(Some(format!("{status}:{last}")));
                }
            }

            if !has_more || listed.is_empty() {
                status += 1;
                last.clear();
            }
        }
        Ok(None)
    }
}
