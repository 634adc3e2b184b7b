//! [`TestWorld`]: the real world, with a wall clock that can jump, and a view of what its tasks wait for.

use super::external::Externals;
use outrigger_kernel::{
    BoxFuture, Mono, TaskHandle, Wall, World,
    logical::SharedClock,
    sandbox::{Sandbox, schedule_time},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    future::poll_fn,
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::watch;

/// An ordinary sleep up to this length is a pause within some work, such as the collection of a batch. Longer ones are timeouts
/// and housekeeping.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// A task of the runtime, such as the one that runs the jobs of an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Task {
    pub(super) name: &'static str,
    number: u64,
}

tokio::task_local! {
    static TASK: Task;
}

/// When scheduled work is due, in schedule time, and which task waits for it.
#[derive(Clone, Copy)]
pub(super) struct DueTime {
    pub(super) at: Mono,
    pub(super) task: Option<Task>,
}

pub(super) struct TestWorld {
    /// The world of the proxies and the supervisors, whose tasks and sleeps do not count.
    pub(super) real: Arc<dyn World>,
    pub(super) externals: Externals,
    skipped: watch::Sender<Duration>,
    /// Each lives as long as its sleep.
    due_times: Mutex<Vec<Weak<DueTime>>>,
    tasks: AtomicU64,
    /// Each further reference to one of these stands for one piece of work, or for one pause.
    in_flight: Mutex<BTreeMap<&'static str, Arc<()>>>,
    pauses: Arc<()>,
    polls: Arc<AtomicU64>,
}

impl TestWorld {
    pub(super) fn new(real: Arc<dyn World>, externals: Externals) -> Arc<Self> {
        Arc::new(Self {
            real,
            externals,
            skipped: watch::Sender::default(),
            due_times: Mutex::default(),
            tasks: AtomicU64::default(),
            in_flight: Mutex::default(),
            pauses: Arc::default(),
            polls: Arc::default(),
        })
    }

    pub(super) fn jump(&self, by: Duration) {
        self.skipped.send_modify(|skipped| *skipped += by);
    }

    pub(super) fn due_times(&self) -> Vec<DueTime> {
        self.due_times.lock().iter().filter_map(|due| due.upgrade().as_deref().copied()).collect()
    }

    /// The time until the next scheduled work.
    pub(super) fn next_due(&self) -> Option<Duration> {
        let first = self.due_times().iter().map(|due| due.at).min()?;
        Some(first.since(schedule_time(self)))
    }

    /// The name of some work that is in flight.
    pub(super) fn work_in_flight(&self) -> Option<&'static str> {
        self.in_flight
            .lock()
            .iter()
            .find(|(_, count)| Arc::strong_count(count) > 1)
            .map(|(what, _)| *what)
    }

    pub(super) fn has_pauses(&self) -> bool {
        Arc::strong_count(&self.pauses) > 1
    }

    /// Lets the other tasks run, and returns whether none of this world's had anything to do. That proves something only because
    /// the runtime has one thread.
    pub(super) async fn is_idle(&self) -> bool {
        /// A yield polls the sockets. What arrives there may pass through a task of a proxy before it wakes one that counts.
        const YIELDS: usize = 4;
        let before = self.polls.load(Relaxed);
        for _ in 0..YIELDS {
            tokio::task::yield_now().await;
        }
        self.polls.load(Relaxed) == before
    }
}

impl World for TestWorld {
    fn wall(&self) -> Wall {
        Wall(self.wall_us() / 1_000)
    }

    fn wall_us(&self) -> u64 {
        self.real.wall_us() + self.skipped().as_micros() as u64
    }

    fn mono(&self) -> Mono {
        self.real.mono()
    }

    /// A jump looks like a machine that was suspended, and not like a clock that was set.
    fn uptime(&self) -> Mono {
        self.real.uptime().plus(self.skipped())
    }

    fn hybrid(&self) -> Option<&SharedClock> {
        self.real.hybrid()
    }

    fn random(&self) -> u64 {
        self.real.random()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        if duration.is_zero() {
            // A timer would wait for its next tick, and the task would look idle meanwhile.
            return Box::pin(tokio::task::yield_now());
        }

        let sleep = self.real.sleep(duration);
        if duration > PAUSE_MAX {
            return sleep;
        }
        let pause = Arc::clone(&self.pauses);
        Box::pin(async move {
            sleep.await;
            drop(pause);
        })
    }

    fn spawn(&self, name: &'static str, mut task: BoxFuture<'static, ()>) -> TaskHandle {
        let polls = Arc::clone(&self.polls);
        let counted = poll_fn(move |cx| {
            polls.fetch_add(1, Relaxed);
            task.as_mut().poll(cx)
        });
        let number = self.tasks.fetch_add(1, Relaxed);
        self.real.spawn(name, Box::pin(TASK.scope(Task { name, number }, counted)))
    }

    fn sandbox(&self) -> Option<&dyn Sandbox> {
        Some(self)
    }
}

impl Sandbox for TestWorld {
    fn skipped(&self) -> Duration {
        *self.skipped.borrow()
    }

    fn sleep_until_due(&self, wait: Duration, at_most: Duration) -> BoxFuture<'static, ()> {
        let due = Arc::new(DueTime {
            at: schedule_time(self).plus(wait),
            task: TASK.try_with(|task| *task).ok(),
        });
        let mut due_times = self.due_times.lock();
        due_times.retain(|due| due.strong_count() > 0);
        due_times.push(Arc::downgrade(&due));

        let mut limit =
            if at_most < wait { self.sleep(at_most) } else { Box::pin(std::future::pending()) };
        let mut skipped = self.skipped.subscribe();
        let real = Arc::clone(&self.real);
        Box::pin(async move {
            loop {
                let left = due.at.since(real.mono().plus(*skipped.borrow_and_update()));
                if left.is_zero() {
                    return;
                }
                tokio::select! {
                    () = &mut limit => return,
                    () = real.sleep(left) => {}
                    Ok(()) = skipped.changed() => {}
                }
            }
        })
    }

    fn in_flight(&self, what: &'static str) -> Arc<()> {
        Arc::clone(self.in_flight.lock().entry(what).or_default())
    }

    fn stub_address(&self, name: &str) -> Option<SocketAddr> {
        self.externals.stub_address(name)
    }
}
