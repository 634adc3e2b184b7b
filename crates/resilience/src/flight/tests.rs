//! Tests of single flight in simulated time: sharing, cancellation, wake-ups, limits and panics.

use super::{Lost, SingleFlight, SingleFlightSettings, TooManyWaiters};
use outrigger_kernel::{Deadline, Mono, World, within};
use outrigger_sim::SimWorld;
use std::{
    future::Future,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

type Table = SingleFlight<u32, u32>;

fn flights() -> Table {
    SingleFlight::new(SingleFlightSettings::default())
}

/// A load that takes `ms` and counts how often it began and ended.
fn load(
    world: &Arc<SimWorld>,
    ms: u64,
    counts: &Arc<[AtomicU32; 2]>,
) -> impl FnOnce() -> outrigger_kernel::BoxFuture<'static, u32> + use<> {
    let world = Arc::clone(world);
    let counts = Arc::clone(counts);
    move || {
        let number = counts[0].fetch_add(1, SeqCst) + 1;
        Box::pin(async move {
            world.sleep(Duration::from_millis(ms)).await;
            counts[1].fetch_add(1, SeqCst);
            number
        })
    }
}

fn counts() -> Arc<[AtomicU32; 2]> {
    Arc::default()
}

fn read(counts: &[AtomicU32; 2]) -> (u32, u32) {
    (counts[0].load(SeqCst), counts[1].load(SeqCst))
}

/// A waker that counts.
#[derive(Default)]
struct CountingWaker(AtomicU32);

impl Wake for CountingWaker {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

fn poll<F: Future + Unpin>(future: &mut F, counter: &Arc<CountingWaker>) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(&Waker::from(Arc::clone(counter))))
}

#[tokio::test(start_paused = true)]
async fn many_callers_share_one_load() {
    let world = SimWorld::new(1);
    let flights = flights();
    let counts = counts();
    let joins = (0..1_000).map(|_| {
        let joined = flights.join(7, world.mono(), load(&world, 1_000, &counts)).unwrap();
        tokio_spawn(&*world, joined)
    });
    for answer in joins.collect::<Vec<_>>() {
        assert_eq!(answer.await.unwrap(), Ok(1));
    }
    assert_eq!(read(&counts), (1, 1));
    assert!(flights.is_empty());
    let next = flights.join(7, world.mono(), load(&world, 1, &counts)).unwrap();
    assert_eq!(next.await, Ok(2), "an answer is not kept");
}

/// Runs a future as its own task and returns a receiver of its output.
fn tokio_spawn<F>(world: &dyn World, future: F) -> tokio::sync::oneshot::Receiver<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let (answer, receiver) = tokio::sync::oneshot::channel();
    let task = async move { drop(answer.send(future.await)) };
    drop(world.spawn("test", Box::pin(task)));
    receiver
}

#[tokio::test(start_paused = true)]
async fn the_first_caller_may_leave() {
    let world = SimWorld::new(1);
    let flights = flights();
    let counts = counts();
    let start = world.mono();
    let join = || flights.join(7, world.mono(), load(&world, 1_000, &counts)).unwrap();
    let timed = within(&*world, Deadline(start.plus(Duration::from_millis(20))), join());
    let mut timed = pin!(timed);
    assert!(futures_poll(timed.as_mut()).is_pending());

    let rest: Vec<_> = (0..999).map(|_| tokio_spawn(&*world, join())).collect();
    assert!(timed.await.is_err());
    for answer in rest {
        assert_eq!(answer.await.unwrap(), Ok(1));
    }
    assert_eq!(read(&counts), (1, 1));
    assert_eq!(world.mono().since(start).as_millis(), 1_000, "the load was not begun anew");
}

fn futures_poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

#[tokio::test(start_paused = true)]
async fn every_later_driver_may_leave_too() {
    let world = SimWorld::new(1);
    let flights = flights();
    let counts = counts();
    let join = || flights.join(7, world.mono(), load(&world, 1_000, &counts)).unwrap();
    let waiters = (0..100_u64).map(|n| {
        let deadline = Deadline(world.mono().plus(Duration::from_millis(5 * n + 1)));
        let own = Arc::clone(&world);
        let joined = join();
        tokio_spawn(&*world, async move { within(&*own, deadline, joined).await })
    });
    let waiters: Vec<_> = waiters.collect();
    assert_eq!(join().await, Ok(1));

    for waiter in waiters {
        assert!(waiter.await.unwrap().is_err());
    }
    assert_eq!(read(&counts), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn the_load_is_dropped_when_the_last_waiter_leaves() {
    let world = SimWorld::new(1);
    let flights = flights();
    let counts = counts();
    let join = || flights.join(7, world.mono(), load(&world, 50, &counts)).unwrap();
    let mut one = join();
    let two = join();
    assert!(poll(&mut one, &Arc::default()).is_pending());
    drop(one);
    drop(two);
    assert!(flights.is_empty());
    world.sleep(Duration::from_millis(100)).await;
    assert_eq!(read(&counts), (1, 0));

    // `keep_running` drives the load to its end.
    let joined = join();
    drop(world.spawn("keeper", Box::pin(joined.keep_running())));
    drop(joined);
    world.sleep(Duration::from_millis(100)).await;
    assert_eq!(read(&counts), (2, 1));
    assert!(flights.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_hung_load_is_forgotten() {
    let world = SimWorld::new(1);
    let settings = SingleFlightSettings {
        forget_after: Duration::from_millis(500),
        ..SingleFlightSettings::default()
    };
    let flights: Table = SingleFlight::new(settings);
    let counts = counts();
    let hung = flights.join(7, world.mono(), std::future::pending).unwrap();
    let hung = tokio_spawn(&*world, hung);
    world.sleep(Duration::from_millis(499)).await;
    assert!(!flights.join(7, world.mono(), load(&world, 1, &counts)).unwrap().is_first());

    world.sleep(Duration::from_millis(1)).await;
    let fresh = flights.join(7, world.mono(), load(&world, 1, &counts)).unwrap();
    assert_eq!(fresh.await, Ok(1));
    drop(hung);
    flights.forget(&7);
}

#[test]
fn waiters_beyond_the_limit_are_rejected() {
    let settings = SingleFlightSettings { waiters_max: 2, ..SingleFlightSettings::default() };
    let flights: Table = SingleFlight::new(settings);
    let join = || flights.join(7, Mono(0), std::future::pending);
    let held = [join().unwrap(), join().unwrap()];
    assert_eq!(join().unwrap_err(), TooManyWaiters);
    drop(held);
    assert!(join().unwrap().is_first());
}

#[test]
fn progress_wakes_the_driver_and_completion_wakes_each_waiter_once() {
    let flights = flights();
    let progress: Arc<parking_lot::Mutex<(u32, Option<Waker>)>> = Arc::default();
    let inner = Arc::clone(&progress);
    let load = move || {
        std::future::poll_fn(move |context| {
            let mut progress = inner.lock();
            progress.1 = Some(context.waker().clone());
            if progress.0 >= 10 { Poll::Ready(7) } else { Poll::Pending }
        })
    };
    let mut waiters = vec![flights.join(7, Mono(0), load).unwrap()];
    waiters.extend((0..99).map(|_| flights.join(7, Mono(0), std::future::pending).unwrap()));

    let counters: Vec<Arc<CountingWaker>> = (0..100).map(|_| Arc::default()).collect();
    let mut poll_all = || {
        let polls =
            waiters.iter_mut().zip(&counters).map(|(waiter, counter)| poll(waiter, counter));
        polls.filter(|polled| polled.is_ready()).count()
    };
    assert_eq!(poll_all(), 0);

    for step in 1..=10 {
        let waker = {
            let mut progress = progress.lock();
            progress.0 = step;
            progress.1.take().unwrap()
        };
        waker.wake();
        if step < 10 {
            assert_eq!(poll_all(), 0);
        }
    }

    let wakes = || counters.iter().map(|counter| counter.0.load(SeqCst)).collect::<Vec<_>>();
    assert_eq!((wakes()[0], wakes()[1..].iter().sum::<u32>()), (10, 0), "followers sleep");
    assert_eq!(poll_all(), 100);
    assert!(wakes()[1..].iter().all(|times| *times == 1));
}

#[test]
fn a_panic_ends_the_flight_for_all() {
    let flights = flights();
    let mut first = flights.join(7, Mono(0), || async { panic!("as planned") }).unwrap();
    let mut second = flights.join(7, Mono(0), || async { 1 }).unwrap();
    let counter = Arc::default();
    let unwound = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let _polled = poll(&mut first, &counter);
    }));
    assert!(unwound.is_err());
    assert_eq!(poll(&mut second, &counter), Poll::Ready(Err(Lost)));
    assert!(flights.is_empty());
    let mut next = flights.join(7, Mono(0), || async { 3 }).unwrap();
    assert_eq!(poll(&mut next, &counter), Poll::Ready(Ok(3)));
}

#[test]
fn an_unpolled_first_caller_does_not_block_others() {
    let flights = flights();
    let mut idle = flights.join(7, Mono(0), || async { 1 }).unwrap();
    let mut eager = flights.join(7, Mono(0), std::future::pending).unwrap();
    let counter = Arc::default();
    assert_eq!(poll(&mut eager, &counter), Poll::Ready(Ok(1)));
    assert!(flights.is_empty());
    assert_eq!(poll(&mut idle, &counter), Poll::Ready(Ok(1)));
    assert_eq!(poll(&mut idle, &counter), Poll::Ready(Err(Lost)), "told once");
}

#[test]
fn a_forgotten_flight_goes_on_beside_its_successor() {
    let flights = flights();
    let mut old = flights.join(7, Mono(0), || async { 1 }).unwrap();
    flights.forget(&7);
    let mut new = flights.join(7, Mono(0), || async { 2 }).unwrap();
    assert!(new.is_first());
    let counter = Arc::default();
    assert_eq!(poll(&mut old, &counter), Poll::Ready(Ok(1)));
    assert!(!flights.join(7, Mono(0), || async { 3 }).unwrap().is_first(), "the new one stays");
    assert_eq!(poll(&mut new, &counter), Poll::Ready(Ok(2)));
    assert!(flights.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_flight_begun_at_an_unknown_time_is_as_old_as_its_first_wait() {
    let flights = flights();
    let world = SimWorld::new(1);
    flights.set_clock(world.clone());
    let join_at = || flights.join_at(7, None, std::future::pending::<u32>).unwrap();
    let wait = |seconds| world.sleep(Duration::from_secs(seconds));
    let mut hung = join_at();
    wait(10).await;
    assert_eq!(poll(&mut hung, &Arc::default()), Poll::Pending);

    wait(29).await;
    assert!(!join_at().is_first());
    wait(1).await;
    let next = join_at();
    assert!(next.is_first(), "30 s after it was known to take time");
    wait(60).await;
    assert!(!join_at().is_first(), "the age of this one is unknown");
    wait(30).await;
    assert!(join_at().is_first());
}

/// A load that waits for a flight of the same table, and ends or is dropped while it does.
#[test]
fn flights_may_be_nested() {
    let flights = flights();
    for outer in 0..200 {
        let within = flights.clone();
        let load = move || async move {
            let inner = move || async move {
                match outer % 2 {
                    0 => 5,
                    _ => std::future::pending().await,
                }
            };
            within.join(outer + 1_000, Mono(0), inner).unwrap().await.unwrap() + 1
        };

        let mut joined = flights.join(outer, Mono(0), load).unwrap();
        let polled = poll(&mut joined, &Arc::default());
        assert_eq!(polled, if outer % 2 == 0 { Poll::Ready(Ok(6)) } else { Poll::Pending });
    }
    assert!(flights.is_empty());
}
