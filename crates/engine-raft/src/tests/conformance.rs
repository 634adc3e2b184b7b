//! The conformance tests of the key space, on three nodes with real folders that talk over TLS.

use crate::{Blocking, Cluster, Options, found, join, status, tls};
use futures_util::future::join_all;
use outrigger_engine_local::replica;
use outrigger_kernel::World;
use outrigger_keyspace::{KeySpace, conformance::Suite};
use outrigger_sim::SimWorld;
use std::{sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{net::TcpListener, sync::Mutex};
use tokio_rustls::TlsAcceptor;

type Started = (Arc<Cluster>, TempDir);

async fn start(
    founder: Option<&Cluster>,
    clock: &Arc<dyn World>,
    world: &Arc<dyn World>,
) -> Started {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = Options::at(listener.local_addr().unwrap().to_string());
    options.clock = Some(clock.clone());
    // No election, however busy the machine: a change of leader makes open transactions too old.
    options.election_timeout = Duration::from_secs(120);
    let folder = tempfile::tempdir().unwrap();
    let sizes = outrigger_engine_local::Options { log_first_bytes: 64 << 10, ..Default::default() };
    let mut replica = replica::open(folder.path(), &**world, &sizes).unwrap();
    match founder {
        None => found(&mut replica, &options.address, &**world).map(drop).unwrap(),
        Some(founder) => join(&mut replica, founder.core.network.cluster).unwrap(),
    }

    let (client, server) = tls::configs("secret").unwrap();
    let client = Arc::new(tls::Client::new(client, world.clone()));
    let node = Cluster::open(replica, options, client, Blocking::on_threads(), world.clone())
        .await
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(server));
    let serving = node.clone();
    let accepting = async move {
        while let Some(Ok((stream, _))) =
            serving.core.stop.run_until_cancelled(listener.accept()).await
        {
            stream.set_nodelay(true).unwrap();
            let handshake = acceptor.accept(stream);
            let node = serving.clone();
            let connection = async move {
                let Ok(stream) = handshake.await else { return };
                node.core
                    .stop
                    .run_until_cancelled(tls::serve(stream, |request| node.answer(request)))
                    .await;
            };
            drop(serving.core.world.spawn("connection", Box::pin(connection)));
        }
    };
    drop(world.spawn("listener", Box::pin(accepting)));
    (node, folder)
}

/// Three voters; the first leads. Formed explicitly, since their own ticks are half a minute apart.
async fn three_voters(clock: Arc<dyn World>, world: Arc<dyn World>) -> Vec<Started> {
    let mut nodes = vec![start(None, &clock, &world).await];
    let leader = nodes[0].0.clone();
    leader.core.raft.trigger().elect(false).await.unwrap();
    leader.read_index.linearize().await.unwrap();
    for _ in 0..2 {
        let (node, folder) = start(Some(&leader), &clock, &world).await;
        leader
            .core
            .raft
            .add_learner(node.core.id, node.core.options.address.clone(), false)
            .await
            .unwrap();
        nodes.push((node, folder));
    }

    let voters: Vec<u64> = nodes.iter().map(|(node, _)| node.core.id).collect();
    while !nodes.iter().all(|(node, _)| node.has_data())
        || leader.core.raft.change_membership(voters.clone(), false).await.is_err()
    {
        world.sleep(Duration::from_millis(2)).await;
    }
    nodes
}

fn suite(at: usize) -> Suite {
    let world: Arc<dyn World> = SimWorld::new(1);
    let running = Arc::new(Mutex::new(Vec::<Started>::new()));
    Suite::new(world.clone(), move |clock| {
        let world = world.clone();
        let running = running.clone();
        crate::runtime::in_world(world.clone(), async move {
            let mut running = running.lock().await;
            running.iter().for_each(|(node, _)| node.core.stop.cancel());
            join_all(running.iter().map(|(node, _)| node.close())).await;
            *running = three_voters(clock, world).await;
            running[at].0.clone() as Arc<dyn KeySpace>
        })
    })
}

async fn run_suite(at: usize) {
    let suite = suite(at);
    suite.run_all().await;
    suite.property(8).await;
    suite.histories(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_passes_the_small_exercises() {
    suite(0).run_small().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_conforms() {
    run_suite(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_conforms() {
    run_suite(1).await;
}

#[tokio::test]
async fn both_sides_must_know_the_secret() {
    let world: Arc<dyn World> = SimWorld::new(1);
    let (node, _folder) = start(None, &world, &world).await;
    let call = async |config| {
        status(&tls::Client::new(config, world.clone()), &node.core.options.address).await
    };
    let mut right = tls::configs("secret").unwrap().0;
    let wrong = tls::configs("other").unwrap().0;
    assert!(call(wrong.clone()).await.unwrap_err().to_string().contains("another cluster secret"));
    // A client that trusts the node, but cannot authenticate itself.
    right.client_auth_cert_resolver = wrong.client_auth_cert_resolver;
    assert!(call(right).await.is_err());
    assert_eq!(call(tls::configs("secret").unwrap().0).await.unwrap().unwrap().node, node.core.id);
}
