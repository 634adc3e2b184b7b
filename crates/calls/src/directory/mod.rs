//! The service directory: the apps that can be called, by id and namespace, and external services, by name.
//!
//! An app is known because this process hosts it ([`Directory::register`]), because another one of this machine does
//! ([`Directory::set_peer_instances`]), or because name resolution has found it on other hosts ([`Directory::find`]).
//! Instances on this machine are called round-robin; those on other hosts get the calls that these cannot take.
//!
//! Read on every call and written when something starts or stops, so readers take a snapshot without a lock and writers
//! replace it whole.

mod border;
mod cells;
mod connector;
pub(crate) mod external;
mod instances;
mod lookup;
mod requirements;
mod resolve;
mod runtimes;
pub(crate) mod table;
mod target;

pub use border::{Border, CallGrant, PODS_SUFFIX, ProvenNamespace, app_namespace};
pub use cells::Cells;
pub use connector::PeerConnector;
pub use external::{ConnectionLimits, External, ServiceLocation};
pub use instances::Instances;
pub(crate) use instances::Member;
pub use lookup::{Lookup, LookupSettings};
pub(crate) use requirements::{Requirements, Try};
pub use resolve::split_invocation;
pub use runtimes::RuntimeService;
pub use target::{HttpEndpoint, Target};

use crate::{AppChannel, CallError, discovery::Endpoint};
use arc_swap::{ArcSwap, ArcSwapOption};
use lookup::{ConnectedSource, EndpointChannel, ResolvedApp};
use outrigger_kernel::AppName;
use outrigger_resilience::rollout::Split;
use parking_lot::Mutex;
use resolve::not_found;
use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};
use table::{Table, key};

/// The apps and external services that can be called.
#[derive(Default)]
pub struct Directory {
    /// Given to `Instances`, so that a retry can look the app up again.
    own: Weak<Self>,
    table: ArcSwap<Table>,
    border: ArcSwap<Border>,
    registered: Mutex<Registered>,
    /// Boxed, because `ArcSwap` needs a sized type.
    connector: ArcSwapOption<Box<dyn PeerConnector>>,
    lookup: ArcSwapOption<Lookup>,
    /// Whether other processes are expected, and their instances have not been set yet.
    lacks_peers: AtomicBool,
    /// Whether an id without a namespace finds only apps of the caller's namespace.
    has_strict_ids: AtomicBool,
    /// Whether the process is starting, so that further apps are about to be known.
    is_starting: tokio::sync::watch::Sender<bool>,
    /// Why other processes refuse this one, while they do.
    shut_out: ArcSwapOption<String>,
    runtimes: ArcSwap<HashMap<String, Arc<AppChannel>>>,
    services: ArcSwap<HashMap<String, Weak<dyn RuntimeService>>>,
}

#[derive(Default)]
struct Registered {
    next: u64,
    apps: Vec<Entry>,
    peers: Vec<Entry>,
    /// By `id.namespace`.
    elsewhere: HashMap<String, RemoteInstances>,
    /// The zone of this machine, from the name resolution settings.
    zone: Option<Arc<str>>,
    /// The zone of this process, from its own settings.
    own_zone: Option<Arc<str>>,
    endpoints: Vec<Arc<HttpEndpoint>>,
    /// By `id.namespace`.
    splits: Arc<HashMap<String, Arc<Split>>>,
    /// The revision of the store at which they were read.
    splits_revision: u64,
}

/// The endpoints that name resolution has found for an app.
struct RemoteInstances {
    app: Arc<ResolvedApp>,
    discovered: Arc<[Endpoint<EndpointChannel>]>,
}

struct Entry {
    number: u64,
    app_id: String,
    namespace: String,
    channel: Option<Arc<AppChannel>>,
    weight: u32,
    zone: Option<Arc<str>>,
    leaving: bool,
}

/// An instance of an app that another process of this machine hosts.
#[derive(Debug)]
pub struct PeerInstance {
    /// Its id.
    pub app_id: String,
    /// Its namespace.
    pub namespace: String,
    /// The channel to it, if it can be called.
    pub channel: Option<Arc<AppChannel>>,
    /// Its share of the calls in relation to other instances.
    pub weight: u32,
    /// Its zone, if it has one.
    pub zone: Option<Arc<str>>,
}

/// An app's presence in a directory; dropping it takes the app out again.
#[must_use = "dropping a registration takes the app out of the directory"]
pub struct Registration {
    directory: Arc<Directory>,
    number: u64,
}

impl Directory {
    /// An empty directory.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new_cyclic(|own| Self { own: Weak::clone(own), ..Self::default() })
    }

    /// Makes an instance of an app callable for as long as the registration lives. Instances of one app are called
    /// round-robin.
    pub fn register(
        self: &Arc<Self>,
        app_id: &str,
        namespace: &str,
        channel: Arc<AppChannel>,
    ) -> Registration {
        self.add_entry(app_id, namespace, Some(channel), false)
    }

    /// Registers an app that has no port, so that calls to it report that and not an unknown app.
    pub fn register_without_port(self: &Arc<Self>, app_id: &str, namespace: &str) -> Registration {
        self.add_entry(app_id, namespace, None, false)
    }

    /// Marks an app as accepting no new calls: it is no longer found here, and callers that resolved it earlier get an
    /// error that lets them fail over or retry.
    pub fn register_leaving(self: &Arc<Self>, app_id: &str, namespace: &str) -> Registration {
        self.add_entry(app_id, namespace, None, true)
    }

    fn add_entry(
        self: &Arc<Self>,
        app_id: &str,
        namespace: &str,
        channel: Option<Arc<AppChannel>>,
        leaving: bool,
    ) -> Registration {
        self.change(|registered| {
            let number = registered.next;
            registered.next += 1;
            registered.apps.push(Entry {
                number,
                app_id: app_id.to_owned(),
                namespace: namespace.to_owned(),
                channel,
                weight: 1,
                zone: None,
                leaving,
            });
            Registration { directory: Arc::clone(self), number }
        })
    }

    /// Says that an unknown app may be one of another process, until [`Directory::set_peer_instances`] is called.
    pub fn expect_peer_instances(&self) {
        self.lacks_peers.store(true, Ordering::Relaxed);
    }

    /// With `true`, an id without a namespace finds only apps of the caller's namespace.
    pub fn set_strict_ids(&self, is_strict: bool) {
        self.has_strict_ids.store(is_strict, Ordering::Relaxed);
    }

    /// Says whether the process is starting, so that further apps are about to be known.
    pub fn set_starting(&self, is_starting: bool) {
        self.is_starting.send_replace(is_starting);
    }

    /// While the process is starting, the wait for the end of that.
    #[must_use]
    pub fn until_started(&self) -> Option<outrigger_kernel::BoxFuture<'static, ()>> {
        if !*self.is_starting.borrow() {
            return None;
        }
        let mut state = self.is_starting.subscribe();
        Some(Box::pin(async move { drop(state.wait_for(|is_starting| !is_starting).await) }))
    }

    /// With a `reason`, calls to the apps of other processes fail with it, since those processes refuse this one.
    pub fn set_shut_out(&self, reason: Option<String>) {
        self.shut_out.store(reason.map(Arc::new));
    }

    /// Replaces the instances of apps of other processes.
    pub fn set_peer_instances(&self, apps: Vec<PeerInstance>) {
        self.change(|registered| {
            let entry = |app: PeerInstance| Entry {
                number: 0,
                app_id: app.app_id,
                namespace: app.namespace,
                channel: app.channel,
                weight: app.weight,
                zone: app.zone,
                leaving: false,
            };
            registered.peers = apps.into_iter().map(entry).collect();
        });
        self.lacks_peers.store(false, Ordering::Relaxed);
    }

    /// Sets the zone of this process. Instances on this machine in another zone get only the calls that those in this
    /// zone cannot take.
    pub fn set_zone(&self, zone: Option<Arc<str>>) {
        self.change(|registered| registered.own_zone = zone);
    }

    /// Sets the weight of a registered instance: its share of the calls relative to other instances.
    pub fn set_weight(&self, registration: &Registration, weight: u32) {
        self.change(|registered| {
            if let Some(entry) =
                registered.apps.iter_mut().find(|entry| entry.number == registration.number)
            {
                entry.weight = weight;
            }
        });
    }

    /// Replaces the splits of all apps, unless those of a later `revision` are in force.
    pub fn set_splits<'a>(
        &self,
        revision: u64,
        splits: impl Iterator<Item = (AppName<'a>, Split)>,
    ) {
        let splits = splits.map(|(app, split)| (app.address(), Arc::new(split))).collect();
        self.change(|registered| {
            if revision >= registered.splits_revision {
                registered.splits = Arc::new(splits);
                registered.splits_revision = revision;
            }
        });
    }

    /// How the work of the app at `address` (`id.namespace`) is divided between its versions, if it has had a rollout.
    #[must_use]
    pub fn split(&self, address: &str) -> Option<Arc<Split>> {
        self.table.load().splits.get(address).cloned()
    }

    /// Sets the connector for apps on other hosts; with `None` they are unreachable.
    pub fn set_peer_connector(&self, connector: Option<Box<dyn PeerConnector>>) {
        self.connector.store(connector.map(Arc::new));
    }

    /// The connector for apps on other hosts.
    pub(crate) fn peer_connector(&self) -> Option<Arc<Box<dyn PeerConnector>>> {
        self.connector.load_full()
    }

    /// Sets the resolver for apps on other hosts; `None` turns resolution off. Earlier results are discarded.
    pub fn set_lookup(&self, lookup: Option<Arc<Lookup>>) {
        let zone = lookup.as_ref().and_then(|lookup| lookup.zone().cloned());
        self.lookup.store(lookup);
        let before = self.change(|registered| {
            registered.zone = zone;
            std::mem::take(&mut registered.elsewhere)
        });
        drop(before);
    }

    /// The resolver for apps on other hosts.
    #[must_use]
    pub fn lookup(&self) -> Option<Arc<Lookup>> {
        self.lookup.load_full()
    }

    /// Adds a name that is resolved from now on.
    fn add_resolved(&self, key: &str, make: impl FnOnce() -> Arc<ResolvedApp>) -> Arc<ResolvedApp> {
        self.change(|registered| {
            let app = make();
            let found = RemoteInstances { app: Arc::clone(&app), discovered: Arc::default() };
            registered.elsewhere.insert(key.to_owned(), found);
            app
        })
    }

    /// Stores the endpoints that `source` has found for a name.
    fn set_resolved(
        &self,
        key: &str,
        source: &Weak<ConnectedSource>,
        discovered: &Arc<[Endpoint<EndpointChannel>]>,
    ) {
        self.change(|registered| {
            if let Some(remote) = registered.elsewhere.get_mut(key)
                && remote.app.is_found_by(source)
            {
                remote.discovered = Arc::clone(discovered);
            }
        });
    }

    /// Removes resolved names.
    fn remove_resolved(&self, keys: &[String]) {
        if keys.is_empty() {
            return;
        }
        let ended: Vec<_> = self.change(|registered| {
            keys.iter().filter_map(|key| registered.elsewhere.remove(key)).collect()
        });
        drop(ended);
    }

    /// The instances of an app that this process hosts.
    ///
    /// # Errors
    /// [`CallError::NotFound`]; [`CallError::Unhealthy`] when it is leaving.
    pub fn hosted(&self, app_id: &str, namespace: &str) -> Result<Arc<Instances>, CallError> {
        let table = self.table.load();
        let key = key(app_id, namespace);
        match table.hosted.get(&key) {
            Some(found) => Ok(Arc::clone(found)),
            None if table.leaving.contains(&key) => {
                Err(CallError::Unhealthy { app: app_id.to_owned() })
            }
            None => Err(not_found(app_id, namespace)),
        }
    }

    /// Replaces the named external services. Of two with the same name the later one wins.
    pub fn set_endpoints(&self, endpoints: Vec<HttpEndpoint>) {
        self.change(|registered| {
            registered.endpoints = endpoints.into_iter().map(Arc::new).collect();
        });
    }

    /// Every app known, as (id, namespace, number of instances with a port), in order.
    #[must_use]
    pub fn apps(&self) -> Vec<(String, String, usize)> {
        let table = self.table.load();
        let named = |app: &Arc<Instances>| {
            (app.app_id().to_owned(), app.namespace().to_owned(), app.channels().len())
        };
        let mut apps: Vec<_> = table.apps.values().map(named).collect();
        apps.sort();
        apps
    }

    fn change<T>(&self, change: impl FnOnce(&mut Registered) -> T) -> T {
        let mut registered = self.registered.lock();
        let result = change(&mut registered);
        let next = self.table.load().next(&registered, &self.own);
        self.table.store(Arc::new(next));
        result
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.directory
            .change(|registered| registered.apps.retain(|entry| entry.number != self.number));
    }
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.apps()).finish()
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Registration({})", self.number)
    }
}
