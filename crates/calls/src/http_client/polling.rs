//! Poll scheduling for connections: a deferred waker that saves needless wake-ups, and a lazy timer for idle timeouts.

use futures_util::task::AtomicWaker;
use outrigger_kernel::{BoxFuture, Mono, World};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
};

/// The task is not being polled: a wake-up is forwarded to it.
const ASLEEP: u8 = 0;
/// The task is being polled.
const POLLED: u8 = 1;
/// The task is being polled and was woken meanwhile.
const WOKEN: u8 = 2;

/// How often to poll again before other tasks run.
const ROUNDS_MAX: u8 = 8;

/// Keeps wake-ups within a task from going through the scheduler.
///
/// The parts of an HTTP connection (the protocol's state machine, the bodies read from it) wake one another as if they
/// were separate tasks. Here one task polls them all: a wake-up during a poll is recorded and handled by polling again
/// at once. Forwarding it would queue the task again and wake another worker thread, which costs more than all the rest
/// of a proxied request.
#[derive(Debug)]
pub struct DeferredWaker {
    shared: Arc<Shared>,
    waker: Waker,
}

#[derive(Debug, Default)]
struct Shared {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Default for DeferredWaker {
    fn default() -> Self {
        let shared = Arc::<Shared>::default();
        Self { waker: Waker::from(Arc::clone(&shared)), shared }
    }
}

impl DeferredWaker {
    /// Polls `parts` for the task of `cx` until they are ready or stop waking one another.
    pub fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        mut parts: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.shared.task.register(cx.waker());
        for _ in 0..ROUNDS_MAX {
            self.shared.state.store(POLLED, Ordering::Release);
            let polled = parts(&mut Context::from_waker(&self.waker));
            let woken = self.shared.state.swap(ASLEEP, Ordering::AcqRel) == WOKEN;
            if polled.is_ready() {
                self.detach();
                return polled;
            }
            if !woken {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Discards wake-ups until the next poll.
    pub fn detach(&self) {
        drop(self.shared.task.take());
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let noted = self.state.compare_exchange(POLLED, WOKEN, Ordering::AcqRel, Ordering::Acquire);
        if noted == Err(ASLEEP) {
            self.task.wake();
        }
    }
}

/// A timer for a deadline that keeps moving forward, like that of an idle timeout. It is reset only when it fires too
/// early, so a busy connection costs one timer per timeout and not one per byte.
#[derive(Default)]
pub struct LazyTimer(Option<BoxFuture<'static, ()>>);

impl LazyTimer {
    /// Ready at `due`, which must not be earlier than at the last poll.
    pub fn poll(&mut self, due: Mono, world: &dyn World, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let left = due.since(world.mono());
            if left.is_zero() {
                return Poll::Ready(());
            }
            ready!(self.0.get_or_insert_with(|| world.sleep(left)).as_mut().poll(cx));
            self.0 = None;
        }
    }

    /// Whether the timer has been started and has not fired yet.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.0.is_some()
    }
}

impl fmt::Debug for LazyTimer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LazyTimer")
    }
}

#[cfg(test)]
mod tests {
    use super::{DeferredWaker, LazyTimer, ROUNDS_MAX};
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::{
        future::poll_fn,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
        task::{Context, Poll, Wake, Waker},
        time::Duration,
    };

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Polls parts that wake one another with `wake` in the first `busy` rounds. Returns how often they were polled,
    /// and how often the task was woken.
    fn polled(busy: usize, wake: impl Fn(&Waker)) -> (usize, usize) {
        let count = Arc::<Count>::default();
        let mut polls = 0;
        let waker = Waker::from(Arc::clone(&count));
        let parts = |inner: &mut Context<'_>| {
            polls += 1;
            if polls <= busy {
                wake(inner.waker());
            }
            Poll::<()>::Pending
        };

        let polled = DeferredWaker::default().poll(&mut Context::from_waker(&waker), parts);
        assert_eq!(polled, Poll::Pending);
        (polls, count.0.load(Ordering::SeqCst))
    }

    #[test]
    fn wake_ups_within_a_poll_cause_an_immediate_poll() {
        let elsewhere = |waker: &Waker| {
            std::thread::scope(|scope| scope.spawn(|| waker.wake_by_ref()).join().unwrap());
        };
        assert_eq!(polled(0, Waker::wake_by_ref), (1, 0));
        assert_eq!(polled(2, Waker::wake_by_ref), (3, 0));
        assert_eq!(polled(2, elsewhere), (3, 0), "of another thread as well");
        let most = usize::from(ROUNDS_MAX);
        assert_eq!(polled(usize::MAX, Waker::wake_by_ref), (most, 1), "others run in between");
    }

    #[test]
    fn wake_ups_between_polls_reach_the_task_once() {
        let count = Arc::<Count>::default();
        let woken = || count.0.load(Ordering::SeqCst);
        let waker = Waker::from(Arc::clone(&count));
        let cx = &mut Context::from_waker(&waker);
        let deferred = DeferredWaker::default();
        let mut kept = None;
        let keep = |inner: &mut Context<'_>| {
            kept = Some(inner.waker().clone());
            Poll::<()>::Pending
        };
        assert_eq!(deferred.poll(cx, keep), Poll::Pending);

        let kept = kept.unwrap();
        kept.wake_by_ref();
        kept.wake_by_ref();
        assert_eq!(woken(), 1);
        assert_eq!(deferred.poll(cx, |_| Poll::Ready(7)), Poll::Ready(7));
        kept.wake();
        assert_eq!(woken(), 1, "what is done is not waited for");
    }

    #[tokio::test(start_paused = true)]
    async fn the_timer_follows_a_moved_deadline() {
        let world = SimWorld::new(1);
        let second = Duration::from_secs(1);
        let began = world.mono();
        let mut timer = LazyTimer::default();
        let first = poll_fn(|cx| {
            let _early = timer.poll(began.plus(second), &*world, cx);
            Poll::Ready(())
        });
        first.await;
        poll_fn(|cx| timer.poll(began.plus(second * 3), &*world, cx)).await;
        assert_eq!(world.mono().since(began).as_secs(), 3);
    }
}
