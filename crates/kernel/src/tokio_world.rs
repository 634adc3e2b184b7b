//! The real [`World`]: tokio's timers and tasks, the machine's clocks, the operating system's entropy. Feature `tokio`.
//!
//! The only module that reads a clock, asks for entropy or starts a bare task. All others get an `Arc<dyn World>` and
//! work the same in a simulated one. Every task has a name: the world counts running tasks, so that a shutdown can wait
//! for them and report which remain.

use crate::{
    BoxFuture, Mono, TaskHandle, Wall, World, logical::SharedClock, whole_micros, whole_millis,
};
use parking_lot::Mutex;
use rand::{Rng, rngs::SmallRng};
use rustix::time::{ClockId, clock_gettime};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    future::{Future, poll_fn},
    panic::{RefUnwindSafe, UnwindSafe},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{runtime::Handle, time::Sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The [`World`] of a program that runs on tokio.
///
/// ```
/// use outrigger_kernel::{TokioWorld, World};
/// use std::{sync::Arc, time::Duration};
///
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let world: Arc<dyn World> = TokioWorld::new();
/// world.sleep(Duration::from_millis(1)).await;
/// # });
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct TokioWorld {
    /// The monotonic clock at the start.
    started_ns: u64,
    uptime_ns: fn() -> u64,
    runtime: Handle,
    tasks: TaskTracker,
    end: Arc<Shutdown>,
    timers: Arc<SpareTimers>,
    hybrid: SharedClock,
    running: RunningTasks,
}

// Part of the public interface, which the compiler does not infer through a lock without poisoning.
impl UnwindSafe for TokioWorld {}
impl RefUnwindSafe for TokioWorld {}

impl TokioWorld {
    /// A world on the tokio runtime of the caller.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Self::with_uptime(monotonic_ns)
    }

    /// The same, with the operating system's clock for [`World::uptime`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn with_uptime(uptime_ns: fn() -> u64) -> Arc<Self> {
        Arc::new(Self {
            uptime_ns,
            started_ns: monotonic_ns(),
            runtime: Handle::current(),
            tasks: TaskTracker::new(),
            end: Arc::default(),
            timers: Arc::default(),
            hybrid: SharedClock::new(),
            running: RunningTasks::default(),
        })
    }

    /// Cancels every task at its next suspension point and waits at most `max_wait`. Returns the names of the tasks
    /// that still run.
    pub async fn end(&self, max_wait: Duration) -> Vec<&'static str> {
        self.end.begin();
        self.tasks.close();
        tokio::select! {
            () = self.tasks.wait() => Vec::new(),
            () = self.sleep(max_wait) => self.running(),
        }
    }

    /// The names of the tasks that run now.
    #[must_use]
    pub fn running(&self) -> Vec<&'static str> {
        self.running.names().into_iter().collect()
    }
}

/// A sleep of at least this length is most probably a deadline, and will be dropped long before it elapses.
const DEADLINE_MIN: Duration = Duration::from_secs(1);
/// The maximum number of spare timers. Each keeps alive the memory of the task that last polled it.
const TIMERS_MAX: usize = 256;

/// Still armed timers of dropped deadlines. The next deadline, which is later, reuses such a timer unchanged and resets
/// it only if it fires. So a request with a deadline neither arms nor disarms a timer; both take the lock that all
/// timers share.
#[derive(Debug, Default)]
struct SpareTimers(Mutex<Vec<Pin<Box<Sleep>>>>);

impl SpareTimers {
    /// A timer that fires at `until` or before.
    fn take(&self, until: tokio::time::Instant) -> Option<Pin<Box<Sleep>>> {
        let mut timer = self.0.lock().pop()?;
        if timer.is_elapsed() || timer.deadline() > until {
            timer.as_mut().reset(until);
        }
        Some(timer)
    }

    fn put_back(&self, timer: Pin<Box<Sleep>>) {
        let mut timers = self.0.lock();
        if timers.len() < TIMERS_MAX {
            timers.push(timer);
        }
    }
}

/// A sleep on a reused timer, which may fire early and is then reset.
struct ReusedSleep {
    /// `None` once the sleep has elapsed.
    timer: Option<Pin<Box<Sleep>>>,
    until: tokio::time::Instant,
    spare: Arc<SpareTimers>,
}

impl Future for ReusedSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        while let Some(timer) = &mut this.timer {
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            if timer.deadline() >= this.until {
                this.timer = None;
            } else {
                timer.as_mut().reset(this.until);
            }
        }
        Poll::Ready(())
    }
}

impl Drop for ReusedSleep {
    fn drop(&mut self) {
        if let Some(timer) = self.timer.take() {
            self.spare.put_back(timer);
        }
    }
}

/// The shutdown signal for all tasks.
#[derive(Debug, Default)]
struct Shutdown {
    /// Whether shutdown has begun. Read at every poll of every task, for which the token's lock would be too slow.
    begun: AtomicBool,
    token: CancellationToken,
}

impl Shutdown {
    fn begin(&self) {
        self.begun.store(true, Ordering::Release);
        self.token.cancel();
    }

    /// Runs `task` until it completes or shutdown begins.
    async fn run_until_shutdown(&self, mut task: BoxFuture<'static, ()>) {
        let mut end = pin!(self.token.cancelled());
        let mut is_registered = false;
        poll_fn(|cx| {
            // The token needs to be polled only once to register the waker: a task's waker stays the same.
            if !is_registered || self.begun.load(Ordering::Acquire) {
                is_registered = true;
                if end.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(());
                }
            }
            task.as_mut().poll(cx)
        })
        .await;
    }
}

/// The names of tasks. Each running task holds a reference to its name, so that it ends without a lock.
///
/// The key is a name's address and length, which are quicker to compare than its text.
#[derive(Debug, Default)]
struct RunningTasks(Mutex<BTreeMap<(usize, usize), Arc<TaskName>>>);

#[derive(Debug)]
struct TaskName(&'static str);

impl RunningTasks {
    /// Counts a task for as long as the result lives.
    fn count(&self, name: &'static str) -> Arc<TaskName> {
        let key = (name.as_ptr().addr(), name.len());
        Arc::clone(self.0.lock().entry(key).or_insert_with(|| Arc::new(TaskName(name))))
    }

    fn names(&self) -> BTreeSet<&'static str> {
        let names = self.0.lock();
        names.values().filter(|name| Arc::strong_count(name) > 1).map(|name| name.0).collect()
    }
}

impl World for TokioWorld {
    #[expect(clippy::disallowed_methods, reason = "this module is where the clock is read")]
    fn wall(&self) -> Wall {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Wall(whole_millis(since))
    }

    #[expect(clippy::disallowed_methods, reason = "this module is where the clock is read")]
    fn wall_us(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        whole_micros(since)
    }

    fn mono(&self) -> Mono {
        Mono(monotonic_ns().saturating_sub(self.started_ns))
    }

    fn uptime(&self) -> Mono {
        Mono((self.uptime_ns)())
    }

    fn hybrid(&self) -> Option<&SharedClock> {
        Some(&self.hybrid)
    }

    fn random(&self) -> u64 {
        GENERATOR.with_borrow_mut(Rng::next_u64)
    }

    #[expect(clippy::disallowed_methods, reason = "this module is where sleeping is done")]
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        // tokio's timer must be made inside its runtime; callers may be on an engine's own thread.
        let new = || {
            let _inside = self.runtime.enter();
            Box::pin(tokio::time::sleep(duration))
        };
        if duration < DEADLINE_MIN {
            return new();
        }
        let until = tokio::time::Instant::now() + duration;
        let timer = self.timers.take(until).unwrap_or_else(new);
        Box::pin(ReusedSleep { timer: Some(timer), until, spare: Arc::clone(&self.timers) })
    }

    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        let guard = self.running.count(name);
        let end = Arc::clone(&self.end);
        let work = async move {
            let _guard = guard;
            end.run_until_shutdown(task).await;
        };
        let handle = self.tasks.spawn_on(work, &self.runtime).abort_handle();
        TaskHandle::new(move || handle.abort())
    }

    fn relieve(&self) {
        // The blocked thread may be the last one that polled for I/O, and idle threads sleep until there is a task. An
        // empty task wakes one of them, which then takes over polling for I/O.
        let _task = self.runtime.spawn(async {});
    }
}

/// Reads the machine's monotonic clock directly: an `Instant` and a subtraction cost a tenth more, and nearly every
/// call reads the clock.
fn monotonic_ns() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}

thread_local! {
    /// For ids and jitter, not for secrets. One per thread, so that drawing takes no lock.
    static GENERATOR: RefCell<SmallRng> = RefCell::new(rand::make_rng());
}

#[cfg(test)]
mod tests {
    use super::TokioWorld;
    use crate::{BoxFuture, World};
    use std::{collections::BTreeSet, future::poll_fn, task::Poll, time::Duration};

    #[tokio::test]
    async fn random_numbers_do_not_repeat() {
        let world = TokioWorld::new();
        let drawn: BTreeSet<u64> = (0..10_000).map(|_| world.random()).collect();
        assert_eq!(drawn.len(), 10_000);
    }

    async fn is_pending(work: &mut BoxFuture<'static, ()>) -> bool {
        poll_fn(|cx| Poll::Ready(work.as_mut().poll(cx).is_pending())).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_timer_that_is_used_again_fires_neither_early_nor_late() {
        let world = TokioWorld::new();
        let second = Duration::from_secs(1);
        let begun = tokio::time::Instant::now();
        for seconds in [5, 60, 3] {
            // Dropped at once: the timer stays armed.
            let mut deadline = world.sleep(second * seconds);
            assert!(is_pending(&mut deadline).await);
        }
        assert_eq!(world.timers.0.lock().len(), 1);

        for (seconds, at) in [(10, 10), (2, 12), (7, 19)] {
            world.sleep(second * seconds).await;
            assert_eq!(begun.elapsed().as_secs(), at);
            let mut longer = world.sleep(second * 4);
            assert!(is_pending(&mut longer).await);
        }
    }

    #[tokio::test]
    async fn all_tasks_end_with_the_world() {
        let world = TokioWorld::new();
        let _forever = world.spawn("forever", Box::pin(std::future::pending()));
        assert_eq!(world.running(), ["forever"]);
        assert!(world.end(Duration::from_secs(5)).await.is_empty());
        assert!(world.running().is_empty());
    }

    #[tokio::test]
    async fn an_aborted_task_is_no_longer_counted() {
        let world = TokioWorld::new();
        let task = world.spawn("stopped", Box::pin(std::future::pending()));
        task.abort();
        assert!(world.end(Duration::from_secs(5)).await.is_empty());
    }
}
