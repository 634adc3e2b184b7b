//! Name resolution for apps on other hosts: looks them up in the configured sources and caches the result.
//!
//! ```text
//!   Directory::find --not here--> Lookup --first call--> ResolvedApp: Discovery( source of the app, a channel to each endpoint )
//!                                    ^ later calls           |
//!                                    +--- the directory <----+ instances elsewhere, whenever the set changes
//! ```
//!
//! The first call to an app waits until the first lookup is over, a later one takes what is kept. A name that is not
//! called for [`LookupSettings::idle_for`] is forgotten, and so is the one called longest ago when there are too many.
//!
//! The invariant: an instance that was found stays callable until its source says that it is gone. A source that is down,
//! or a connection that cannot be made again, takes nothing away.

use crate::{
    AppChannel, CallError, Directory, PeerConnector,
    discovery::{
        AppSources, Discovery, DiscoverySettings, Endpoint, EndpointAddress, EndpointSet,
        FindError, Found, Source,
    },
};
use futures_util::{StreamExt, stream};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use std::{
    collections::{HashMap, HashSet},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// How long connecting may take within one look and for one endpoint, how long it goes on once there is one channel, and how
/// many endpoints are connected to at once. What is not done by then is for the next look.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
const CONNECT_ONE_WITHIN: Duration = Duration::from_secs(1);
const CONNECT_MORE_WITHIN: Duration = Duration::from_millis(500);
const CONNECTS_AT_ONCE: usize = 16;
/// When an endpoint that could not be connected to is tried again.
const CONNECT_RETRY: Duration = Duration::from_secs(5);

/// How apps of other hosts are resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct LookupSettings {
    /// How many names are kept.
    pub names_max: usize,
    /// For how long a name is kept that is not called.
    pub idle_for: Duration,
    /// The zone of this machine.
    pub zone: Option<Arc<str>>,
    /// How the sources are asked.
    pub discovery: DiscoverySettings,
}

impl Default for LookupSettings {
    fn default() -> Self {
        // A caller waits for a name that could not be found so far.
        let discovery = DiscoverySettings {
            retry_max: Duration::from_secs(10),
            ..DiscoverySettings::default()
        };
        let idle_for = Duration::from_secs(600);
        Self { names_max: 1_000, idle_for, zone: None, discovery }
    }
}

/// Resolves apps of other hosts.
pub struct Lookup {
    world: Arc<dyn World>,
    sources: Arc<dyn AppSources>,
    settings: LookupSettings,
    known: Mutex<HashMap<String, Arc<ResolvedApp>>>,
    sweeping: AtomicBool,
}

/// An app that is looked for.
pub(crate) struct ResolvedApp {
    discovery: Discovery,
    source: Arc<ConnectedSource>,
    used: AtomicU64,
}

impl Lookup {
    /// Looks in `sources`.
    #[must_use]
    pub fn new(
        world: Arc<dyn World>,
        sources: Arc<dyn AppSources>,
        settings: LookupSettings,
    ) -> Arc<Self> {
        let (known, sweeping) = (Mutex::default(), AtomicBool::new(false));
        Arc::new(Self { world, sources, settings, known, sweeping })
    }

    /// The zone of this machine.
    pub(crate) fn zone(&self) -> Option<&Arc<str>> {
        self.settings.zone.as_ref()
    }

    /// Resolves once, without calling. Channels are not made.
    ///
    /// # Errors
    /// [`FindError`] when it cannot be found out.
    pub async fn look(&self, app_id: &str, namespace: &str) -> Result<Found, FindError> {
        let Some(source) = self.sources.source(app_id, namespace) else {
            return Ok(Found { endpoints: Vec::new(), valid_for: None });
        };
        let deadline = Deadline::after(&*self.world, self.settings.discovery.look_within);
        let looked = within(&*self.world, deadline, source.find()).await;
        looked.unwrap_or_else(|_| Err(FindError("no answer in time".to_owned())))
    }

    /// Says that a call waits for an app that is not found at the moment.
    pub(crate) fn refresh_soon(&self, key: &str) {
        if let Some(app) = lock(&self.known).get(key) {
            app.refresh_soon();
        }
    }

    /// The app as it is kept; from now on, if it was not. `None` when there certainly is no such app.
    pub(crate) fn resolve(
        self: &Arc<Self>,
        directory: &Arc<Directory>,
        key: &str,
        app_id: &str,
        namespace: &str,
    ) -> Option<Arc<ResolvedApp>> {
        let mut known = lock(&self.known);
        if let Some(app) = known.get(key) {
            app.used();
            return Some(Arc::clone(app));
        }
        let source = self.sources.source(app_id, namespace)?;
        let over = (known.len() >= self.settings.names_max.max(1)).then(|| {
            // Names that lead nowhere first: made-up ones should not push out those that are in use.
            let worth = |app: &ResolvedApp| {
                (app.discovery.has_endpoints(), app.used.load(Ordering::Relaxed))
            };
            known.iter().min_by_key(|(_, app)| worth(app)).map(|(key, _)| key.clone())
        });
        let over = over.flatten().and_then(|key| known.remove_entry(&key));
        let source = Arc::new(ConnectedSource {
            app_id: app_id.to_owned(),
            namespace: namespace.to_owned(),
            source,
            directory: Arc::downgrade(directory),
            world: Arc::clone(&self.world),
            channels: Mutex::default(),
            failed: Mutex::default(),
            unconnected: Mutex::default(),
        });
        let (to, own_key, own) =
            (Arc::downgrade(directory), key.to_owned(), Arc::downgrade(&source));
        let changed = move |set: &EndpointSet| {
            if let Some(directory) = to.upgrade() {
                directory.set_elsewhere(&own_key, &own, &set.endpoints);
            }
        };
        // Made while the directory waits, so that what is found first is not found too early.
        let made = directory.begin_elsewhere(key, || {
            let (world, found_by) = (Arc::clone(&self.world), Arc::clone(&source) as _);
            let settings = self.settings.discovery.clone();
            let discovery = Discovery::start(world, found_by, settings, changed);
            let used = AtomicU64::new(self.world.mono().0);
            Arc::new(ResolvedApp { discovery, source, used })
        });
        known.insert(key.to_owned(), Arc::clone(&made));
        drop(known);
        if let Some((key, _)) = over {
            directory.end_elsewhere(&[key]);
        }
        self.sweep_later(directory);
        Some(made)
    }

    /// Forgets names in time that are not called, with one task while there are any.
    fn sweep_later(self: &Arc<Self>, directory: &Arc<Directory>) {
        if self.sweeping.swap(true, Ordering::AcqRel) {
            return;
        }
        let (me, to) = (Arc::downgrade(self), Arc::downgrade(directory));
        let (world, pause) = (Arc::clone(&self.world), self.settings.idle_for / 2);
        let pause = pause.max(Duration::from_millis(10));
        let sweep = async move {
            loop {
                world.sleep(pause).await;
                let (Some(me), Some(directory)) = (me.upgrade(), to.upgrade()) else { return };
                if me.sweep(&directory) {
                    return;
                }
            }
        };
        drop(self.world.spawn("names of apps elsewhere", Box::pin(sweep)));
    }

    /// True when nothing is left to look after.
    fn sweep(&self, directory: &Directory) -> bool {
        let now = self.world.mono();
        let mut known = lock(&self.known);
        let idle = |app: &ResolvedApp| now.since(Mono(app.used.load(Ordering::Relaxed)));
        let idle = known.extract_if(|_, app| idle(app) >= self.settings.idle_for);
        let (keys, gone): (Vec<_>, Vec<_>) = idle.unzip();
        let empty = known.is_empty();
        if empty {
            self.sweeping.store(false, Ordering::Release);
        }
        directory.end_elsewhere(&keys);
        drop(known);
        drop(gone);
        empty
    }
}

impl ResolvedApp {
    pub(crate) fn app_id(&self) -> &str {
        &self.source.app_id
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.source.namespace
    }

    /// Whether `source` is what finds its endpoints.
    pub(crate) fn is_found_by(&self, source: &Weak<ConnectedSource>) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.source), source.as_ptr())
    }

    /// Says that it is called.
    pub(crate) fn used(&self) {
        self.used.store(self.source.world.mono().0, Ordering::Relaxed);
        self.discovery.used();
    }

    /// Says that an instance was not reached: perhaps there are others by now.
    pub(crate) fn refresh_soon(&self) {
        self.discovery.refresh();
    }

    /// Waits for the end of the first lookup. Answers why nothing is known, if nothing is.
    pub(crate) async fn settled(&self, deadline: Deadline) -> Result<(), CallError> {
        let set = self.discovery.settled(deadline).await;
        if set.found_at.is_some() {
            return Ok(());
        }
        let reason = match &set.stale {
            Some(error) => {
                // The next call need not wait for the end of a long pause.
                self.discovery.refresh();
                error.to_string()
            }
            None => "name resolution has not answered in time".to_owned(),
        };
        let (app, namespace) = (self.app_id().to_owned(), self.namespace().to_owned());
        let unconnected = lock(&self.source.unconnected).clone();
        Err(match unconnected {
            Some(endpoint) => CallError::NoRouteToPeer { app, endpoint, reason },
            None => CallError::Unresolved { app, namespace, reason },
        })
    }
}

/// The channel to each endpoint, by the endpoint's name.
type Channels = HashMap<Arc<str>, (EndpointAddress, Arc<AppChannel>)>;

/// The endpoints of a source, with a channel to each.
pub(crate) struct ConnectedSource {
    app_id: String,
    namespace: String,
    source: Arc<dyn Source>,
    directory: Weak<Directory>,
    world: Arc<dyn World>,
    channels: Mutex<Channels>,
    /// Endpoints that could not be connected to the last time; they come last the next time.
    failed: Mutex<HashSet<Arc<str>>>,
    /// An endpoint to which there is no channel because this runtime has no connector.
    unconnected: Mutex<Option<String>>,
}

/// Said of endpoints when there is no connector.
const NO_CONNECTOR: &str = "this runtime has no identity that runtimes of other hosts would know it by; give it one, and them \
                            (see \"several hosts\" in the documentation)";

impl ConnectedSource {
    async fn look(&self) -> Result<Found, FindError> {
        let found = self.source.find().await?;
        let Some(directory) = self.directory.upgrade() else {
            return Err(FindError("it is not looked for any more".to_owned()));
        };
        let connector = directory.peer_connector();
        drop(directory);
        let unconnected = found.endpoints.first().filter(|_| connector.is_none());
        *lock(&self.unconnected) = unconnected.map(|endpoint| endpoint.name.to_string());
        let Some(connector) = connector else {
            return match unconnected {
                Some(_) => Err(FindError(NO_CONNECTOR.to_owned())),
                None => Ok(found),
            };
        };
        let failure = self.connect(&found.endpoints, &**connector).await;
        let mut channels = lock(&self.channels);
        let at = |name: &Arc<str>| found.endpoints.iter().find(|endpoint| endpoint.name == *name);
        channels.retain(|name, (known, _)| at(name).is_some_and(|endpoint| endpoint.at == *known));
        let connected = |endpoint: &Endpoint| {
            let (_, channel) = channels.get(&endpoint.name)?;
            Some(Endpoint { at: EndpointAddress::Channel(Arc::clone(channel)), ..endpoint.clone() })
        };
        let endpoints: Vec<Endpoint> = found.endpoints.iter().filter_map(connected).collect();
        let valid_for = match failure {
            Some(failure) if endpoints.is_empty() => return Err(FindError(failure)),
            Some(_) => Some(found.valid_for.unwrap_or(CONNECT_RETRY).min(CONNECT_RETRY)),
            None => found.valid_for,
        };
        Ok(Found { endpoints, valid_for })
    }

    /// Makes channels to endpoints that have none yet, and keeps each as soon as it is there. Answers why one is missing,
    /// if one is.
    async fn connect(
        &self,
        endpoints: &[Endpoint],
        connector: &dyn PeerConnector,
    ) -> Option<String> {
        let known = lock(&self.channels).clone();
        let has_channel = |endpoint: &&Endpoint| {
            known.get(&endpoint.name).is_some_and(|(at, _)| *at == endpoint.at)
        };
        let (connected, mut rest): (Vec<&Endpoint>, Vec<&Endpoint>) =
            endpoints.iter().partition(has_channel);
        self.put_in_order(&mut rest);
        let (mut missing, world) = (rest.len(), &*self.world);
        let connect = |endpoint: &Endpoint| {
            let endpoint = endpoint.clone();
            // Until it is there.
            lock(&self.failed).insert(Arc::clone(&endpoint.name));
            async move {
                let connecting = connector.connect(&self.app_id, &self.namespace, &endpoint);
                let deadline = Deadline::after(world, CONNECT_ONE_WITHIN);
                let made = within(world, deadline, connecting).await;
                (endpoint, made)
            }
        };
        let mut connecting = stream::iter(rest).map(connect).buffer_unordered(CONNECTS_AT_ONCE);
        let soon = || Deadline::after(world, CONNECT_MORE_WITHIN);
        let mut until = Deadline::after(world, CONNECT_WITHIN);
        if !connected.is_empty() {
            until = until.earliest(soon());
        }
        let mut failure = None;
        while let Ok(Some((endpoint, made))) = within(world, until, connecting.next()).await {
            match made {
                Ok(Ok(channel)) => {
                    missing -= 1;
                    lock(&self.failed).remove(&endpoint.name);
                    lock(&self.channels).insert(endpoint.name, (endpoint.at, channel));
                    until = until.earliest(soon());
                }
                Ok(Err(error)) => {
                    tracing::debug!(app = self.app_id, endpoint = %endpoint.name, %error, "no channel");
                    failure = Some(error.to_string());
                }
                Err(_) => failure = Some(format!("{} does not answer", endpoint.name)),
            }
        }
        failure.or_else(|| (missing > 0).then(|| "its endpoints do not answer".to_owned()))
    }

    /// Those that did not fail come first. When all have, every one gets another chance.
    fn put_in_order(&self, endpoints: &mut [&Endpoint]) {
        let mut failed = lock(&self.failed);
        failed.retain(|name| endpoints.iter().any(|endpoint| endpoint.name == *name));
        endpoints.sort_by_key(|endpoint| failed.contains(&endpoint.name));
        if failed.len() == endpoints.len() {
            failed.clear();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Source for ConnectedSource {
    fn find(&self) -> BoxFuture<'_, Result<Found, FindError>> {
        Box::pin(self.look())
    }
}

impl fmt::Debug for ConnectedSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{} in {:?}", self.app_id, self.namespace, self.source)
    }
}

impl fmt::Debug for ResolvedApp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ResolvedApp({:?})", self.source)
    }
}

impl fmt::Debug for Lookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lookup({:?}, {} kept)", self.sources, lock(&self.known).len())
    }
}
