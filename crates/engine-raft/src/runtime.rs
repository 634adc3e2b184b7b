//! openraft's clocks, randomness and tasks, taken from a [`World`], so that the binary and the simulator run the same code.
//!
//! openraft asks for them without an argument. So every future that calls it is wrapped by [`in_world`], which sets a
//! thread-local world for as long as that future is polled.

use futures_util::FutureExt;
use futures_util::future::{Either, Map, Select, select};
use openraft::AsyncRuntime;
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot, TokioWatch};
use outrigger_kernel::{BoxFuture, Elapsed, World};
use rand::{SeedableRng, rngs::SmallRng};
use std::{
    cell::RefCell,
    future::poll_fn,
    ops::{Add, AddAssign, Sub, SubAssign},
    pin::Pin,
    sync::Arc,
    time::Duration,
};
use tokio::sync::oneshot;

thread_local! {
    static WORLD: RefCell<Option<Arc<dyn World>>> = const { RefCell::new(None) };
}

/// Wraps `work` so that openraft uses `world` while it is polled.
pub(crate) fn in_world<F: Future>(
    world: Arc<dyn World>,
    work: F,
) -> impl Future<Output = F::Output> {
    let mut world = Some(world);
    let mut work = Box::pin(work);
    poll_fn(move |context| {
        let outer = WORLD.replace(world.take());
        let polled = work.as_mut().poll(context);
        world = WORLD.replace(outer);
        polled
    })
}

fn world() -> Arc<dyn World> {
    WORLD.with_borrow(Clone::clone).expect("openraft is called through `in_world` only")
}

/// An instant of the world's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(Duration);

impl openraft::Instant for Instant {
    fn now() -> Self {
        // Offset by a day, since openraft subtracts durations from the current instant.
        Self(Duration::from_nanos(world().mono().0) + Duration::from_hours(24))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;
    fn add(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;
    fn sub(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(time))
    }
}

impl Sub for Instant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, time: Duration) {
        *self = *self + time;
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, time: Duration) {
        *self = *self - time;
    }
}

#[derive(Debug)]
pub(crate) struct WorldRuntime;

type Race<F> = Select<Pin<Box<F>>, BoxFuture<'static, ()>>;

impl AsyncRuntime for WorldRuntime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: Send + 'static> = oneshot::Receiver<T>;
    type Sleep = BoxFuture<'static, ()>;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, F: Future<Output = R> + Send> =
        Map<Race<F>, fn(<Race<F> as Future>::Output) -> Result<R, Elapsed>>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: Send + 'static> = TokioMutex<T>;

    fn spawn<F>(work: F) -> Self::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let (done, handle) = oneshot::channel();
        let task = in_world(world(), work).map(|output| drop(done.send(output)));
        drop(world().spawn("raft", Box::pin(task)));
        handle
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        world().sleep(duration)
    }

    fn sleep_until(deadline: Instant) -> Self::Sleep {
        Self::sleep(deadline - <Instant as openraft::Instant>::now())
    }

    fn timeout<R, F: Future<Output = R> + Send>(time: Duration, work: F) -> Self::Timeout<R, F> {
        select(Box::pin(work), Self::sleep(time)).map(|first| match first {
            Either::Left((output, _)) => Ok(output),
            Either::Right(_) => Err(Elapsed),
        })
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Instant,
        work: F,
    ) -> Self::Timeout<R, F> {
        Self::timeout(deadline - <Instant as openraft::Instant>::now(), work)
    }

    fn is_panic(_: &Self::JoinError) -> bool {
        true
    }

    fn thread_rng() -> SmallRng {
        SmallRng::seed_from_u64(world().random())
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, work: F) -> T {
        tokio::runtime::Handle::current().block_on(work)
    }
}
