//! [`Workflows`], the workflow engine of one app in one process, and the state that its tasks share.

use crate::{
    limits::Limits,
    ownership,
    runner::{Runner, Signal},
    tables::{Instance, Keys, Message, slot_of},
    workers::{WorkStream, Workers},
};
use outrigger_coordination::Locks;
use outrigger_kernel::{TaskHandle, World};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_proto::workflows::{self as pb, HistoryEvent, OrchestrationStatus};
use prost::Message as _;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use uuid::Builder;

/// The workflows of one app. Cheap to clone.
#[derive(Clone)]
pub struct Workflows(pub(crate) Arc<Hub>);

pub(crate) struct Hub {
    pub(crate) space: Space,
    pub(crate) app: String,
    pub(crate) workers: Arc<Workers>,
    /// The slots that this process owns, each with the task that watches it.
    pub(crate) owned: Mutex<BTreeMap<u32, TaskHandle>>,
    /// The mailbox of each active runner, by instance id.
    running: Mutex<BTreeMap<String, mpsc::UnboundedSender<Box<Signal>>>>,
    /// Whether this process is a member of the group that shares the app's slots.
    pub(crate) member: Mutex<bool>,
    /// Notified when a worker connects or disconnects.
    pub(crate) workers_changed: Notify,
    /// Set when a worker connects while there was none, so that the owned slots are scanned again.
    pub(crate) are_workers_back: AtomicBool,
    /// Whether this process has received its slot assignment; also `true` while it is not a member.
    pub(crate) is_assigned: watch::Sender<bool>,
    pub(crate) stop: CancellationToken,
    retention: Mutex<Retention>,
    limits: Mutex<Arc<Limits>>,
    /// Provides the group that assigns slots to processes, and the permits for global concurrency limits.
    pub(crate) locks: Locks,
    session: Mutex<Option<String>>,
    pub(crate) observer: OnceLock<Box<dyn Observer>>,
}

/// Receives the outcomes of workflows and activities, for metrics and traces.
pub trait Observer: Send + Sync + 'static {
    /// An instance has ended.
    fn ended(&self, id: &str, instance: &Instance);

    /// An activity has ended. `took` includes the wait for a permit and a worker.
    fn activity_ended(&self, request: &pb::ActivityRequest, succeeded: bool, took: Duration);
}

/// How long instances are kept after they end; `None` means forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// For completed instances.
    pub completed: Option<Duration>,
    /// For failed instances.
    pub failed: Option<Duration>,
    /// For terminated or canceled instances.
    pub terminated: Option<Duration>,
}

impl Workflows {
    /// The workflows of `app` in `space`. Processes that use the same space and name share them.
    #[must_use]
    pub fn new(space: Space, app: &str) -> Self {
        let hub = Arc::new(Hub {
            workers: Arc::new(Workers::new(Arc::clone(space.world()))),
            app: app.to_owned(),
            owned: Mutex::default(),
            running: Mutex::default(),
            member: Mutex::default(),
            workers_changed: Notify::new(),
            are_workers_back: AtomicBool::new(false),
            is_assigned: watch::Sender::new(true),
            stop: CancellationToken::new(),
            retention: Mutex::default(),
            limits: Mutex::default(),
            locks: Locks::new(space.clone(), ownership::STORE),
            session: Mutex::default(),
            observer: OnceLock::new(),
            space,
        });
        Self(hub)
    }

    /// Sets the observer. Only the first call has an effect.
    pub fn observe(&self, observer: Box<dyn Observer>) {
        drop(self.0.observer.set(observer));
    }

    /// The workflows of `app` in the same store; `None` or an empty name means this app.
    #[must_use]
    pub fn for_app(&self, app: Option<&str>) -> Self {
        match app.filter(|app| !app.is_empty() && *app != self.0.app) {
            Some(app) => Self::new(self.0.space.clone(), app),
            None => self.clone(),
        }
    }

    /// The id of the app.
    #[must_use]
    pub fn app(&self) -> &str {
        &self.0.app
    }

    /// Connects a worker with these capabilities until the returned stream is dropped. `concurrency` is the maximum
    /// number of turns and of activities that it has in flight, usually
    /// [`WORKER_CONCURRENCY`](crate::WORKER_CONCURRENCY).
    #[must_use]
    pub fn connect(&self, capabilities: &[i32], concurrency: [usize; 2]) -> WorkStream {
        let mut stream = self.0.workers.connect(capabilities, concurrency);
        if self.0.workers.count() == 1 {
            self.0.are_workers_back.store(true, Relaxed);
        }
        let hub = Arc::clone(&self.0);
        stream.on_end = Some(Box::new(move || {
            hub.workers_changed.notify_one();
            // A stalled instance may have been offered to this worker only.
            if hub.workers.count() > 0 {
                hub.signal_all(|| Signal::WorkersChanged);
            }
        }));
        ownership::join(&self.0);
        self.0.workers_changed.notify_one();
        self.0.signal_all(|| Signal::WorkersChanged);
        stream
    }

    /// How many workers are connected to this process.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.0.workers.count()
    }

    /// Sets the concurrency limits.
    pub fn set_limits(&self, limits: Limits) {
        self.0.workers.set_limits([limits.turns.per_process, limits.activities.per_process]);
        *self.0.limits.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(limits);
    }

    /// Sets the retention of instances that end from now on.
    pub fn set_retention(&self, retention: Retention) {
        *self.0.retention.lock().unwrap_or_else(PoisonError::into_inner) = retention;
    }

    /// Accepts a worker's response to a turn. Returns `false` if no such turn is in flight.
    pub fn turn_done(&self, response: pb::WorkflowResponse) -> bool {
        self.0.workers.turn_done(response)
    }

    /// Accepts a worker's response to an activity. Returns `false` if no such activity is in flight.
    pub fn activity_done(&self, response: pb::ActivityResponse) -> bool {
        self.0.workers.activity_done(response)
    }

    /// Releases all slots, so that other processes take over their instances.
    pub fn close(&self) {
        self.0.stop.cancel();
        self.0.release_all();
    }
}

impl Hub {
    pub(crate) fn world(&self) -> &Arc<dyn World> {
        self.space.world()
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.world().wall_us()
    }

    /// A new random UUID.
    pub(crate) fn new_id(&self) -> String {
        let world = self.world();
        let (high, low) = (world.random(), world.random());
        let bytes = (u128::from(high) << 64 | u128::from(low)).to_be_bytes();
        Builder::from_random_bytes(bytes).into_uuid().to_string()
    }

    pub(crate) fn owned(&self) -> MutexGuard<'_, BTreeMap<u32, TaskHandle>> {
        self.owned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, mpsc::UnboundedSender<Box<Signal>>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.limits.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The session of this process in the group; `None` while it is not a member.
    pub(crate) fn session(&self) -> Option<String> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_session(&self, session: Option<String>) {
        *self.session.lock().unwrap_or_else(PoisonError::into_inner) = session;
    }

    /// The retention of an instance that ended with this status.
    pub(crate) fn retention_for(&self, end: OrchestrationStatus) -> Option<Duration> {
        let retention = *self.retention.lock().unwrap_or_else(PoisonError::into_inner);
        match end {
            OrchestrationStatus::Completed => retention.completed,
            OrchestrationStatus::Terminated | OrchestrationStatus::Canceled => retention.terminated,
            _ => retention.failed,
        }
    }

    /// Whether this process owns the instance's slot.
    pub(crate) fn owns(&self, app: &str, instance: &str) -> bool {
        app == self.app && self.owned().contains_key(&slot_of(instance))
    }

    /// Sends a signal to the instance's runner, starting the runner if there is none.
    pub(crate) fn signal(self: &Arc<Self>, instance: &str, signal: Signal) {
        let mut running = self.running();
        let mut signal = Some(Box::new(signal));
        if let Some(runner) = running.get(instance) {
            let sent = signal.take().map(|signal| runner.send(signal));
            // A runner that panicked is replaced.
            signal = sent.and_then(Result::err).map(|refused| refused.0);
        }
        let Some(signal) = signal else { return };
        let (sender, receiver) = channel();
        // Cannot fail: the receiver is still in scope.
        let _sent = sender.send(signal);
        running.insert(instance.to_owned(), sender);
        let runner = Runner::new(Arc::clone(self), instance, receiver);
        drop(self.world().spawn("workflow", Box::pin(runner.run())));
    }

    /// Delivers the result of an activity to its instance, whichever process owns that by now.
    pub(crate) async fn deliver(
        self: &Arc<Self>,
        instance: &str,
        run: String,
        event: HistoryEvent,
    ) {
        if self.owns(&self.app, instance) || self.running().contains_key(instance) {
            return self.signal(instance, Signal::ActivityDone(run, event));
        }
        let event = event.encode_to_vec().into();
        let message = Message { event, run, ..Message::default() };
        if let Err(fault) = self.post(&self.app, instance, &message).await {
            // The instance's owner will run the activity again.
            tracing::warn!(instance, %fault, "the result of an activity is lost");
        }
    }

    /// Writes a message to an instance's inbox and notifies its owner.
    pub(crate) async fn post(
        self: &Arc<Self>,
        app: &str,
        instance: &str,
        message: &Message,
    ) -> Result<(), StoreFault> {
        let keys = Keys::new(app, instance);
        let mut writes = Vec::from(keys.enqueue_writes(message));
        let is_own = self.owns(app, instance);
        writes.extend((!is_own).then(|| keys.notice_write()));
        self.space.write(writes).await?;
        if is_own {
            self.signal(instance, Signal::Wake);
        }
        Ok(())
    }

    /// Unregisters the instance's runner unless signals are queued for it. Returns whether the runner must exit.
    pub(crate) fn retire(
        &self,
        instance: &str,
        signals: &mut mpsc::UnboundedReceiver<Box<Signal>>,
    ) -> bool {
        let mut running = self.running();
        let ends = signals.is_empty();
        if ends {
            running.remove(instance);
        }
        ends
    }

    fn signal_all(&self, signal: impl Fn() -> Signal) {
        for runner in self.running().values() {
            // Fails only if the runner has exited.
            let _sent = runner.send(Box::new(signal()));
        }
    }

    /// Releases `slots`, which belong to another process now.
    pub(crate) fn release(&self, slots: &[u32]) {
        for slot in slots {
            if let Some(task) = self.owned().remove(slot) {
                task.abort();
            }
        }
        let running = self.running();
        for (_, runner) in running.iter().filter(|(id, _)| slots.contains(&slot_of(id))) {
            let _sent = runner.send(Box::new(Signal::Leave));
        }
    }

    pub(crate) fn release_all(&self) {
        let slots: Vec<u32> = self.owned().keys().copied().collect();
        self.release(&slots);
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "it holds one result for each activity in flight, and wake-up signals"
)]
fn channel() -> (mpsc::UnboundedSender<Box<Signal>>, mpsc::UnboundedReceiver<Box<Signal>>) {
    mpsc::unbounded_channel()
}

impl fmt::Debug for Workflows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Workflows({})", self.0.app)
    }
}
