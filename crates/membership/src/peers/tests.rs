//! Processes of one data folder find each other, and notice who is gone.

use super::{LocalApps, OwnRange, PeerProcesses, PeerSettings, ThisProcess, local_instance};
use outrigger_calls::{Directory, Invoker, OutboundClient, OutboundSettings};
use outrigger_coordination::{App, Registry};
use outrigger_engine_remote::{Opened, Shared};
use outrigger_events::Broker;
use outrigger_kernel::{Deadline, TokioWorld, World, within};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_server::{Host, placement::Placement};
use std::{future::pending, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::sync::{Notify, watch};

/// The only app of a process.
struct OneApp {
    id: &'static str,
    peers_changed: Notify,
}

impl LocalApps for OneApp {
    fn listings(&self) -> Vec<App> {
        vec![App { id: self.id.to_owned(), protocol: Some("http".to_owned()), ..App::default() }]
    }

    fn apis(&self) -> Vec<Arc<Host>> {
        Vec::new()
    }

    fn shared_broker(&self, _: &str) -> Option<Arc<Broker>> {
        None
    }

    fn on_peers_changed(&self) {
        self.peers_changed.notify_one();
    }

    fn on_own_fault(&self) {}
}

struct Folder {
    path: TempDir,
    engine: Arc<Shared>,
    space: Space,
    world: Arc<dyn World>,
}

struct Process {
    peers: Arc<PeerProcesses>,
    app: Arc<OneApp>,
    directory: Arc<Directory>,
}

impl Folder {
    async fn open() -> Self {
        let path = tempfile::tempdir().unwrap();
        let world: Arc<dyn World> = TokioWorld::new();
        let memory = Memory::new(Arc::clone(&world));
        let open = move || {
            Ok(Opened {
                engine: memory.clone(),
                failure: Box::pin(pending()),
                close: Box::new(|| Box::pin(async {})),
            })
        };

        let engine = Shared::open(path.path(), Arc::clone(&world), open).await.unwrap();
        let space = Space::new(engine.clone(), Arc::clone(&world));
        Self { path, engine, space, world }
    }

    async fn start(&self, app_id: &'static str) -> Process {
        let world = || Arc::clone(&self.world);
        let (_, placement) = watch::channel(Placement::default());
        let range = OwnRange { sole_namespace: None, placement };
        let peers = PeerProcesses::new(self.path.path(), range, PeerSettings::default(), world());
        let app = Arc::new(OneApp { id: app_id, peers_changed: Notify::new() });
        let directory = Directory::new();
        let process = ThisProcess {
            apps: Arc::<OneApp>::downgrade(&app),
            directory: Arc::clone(&directory),
            invoker: Invoker::new(
                OutboundClient::new(OutboundSettings::default(), world()),
                world(),
            ),
            protocols: Arc::new(|_| None),
            grace: Duration::ZERO,
            world: world(),
        };
        peers.open_sockets();
        peers.begin(process, self.space.clone(), Arc::clone(&self.engine)).await;
        Process { peers, app, directory }
    }
}

impl Process {
    async fn until_finds(&self, app_id: &str, is_found: bool) {
        let has_instance =
            |(id, _, instances): &(String, String, usize)| id == app_id && *instances > 0;
        let waiting = async {
            while self.directory.apps().iter().any(has_instance) != is_found {
                self.app.peers_changed.notified().await;
            }
        };
        let world = &*self.peers.world;
        let deadline = Deadline::after(world, Duration::from_secs(30));
        within(world, deadline, waiting).await.unwrap();
    }
}

#[tokio::test]
async fn the_app_of_another_process_is_found_until_that_leaves() {
    let folder = Folder::open().await;
    let shop = folder.start("shop").await;
    shop.until_finds("billing", false).await;
    let billing = folder.start("billing").await;
    shop.until_finds("billing", true).await;
    billing.until_finds("shop", true).await;
    assert!(!shop.peers.is_gone(billing.peers.own()).await);

    billing.peers.withdraw().await;
    billing.peers.close().await;
    shop.until_finds("billing", false).await;
    assert!(shop.peers.is_gone(billing.peers.own()).await);
}

#[tokio::test]
async fn a_start_removes_a_crashed_process_from_the_registry() {
    let folder = Folder::open().await;
    let registry = Registry::new(folder.space.clone());
    let crashed = local_instance("0123456789abcdef", &*folder.world);
    registry.announce(&crashed, &[]).await.unwrap();
    let shop = folder.start("shop").await;
    let processes = registry.processes().await.unwrap();
    let names = Vec::from_iter(processes.iter().map(|process| &process.instance.id));
    assert_eq!(names, [shop.peers.own()]);
}
