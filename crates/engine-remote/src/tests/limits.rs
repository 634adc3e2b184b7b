//! Limits on the resources that slow, greedy or forgetful clients can use.

use super::{connect, put, serve, text, write};
use crate::{
    Shared,
    limits::{SNAPSHOTS_MAX, WATCHES_MAX},
    socket_path::SocketPath,
    wire::{self, Read, ReadAt, Request, Response},
};
use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, future::join_all};
use outrigger_kernel::{BoxFuture, Mono, TaskHandle, Wall, World};
use outrigger_keyspace::{
    CommitError, KeyRange, KeySpace, Level, ReadError, Transaction, Write, memory::Memory,
};
use outrigger_sim::SimWorld;
use std::{sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

/// The speed-up factor of simulated time.
const SPEED_UP: u32 = 250;

/// A world whose time runs faster by the given factor.
struct FastWorld(Arc<SimWorld>, u32);

impl World for FastWorld {
    fn wall(&self) -> Wall {
        self.0.wall()
    }
    fn mono(&self) -> Mono {
        Mono(self.0.mono().0 * u64::from(self.1))
    }
    fn random(&self) -> u64 {
        self.0.random()
    }
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(duration / self.1)
    }
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        self.0.spawn(name, task)
    }
}

struct Served {
    folder: TempDir,
    engine: Arc<Memory>,
    remote: Arc<Shared>,
}

async fn served(world: Arc<dyn World>) -> Served {
    let folder = tempfile::tempdir().unwrap();
    let engine = Memory::new(world.clone());
    serve(folder.path(), engine.clone(), &world);
    let remote = connect(folder.path(), &world).await;
    Served { folder, engine, remote }
}

fn normal_world() -> Arc<dyn World> {
    SimWorld::new(3)
}

/// A client that sends and receives frames only when the test calls it.
struct RawClient {
    stream: UnixStream,
    inbox: BytesMut,
}

impl RawClient {
    async fn connect(served: &Served) -> Self {
        let mut stream = SocketPath::of_folder(served.folder.path()).connect().await.unwrap();
        stream.write_all(&wire::greeting(wire::VERSION)).await.unwrap();
        stream.read_exact(&mut [0; wire::GREETING_BYTES]).await.unwrap();
        let mut raw = Self { stream, inbox: BytesMut::new() };
        assert!(matches!(raw.receive().await, Response::Heartbeat { .. }));
        raw
    }

    fn bytes(requests: &[Request]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for request in requests {
            wire::frame(&mut bytes, |out| request.put(out));
        }
        bytes
    }

    async fn send(&mut self, request: Request) {
        self.stream.write_all(&Self::bytes(&[request])).await.unwrap();
    }

    async fn receive(&mut self) -> Response {
        loop {
            if let Some(frame) = wire::take_frame(&mut self.inbox).unwrap() {
                return Response::take(&frame).unwrap();
            }
            assert_ne!(self.stream.read_buf(&mut self.inbox).await.unwrap(), 0, "hung up on");
        }
    }
}

fn read(id: u64, snapshot: u64, at: ReadAt, key: &'static str) -> Request {
    Request::Read { id, snapshot, at, read: Read::Get(Bytes::from_static(key.as_bytes())) }
}

const FRESH: ReadAt = ReadAt::Fresh(Level::Linearizable);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_requests_at_once_are_all_answered() {
    let served = served(normal_world()).await;
    let adds = (0..3_000).map(|_| {
        write(&*served.remote, vec![Write::Add { key: Bytes::from_static(b"n"), delta: 1 }])
    });
    let reads = (0..3_000).map(|_| super::get(&*served.remote, "n"));
    let (added, read) = futures_util::future::join(join_all(adds), join_all(reads)).await;
    assert!(added.iter().all(Result::is_ok) && read.iter().all(Result::is_ok));
    let sum = text(&*served.remote, "n").await.unwrap();
    assert_eq!(sum, Bytes::copy_from_slice(&3_000_i64.to_le_bytes()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_are_bounded() {
    let served = served(normal_world()).await;
    let mut held = Vec::new();
    for _ in 0..SNAPSHOTS_MAX {
        let snapshot = served.remote.snapshot(Level::Linearizable).await.unwrap();
        snapshot.get(b"a").await.unwrap();
        held.push(snapshot);
    }
    let refused = super::get(&*served.remote, "a").await;
    assert!(matches!(&refused, Err(ReadError::Unavailable(why)) if why.contains("4096 snapshots")));
    held.clear();
    assert_eq!(super::get(&*served.remote, "a").await, Ok(None), "those released make room");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_snapshot_expires() {
    let served = served(Arc::new(FastWorld(SimWorld::new(4), SPEED_UP))).await;
    let mut raw = RawClient::connect(&served).await;
    raw.send(read(1, 7, FRESH, "a")).await;
    assert!(matches!(raw.receive().await, Response::Value { id: 1, revision: 0, value: None }));
    write(&*served.engine, vec![put("a", "1")]).await.unwrap();
    raw.send(read(2, 7, ReadAt::Pinned, "a")).await;
    assert!(matches!(raw.receive().await, Response::Value { id: 2, revision: 0, value: None }));

    // Every read renews the snapshot, so the reads come further and further apart.
    let real_time = SimWorld::new(0);
    for pause_ms in (200..).step_by(100).take(40) {
        real_time.sleep(Duration::from_millis(pause_ms)).await;
        raw.send(read(3, 7, ReadAt::Pinned, "a")).await;
        if let Response::Gone { id: 3 } = raw.receive().await {
            return;
        }
    }
    panic!("it is there after all");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_beyond_the_limit_are_still_woken() {
    // A commit with this many writes keeps the holder busy for a while, so time runs less fast here.
    let served = served(Arc::new(FastWorld(SimWorld::new(5), SPEED_UP / 10))).await;
    let mut watches: Vec<_> = (0..WATCHES_MAX + 10)
        .map(|number| served.remote.watch(KeyRange::prefix(format!("{number:05}/"))))
        .collect();
    let writes = (0..WATCHES_MAX + 10).map(|number| put(&format!("{number:05}/x"), "1"));
    let committed = write(&*served.remote, writes.collect()).await.unwrap();
    let revisions = join_all(watches.iter_mut().map(outrigger_keyspace::Watch::changed)).await;
    assert!(revisions.iter().all(|revision| *revision == committed.revision));

    drop(watches);
    let mut after = served.remote.watch(KeyRange::prefix("00000/"));
    let again = write(&*served.remote, vec![put("00000/x", "2")]).await.unwrap();
    assert_eq!(after.changed().await, again.revision, "there is room again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_are_coalesced_for_a_slow_client() {
    let served = served(normal_world()).await;
    let mut slow = RawClient::connect(&served).await;
    slow.send(Request::Watch { watch: 1, catch_up: true, range: KeyRange::all() }).await;
    assert!(matches!(slow.receive().await, Response::Changed { watch: 1, revision: 0 }));
    let mut last = 0;
    for number in 0..60_000 {
        last = write(&*served.engine, vec![put("a", &number.to_string())]).await.unwrap().revision;
        tokio::task::yield_now().await;
    }

    let mut wake_ups = 0;
    loop {
        let Response::Changed { watch: 1, revision } = slow.receive().await else {
            panic!("no news")
        };
        wake_ups += 1;
        if revision == last {
            break;
        }
    }

    // The system keeps what was sent until it is read, about 200 KB of it.
    assert!(wake_ups < 30_000, "{wake_ups} wake-ups for 60,000 changes");
    assert!(slow.receive().now_or_never().is_none(), "and no more after the last");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_does_not_read_responses_gets_backpressure() {
    let served = served(normal_world()).await;
    let big = Write::Put {
        key: Bytes::from_static(b"big"),
        value: vec![5; 1_000_000].into(),
        expires_at: None,
    };
    write(&*served.engine, vec![big]).await.unwrap();

    let mut greedy = RawClient::connect(&served).await;
    let count = 400;
    let requests: Vec<Request> = (0..count).map(|id| read(id, id, FRESH, "big")).collect();
    // The requests fit into the buffers of the socket and the server; their 400 MB of responses do not.
    greedy.stream.write_all(&RawClient::bytes(&requests)).await.unwrap();
    for _ in 0..100 {
        // Others are served meanwhile.
        assert!(super::get(&*served.remote, "big").await.unwrap().is_some());
    }

    for id in 0..count {
        let response = greedy.receive().await;
        assert!(
            matches!(response, Response::Value { id: found, .. } if found == id),
            "in their order"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_read_is_cancelled_on_the_holder() {
    let served = served(Arc::new(FastWorld(SimWorld::new(6), SPEED_UP))).await;
    for _ in 0..5_000 {
        let far = served.remote.snapshot(Level::AtLeast(u64::MAX));
        assert!(far.now_or_never().is_none());
    }
    write(&*served.remote, vec![put("a", "1")]).await.unwrap();
    assert!(served.remote.snapshot(Level::AtLeast(1)).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_commits_are_rejected_and_large_reads_are_split() {
    let served = served(normal_world()).await;
    let writes = vec![put("", "1")];
    let refused = served.remote.commit(Transaction { writes, ..Transaction::default() }).await;
    assert_eq!(refused, Err(CommitError::KeyEmpty));
    let keys = vec![Bytes::from(vec![b'k'; 4_096]); 12_000];
    let snapshot = served.remote.snapshot(Level::Linearizable).await.unwrap();
    assert_eq!(snapshot.get_many(&keys).await.unwrap().len(), keys.len(), "48 MB of keys");
}

/// A holder that is stopped after it has accepted a connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_to_an_unresponsive_holder_time_out() {
    let folder = tempfile::tempdir().unwrap();
    let world: Arc<dyn World> = Arc::new(FastWorld(SimWorld::new(8), SPEED_UP));
    let listener = SocketPath::of_folder(folder.path()).listen().unwrap();
    let stopped = async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_exact(&mut [0; wire::GREETING_BYTES]).await.unwrap();
        let mut hello = wire::greeting(wire::VERSION).to_vec();
        let heartbeat = wire::Heartbeat { now: Wall(0), revision: 0, status: None };
        wire::frame(&mut hello, |out| Response::Heartbeat { heartbeat }.put(out));
        stream.write_all(&hello).await.unwrap();
        std::future::pending::<()>().await;
        drop((listener, stream));
    };

    let client = async {
        let remote = connect(folder.path(), &world).await;
        let (committed, read) =
            tokio::join!(write(&*remote, vec![put("a", "1")]), super::get(&*remote, "a"));
        assert!(matches!(&committed, Err(CommitError::Unknown(why)) if why.contains("answer")));
        assert!(matches!(&read, Err(ReadError::Unavailable(why)) if why.contains("answer")));
    };
    tokio::select! {
        () = stopped => {}
        () = client => {}
    }
}
