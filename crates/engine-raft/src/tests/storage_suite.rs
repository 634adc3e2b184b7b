//! openraft's own tests of a log and a state machine.

use super::storage;
use crate::{
    Blocking, Options, join,
    log::Log,
    records::Types,
    runtime::in_world,
    snapshot::{Receiver, SnapshotData, StateMachine},
};
use futures_util::Stream;
use openraft::{
    StorageError,
    storage::{EntryResponder, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
    type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf},
};
use outrigger_kernel::World;
use outrigger_keyspace::{Direction, KeyRange};
use outrigger_sim::{SimWorld, disk::SimDisk};
use std::{io, sync::Arc};

/// The suite hands a snapshot straight from one state machine to another. This adds the step that the network does.
struct Receiving(StateMachine);

impl RaftStateMachine<Types> for Receiving {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = StateMachine;

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        data: SnapshotData,
    ) -> io::Result<()> {
        let SnapshotData::ToSend(head, view) = data else { panic!("a snapshot without data") };
        let all = KeyRange::all();
        let mut receiver = Receiver::default();
        let page = view.scan(&all, usize::MAX, Direction::Forward).await.unwrap();
        receiver.add(&self.0.machine, 1, 0, page.entries).await?;
        self.0.install_snapshot(meta, SnapshotData::Received(head, receiver.take(1, 1)?)).await
    }

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        self.0.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.0.get_snapshot_builder().await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types, SnapshotData>>> {
        self.0.get_current_snapshot().await
    }
}

/// Makes the storage of a node that has just joined.
struct Joined(Arc<dyn World>);

impl StoreBuilder<Types, Log, Receiving> for Joined {
    async fn build(&self) -> Result<((), Log, Receiving), StorageError<Types>> {
        let mut replica = storage(&SimDisk::new(1), &*self.0).unwrap();
        join(&mut replica, 1).unwrap();
        let options = Options::at(String::new());
        let inline = Blocking(Arc::new(|job| job()));
        let state = StateMachine::open(replica, &options, inline, self.0.clone()).await.unwrap();
        Ok(((), state.machine.log.clone(), Receiving(state)))
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_and_the_state_machine_pass() {
    let world: Arc<dyn World> = SimWorld::new(1);
    in_world(world.clone(), Suite::test_all(Joined(world))).await.unwrap();
}
