//! [`Workflows`], the workflow engine of one app in one process, and the state that its tasks share.

use crate::{
    limits::Limits,
    ownership,
    runner::{Nudge, Runner},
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
    /// The slots whose instances are driven here, each with the task that watches it.
    pub(crate) owned: Mutex<BTreeMap<u32, TaskHandle>>,
    /// The instances that are being driven.
    running: Mutex<BTreeMap<String, mpsc::UnboundedSender<Box<Nudge>>>>,
    /// Whether this process takes part in driving the app's instances.
    pub(crate) member: Mutex<bool>,
    /// Notified when a worker comes or goes.
    pub(crate) workers_changed: Notify,
    /// Whether a worker came while there was none: what has waited for one is to be looked at.
    pub(crate) are_workers_back: AtomicBool,
    /// Whether this process knows which slots it has; `true` also while it takes no part.
    pub(crate) is_placed: watch::Sender<bool>,
    pub(crate) stop: CancellationToken,
    retention: Mutex<Retention>,
    limits: Mutex<Arc<Limits>>,
    /// Its groups say which process drives what, and under their sessions permits are held.
    pub(crate) locks: Locks,
    session: Mutex<Option<String>>,
    pub(crate) observer: OnceLock<Box<dyn Observer>>,
}

/// Is told what workflows and activities come to, for metrics and traces.
pub trait Observer: Send + Sync + 'static {
    /// An instance has ended.
    fn ended(&self, id: &str, instance: &Instance);

    /// An activity was run; it had been wanted for this long.
    fn activity_ended(&self, asked: &pb::ActivityRequest, is_done: bool, took: Duration);
}

/// For how long instances are kept after their end; `None` for ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Those that came to a result.
    pub completed: Option<Duration>,
    /// Those that failed.
    pub failed: Option<Duration>,
    /// Those that were terminated.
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
            is_placed: watch::Sender::new(true),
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

    /// Has `observer` told what happens here; the first one counts.
    pub fn observe(&self, observer: Box<dyn Observer>) {
        drop(self.0.observer.set(observer));
    }

    /// The workflows of `app` in the same store: these, or those of another one.
    #[must_use]
    pub fn at(&self, app: Option<&str>) -> Self {
        match app.filter(|app| !app.is_empty() && *app != self.0.app) {
            Some(app) => Self::new(self.0.space.clone(), app),
            None => self.clone(),
        }
    }

    /// The app whose workflows these are.
    #[must_use]
    pub fn app(&self) -> &str {
        &self.0.app
    }

    /// Adds a worker with these capabilities for as long as its stream is kept. It has so many turns and activities at once;
    /// usually [`AT_ONCE`](crate::AT_ONCE).
    #[must_use]
    pub fn connect(&self, capabilities: &[i32], at_once: [usize; 2]) -> WorkStream {
        let mut stream = self.0.workers.connect(capabilities, at_once);
        if self.0.workers.count() == 1 {
            self.0.are_workers_back.store(true, Relaxed);
        }
        let hub = Arc::clone(&self.0);
        stream.on_end = Some(Box::new(move || {
            hub.workers_changed.notify_one();
            // A stalled instance may have been offered to this worker only.
            if hub.workers.count() > 0 {
                hub.nudge_all(|| Nudge::Worker);
            }
        }));
        ownership::begin(&self.0);
        self.0.workers_changed.notify_one();
        self.0.nudge_all(|| Nudge::Worker);
        stream
    }

    /// How many workers are connected to this process.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.0.workers.count()
    }

    /// Sets how much work may be done at once from now on.
    pub fn limit(&self, limits: Limits) {
        self.0.workers.limit([limits.turns.per_process, limits.activities.per_process]);
        *self.0.limits.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(limits);
    }

    /// Sets for how long instances are kept that end from now on.
    pub fn keep(&self, retention: Retention) {
        *self.0.retention.lock().unwrap_or_else(PoisonError::into_inner) = retention;
    }

    /// A worker has run a turn; `false` if nothing waits for that (any more).
    pub fn turn_done(&self, answer: pb::WorkflowResponse) -> bool {
        self.0.workers.turn_done(answer)
    }

    /// A worker has run an activity; `false` if nothing waits for that (any more).
    pub fn activity_done(&self, answer: pb::ActivityResponse) -> bool {
        self.0.workers.activity_done(answer)
    }

    /// Gives up what is driven here, so that other processes go on with it.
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

    /// An id that nothing else has.
    pub(crate) fn new_id(&self) -> String {
        let world = self.world();
        let (high, low) = (world.random(), world.random());
        let bytes = (u128::from(high) << 64 | u128::from(low)).to_be_bytes();
        Builder::from_random_bytes(bytes).into_uuid().to_string()
    }

    pub(crate) fn owned(&self) -> MutexGuard<'_, BTreeMap<u32, TaskHandle>> {
        self.owned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, mpsc::UnboundedSender<Box<Nudge>>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.limits.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// By what this process takes part in driving the app's instances; `None` while it does not.
    pub(crate) fn session(&self) -> Option<String> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_session(&self, session: Option<String>) {
        *self.session.lock().unwrap_or_else(PoisonError::into_inner) = session;
    }

    /// For how long an instance is kept that ended this way.
    pub(crate) fn kept_for(&self, end: OrchestrationStatus) -> Option<Duration> {
        let retention = *self.retention.lock().unwrap_or_else(PoisonError::into_inner);
        match end {
            OrchestrationStatus::Completed => retention.completed,
            OrchestrationStatus::Terminated | OrchestrationStatus::Canceled => retention.terminated,
            _ => retention.failed,
        }
    }

    /// Whether the instance is this process's to drive.
    pub(crate) fn owns(&self, app: &str, instance: &str) -> bool {
        app == self.app && self.owned().contains_key(&slot_of(instance))
    }

    /// Tells the task that drives an instance; starts it if there is none.
    pub(crate) fn nudge(self: &Arc<Self>, instance: &str, nudge: Nudge) {
        let mut running = self.running();
        let mut nudge = Some(Box::new(nudge));
        if let Some(runner) = running.get(instance) {
            let sent = nudge.take().map(|nudge| runner.send(nudge));
            // One that panicked is replaced.
            nudge = sent.and_then(Result::err).map(|refused| refused.0);
        }
        let Some(nudge) = nudge else { return };
        let (sender, receiver) = channel();
        // The receiver is here.
        let _sent = sender.send(nudge);
        running.insert(instance.to_owned(), sender);
        let runner = Runner::new(Arc::clone(self), instance, receiver);
        drop(self.world().spawn("workflow", Box::pin(runner.run())));
    }

    /// Tells an instance that one of its activities has ended, wherever it is driven by now.
    pub(crate) async fn deliver(
        self: &Arc<Self>,
        instance: &str,
        run: String,
        event: HistoryEvent,
    ) {
        if self.owns(&self.app, instance) || self.running().contains_key(instance) {
            return self.nudge(instance, Nudge::Done(run, event));
        }
        let event = event.encode_to_vec().into();
        let message = Message { event, run, ..Message::default() };
        if let Err(fault) = self.post(&self.app, instance, &message).await {
            // Its owner has it run once more.
            tracing::warn!(instance, %fault, "the result of an activity is lost");
        }
    }

    /// Writes a message to an instance, and has its owner look at it.
    pub(crate) async fn post(
        self: &Arc<Self>,
        app: &str,
        instance: &str,
        message: &Message,
    ) -> Result<(), StoreFault> {
        let keys = Keys::new(app, instance);
        let mut writes = Vec::from(keys.sent(message));
        let is_own = self.owns(app, instance);
        writes.extend((!is_own).then(|| keys.noticed()));
        self.space.write(writes).await?;
        if is_own {
            self.nudge(instance, Nudge::Look);
        }
        Ok(())
    }

    /// Ends the task that drives an instance, unless something has come for it; answers whether it ends.
    pub(crate) fn retire(
        &self,
        instance: &str,
        nudges: &mut mpsc::UnboundedReceiver<Box<Nudge>>,
    ) -> bool {
        let mut running = self.running();
        let ends = nudges.is_empty();
        if ends {
            running.remove(instance);
        }
        ends
    }

    fn nudge_all(&self, nudge: impl Fn() -> Nudge) {
        for runner in self.running().values() {
            // One that has ended needs no word.
            let _told = runner.send(Box::new(nudge()));
        }
    }

    /// The slots in `slots` belong to another process now.
    pub(crate) fn release(&self, slots: &[u32]) {
        for slot in slots {
            if let Some(task) = self.owned().remove(slot) {
                task.abort();
            }
        }
        let running = self.running();
        for (_, runner) in running.iter().filter(|(id, _)| slots.contains(&slot_of(id))) {
            let _told = runner.send(Box::new(Nudge::Leave));
        }
    }

    pub(crate) fn release_all(&self) {
        let slots: Vec<u32> = self.owned().keys().copied().collect();
        self.release(&slots);
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "it holds an answer for each activity under way, and words that the store has news"
)]
fn channel() -> (mpsc::UnboundedSender<Box<Nudge>>, mpsc::UnboundedReceiver<Box<Nudge>>) {
    mpsc::unbounded_channel()
}

impl fmt::Debug for Workflows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Workflows({})", self.0.app)
    }
}
