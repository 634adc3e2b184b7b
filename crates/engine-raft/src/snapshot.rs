//! openraft's state machine interface, and snapshot transfer to a node that is too far behind for the log.
//!
//! Nothing is built ahead. The leader sends the pages of a view; the receiver writes them beside its old state and swaps the two
//! with one checkpoint.

use crate::{
    Blocking, Options,
    log::{Contents, Log},
    machine::Machine,
    messages::{Reply, Request, SnapshotHead},
    network::Peer,
    planted::{self, Bug},
    records::{Types, Vote},
};
use futures_util::{Stream, TryStreamExt};
use openraft::{
    RaftSnapshotBuilder, Snapshot,
    storage::{EntryResponder, RaftStateMachine},
    type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf},
};
use outrigger_kernel::World;
use outrigger_keyspace::{
    Direction, Entry, KeyRange,
    replica::{Replacement, Replica, ReplicaView},
};
use std::{io, sync::Arc, time::Duration};

/// Maximum number of rows in a page.
const ROWS_MAX: usize = if cfg!(test) { 50 } else { usize::MAX };
/// The timeout of each request, in election timeouts. Long, since the receiver may have to wait for a compaction.
const TIMEOUTS: u32 = 50;

pub(crate) enum SnapshotData {
    /// A placeholder that makes openraft purge the log.
    Placeholder,
    ToSend(SnapshotHead, Arc<dyn ReplicaView>),
    Received(SnapshotHead, Box<dyn Replacement>),
}

/// Sends a snapshot, and returns the receiver's vote.
pub(crate) async fn send(peer: &Peer, vote: Vote, data: SnapshotData) -> io::Result<Vote> {
    let SnapshotData::ToSend(mut head, view) = data else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    if planted::is(Bug::LoseIdsInSnapshot) {
        head.ids.clear();
    }

    // No page is read for a node that is down.
    peer.call(Request::Status).await?;
    let snapshot = peer.network.world.random();
    let mut pages = 0;
    let mut rest = Some(KeyRange::all());
    while let Some(range) = rest {
        let page =
            view.scan(&range, ROWS_MAX, Direction::Forward).await.map_err(io::Error::other)?;
        rest = match page.entries.last() {
            Some(last) if page.more => Some(range.after(&last.key)),
            _ => None,
        };
        peer.call_within(TIMEOUTS, Request::Rows { snapshot, page: pages, rows: page.entries })
            .await?;
        pages += 1;
    }

    match peer.call_within(TIMEOUTS, Request::Install { snapshot, pages, vote, head }).await? {
        Reply::Vote { vote, .. } => Ok(vote),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Collects the pages of one snapshot at a time.
#[derive(Default)]
pub(crate) struct Receiver {
    partial: Option<PartialSnapshot>,
}

struct PartialSnapshot {
    id: u64,
    /// The number of pages so far, and their rows.
    pages: u64,
    map: Box<dyn Replacement>,
}

impl Receiver {
    pub(crate) async fn add(
        &mut self,
        machine: &Machine,
        snapshot: u64,
        page: u64,
        rows: Vec<Entry>,
    ) -> io::Result<()> {
        let mut map =
            if page == 0 { machine.map.clone().replacement() } else { self.take(snapshot, page)? };
        let map = machine.blocking.run(move || map.add(&rows).map(|()| map)).await?;
        self.partial = Some(PartialSnapshot { id: snapshot, pages: page + 1, map });
        Ok(())
    }

    /// Takes the rows, if exactly `pages` pages of this snapshot have arrived.
    pub(crate) fn take(&mut self, snapshot: u64, pages: u64) -> io::Result<Box<dyn Replacement>> {
        match self.partial.take_if(|partial| partial.id == snapshot && partial.pages == pages) {
            Some(complete) => Ok(complete.map),
            None => Err(io::Error::other("pages of the snapshot are missing")),
        }
    }
}

#[derive(Clone)]
pub(crate) struct StateMachine {
    pub(crate) machine: Arc<Machine>,
    /// With more than this in memory, entries wait for the checkpoint that is under way.
    recent_bytes_max: usize,
    world: Arc<dyn World>,
}

impl StateMachine {
    /// The state of the last checkpoint in `replica`, with the log that follows it.
    pub(crate) async fn open(
        Replica { records, ids, log, map, .. }: Replica,
        options: &Options,
        blocking: Blocking,
        world: Arc<dyn World>,
    ) -> io::Result<Self> {
        let (contents, applied) = Contents::replay(records)?;
        let log = Log::new(contents, log, blocking.clone(), world.clone());
        let head = SnapshotHead { applied, last: map.view().last(), ids };
        let machine =
            Arc::new(Machine::new(map, log, head, blocking, world.clone(), options.clock.clone()));
        machine.look_up_expiries().await?;
        Ok(Self { machine, recent_bytes_max: 2 * options.checkpoint_bytes, world })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = SnapshotMetaOf::<Types>::from(self.machine.applied());
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let machine = &self.machine;
        while let Some((entry, responder)) = entries.try_next().await? {
            while machine.map.recent_bytes() > self.recent_bytes_max
                && machine.disk_work.try_lock().is_err()
            {
                self.world.sleep(Duration::from_millis(5)).await;
            }
            machine.apply(entry.into())?;
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        data: SnapshotData,
    ) -> io::Result<()> {
        let SnapshotData::Received(head, mut map) = data else {
            return Err(io::ErrorKind::InvalidInput.into());
        };

        let machine = &self.machine;
        let _guard = machine.disk_work.lock().await;
        let SnapshotHead { applied, last, ids } = head.clone();
        let from = machine.log.write_base(applied).await?;
        machine.blocking.run(move || map.install(last, from, ids)).await?;
        machine.restart(head);
        tracing::info!(
            revision = last.revision,
            "this node has received a copy of the cluster's data"
        );
        machine.look_up_expiries().await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types, SnapshotData>>> {
        Ok(self.machine.with_head(|head| {
            head.applied.id?;
            let meta = head.applied.clone().into();
            Some(Snapshot { meta, snapshot: SnapshotData::ToSend(head, self.machine.view()) })
        }))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotData>> {
        Ok(Snapshot { meta: self.machine.applied().into(), snapshot: SnapshotData::Placeholder })
    }
}
