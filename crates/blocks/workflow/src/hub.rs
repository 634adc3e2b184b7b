//! [`Workflows`], the workflow engine of one app in one process, and the state that its tasks share.

use crate::{
    access::{Access, Action},
    activity::Activities,
    admission::{Admission, Budget},
    announcements::Destination,
    error::WorkflowError,
    extension::Extended,
    flow::Flows,
    limits::{Limits, PermitSession},
    namespace,
    options::{Documents, OptionsByName},
    ownership::{self, Ownership},
    runner::{Runner, Signal},
    tables::{Instance, slot_of},
    vault::Vault,
    work_stream::WorkStream,
    workers::{Response, Workers},
};
use outrigger_coordination::Locks;
use outrigger_kernel::{Deadline, Wall, World, within};
use outrigger_keyspace::Space;
use outrigger_proto::workflows::{self as pb, OrchestrationStatus};
use outrigger_server::observation::WatchedWork;
use outrigger_work::{LEASE, Tracker};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
    time::Duration,
};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use uuid::Builder;

/// The total size of the waiting instances that stay in memory.
const CACHE_BYTES: usize = 32 << 20;
/// How many runners may hold a large history or inbox that no memory budget covers yet.
const READERS_MAX: usize = 16;
/// How long closing waits for results to be stored, and for the group to be left.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a drain checks whether the work in flight has ended.
const DRAIN_POLL: Duration = Duration::from_millis(10);

/// The workflows of one app. Cheap to clone.
#[derive(Clone)]
pub struct Workflows(pub(crate) Arc<Hub>);

pub(crate) struct Hub {
    /// The view of `vault`, in which nothing is encrypted or archived.
    pub(crate) space: Space,
    pub(crate) vault: Arc<Vault>,
    pub(crate) app: String,
    /// The app whose requests this serves: `app`, unless it was reached from the workflows of another.
    pub(crate) client: String,
    pub(crate) access: Access,
    pub(crate) workers: Arc<Workers>,
    pub(crate) ownership: Ownership,
    pub(crate) admission: Admission,
    pub(crate) flows: Flows,
    pub(crate) activities: Activities,
    /// The instances whose turns wait for a worker's response, each with the time since when.
    pub(crate) turns: Tracker<(String, Wall)>,
    pub(crate) cache: Budget,
    pub(crate) readers: Arc<Semaphore>,
    /// The mailbox of each runner, by instance id.
    runners: Mutex<BTreeMap<String, mpsc::UnboundedSender<Box<Signal>>>>,
    /// Cancelled when the process is about to stop.
    pub(crate) leaving: CancellationToken,
    pub(crate) stop: CancellationToken,
    retention: Mutex<Retention>,
    limits: Mutex<Arc<Limits>>,
    /// Provides the permits for global concurrency limits, and the status of the group.
    pub(crate) locks: Locks,
    pub(crate) permit_session: tokio::sync::Mutex<Option<PermitSession>>,
    pub(crate) observer: OnceLock<Box<dyn Observer>>,
    pub(crate) extended: Extended,
    pub(crate) destinations: Mutex<BTreeMap<String, Destination>>,
    pub(crate) options: Mutex<OptionsByName>,
    /// What `options` follows from. Only the first engine of an app has it.
    pub(crate) documents: Mutex<Documents>,
}

/// Receives the outcomes of workflows and activities, for metrics and traces.
pub trait Observer: Send + Sync + 'static {
    /// An instance has had its first turn.
    fn started(&self, instance: &Instance);

    /// A turn over a history of this size in bytes has added `events`.
    fn turn_ended(&self, instance: &Instance, bytes: usize, events: &[pb::HistoryEvent]);

    /// An instance has ended.
    fn ended(&self, id: &str, instance: &Instance);

    /// An activity is handed to a worker, `waited` after it was scheduled. The observer may set its trace context.
    fn activity_started(&self, request: &mut pb::ActivityRequest, waited: Duration);

    /// An activity has ended, `took` after it was handed to its worker. The request lacks its input.
    fn activity_ended(
        &self,
        request: &pb::ActivityRequest,
        failure: Option<&String>,
        took: Duration,
    );

    /// The same for one that has failed with an error which is not to be retried, as for a declined card.
    fn activity_refused(&self, request: &pb::ActivityRequest, reason: &str, took: Duration) {
        self.activity_ended(request, Some(&reason.to_owned()), took);
    }

    /// What counts the outcome of an activity that begins now for a rollout.
    fn watch_activity(&self) -> Option<WatchedWork> {
        None
    }

    /// The access policy has decided on a call from a workflow of the app `caller`.
    fn access_decided(&self, caller: &str, action: Action, is_allowed: bool);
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

/// Locks a mutex, ignoring poisoning.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Workflows {
    /// The workflows of `app` in `space`. Processes that use the same space and name share them. The name of an app
    /// outside the default namespace is `namespace/id`.
    #[must_use]
    pub fn new(space: Space, app: &str) -> Self {
        Self::with_lease(space, app, LEASE)
    }

    /// Like [`Workflows::new`], with the time after which other processes take over if this one does not respond.
    #[must_use]
    pub fn with_lease(space: Space, app: &str, lease: Duration) -> Self {
        Self::for_client(Vault::new(space, app), (app, app), lease)
    }

    pub(crate) fn for_client(
        vault: Arc<Vault>,
        (client, app): (&str, &str),
        lease: Duration,
    ) -> Self {
        let space = vault.space();
        Self(Arc::new(Hub {
            vault,
            client: client.to_owned(),
            access: Access::default(),
            turns: Tracker::default(),
            workers: Arc::new(Workers::new(&**space.world())),
            app: app.to_owned(),
            ownership: Ownership::new(&space, app, lease),
            admission: Admission::default(),
            flows: Flows::default(),
            activities: Activities::default(),
            cache: Budget::new(CACHE_BYTES),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            runners: Mutex::default(),
            leaving: CancellationToken::new(),
            stop: CancellationToken::new(),
            retention: Mutex::default(),
            limits: Mutex::default(),
            locks: Locks::new(space.clone(), ownership::STORE),
            permit_session: tokio::sync::Mutex::default(),
            observer: OnceLock::new(),
            extended: Extended::default(),
            destinations: Mutex::default(),
            options: Mutex::default(),
            documents: Mutex::default(),
            space,
        }))
    }

    /// Sets the observer. Only the first call has an effect.
    pub fn observe(&self, observer: Box<dyn Observer>) {
        drop(self.0.observer.set(observer));
    }

    /// The workflows of the app with this id, in the same namespace and store; `None` or an empty id means this app.
    /// Their operations fail with [`WorkflowError::Denied`] unless its access policy allows them to this app.
    ///
    /// # Errors
    /// [`WorkflowError::Namespace`] if the id names another namespace.
    pub fn for_app(&self, id: Option<&str>) -> Result<Self, WorkflowError> {
        let Some(id) = id.filter(|id| !id.is_empty()) else { return Ok(self.clone()) };
        Ok(self.stored_as(&namespace::resolve(&self.0.app, id)?))
    }

    /// Like [`Workflows::for_app`], but another app's instances can be terminated, paused, resumed, purged and rerun
    /// only if it has a policy that grants it.
    ///
    /// # Errors
    /// As [`Workflows::for_app`].
    pub fn for_app_as_granted(&self, id: Option<&str>) -> Result<Self, WorkflowError> {
        let mut theirs = self.for_app(id)?;
        // The app's own workflows are shared with `self`, and stay as they are.
        if let Some(hub) = Arc::get_mut(&mut theirs.0) {
            hub.access.needs_grant = true;
        }
        Ok(theirs)
    }

    /// The workflows that are stored under the name `app`.
    pub(crate) fn stored_as(&self, app: &str) -> Self {
        if app == self.0.app {
            return self.clone();
        }
        Self::for_client(Arc::clone(&self.0.vault), (&self.0.client, app), LEASE)
    }

    /// The name of the app.
    #[must_use]
    pub fn app(&self) -> &str {
        &self.0.app
    }

    /// Connects a worker with these capabilities until the returned stream is dropped. `concurrency` is the maximum
    /// number of turns and of activities that it has in flight, usually
    /// [`WORKER_CONCURRENCY`](crate::WORKER_CONCURRENCY).
    #[must_use]
    pub fn connect(&self, capabilities: &[i32], concurrency: [usize; 2]) -> WorkStream {
        self.connect_draining(capabilities, concurrency, Weak::new())
    }

    /// Like [`Workflows::connect`], for a worker that stops by closing its stream and then finishing its activities. They
    /// are left to it for up to 30 seconds, as long as `connection` is alive.
    #[must_use]
    pub fn connect_draining(
        &self,
        capabilities: &[i32],
        concurrency: [usize; 2],
        connection: Weak<()>,
    ) -> WorkStream {
        let hub = Arc::clone(&self.0);
        let on_end = move || hub.workers_changed();
        let stream =
            self.0.workers.connect(self.0.world(), (capabilities, concurrency), connection, on_end);
        self.0.workers_changed();
        stream
    }

    /// How many workers are connected to this process.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.0.workers.count()
    }

    /// Sets the limits on turns and activities.
    pub fn set_limits(&self, limits: Limits) {
        self.0.workers.set_limits([limits.turns.per_process, limits.activities.per_process]);
        *locked(&self.0.limits) = Arc::new(limits);
    }

    /// Sets the retention of instances that end from now on.
    pub fn set_retention(&self, retention: Retention) {
        *locked(&self.0.retention) = retention;
    }

    /// Accepts a worker's response to a turn. Returns `false` if no such turn is awaited.
    pub fn turn_done(&self, response: pb::WorkflowResponse) -> bool {
        self.0.workers.respond(Response::Turn(response))
    }

    /// Accepts a worker's response to an activity. Returns `false` if no such activity is awaited.
    pub fn activity_done(&self, response: pb::ActivityResponse) -> bool {
        self.0.workers.respond(Response::Activity(response))
    }

    /// Announces that the process is about to stop. A worker that closes its stream from now on is taken to be stopping
    /// too, and to finish its activities first.
    pub fn expect_stop(&self) {
        self.0.leaving.cancel();
    }

    /// Hands the instances over to other processes, and waits up to `grace` for the activities in flight.
    pub async fn drain(&self, grace: Duration) {
        self.expect_stop();
        self.0.ownership.draining.cancel();
        let is_idle = || self.0.activities.is_empty() && !self.0.workers.has_unsent_activities();
        self.0.poll_until(grace, is_idle).await;
    }

    /// Stores the results that are in memory and gives up all slots and claims, so that other processes take over at once.
    pub async fn close(&self) {
        let hub = &self.0;
        hub.stop.cancel();
        hub.ownership.draining.cancel();
        hub.wake_runners(|_| true);
        hub.poll_until(CLOSE_TIMEOUT, || locked(&hub.runners).is_empty()).await;
        hub.ownership.closed.cancel();
        hub.poll_until(CLOSE_TIMEOUT, || !hub.ownership.is_member()).await;
        hub.retire_policy().await;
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
        let high = world.random();
        let low = world.random();
        let bytes = (u128::from(high) << 64 | u128::from(low)).to_be_bytes();
        Builder::from_random_bytes(bytes).into_uuid().to_string()
    }

    pub(crate) fn limits(&self) -> Arc<Limits> {
        Arc::clone(&locked(&self.limits))
    }

    /// The retention of an instance that ended with this status.
    pub(crate) fn retention_for(&self, end: OrchestrationStatus) -> Option<Duration> {
        let retention = *locked(&self.retention);
        match end {
            OrchestrationStatus::Completed => retention.completed,
            OrchestrationStatus::Terminated | OrchestrationStatus::Canceled => retention.terminated,
            _ => retention.failed,
        }
    }

    /// Whether this process has no activity in flight, and no result that is not stored.
    pub(crate) fn is_idle(&self) -> bool {
        self.activities.is_empty() && locked(&self.runners).is_empty()
    }

    /// Runs `work` until it ends or the engine is closed.
    pub(crate) async fn until_stopped(&self, work: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => {}
            () = work => {}
        }
    }

    async fn poll_until(&self, timeout: Duration, is_done: impl Fn() -> bool) {
        let world = &**self.world();
        let polling = async {
            let mut pause = DRAIN_POLL;
            while !is_done() {
                world.sleep(pause).await;
                pause += pause / 16;
            }
        };
        let _elapsed = within(world, Deadline::after(world, timeout), polling).await;
    }

    /// Sends a signal to the instance's runner, starting the runner if there is none.
    pub(crate) fn signal(self: &Arc<Self>, instance: &str, signal: Signal) {
        let mut runners = locked(&self.runners);
        let mut signal = Some(Box::new(signal));
        if let Some(runner) = runners.get(instance) {
            let sent = signal.take().map(|signal| runner.send(signal));
            // A runner that panicked is replaced.
            signal = sent.and_then(Result::err).map(|refused| refused.0);
        }
        let Some(signal) = signal else { return };
        let (sender, receiver) = channel();
        // Cannot fail: the receiver is still in scope.
        drop(sender.send(signal));
        runners.insert(instance.to_owned(), sender);
        drop(runners);
        let runner = Runner::new(Arc::clone(self), instance, receiver);
        drop(self.world().spawn("workflow", Box::pin(runner.run())));
    }

    /// Unregisters the instance's runner unless signals are queued for it. Returns whether the runner must exit.
    pub(crate) fn retire(
        &self,
        instance: &str,
        signals: &mpsc::UnboundedReceiver<Box<Signal>>,
    ) -> bool {
        let mut runners = locked(&self.runners);
        signals.is_empty() && runners.remove(instance).is_some()
    }

    /// Wakes the runners of the slots for which `is_in` holds.
    pub(crate) fn wake_runners(&self, is_in: impl Fn(u32) -> bool) {
        for (_, runner) in locked(&self.runners).iter().filter(|(id, _)| is_in(slot_of(id))) {
            // Fails only if the runner has exited.
            drop(runner.send(Box::new(Signal::Wake)));
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "it holds one signal for each activity, ticket and request in flight"
)]
fn channel() -> (mpsc::UnboundedSender<Box<Signal>>, mpsc::UnboundedReceiver<Box<Signal>>) {
    mpsc::unbounded_channel()
}

impl fmt::Debug for Workflows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Workflows({})", self.0.app)
    }
}
