//! The context of an adapter: the plan, random times, the ledger, and the processes that clients send requests to.

use super::{ledger::Ledger, plan::Plan};
use crate::cluster::locked;
use outrigger_kernel::{Wall, World};
use outrigger_keyspace::Space;
use outrigger_sim::{Stream, simulation::Process};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::{RwLock, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// What all parts of a run share.
pub(super) struct Model {
    pub(super) plan: Plan,
    pub(super) ledger: Arc<Ledger>,
    /// The process of the clients and the checks. No fault hits it.
    pub(super) judge: Arc<Process>,
    /// The key space without latency or faults. Who watches it sees each commit before any process does.
    pub(super) space: Space,
    /// Cancelled at the horizon. From then on no process or app leaves by itself, and those that are unavailable come back.
    pub(super) calm: CancellationToken,
    pub(super) random: Mutex<Stream>,
}

impl Model {
    /// See [`Plan::time`].
    pub(super) fn time(&self) -> Duration {
        self.plan.time(&mut locked(&self.random))
    }

    pub(super) fn between(&self, least: Duration, most: Duration) -> Duration {
        locked(&self.random).between(least, most)
    }

    pub(super) fn chance(&self, per_mille: u32) -> bool {
        locked(&self.random).chance(per_mille)
    }

    pub(super) fn below(&self, bound: usize) -> usize {
        usize::try_from(locked(&self.random).below(bound as u64)).unwrap_or(0)
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        locked(&self.random).pick(choices)
    }

    /// What a correct wall clock shows at the time `at` of the run.
    pub(super) fn wall(&self, at: Duration) -> Wall {
        Wall(self.judge.wall().0 - self.ledger.now().as_millis() as u64).plus(at)
    }

    /// The time of the run at which a correct wall clock shows `wall`.
    pub(super) fn time_of(&self, wall: Wall) -> Duration {
        wall.since(self.wall(Duration::ZERO))
    }

    pub(super) async fn sleep(&self, time: Duration) {
        self.judge.sleep(time).await;
    }

    /// Sleeps for `time`, or until the horizon. Returns whether that is still ahead.
    pub(super) async fn sleep_before_calm(&self, time: Duration) -> bool {
        self.calm.run_until_cancelled(self.sleep(time)).await;
        !self.calm.is_cancelled()
    }

    /// Runs a client after `delay`. The run does not end before it has finished.
    pub(super) fn spawn(&self, delay: Duration, client: impl Future<Output = ()> + Send + 'static) {
        let busy = self.ledger.busy();
        let delay = self.judge.sleep(delay);
        let client = async move {
            delay.await;
            client.await;
            drop(busy);
        };
        drop(self.judge.spawn("client", Box::pin(client)));
    }
}

/// A process that runs the block under test.
#[derive(Clone)]
pub(super) struct Host {
    /// The number of its node.
    pub(super) node: usize,
    pub(super) process: Arc<Process>,
    pub(super) space: Space,
    /// Cancelled when the process is to stop gracefully.
    pub(super) stop: CancellationToken,
}

impl Host {
    /// Spawns a task that ends with the process.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(self.process.spawn("app", Box::pin(task)));
    }
}

/// The processes that take requests, each with its handle `T` of the block.
pub(super) struct Servers<T> {
    model: Arc<Model>,
    servers: watch::Sender<Vec<Server<T>>>,
    requests: AtomicU64,
}

#[derive(Clone)]
struct Server<T> {
    host: Host,
    handle: T,
    /// Each request in flight holds it for reading.
    requests: Arc<RwLock<()>>,
}

impl<T> Server<T> {
    fn is_open(&self) -> bool {
        self.host.process.runs() && !self.host.stop.is_cancelled()
    }
}

impl<T: Clone + Send + Sync + 'static> Servers<T> {
    pub(super) fn new(model: &Arc<Model>) -> Self {
        Self { model: Arc::clone(model), servers: watch::Sender::default(), requests: 0.into() }
    }

    /// Takes requests until the process is to stop, and has answered those in flight.
    pub(super) async fn serve(&self, host: &Host, handle: T) {
        let requests = Arc::<RwLock<()>>::default();
        let server = Server { host: host.clone(), handle, requests: Arc::clone(&requests) };
        self.servers.send_modify(|servers| servers.push(server));
        host.stop.cancelled().await;
        drop(requests.write().await);
    }

    /// Waits until a process takes requests.
    pub(super) async fn until_open(&self) {
        let mut servers = self.servers.subscribe();
        drop(servers.wait_for(|servers| servers.iter().any(Server::is_open)).await);
    }

    /// Sends a request to any process, and expects its answer. `None` if there is no process, or if it is killed first.
    pub(super) async fn request<R, F>(&self, what: &str, request: impl FnOnce(T) -> F) -> Option<R>
    where
        R: std::fmt::Debug + Send + 'static,
        F: Future<Output = R> + Send + 'static,
    {
        let mut open = self.servers.borrow().clone();
        open.retain(Server::is_open);
        let Server { host, handle, requests } = open.get(self.model.below(open.len()))?.clone();
        let in_flight = requests.try_read_owned().ok()?;
        let ledger = &self.model.ledger;
        let number = self.requests.fetch_add(1, Relaxed);
        ledger.note(&format!("request {number} to node {}: {what}", host.node));

        let answered = format!("the answer to request {number}, {what}");
        ledger.expect(&answered, ledger.now(), Vec::new());
        let (sender, answer) = oneshot::channel();
        let request = request(handle);
        host.spawn(async move { drop((sender.send(request.await), in_flight)) });
        let answer = answer.await.ok();
        ledger.note(&format!("{answered}: {answer:?}"));
        ledger.happens(&answered);
        answer
    }
}

/// Calls a function when it is dropped, as when its process is killed.
pub(super) struct OnDrop<F: FnMut()>(pub(super) F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}
