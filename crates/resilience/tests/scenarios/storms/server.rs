//! A simulated server: a queue, and workers that take from its head.

use outrigger_kernel::World;
use outrigger_sim::SimWorld;
use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::oneshot;

/// A server with an unbounded first-in-first-out queue.
pub(crate) struct Server {
    world: Arc<SimWorld>,
    /// Mean service time in microseconds.
    service_us: AtomicU64,
    queue: Mutex<Queue>,
    /// The number of requests received.
    pub(crate) requests: AtomicU64,
}

struct Queue {
    idle: usize,
    waiting: VecDeque<oneshot::Sender<u16>>,
}

impl Server {
    pub(crate) fn new(world: &Arc<SimWorld>, workers: usize, service: Duration) -> Arc<Self> {
        let server = Self {
            world: Arc::clone(world),
            service_us: AtomicU64::new(0),
            queue: Mutex::new(Queue { idle: workers, waiting: VecDeque::new() }),
            requests: AtomicU64::new(0),
        };
        server.serves_in(service);
        Arc::new(server)
    }

    /// From now on a request takes this long on average.
    pub(crate) fn serves_in(&self, service: Duration) {
        self.service_us.store(u64::try_from(service.as_micros()).unwrap(), Relaxed);
    }

    /// Sends a request and waits for the response. A caller that stops waiting leaves the request in the queue.
    pub(crate) fn ask(self: &Arc<Self>) -> impl Future<Output = u16> + use<> {
        self.requests.fetch_add(1, Relaxed);
        let (answer, answered) = oneshot::channel();
        let begins = {
            let mut queue = self.queue.lock().unwrap();
            queue.waiting.push_back(answer);
            let begins = queue.idle > 0;
            queue.idle -= usize::from(begins);
            begins
        };

        if begins {
            let work = Arc::clone(self).work();
            let _task = self.world.spawn("worker", Box::pin(work));
        }
        async { answered.await.unwrap_or(500) }
    }

    async fn work(self: Arc<Self>) {
        loop {
            let next = {
                let mut queue = self.queue.lock().unwrap();
                let next = queue.waiting.pop_front();
                queue.idle += usize::from(next.is_none());
                next
            };
            let Some(answer) = next else { return };
            self.world.sleep(self.service()).await;
            let _ = answer.send(200);
        }
    }

    /// Between half and one and a half times the mean.
    fn service(&self) -> Duration {
        let mean = self.service_us.load(Relaxed);
        Duration::from_micros(mean / 2 + self.world.random() % mean.max(1))
    }
}
