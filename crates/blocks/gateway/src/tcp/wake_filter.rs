//! [`only_when_woken`]: for a future that seldom has work, in a task that often has.
//!
//! A `FuturesUnordered` of one future has that effect too. But it queues the task again after each poll of the future, which wakes
//! another thread.

use futures_util::task::AtomicWaker;
use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

struct Signal {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// Polls `future` at first, and then only after something has woken it, however often its task is polled.
pub(super) async fn only_when_woken<F: Future>(mut future: Pin<&mut F>) -> F::Output {
    let signal = Arc::new(Signal { is_woken: AtomicBool::new(true), task: AtomicWaker::new() });
    let waker = Waker::from(Arc::clone(&signal));
    poll_fn(|context| {
        // Before the flag is read, so that no wake-up is missed.
        signal.task.register(context.waker());
        if !signal.is_woken.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

#[tokio::test]
async fn the_future_is_polled_for_its_own_wake_ups_only() {
    let (sender, mut receiver) = tokio::sync::oneshot::channel();
    let mut polls = 0;
    let counting = std::pin::pin!(poll_fn(|context| {
        polls += 1;
        Pin::new(&mut receiver).poll(context).map(|_| polls)
    }));
    let busy = async {
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        sender.send(()).unwrap();
    };
    let (polls, ()) = tokio::join!(only_when_woken(counting), busy);
    assert_eq!(polls, 2);
}
