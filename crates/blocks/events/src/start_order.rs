//! Starts concurrent deliveries in the order in which they were dispatched.
//!
//! Each delivery is a task, and tasks run in any order. Here each waits until the one before it has done all that it can
//! do without waiting, such as queueing its message. None waits for another's verdict.

use futures_util::poll;
use std::{
    pin::pin,
    sync::{Mutex, PoisonError},
    task::Poll,
};
use tokio::sync::oneshot;

/// The start order of one consumer's deliveries. It holds the signal that the last one has started.
#[derive(Debug, Default)]
pub struct StartOrder(Mutex<Option<oneshot::Receiver<()>>>);

/// The place of one delivery. Dropping it lets the next one start.
pub(crate) struct Turn {
    previous: Option<oneshot::Receiver<()>>,
    started: oneshot::Sender<()>,
}

impl StartOrder {
    /// The place after all that were taken so far.
    pub(crate) fn next(&self) -> Turn {
        let (started, signal) = oneshot::channel();
        let previous = self.0.lock().unwrap_or_else(PoisonError::into_inner).replace(signal);
        Turn { previous, started }
    }
}

/// Runs `work`, beginning at its `turn` if it has one.
pub(crate) async fn in_turn<T>(turn: Option<Turn>, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if let Some(Turn { previous, started }) = turn {
        if let Some(previous) = previous {
            // The signal is that the sender is dropped.
            let _ = previous.await;
        }
        if let Poll::Ready(output) = poll!(&mut work) {
            return output;
        }
        drop(started);
    }
    work.await
}

#[cfg(test)]
mod tests {
    use super::{StartOrder, in_turn};
    use futures_util::FutureExt;
    use std::{cell::RefCell, future::pending};

    #[test]
    fn deliveries_start_in_turn_although_none_ends() {
        let (order, started) = (StartOrder::default(), &RefCell::new(Vec::new()));
        let work = |number| async move {
            started.borrow_mut().push(number);
            pending::<()>().await;
        };
        let mut tasks: Vec<_> =
            (0..4).map(|number| Box::pin(in_turn(Some(order.next()), work(number)))).collect();
        // One that is cancelled before it starts holds nobody up.
        drop(tasks.remove(0));
        for _ in 0..tasks.len() {
            tasks.iter_mut().rev().for_each(|task| assert!(task.now_or_never().is_none()));
        }
        assert_eq!(*started.borrow(), [1, 2, 3]);
    }
}
