//! Calls to apps on other hosts, over mutual TLS.
//!
//! ```text
//!   this host                                               the other host
//!   AppChannel --HTTP/2 in TLS, as the calling app--> the certificate says who calls --> Relay --> access list --> app
//! ```
//!
//! The protocol is that between processes of one machine ([`PeerApp`](super::PeerApp)), with one difference: the caller
//! is not named in a header but authenticated by the connection. So every calling app has its own connections to an
//! endpoint. The callee is authenticated too: an address that now belongs to another app gets no calls.

use crate::{
    AppChannel, AppProtocol, AppTarget, CallError, Caller, ClientTls,
    discovery::Endpoint,
    http_client::{Address, Host, Pool, PoolSettings, Protocol, Security},
    opaque::Opaque,
};
use arc_swap::ArcSwap;
use outrigger_kernel::{BoxFuture, World};
use parking_lot::Mutex;
use std::{fmt, sync::Arc};

/// The maximum number of apps of one process that call one endpoint.
const CALLERS_MAX: usize = 1_024;

/// Makes channels to apps on other hosts. Discovery finds the address of their runtime; the connector handles the
/// protocol and mutual authentication.
pub trait PeerConnector: fmt::Debug + Send + Sync {
    /// Makes a channel to the app `app_id` of `namespace` through the runtime at `endpoint`, whose [`Endpoint::at`] is
    /// an address or a host with a port, never a channel.
    ///
    /// Called once for an endpoint; the channel is kept while the endpoint is in the set, and is then dropped. Called
    /// again after a pause if it failed. It may talk to the other runtime first, for example to learn the app's
    /// protocol: it runs in the background, for a few seconds at most.
    ///
    /// # Errors
    /// Any; callers see the error when no endpoint of the app has a channel.
    fn connect<'a>(
        &'a self,
        app_id: &'a str,
        namespace: &'a str,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Arc<AppChannel>, CallError>>;
}

/// The credentials with which apps of this process authenticate on other hosts.
pub trait PeerCredentials: fmt::Debug + Send + Sync {
    /// The TLS configuration that authenticates as `caller`, and accepts only the app `app_id` of `namespace`.
    ///
    /// # Errors
    /// When the caller has no identity; the text says what to do.
    fn tls(&self, caller: &Caller, namespace: &str, app_id: &str)
    -> Result<Arc<ClientTls>, String>;
}

/// Where a runtime of another host listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// Its host or address.
    pub host: String,
    /// Its port for other runtimes.
    pub port: u16,
}

impl PeerAddress {
    pub(crate) fn into_target(self, protocol: AppProtocol) -> AppTarget {
        AppTarget { protocol, host: self.host, port: self.port, socket: None }
    }
}

/// The connections to one app at one address, by calling app.
pub(crate) struct RemoteApp {
    address: PeerAddress,
    app: (String, String),
    credentials: Arc<dyn PeerCredentials>,
    pools: ArcSwap<Vec<(Caller, Opaque<Arc<Pool>>)>>,
    write_lock: Mutex<()>,
}

impl RemoteApp {
    pub(crate) fn new(
        address: PeerAddress,
        namespace: &str,
        app_id: &str,
        credentials: Arc<dyn PeerCredentials>,
    ) -> Self {
        let app = (namespace.to_owned(), app_id.to_owned());
        Self { address, app, credentials, pools: ArcSwap::default(), write_lock: Mutex::default() }
    }

    /// The connection pool of `caller`, created on first use.
    pub(crate) fn pool(
        &self,
        caller: Option<&Caller>,
        settings: &PoolSettings,
        world: &Arc<dyn World>,
    ) -> Result<Arc<Pool>, CallError> {
        let caller = caller.ok_or_else(|| self.unreachable("the calling app is unknown".into()))?;
        let known = |pools: &[(Caller, Opaque<Arc<Pool>>)]| {
            pools.iter().find(|(known, _)| known == caller).map(|(_, pool)| Arc::clone(&**pool))
        };
        if let Some(pool) = known(&self.pools.load()) {
            return Ok(pool);
        }
        let _guard = self.write_lock.lock();
        let mut pools = self.pools.load().to_vec();
        if let Some(pool) = known(&pools) {
            return Ok(pool);
        }
        if pools.len() >= CALLERS_MAX {
            return Err(self.unreachable("too many apps of this process call it".into()));
        }
        let (namespace, app_id) = &self.app;
        let tls = self.credentials.tls(caller, namespace, app_id);
        let security = Security::Checked(Some(tls.map_err(|reason| self.unreachable(reason))?));
        let address = Address::Host(Host::near(&self.address.host, self.address.port));
        let pool =
            Pool::new(address, Protocol::Http2, security, settings.clone(), Arc::clone(world));
        pools.push((caller.clone(), Opaque::new(Arc::clone(&pool))));
        self.pools.store(Arc::new(pools));
        Ok(pool)
    }

    /// Whether connecting has failed recently for every calling app of this process.
    pub(crate) fn is_unavailable(&self) -> bool {
        let pools = self.pools.load();
        !pools.is_empty() && pools.iter().all(|(_, pool)| pool.is_unavailable())
    }

    fn unreachable(&self, reason: String) -> CallError {
        let PeerAddress { host, port } = &self.address;
        CallError::NoRouteToPeer {
            app: self.app.1.clone(),
            endpoint: format!("{host}:{port}"),
            reason,
        }
    }
}

impl fmt::Debug for RemoteApp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteApp({:?})", self.address)
    }
}
