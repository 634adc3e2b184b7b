//! Name resolution for apps on other hosts: looks them up in the configured sources and caches the result.
//!
//! ```text
//!   Directory::find --not here--> Lookup --first call--> ResolvedApp: Discovery( source of the app, a channel to each endpoint )
//!                                    ^ later calls           |
//!                                    +--- the directory <----+ instances elsewhere, whenever the set changes
//! ```
//!
//! The first call to an app waits for the first lookup; later calls use the cached result. A name that is not called
//! for [`LookupSettings::idle_for`] is evicted unless its source is down, and so is the least recently called one when
//! the cache is full.
//!
//! The invariant: an instance that was found stays callable until its source says that it is gone. A source that is
//! down, or a failed reconnect, removes nothing.

use super::{Directory, cells::Cells, connector::PeerConnector};
use crate::{
    AppChannel, CallError,
    discovery::{
        AppSources, Discovery, DiscoverySettings, Endpoint, EndpointAddress, EndpointSet,
        FindError, Found, Source,
    },
};
use futures_util::{StreamExt, stream};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet},
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// The limits on connecting in one lookup: the total time, the time for one endpoint, the extra time once there is a
/// channel, and the number of concurrent attempts. Endpoints still unconnected then are left for the next lookup.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
const CONNECT_ONE_WITHIN: Duration = Duration::from_secs(1);
const CONNECT_MORE_WITHIN: Duration = Duration::from_millis(500);
const CONNECTS_AT_ONCE: usize = 16;
/// The delay before an endpoint that could not be connected to is tried again.
const CONNECT_RETRY: Duration = Duration::from_secs(5);

/// How apps of other hosts are resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct LookupSettings {
    /// The maximum number of cached names.
    pub names_max: usize,
    /// How long a name stays cached without a call.
    pub idle_for: Duration,
    /// The zone of this machine.
    pub zone: Option<Arc<str>>,
    /// How the sources are queried.
    pub discovery: DiscoverySettings,
    /// The cells of the apps that have some, by app id.
    pub cells: HashMap<String, Cells>,
}

impl Default for LookupSettings {
    fn default() -> Self {
        // Retry soon: callers are waiting for a name that has not resolved yet.
        let discovery = DiscoverySettings {
            retry_max: Duration::from_secs(10),
            ..DiscoverySettings::default()
        };
        let idle_for = Duration::from_secs(600);
        Self { names_max: 1_000, idle_for, zone: None, discovery, cells: HashMap::new() }
    }
}

/// Resolves apps of other hosts.
pub struct Lookup {
    world: Arc<dyn World>,
    sources: Arc<dyn AppSources>,
    settings: LookupSettings,
    cache: Mutex<HashMap<String, Arc<ResolvedApp>>>,
    sweeping: AtomicBool,
}

/// An app whose name is cached and kept up to date.
pub(crate) struct ResolvedApp {
    discovery: Discovery<EndpointChannel>,
    source: Arc<ConnectedSource>,
    used: AtomicU64,
}

impl Lookup {
    /// A resolver that queries `sources`.
    #[must_use]
    pub fn new(
        world: Arc<dyn World>,
        sources: Arc<dyn AppSources>,
        settings: LookupSettings,
    ) -> Arc<Self> {
        let cache = Mutex::default();
        let sweeping = AtomicBool::new(false);
        Arc::new(Self { world, sources, settings, cache, sweeping })
    }

    /// The zone of this machine.
    pub(crate) fn zone(&self) -> Option<&Arc<str>> {
        self.settings.zone.as_ref()
    }

    /// The cells of the apps that have some, by app id.
    #[must_use]
    pub fn cells(&self) -> &HashMap<String, Cells> {
        &self.settings.cells
    }

    /// Resolves an app once, without caching the result or making channels.
    ///
    /// # Errors
    /// [`FindError`] when the source fails or times out.
    pub fn look<'a>(
        &'a self,
        app_id: &'a str,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Found, FindError>> {
        Box::pin(async move {
            let Some(source) = self.sources.source(app_id, namespace) else {
                return Ok(Found { endpoints: Vec::new(), valid_for: None });
            };
            let deadline = Deadline::after(&*self.world, self.settings.discovery.look_within);
            let found = within(&*self.world, deadline, source.find()).await;
            found.unwrap_or_else(|_| Err(FindError("no answer in time".to_owned())))
        })
    }

    /// Requests an early refresh, because a call is waiting for an app that has no instances.
    pub(crate) fn refresh_soon(&self, key: &str) {
        if let Some(app) = self.cache.lock().get(key) {
            app.refresh_soon();
        }
    }

    /// The cache entry for an app, created if needed. `None` when no source can have such an app.
    pub(crate) fn resolve(
        self: &Arc<Self>,
        directory: &Arc<Directory>,
        key: &str,
        app_id: &str,
        namespace: &str,
    ) -> Option<Arc<ResolvedApp>> {
        let mut cache = self.cache.lock();
        if let Some(app) = cache.get(key) {
            app.used();
            return Some(Arc::clone(app));
        }

        let source = self.sources.source(app_id, namespace)?;
        let mut evicted = None;
        if cache.len() >= self.settings.names_max.max(1) {
            // Evict names without endpoints first, so that nonexistent names do not push out those in use.
            let eviction_order = |app: &ResolvedApp| {
                (app.discovery.has_endpoints(), app.used.load(Ordering::Relaxed))
            };
            let victim =
                cache.iter().min_by_key(|(_, app)| eviction_order(app)).map(|(key, _)| key.clone());
            evicted = victim.and_then(|key| cache.remove_entry(&key));
        }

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

        let weak_directory = Arc::downgrade(directory);
        let app_key = key.to_owned();
        let weak_source = Arc::downgrade(&source);
        let changed = move |set: &EndpointSet<EndpointChannel>| {
            if let Some(directory) = weak_directory.upgrade() {
                directory.set_resolved(&app_key, &weak_source, &set.endpoints);
            }
        };

        // Created under the directory's lock, so that the first result cannot arrive before the entry exists.
        let made = directory.add_resolved(key, || {
            let world = Arc::clone(&self.world);
            let app_source = Arc::clone(&source) as Arc<dyn Source<EndpointChannel>>;
            let settings = self.settings.discovery.clone();
            let discovery = Discovery::start(world, app_source, settings, changed);
            let used = AtomicU64::new(self.world.mono().0);
            Arc::new(ResolvedApp { discovery, source, used })
        });
        cache.insert(key.to_owned(), Arc::clone(&made));
        drop(cache);
        if let Some((key, _)) = evicted {
            directory.remove_resolved(&[key]);
        }
        self.sweep_later(directory);
        Some(made)
    }

    /// Starts the task that evicts idle names, unless it is running. The task ends when the cache is empty.
    fn sweep_later(self: &Arc<Self>, directory: &Arc<Directory>) {
        if self.sweeping.swap(true, Ordering::AcqRel) {
            return;
        }

        let weak_lookup = Arc::downgrade(self);
        let weak_directory = Arc::downgrade(directory);
        let world = Arc::clone(&self.world);
        let pause = self.settings.idle_for / 2;
        let pause = pause.max(Duration::from_millis(10));
        let sweep = async move {
            loop {
                world.sleep(pause).await;
                let (Some(lookup), Some(directory)) =
                    (weak_lookup.upgrade(), weak_directory.upgrade())
                else {
                    return;
                };
                if lookup.sweep(&directory) {
                    return;
                }
            }
        };
        drop(self.world.spawn("names of apps elsewhere", Box::pin(sweep)));
    }

    /// Evicts idle names. Returns whether the cache is empty.
    fn sweep(&self, directory: &Directory) -> bool {
        let now = self.world.mono();
        let mut cache = self.cache.lock();
        let idle = |app: &ResolvedApp| now.since(Mono(app.used.load(Ordering::Relaxed)));
        let idle = cache.extract_if(|_, app| {
            idle(app) >= self.settings.idle_for && !app.discovery.outlasts_outage()
        });
        let (keys, gone): (Vec<_>, Vec<_>) = idle.unzip();
        let empty = cache.is_empty();
        if empty {
            self.sweeping.store(false, Ordering::Release);
        }

        directory.remove_resolved(&keys);
        drop(cache);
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

    /// Whether `source` is this app's source.
    pub(crate) fn is_found_by(&self, source: &Weak<ConnectedSource>) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.source), source.as_ptr())
    }

    /// Records that the app was called.
    pub(crate) fn used(&self) {
        self.used.store(self.source.world.mono().0, Ordering::Relaxed);
        self.discovery.used();
    }

    /// Requests an early refresh, because an instance was unreachable.
    pub(crate) fn refresh_soon(&self) {
        self.discovery.refresh();
    }

    /// Waits for the first lookup to finish. Fails if no lookup has succeeded yet.
    pub(crate) fn settled(&self, deadline: Deadline) -> BoxFuture<'_, Result<(), CallError>> {
        Box::pin(async move {
            let set = self.discovery.settled(deadline).await;
            if set.found_at.is_some() {
                return Ok(());
            }

            let reason = match &set.stale {
                Some(error) => {
                    // Cut the backoff short for the next call.
                    self.discovery.refresh();
                    error.to_string()
                }
                None => "name resolution has not answered in time".to_owned(),
            };

            let app = self.app_id().to_owned();
            let namespace = self.namespace().to_owned();
            let unconnected = self.source.unconnected.lock().clone();
            Err(match unconnected {
                Some(endpoint) => CallError::NoRouteToPeer { app, endpoint, reason },
                None => CallError::Unresolved { app, namespace, reason },
            })
        })
    }
}

/// How a connected endpoint is reached. A new channel to the same address counts as a change.
#[derive(Clone, Debug)]
pub(super) struct EndpointChannel(pub(super) Arc<AppChannel>);

impl PartialEq for EndpointChannel {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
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
    /// Endpoints whose last connection attempt failed; they are tried last.
    failed: Mutex<HashSet<Arc<str>>>,
    /// An endpoint to which there is no channel because this runtime has no connector.
    unconnected: Mutex<Option<String>>,
}

/// The error message for endpoints that cannot be reached because there is no connector.
const NO_CONNECTOR: &str = "this runtime has no identity that runtimes of other hosts would know it by; give it one, and them \
                            (see \"several hosts\" in the documentation)";

impl ConnectedSource {
    fn look(&self) -> BoxFuture<'_, Result<Found<EndpointChannel>, FindError>> {
        Box::pin(async move {
            let found = self.source.find().await?;
            let Some(directory) = self.directory.upgrade() else {
                return Err(FindError("the lookup was cancelled".to_owned()));
            };
            let connector = directory.peer_connector();
            drop(directory);
            let unconnected = if connector.is_none() { found.endpoints.first() } else { None };
            *self.unconnected.lock() = unconnected.map(|endpoint| endpoint.name.to_string());

            let Some(connector) = connector else {
                return match unconnected {
                    Some(_) => Err(FindError(NO_CONNECTOR.to_owned())),
                    None => Ok(Found { endpoints: Vec::new(), valid_for: found.valid_for }),
                };
            };

            let failure = self.connect(&found.endpoints, &**connector).await;
            let mut channels = self.channels.lock();
            let at =
                |name: &Arc<str>| found.endpoints.iter().find(|endpoint| endpoint.name == *name);
            channels.retain(|name, (address, _)| {
                at(name).is_some_and(|endpoint| endpoint.at == *address)
            });

            let connected = |endpoint: &Endpoint| {
                let (_, channel) = channels.get(&endpoint.name)?;
                Some(Endpoint {
                    name: Arc::clone(&endpoint.name),
                    weight: endpoint.weight,
                    priority: endpoint.priority,
                    zone: endpoint.zone.clone(),
                    at: EndpointChannel(Arc::clone(channel)),
                })
            };

            let endpoints: Vec<_> = found.endpoints.iter().filter_map(connected).collect();
            let valid_for = match failure {
                Some(failure) if endpoints.is_empty() => return Err(FindError(failure)),
                Some(_) => Some(found.valid_for.unwrap_or(CONNECT_RETRY).min(CONNECT_RETRY)),
                None => found.valid_for,
            };
            Ok(Found { endpoints, valid_for })
        })
    }

    /// Connects to the endpoints that have no channel yet, and stores each channel as soon as it is made. Returns the
    /// error of a missing one, if any is missing.
    async fn connect(
        &self,
        endpoints: &[Endpoint],
        connector: &dyn PeerConnector,
    ) -> Option<String> {
        let channels = self.channels.lock().clone();
        let has_channel = |endpoint: &&Endpoint| {
            channels.get(&endpoint.name).is_some_and(|(at, _)| *at == endpoint.at)
        };
        let (connected, mut rest): (Vec<&Endpoint>, Vec<&Endpoint>) =
            endpoints.iter().partition(has_channel);
        self.sort_failed_last(&mut rest);

        let mut missing = rest.len();
        let world = &*self.world;
        let connect = |endpoint: &Endpoint| {
            let endpoint = endpoint.clone();
            // The endpoint counts as failed until it has connected.
            self.failed.lock().insert(Arc::clone(&endpoint.name));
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
                    self.failed.lock().remove(&endpoint.name);
                    self.channels.lock().insert(endpoint.name, (endpoint.at, channel));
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

    /// Sorts endpoints that failed last. When all have failed, the failures are forgotten.
    fn sort_failed_last(&self, endpoints: &mut [&Endpoint]) {
        let mut failed = self.failed.lock();
        failed.retain(|name| endpoints.iter().any(|endpoint| endpoint.name == *name));
        endpoints.sort_by_key(|endpoint| failed.contains(&endpoint.name));
        if failed.len() == endpoints.len() {
            failed.clear();
        }
    }
}

impl Source<EndpointChannel> for ConnectedSource {
    fn find(&self) -> BoxFuture<'_, Result<Found<EndpointChannel>, FindError>> {
        Box::pin(self.look())
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        self.source.changed()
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
        write!(f, "Lookup({:?}, {} kept)", self.sources, self.cache.lock().len())
    }
}
