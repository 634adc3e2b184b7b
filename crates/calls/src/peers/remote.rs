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
    BoxError, CallError, Caller, ClientTls,
    http_client::{Address, Host, Pool, PoolSettings, Protocol, Security},
    opaque::Opaque,
};
use arc_swap::ArcSwap;
use outrigger_kernel::World;
use parking_lot::Mutex;
use std::{fmt, sync::Arc};

/// The maximum number of apps of one process that call one endpoint.
const CALLERS_MAX: usize = 1_024;

/// The credentials with which apps of this process authenticate on other hosts.
pub trait PeerCredentials: fmt::Debug + Send + Sync {
    /// The TLS configuration that authenticates as `caller`, and accepts only the app `app_id` of `namespace`.
    ///
    /// # Errors
    /// When the caller has no identity; the error says what to do.
    fn tls(
        &self,
        caller: &Caller,
        namespace: &str,
        app_id: &str,
    ) -> Result<Arc<ClientTls>, BoxError>;
}

/// Where a runtime of another host listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// Its host or address.
    pub host: String,
    /// Its port for other runtimes.
    pub port: u16,
}

/// The connections to one app at one address, by calling app.
pub(crate) struct RemoteApp {
    address: PeerAddress,
    namespace: String,
    app_id: String,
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
        Self {
            address,
            namespace: namespace.to_owned(),
            app_id: app_id.to_owned(),
            credentials,
            pools: ArcSwap::default(),
            write_lock: Mutex::default(),
        }
    }

    /// The connection pool of `caller`, created on first use.
    pub(crate) fn pool(
        &self,
        caller: Option<&Caller>,
        settings: &PoolSettings,
        world: &Arc<dyn World>,
    ) -> Result<Arc<Pool>, CallError> {
        let caller = caller.ok_or_else(|| self.unreachable("the calling app is unknown".into()))?;
        let pool_of_caller = |pools: &[(Caller, Opaque<Arc<Pool>>)]| {
            pools.iter().find(|(owner, _)| owner == caller).map(|(_, pool)| Arc::clone(&**pool))
        };
        if let Some(pool) = pool_of_caller(&self.pools.load()) {
            return Ok(pool);
        }

        let _guard = self.write_lock.lock();
        let mut pools = self.pools.load().to_vec();
        // Another call may have made the pool while this one waited for the lock.
        if let Some(pool) = pool_of_caller(&pools) {
            return Ok(pool);
        }
        if pools.len() >= CALLERS_MAX {
            return Err(self.unreachable("too many apps of this process call it".into()));
        }

        let tls = self
            .credentials
            .tls(caller, &self.namespace, &self.app_id)
            .map_err(|error| self.unreachable(error.to_string()))?;
        let security = Security::Checked(Some(tls));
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
            app: self.app_id.clone(),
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
