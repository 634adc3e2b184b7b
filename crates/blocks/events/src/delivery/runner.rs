//! Runs deliveries: each calls its consumer within a time limit, and ends with exactly one [`Outcome`].

use super::{
    command::{Command, CommandSender},
    numbered::Numbered,
    outcome::Outcome,
    subscriber::Subscriber,
};
use crate::consumer::{Consumer, Delivery};
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, abortable},
    stream::FuturesUnordered,
};
use outrigger_kernel::{BoxFuture, Deadline, Mono, TaskHandle, World, within};
use std::{
    any::Any,
    future::poll_fn,
    panic::AssertUnwindSafe,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::task::{coop, yield_now};

/// The deadline of a delivery without a timeout.
const NEVER: Deadline = Deadline(Mono(u64::MAX));

/// The length of a *turn*: the dispatcher sends so many ordered deliveries before it prepares more, so that the app can work meanwhile.
/// When a whole window goes out at once, the runtime and the app each wait while the other works.
const ORDERED_PER_TURN: usize = 16;

/// A delivery that is in flight for the machine, and has yet to be run.
pub(crate) struct Started {
    pub(crate) number: u64,
    pub(crate) subscriber: Arc<Subscriber>,
    /// That of the subscriber, unless the source puts a step before it.
    pub(crate) consumer: Arc<dyn Consumer>,
    pub(crate) batch: Vec<Delivery>,
    pub(crate) deadline: Deadline,
}

/// The running deliveries of one source. Dropping it cancels them.
///
/// A delivery is a task of its own, so that it can use another core. But deliveries that go down one connection must start in
/// order, and would only take turns. Those run within the task of the source, at a fraction of the cost.
pub(crate) struct Runner {
    world: Arc<dyn World>,
    /// For tasks to report their end.
    commands: CommandSender,
    /// By the number of the delivery.
    handles: Numbered<Handle>,
    /// These are first polled in the order in which they were added.
    ordered: FuturesUnordered<BoxFuture<'static, (u64, Outcome)>>,
    /// How many were added since they were last polled.
    unpolled: usize,
    /// Ordered deliveries that [`Runner::cancel`] found ended, and that have yet to be reported.
    ended: Vec<(u64, Outcome)>,
}

enum Handle {
    Task(TaskHandle),
    Ordered(AbortHandle),
    Cancelled,
}

impl Runner {
    pub(crate) fn new(world: Arc<dyn World>, commands: CommandSender) -> Self {
        Self {
            world,
            commands,
            handles: Numbered::new(),
            ordered: FuturesUnordered::new(),
            unpolled: 0,
            ended: Vec::new(),
        }
    }

    /// Runs a delivery. Its end comes as [`Command::Ended`], or from [`Runner::ordered_outcomes`].
    pub(crate) fn run(
        &mut self,
        Started { number, subscriber, consumer, batch, deadline }: Started,
    ) {
        let is_ordered = consumer.start_order().is_some();
        let world = Arc::clone(&self.world);
        let timeout = subscriber.delivery_timeout;
        let outcome =
            async move { outcome_of(&*world, &*consumer, timeout, deadline, batch).await };
        if is_ordered {
            let (outcome, handle) = abortable(outcome);
            self.ordered.push(Box::pin(
                outcome.map(move |ended| (number, ended.unwrap_or(Outcome::Cancelled))),
            ));
            self.handles.insert(number, Handle::Ordered(handle));
            self.unpolled += 1;
        } else {
            self.spawn(number, outcome);
        }
    }

    /// Has a task wait for the `outcome` of the delivery `number`.
    pub(crate) fn spawn(
        &mut self,
        number: u64,
        outcome: impl Future<Output = Outcome> + Send + 'static,
    ) {
        let task = spawn_delivery(&*self.world, self.commands.clone(), number, outcome);
        self.handles.insert(number, Handle::Task(task));
    }

    /// Runs the ordered deliveries until some have ended, and returns those with their numbers.
    pub(crate) async fn ordered_outcomes(&mut self) -> Vec<(u64, Outcome)> {
        let ended = poll_fn(|context| {
            let ended = self.poll_ordered(context);
            if ended.is_empty() { Poll::Pending } else { Poll::Ready(ended) }
        });
        // The task yields to others here. A delivery that had to yield would lose its place in the order.
        coop::consume_budget().await;
        coop::unconstrained(ended).await
    }

    /// Whether the source should call [`Runner::end_turn`] before it runs more deliveries.
    pub(crate) fn is_turn_over(&self) -> bool {
        self.unpolled >= ORDERED_PER_TURN
    }

    /// Begins the new ordered deliveries, and yields to the task that sends them. Returns those that have ended.
    pub(crate) async fn end_turn(&mut self) -> Vec<(u64, Outcome)> {
        let ended = coop::unconstrained(poll_fn(|context| Poll::Ready(self.poll_ordered(context))));
        let ended = ended.await;
        yield_now().await;
        ended
    }

    fn poll_ordered(&mut self, context: &mut Context<'_>) -> Vec<(u64, Outcome)> {
        self.unpolled = 0;
        let mut ended = std::mem::take(&mut self.ended);
        while let Poll::Ready(Some(delivery)) = self.ordered.poll_next_unpin(context) {
            ended.push(delivery);
        }
        ended
    }

    /// Cancels deliveries. Each still reports its end: an ordered one with its verdicts, if those have come.
    pub(crate) fn cancel(&mut self, numbers: Vec<u64>) {
        self.ended.extend(take_ended(&mut self.ordered));
        self.abort(numbers);
    }

    fn abort(&mut self, numbers: Vec<u64>) {
        for number in numbers {
            match self.handles.insert(number, Handle::Cancelled) {
                Some(Handle::Task(task)) => task.abort(),
                Some(Handle::Ordered(handle)) => handle.abort(),
                Some(Handle::Cancelled) | None => {}
            }
        }
    }

    /// Whether a cancelled delivery has yet to report its end.
    pub(crate) fn is_cancelling(&self) -> bool {
        self.handles.iter().any(|(_, handle)| matches!(handle, Handle::Cancelled))
    }

    /// Forgets a delivery that has reported its end.
    pub(crate) fn forget(&mut self, number: u64) {
        self.handles.remove(number);
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.abort(self.handles.iter().map(|(number, _)| number).collect());
    }
}

/// Takes the `deliveries` that can end without waiting, so that cancelling the others loses no verdict. An app may end its stream
/// right after its last ones.
pub(crate) fn take_ended<F: Future>(deliveries: &mut FuturesUnordered<F>) -> Vec<F::Output> {
    // Beyond the task's budget, Tokio would make them wait.
    std::iter::from_fn(|| coop::unconstrained(deliveries.next()).now_or_never().flatten()).collect()
}

/// Spawns the task of delivery number `delivery`. It sends exactly one [`Command::Ended`], even if it is aborted before
/// it runs.
fn spawn_delivery(
    world: &dyn World,
    commands: CommandSender,
    delivery: u64,
    outcome: impl Future<Output = Outcome> + Send + 'static,
) -> TaskHandle {
    let mut end = EndGuard { commands, delivery, outcome: Outcome::Cancelled };
    world.spawn("events delivery", Box::pin(outcome.map(move |outcome| end.set(outcome))))
}

/// Runs one delivery.
pub(crate) async fn outcome_of(
    world: &dyn World,
    consumer: &dyn Consumer,
    timeout: Duration,
    deadline: Deadline,
    batch: Vec<Delivery>,
) -> Outcome {
    // Inside the block, so that a consumer that panics before it returns a future is caught as well.
    let work = AssertUnwindSafe(async { consumer.deliver(batch).await }).catch_unwind();
    // Most deliveries have no timeout, and need not pay for a timer.
    let ended =
        if deadline == NEVER { Ok(work.await) } else { within(world, deadline, work).await };
    match ended {
        Ok(Ok(verdicts)) => Outcome::Verdicts(verdicts),
        Ok(Err(panic)) => {
            Outcome::Failed(format!("the consumer panicked: {}", panic_message(&*panic)))
        }
        Err(_) => Outcome::Failed(format!("no verdict within {timeout:?}")),
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref().copied()).unwrap_or("(no panic message)")
}

/// Reports the end of a delivery when dropped, so that every exit of the task does.
struct EndGuard {
    commands: CommandSender,
    delivery: u64,
    outcome: Outcome,
}

impl EndGuard {
    fn set(&mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        let outcome = std::mem::replace(&mut self.outcome, Outcome::Cancelled);
        // If the dispatcher has ended, its messages are redelivered anyway.
        drop(self.commands.send(Command::Ended { delivery: self.delivery, outcome }));
    }
}

#[cfg(test)]
mod tests {
    use super::{NEVER, Outcome, Runner, Started, Subscriber};
    use crate::{
        consumer::{Consumer, Delivery, StartOrder, Verdict},
        delivery::commands,
        subscription::SubscribeOptions,
    };
    use outrigger_kernel::BoxFuture;
    use outrigger_sim::SimWorld;
    use std::{sync::Arc, time::Duration};
    use tokio::sync::Semaphore;

    /// Acknowledges one delivery for each permit.
    struct Gated(Semaphore);

    impl Consumer for Gated {
        fn deliver(&self, _: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
            Box::pin(async {
                self.0.acquire().await.unwrap().forget();
                vec![Verdict::Ack]
            })
        }

        fn start_order(&self) -> Option<&StartOrder> {
            Some(&StartOrder(()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cancelling_keeps_the_verdicts_that_have_come() {
        // More than the budget of a task.
        const ACKNOWLEDGED: usize = 300;
        let numbers = 0..=ACKNOWLEDGED as u64;
        let consumer = Arc::new(Gated(Semaphore::new(0)));
        let options = SubscribeOptions::new("t", "g");
        let subscriber = Subscriber::new("b", options, consumer.clone(), None, Duration::MAX);
        let (commands, _inbox) = commands();
        let mut runner = Runner::new(SimWorld::new(1), commands);
        for number in numbers.clone() {
            runner.run(Started {
                number,
                subscriber: Arc::clone(&subscriber),
                consumer: consumer.clone(),
                batch: Vec::new(),
                deadline: NEVER,
            });
        }
        assert!(runner.end_turn().await.is_empty());

        consumer.0.add_permits(ACKNOWLEDGED);
        runner.cancel(numbers.collect());
        let outcomes = runner.ordered_outcomes().await;
        let (last, others) = outcomes.split_last().unwrap();
        assert_eq!(others.len(), ACKNOWLEDGED);
        assert!(others.iter().all(|(_, outcome)| matches!(outcome, Outcome::Verdicts(_))));
        assert!(matches!(last, (_, Outcome::Cancelled)));
    }
}
