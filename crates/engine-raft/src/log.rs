//! The Raft log. Recent entries are read from memory; the disk is read at start only.
//!
//! Records are queued in the order in which memory changes. One blocking job at a time writes all that is queued and syncs once.

use crate::{
    Blocking,
    planted::{self, Bug},
    records::{Applied, Entry, EntryId, Record, Types, Vote, decode, encode},
};
use bytes::Bytes;
use openraft::{
    LogState, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
    type_config::alias::{EntryOf, LogIdOf, VoteOf},
};
use outrigger_kernel::{Mono, World};
use outrigger_keyspace::replica::{LogPosition, ReplicaLog};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    io, mem,
    ops::{Bound, RangeBounds},
    sync::Arc,
    time::Duration,
};
use tokio::sync::oneshot;

/// A request to a follower ends with the entry that exceeds this size.
const SENT_BYTES_MAX: usize = 1024 * 1024;

/// The state that results from replaying the log's records.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) cluster: u64,
    pub(crate) vote: Option<Vote>,
    /// The entry before the first of `entries`.
    purged: Option<EntryId>,
    pub(crate) entries: VecDeque<Entry>,
    committed: Option<EntryId>,
}

impl Contents {
    /// Replays the records since a checkpoint; also returns the checkpoint's applied state.
    pub(crate) fn replay(records: Vec<Bytes>) -> io::Result<(Self, Applied)> {
        let mut records = records.into_iter().map(|record| decode(&record));
        let Some(Record::Base { cluster, vote, applied }) = records.next().transpose()? else {
            return Err(io::Error::other("the store belongs to no cluster"));
        };
        let mut log = Self { cluster, vote, purged: applied.id, ..Self::default() };
        for record in records {
            match record? {
                Record::Entry { entry } if entry.id.index > log.next_index() => {
                    return Err(io::Error::other("entries are missing in the log"));
                }
                Record::Entry { entry } if entry.id.index == log.next_index() => {
                    log.entries.push_back(entry)
                }
                // Written for a checkpoint that was not finished.
                Record::Base { .. } | Record::Entry { .. } => {}
                Record::Vote { vote } => log.vote = Some(vote),
                Record::Truncate { from } => log.entries.truncate(log.offset(from)),
                Record::Committed { id } => log.committed = Some(id),
            }
        }
        Ok((log, applied))
    }

    pub(crate) fn last(&self) -> Option<EntryId> {
        self.entries.back().map(|entry| entry.id).or(self.purged)
    }

    fn next_index(&self) -> u64 {
        after(self.last())
    }

    /// The position in `entries` of the entry with `index`.
    fn offset(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, |entry| entry.id.index);
        let offset = usize::try_from(index.saturating_sub(first));
        offset.unwrap_or(usize::MAX).min(self.entries.len())
    }

    fn from(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.range(self.offset(index)..)
    }
}

/// The index that follows `id`.
fn after(id: Option<EntryId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

/// Callback for a group of records: receives the position of the first once they are synced.
type SyncCallback = Box<dyn FnOnce(io::Result<LogPosition>) + Send>;

pub(crate) struct State {
    pub(crate) contents: Contents,
    /// A moving average of the time of a sync.
    pub(crate) sync_time: Duration,
    /// Since when the disk has been at the records that it is writing, and how long the last synced ones took.
    writing_since: Option<Mono>,
    last_wait: Duration,
    /// Bytes of entries since the last checkpoint.
    pub(crate) recent_bytes: usize,
    queue: Vec<(Vec<Record>, Option<SyncCallback>)>,
    /// `None` while a job writes.
    disk: Option<Box<dyn ReplicaLog>>,
}

/// How long writes of the log wait for the disk.
pub(crate) struct DiskWaits {
    /// The write that is under way, so far.
    pub(crate) current: Duration,
    /// The last one that was synced.
    pub(crate) last: Duration,
}

#[derive(Clone)]
pub(crate) struct Log {
    state: Arc<Mutex<State>>,
    blocking: Blocking,
    world: Arc<dyn World>,
}

impl Log {
    pub(crate) fn new(
        contents: Contents,
        disk: Box<dyn ReplicaLog>,
        blocking: Blocking,
        world: Arc<dyn World>,
    ) -> Self {
        let recent_bytes = contents.entries.iter().map(Entry::bytes).sum();
        let state = State {
            contents,
            sync_time: Duration::ZERO,
            writing_since: None,
            last_wait: Duration::ZERO,
            recent_bytes,
            queue: Vec::new(),
            disk: Some(disk),
        };
        Self { state: Arc::new(Mutex::new(state)), blocking, world }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn waits(&self) -> DiskWaits {
        let state = self.state();
        let current = state.writing_since.map(|since| self.world.mono().since(since));
        DiskWaits { current: current.unwrap_or_default(), last: state.last_wait }
    }

    /// Queues the records that a checkpoint at `applied` needs; the future returns their position once they are synced.
    pub(crate) fn write_base(
        &self,
        applied: Applied,
    ) -> impl Future<Output = io::Result<LogPosition>> + use<> {
        let mut state = self.state();
        state.recent_bytes = 0;
        let log = &state.contents;
        let next = after(applied.id);
        let mut records = vec![Record::Base { cluster: log.cluster, vote: log.vote, applied }];
        if !planted::is(Bug::LoseEntriesAtCheckpoint) {
            records.extend(log.from(next).map(|entry| Record::Entry { entry: entry.clone() }));
        }
        self.write_and_sync(state, records)
    }

    /// Records up to which entry the log may be applied after a restart, even without a leader. Not synced.
    pub(crate) fn note_committed(&self, id: EntryId) {
        let mut state = self.state();
        if state.contents.committed.replace(id) != Some(id) {
            self.write(state, vec![Record::Committed { id }], None);
        }
    }

    /// Waits until everything that was queued is on disk.
    pub(crate) fn sync(&self) -> impl Future<Output = io::Result<LogPosition>> + use<> {
        self.write_and_sync(self.state(), Vec::new())
    }

    /// The last index to purge so that the entries in memory take at most `bytes_max`.
    pub(crate) fn excess(&self, bytes_max: usize) -> Option<u64> {
        let mut bytes = 0;
        self.state().contents.entries.iter().rev().find_map(|entry| {
            bytes += entry.bytes();
            (bytes > bytes_max).then_some(entry.id.index)
        })
    }

    fn write_and_sync(
        &self,
        state: MutexGuard<'_, State>,
        records: Vec<Record>,
    ) -> impl Future<Output = io::Result<LogPosition>> + use<> {
        let (sender, receiver) = oneshot::channel();
        self.write(state, records, Some(Box::new(|synced| drop(sender.send(synced)))));
        async { receiver.await.map_err(io::Error::other)? }
    }

    fn write(
        &self,
        mut state: MutexGuard<'_, State>,
        records: Vec<Record>,
        synced: Option<SyncCallback>,
    ) {
        state.queue.push((records, synced));
        let Some(disk) = state.disk.take() else { return };
        state.writing_since = Some(self.world.mono());
        drop(state);
        let log = self.clone();
        self.blocking.spawn(move || log.drain(disk));
    }

    fn drain(&self, mut disk: Box<dyn ReplicaLog>) {
        let mut state = self.state();
        while !state.queue.is_empty() {
            let queue = mem::take(&mut state.queue);
            drop(state);
            let mut waiting = Vec::new();
            for (records, synced) in queue {
                let positions: io::Result<Vec<_>> =
                    records.iter().map(|record| disk.append(&encode(record))).collect();
                // After a failed write the next sync fails too.
                if let Some(synced) = synced {
                    waiting.push((synced, positions));
                }
            }

            let began = self.world.mono();
            let outcome = if waiting.is_empty() { Ok(()) } else { disk.sync() };
            let took = (!waiting.is_empty()).then(|| self.world.mono().since(began));
            for (synced, positions) in waiting {
                synced(positions.and_then(|positions| match &outcome {
                    Ok(()) => Ok(positions.first().copied().unwrap_or_default()),
                    Err(error) => Err(io::Error::other(error.to_string())),
                }));
            }
            state = self.state();

            let now = self.world.mono();
            let writing_since = state.writing_since.replace(now);
            if let Some(took) = took {
                state.sync_time = (state.sync_time * 7 + took) / 8;
                if let Some(since) = writing_since {
                    state.last_wait = now.since(since);
                }
            }
        }
        state.disk = Some(disk);
        state.writing_since = None;
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let state = self.state();
        let entries =
            state.contents.from(start).take_while(|entry| range.contains(&entry.id.index));
        Ok(entries.cloned().map(Into::into).collect())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let state = self.state();
        let mut bytes = 0;
        let entries = state.contents.from(start).zip(start..end).take_while(|(entry, index)| {
            let has_room = bytes < SENT_BYTES_MAX;
            bytes += entry.bytes();
            has_room && entry.id.index == *index
        });
        Ok(entries.map(|(entry, _)| entry.clone().into()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.state().contents.vote.map(Into::into))
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = &self.state().contents;
        let last = log.last();
        Ok(LogState {
            last_purged_log_id: log.purged.map(Into::into),
            last_log_id: last.map(Into::into),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let synced = {
            let mut state = self.state();
            let vote = Vote::from(*vote);
            state.contents.vote = Some(vote);
            self.write_and_sync(state, vec![Record::Vote { vote }])
        };
        if planted::is(Bug::VoteWithoutSync) { Ok(()) } else { synced.await.map(drop) }
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<Types>>> {
        Ok(self.state().contents.committed.map(Into::into))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let mut state = self.state();
        let mut records = Vec::new();
        for entry in entries.into_iter().map(Entry::from) {
            state.recent_bytes += entry.bytes();
            state.contents.entries.push_back(entry.clone());
            records.push(Record::Entry { entry });
        }

        if planted::is(Bug::AcknowledgeBeforeSync) {
            self.write(state, records, None);
            flushed.io_completed(Ok(()));
        } else {
            self.write(
                state,
                records,
                Some(Box::new(|synced| flushed.io_completed(synced.map(drop)))),
            );
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let mut state = self.state();
        let from = after(last.map(Into::into));
        let kept = state.contents.offset(from);
        state.contents.entries.truncate(kept);
        self.write(state, vec![Record::Truncate { from }], None);
        Ok(())
    }

    /// In memory only: on disk, checkpoints release the log.
    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let log = &mut self.state().contents;
        log.entries.drain(..log.offset(last.index + 1));
        log.purged = Some(last.into());
        Ok(())
    }
}
