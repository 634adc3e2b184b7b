//! [`Workflows`], the handle of an engine: it creates the [`Hub`], finds the engines of extensions and of other apps, and stops them.
//!
//! The operations on instances are methods of it too. They are in [`client`](crate::client) and in the modules above that.

use crate::{
    error::WorkflowError,
    extension::Extension,
    hub::{Documents, Hub, Observer, Retention, Scope},
    names::{self, EngineName, check_id},
    partitions::Skipped,
    read::record,
    record::Destination,
    runner::spawn_runner,
    vault::Vault,
    workers::{Limits, Response},
};
use outrigger_kernel::{Deadline, StorageName, within};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_proto::workflows as pb;
use outrigger_resources::{WorkflowAccessPolicy, saga::Options};
use outrigger_server::Host;
use outrigger_work::LEASE;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    iter::successors,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// How long closing waits for results to be stored, and for the group to be left.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a drain checks whether the work in flight has ended.
const DRAIN_POLL: Duration = Duration::from_millis(10);
/// How long a start waits for its definition to be stored.
const STORED_WITHIN: Duration = Duration::from_secs(5);

/// The workflows of one app. Cheap to clone.
#[derive(Clone)]
pub struct Workflows(Arc<Engine>);

/// An engine, and its place among those of its app. They form a list that begins with the engine of the app's own code.
struct Engine {
    hub: Arc<Hub>,
    next: OnceLock<Workflows>,
    may_have_instances: AtomicBool,
    definitions: Mutex<Definitions>,
    /// The versions whose instances may [hold](Workflows::hold) keys.
    locking_versions: Mutex<BTreeSet<String>>,
}

#[derive(Default)]
struct Definitions {
    /// By name, the version with which an instance starts.
    versions: BTreeMap<String, String>,
    /// Cancelled once all of them are stored.
    stored: CancellationToken,
}

impl Workflows {
    /// The workflows of `app` in `space`. Processes that use the same space and name share them.
    #[must_use]
    pub fn new(space: Space, app: &StorageName) -> Self {
        Self::with_lease(space, app, LEASE)
    }

    /// Like [`Workflows::new`], with the time after which other processes take over if this one does not respond.
    #[must_use]
    pub fn with_lease(space: Space, app: &StorageName, lease: Duration) -> Self {
        let engine = &EngineName::of_code(app.clone());
        let scope = Scope { engine, client: app, needs_grant: false, extension: None, lease };
        Self::open(scope, Vault::new(space, app), Arc::default())
    }

    fn open(scope: Scope<'_>, vault: Arc<Vault>, documents: Arc<Documents>) -> Self {
        Self::around(Hub::new(scope, vault, documents, spawn_runner))
    }

    fn around(hub: Hub) -> Self {
        Self(Arc::new(Engine {
            hub: Arc::new(hub),
            next: OnceLock::new(),
            may_have_instances: AtomicBool::new(false),
            definitions: Mutex::default(),
            locking_versions: Mutex::default(),
        }))
    }

    pub(crate) fn hub(&self) -> &Arc<Hub> {
        &self.0.hub
    }

    /// Sets the observer. Only the first call has an effect.
    pub fn observe(&self, observer: Box<dyn Observer>) {
        drop(self.hub().observer.set(observer));
    }

    /// The workflows of the app with this id, in the same namespace and store; `None` or an empty id means this app.
    /// Their operations fail with [`WorkflowError::Denied`] unless its access policy allows them to this app.
    ///
    /// # Errors
    /// [`WorkflowError::Namespace`] if the id names another namespace.
    pub fn for_app(&self, id: Option<&str>) -> Result<Self, WorkflowError> {
        self.reach(id, false)
    }

    /// Like [`Workflows::for_app`], but another app's instances can be terminated, paused, resumed, purged and rerun
    /// only if it has a policy that grants it.
    ///
    /// # Errors
    /// As [`Workflows::for_app`].
    pub fn for_app_as_granted(&self, id: Option<&str>) -> Result<Self, WorkflowError> {
        self.reach(id, true)
    }

    fn reach(&self, id: Option<&str>, needs_grant: bool) -> Result<Self, WorkflowError> {
        let Some(id) = id.filter(|id| !id.is_empty()) else { return Ok(self.clone()) };
        // A client names an app. It reaches the instances of an extension through that app, and so under the extension's rules.
        let app = names::resolve(self.name(), id)?.into_app();
        Ok(self.other(&EngineName::of_code(app), needs_grant))
    }

    /// The workflows that are stored under the name `engine`.
    pub(crate) fn stored_as(&self, engine: &EngineName) -> Self {
        self.other(engine, false)
    }

    fn other(&self, engine: &EngineName, needs_grant: bool) -> Self {
        if engine == self.name() {
            return self.clone();
        }
        let hub = self.hub();
        let scope =
            Scope { engine, client: &hub.client, needs_grant, extension: None, lease: LEASE };
        // Only the processes of an app know its documents.
        Self::open(scope, Arc::clone(&hub.vault), Arc::default())
    }

    /// These workflows as the app `client` sees them, to which the access policy then applies.
    pub(crate) fn for_client(&self, client: &StorageName) -> Self {
        let hub = self.hub();
        if *client == hub.client {
            return self.clone();
        }
        let scope = Scope {
            engine: &hub.engine,
            client,
            needs_grant: false,
            extension: None,
            lease: hub.ownership.lease,
        };
        Self::open(scope, Arc::clone(&hub.vault), Arc::default())
    }

    /// These workflows for a search that leaves out the stores that cannot be read, and adds them to `skipped`. Nothing may act on its result.
    pub(crate) async fn skipping(&self, skipped: &Arc<Skipped>) -> Result<Self, StoreFault> {
        if !self.hub().has_stores().await? {
            return Ok(self.clone());
        }
        let first = self.engine_skipping(skipped);
        let mut last = &first;
        for engine in self.engines_in_use().into_iter().skip(1) {
            last = last.0.next.get_or_init(|| engine.engine_skipping(skipped));
            last.expect_instances();
        }
        Ok(first)
    }

    fn engine_skipping(&self, skipped: &Arc<Skipped>) -> Self {
        let hub = self.hub();
        let scope = Scope {
            engine: &hub.engine,
            client: &hub.client,
            needs_grant: hub.access.needs_grant,
            extension: hub.extension().copied(),
            lease: hub.ownership.lease,
        };
        let mut copy =
            Hub::new(scope, Arc::clone(&hub.vault), Arc::clone(&hub.documents), spawn_runner);
        copy.space = hub.vault.space_skipping(Arc::clone(skipped));
        Self::around(copy)
    }

    /// The name under which its instances are stored.
    #[must_use]
    pub fn name(&self) -> &EngineName {
        &self.hub().engine
    }

    /// How many workers are connected to this process.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.hub().workers.count()
    }

    /// Sets the limits on turns and activities.
    pub fn set_limits(&self, limits: Limits) {
        self.hub().admission.set_limits(limits);
    }

    /// Sets the retention of instances that end from now on.
    pub fn set_retention(&self, retention: Retention) {
        self.hub().set_retention(retention);
    }

    /// Accepts a worker's response to a turn. Returns `false` if no such turn is awaited.
    pub fn turn_done(&self, response: pb::WorkflowResponse) -> bool {
        self.hub().workers.respond(Response::Turn(response))
    }

    /// Accepts a worker's response to an activity. Returns `false` if no such activity is awaited.
    pub fn activity_done(&self, response: pb::ActivityResponse) -> bool {
        self.hub().workers.respond(Response::Activity(response))
    }

    /// Announces that the process is about to stop. A worker that closes its stream from now on is taken to be stopping
    /// too, and to finish its activities first.
    pub fn expect_stop(&self) {
        self.hub().leaving.cancel();
    }

    /// Hands the instances over to other processes, and waits up to `grace` for the activities in flight.
    pub async fn drain(&self, grace: Duration) {
        self.expect_stop();
        self.hub().ownership.draining.cancel();
        poll_until(self.hub(), grace, || !self.has_running_activities()).await;
    }

    /// Whether an activity is with a worker of this process, or on its way there.
    pub(crate) fn has_running_activities(&self) -> bool {
        !self.hub().activities.is_empty() || self.hub().workers.has_unsent_activities()
    }

    /// Stores the results that are in memory and gives up all slots and claims, so that other processes take over at once.
    pub async fn close(&self) {
        let hub = self.hub();
        hub.stop.cancel();
        hub.ownership.draining.cancel();
        hub.mailboxes.wake(|_| true);
        poll_until(hub, CLOSE_TIMEOUT, || hub.mailboxes.is_empty()).await;
        hub.ownership.closed.cancel();
        poll_until(hub, CLOSE_TIMEOUT, || !hub.ownership.is_member()).await;
        hub.access.retire_policy().await;
    }

    /// The workflows of the app of `host`, if there is a store for them.
    #[must_use]
    pub fn of(host: &Host) -> Option<&Self> {
        host.part().get()
    }

    /// The key space in which the rows of this crate, such as [announcements](crate::ANNOUNCEMENTS), are decrypted.
    #[must_use]
    pub fn space(&self) -> &Space {
        &self.hub().space
    }

    /// Sets the options of the workflows of all engines, by name.
    pub fn set_options(&self, options: impl IntoIterator<Item = (String, Options)>) {
        let options = options.into_iter().map(|(name, options)| (name, Arc::new(options)));
        self.hub().documents.set_options(options.collect());
    }

    /// Adds names that documents have had, each with its document's first name.
    ///
    /// After the first call, which may add none, flows wait until the first names of their documents are known.
    pub fn add_first_names(&self, names: impl IntoIterator<Item = (String, String)>) {
        self.hub().documents.add_first_names(names);
    }

    /// The options of the workflow `name`. Only the processes of its own app know them.
    #[must_use]
    pub fn options_of(&self, name: &str) -> Option<Arc<Options>> {
        self.hub().documents.options_of(name)
    }

    /// Sets where workflows of all engines announce themselves, by name. An instance keeps the destination of its start.
    pub fn set_destinations(&self, destinations: &BTreeMap<String, Destination>) {
        self.hub().documents.set_destinations(destinations);
    }

    /// Restricts other apps to what `policies` grant; without any they may do everything. Returns once that holds in
    /// their processes too. If the store does not answer, it is written there as soon as it does.
    pub async fn set_access_policies(&self, policies: &[WorkflowAccessPolicy]) {
        let hub = self.hub();
        hub.access.set_policies(policies, &hub.stop).await;
    }
}

impl Workflows {
    /// The app's engine for `extension`, which the first call adds. A block does that when it is opened.
    #[must_use]
    pub fn extension(&self, extension: Extension) -> &Self {
        let mut engine = self;
        while engine.hub().extension().is_none_or(|candidate| candidate.name != extension.name) {
            engine = engine.0.next.get_or_init(|| self.new_engine(extension));
        }
        engine
    }

    fn new_engine(&self, extension: Extension) -> Self {
        let hub = self.hub();
        let name = extension.engine_name(hub.engine.app());
        let scope = Scope {
            engine: &name,
            client: &hub.client,
            needs_grant: hub.access.needs_grant,
            extension: Some(extension),
            lease: hub.ownership.lease,
        };
        Self::open(scope, Arc::clone(&hub.vault), Arc::clone(&hub.documents))
    }

    /// Says that this engine of an extension may have instances, so that requests look for them too.
    pub fn expect_instances(&self) {
        self.0.may_have_instances.store(true, Ordering::Relaxed);
    }

    /// Has the app's [`Workflows::start`] give these names to this engine, each with its version. A start waits for `stored`.
    pub fn define(&self, versions: BTreeMap<String, String>, stored: CancellationToken) {
        if !versions.is_empty() {
            self.expect_instances();
        }
        *self.0.definitions.lock() = Definitions { versions, stored };
    }

    /// Says which versions of this engine's definitions [hold](Workflows::hold) keys. No store is added while they have open instances.
    pub fn set_locking_versions(&self, versions: BTreeSet<String>) {
        *self.0.locking_versions.lock() = versions;
    }

    pub(crate) fn locking_versions(&self) -> BTreeSet<String> {
        self.0.locking_versions.lock().clone()
    }

    /// This engine and those of the app's extensions.
    pub(crate) fn engines(&self) -> impl Iterator<Item = &Self> {
        successors(Some(self), |engine| engine.0.next.get())
    }

    /// This engine and the others that may have instances.
    pub(crate) fn engines_in_use(&self) -> Vec<&Self> {
        let others = self
            .engines()
            .skip(1)
            .filter(|engine| engine.0.may_have_instances.load(Ordering::Relaxed));
        [self].into_iter().chain(others).collect()
    }

    pub(crate) fn extensions(&self) -> impl Iterator<Item = &Extension> {
        self.engines().filter_map(|engine| engine.hub().extension())
    }

    /// The names of the engines of `app`, which may be any app.
    pub(crate) fn engine_names(&self, app: &StorageName) -> Vec<EngineName> {
        let of_extensions = self.extensions().map(|extension| extension.engine_name(app));
        [EngineName::of_code(app.clone())].into_iter().chain(of_extensions).collect()
    }

    /// The engine that defines `name`, and the version with which that starts.
    pub(crate) async fn definer(&self, name: &str) -> Result<Option<(&Self, String)>, StoreFault> {
        let found = self.engines().skip(1).find_map(|engine| {
            let definitions = engine.0.definitions.lock();
            Some((engine, definitions.versions.get(name)?.clone(), definitions.stored.clone()))
        });
        let Some((engine, version, stored)) = found else { return Ok(None) };
        let world = &**self.hub().world();
        match within(world, Deadline::after(world, STORED_WITHIN), stored.cancelled()).await {
            Ok(()) => Ok(Some((engine, version))),
            Err(_) => {
                Err(StoreFault::Unavailable(format!("the definition of {name} is not stored yet")))
            }
        }
    }

    /// The engine that has the instance `id`: that of an extension, or else this one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn holding(self, id: &str) -> Result<Self, WorkflowError> {
        for engine in self.engines_in_use().into_iter().skip(1) {
            if engine.has(id).await? {
                return Ok(engine.clone());
            }
        }
        Ok(self)
    }

    pub(crate) async fn has(&self, id: &str) -> Result<bool, StoreFault> {
        let is_valid = check_id(id).is_ok();
        Ok(is_valid && record(&self.hub().space, &self.hub().engine, id).await?.is_some())
    }
}

async fn poll_until(hub: &Hub, timeout: Duration, is_done: impl Fn() -> bool) {
    let world = &**hub.world();
    let polling = async {
        let mut interval = DRAIN_POLL;
        while !is_done() {
            world.sleep(interval).await;
            interval += interval / 16;
        }
    };
    let _elapsed = within(world, Deadline::after(world, timeout), polling).await;
}

impl fmt::Debug for Workflows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Workflows({})", self.hub().engine)
    }
}
