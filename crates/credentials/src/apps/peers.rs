//! Mutual TLS with other hosts: which app answers to which server name, and the channels on which our apps call theirs.

use super::{hosts::Probes, source::roots_of};
use futures_util::FutureExt;
use outrigger_calls::{
    AppChannel, AppProtocol, BoxError, CallError, Caller, ClientTls, PeerAddress, PeerConnector,
    PeerCredentials,
    discovery::{Endpoint, EndpointAddress},
};
use outrigger_identity::{
    AUTHORITY_NAME, Authority, AuthorityError, Identity, Refused, Revocations, Workload,
};
use outrigger_kernel::{BoxFuture, Wall, World};
use outrigger_server::{SniResolver, SniTarget, StoreRequests};
use rustls::ServerConfig;
use std::{fmt, sync::Arc};

/// The certificates that this process shows to other hosts.
pub(super) struct Certificates {
    pub(super) apps: Vec<Hosted>,
    pub(super) store: Option<HostedStore>,
    /// The authority, if it is in this process's store.
    authority: Option<Authority>,
    authority_tls: tokio::sync::Mutex<Option<AuthorityTls>>,
    world: Arc<dyn World>,
}

/// The store of this process as other hosts see it.
pub(super) struct HostedStore {
    pub(super) hosted: Hosted,
    pub(super) requests: StoreRequests,
    /// The hosts that it no longer admits.
    pub(super) revocations: Arc<Revocations>,
}

/// An app of this process as other hosts see it.
pub(super) struct Hosted {
    pub(super) workload: Arc<Workload>,
    name: String,
    tls: Arc<ServerConfig>,
}

impl Hosted {
    pub(super) fn new(workload: Arc<Workload>) -> Result<Self, Refused> {
        let identity = workload.identity();
        let name = Identity::server_name(identity.namespace(), identity.app_id());
        let tls = workload.server()?;
        Ok(Self { workload, name, tls })
    }
}

impl fmt::Debug for Hosted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.workload)
    }
}

/// The cached TLS configuration of the authority, valid until `stale` or until the roots change.
struct AuthorityTls {
    tls: Arc<ServerConfig>,
    roots: Vec<String>,
    stale: Wall,
}

impl SniResolver for Certificates {
    fn resolve(&self, name: &str) -> BoxFuture<'_, Option<SniTarget>> {
        if name == AUTHORITY_NAME {
            return Box::pin(self.authority());
        }
        if let Some(HostedStore { hosted, requests, revocations }) = &self.store
            && hosted.name == name
        {
            return Box::pin(std::future::ready(Some(SniTarget::Store {
                tls: Arc::clone(&hosted.tls),
                workload: Arc::clone(&hosted.workload),
                revocations: Arc::clone(revocations),
                requests: requests.clone(),
            })));
        }

        let target = self.apps.iter().find(|hosted| hosted.name == name).map(|hosted| {
            let identity = hosted.workload.identity();
            SniTarget::App {
                tls: Arc::clone(&hosted.tls),
                workload: Arc::clone(&hosted.workload),
                namespace: identity.namespace().to_owned(),
                app_id: identity.app_id().to_owned(),
                skew: hosted.workload.credentials().skew(),
            }
        });
        Box::pin(std::future::ready(target))
    }
}

impl Certificates {
    pub(super) fn new(authority: Option<Authority>, world: Arc<dyn World>) -> Self {
        Self {
            apps: Vec::new(),
            store: None,
            authority,
            authority_tls: tokio::sync::Mutex::default(),
            world,
        }
    }

    /// The certificates of the apps, and that of the store.
    pub(super) fn workloads(&self) -> impl Iterator<Item = &Arc<Workload>> {
        let store = self.store.as_ref().map(|store| &store.hosted);
        self.apps.iter().chain(store).map(|hosted| &hosted.workload)
    }

    /// The certificate of the app `app_id` in `namespace`, if it has one.
    fn of(&self, namespace: &str, app_id: &str) -> Option<Arc<Workload>> {
        let hosted =
            self.apps.iter().find(|hosted| hosted.workload.identity().is_app(namespace, app_id))?;
        Some(Arc::clone(&hosted.workload))
    }

    async fn authority(&self) -> Option<SniTarget> {
        let authority = self.authority.as_ref()?;
        match self.tls_of(authority).await {
            Ok(tls) => Some(SniTarget::Authority { tls, authority: authority.clone() }),
            Err(error) => {
                tracing::warn!(%error, "the certificate authority is unavailable");
                None
            }
        }
    }

    async fn tls_of(&self, authority: &Authority) -> Result<Arc<ServerConfig>, AuthorityError> {
        let mut cached = self.authority_tls.lock().await;
        let roots = roots_of(authority).await?;
        if let Some(cached) = &*cached
            && cached.roots == roots
            && self.world.wall() < cached.stale
        {
            return Ok(Arc::clone(&cached.tls));
        }
        let (tls, stale) = authority.server().await?;
        *cached = Some(AuthorityTls { tls: Arc::clone(&tls), roots, stale });
        Ok(tls)
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificates({:?})", self.apps)
    }
}

impl PeerCredentials for Certificates {
    fn tls(
        &self,
        caller: &Caller,
        namespace: &str,
        app_id: &str,
    ) -> Result<Arc<ClientTls>, BoxError> {
        let workload = self
            .of(&caller.namespace, &caller.app_id)
            .ok_or_else(|| format!("the calling app {} has no identity", caller.app_id))?;
        let config = workload.calling(namespace, app_id)?;
        let name = Identity::server_name(namespace, app_id);
        let tls = ClientTls::mutual(config, &name)?;
        Ok(tls.until(move |chain| workload.distrusted(chain).map(|refused| refused.explained())))
    }
}

/// Makes the channels to apps of other hosts.
pub(super) struct PeerChannels {
    pub(super) certificates: Arc<Certificates>,
    pub(super) probes: Arc<Probes>,
}

impl PeerChannels {
    async fn channel(
        &self,
        app_id: &str,
        namespace: &str,
        endpoint: PeerAddress,
    ) -> Result<Arc<AppChannel>, CallError> {
        let at = format!("{}:{}", endpoint.host, endpoint.port);
        let world = Arc::clone(&self.certificates.world);
        let proof = Arc::clone(&self.certificates) as Arc<dyn PeerCredentials>;
        let app = (namespace, app_id);
        let channel = AppChannel::to_remote_peer(AppProtocol::H2c, endpoint, app, proof, world);
        let identity = self.certificates.apps.first().map(|hosted| hosted.workload.identity());
        let identity = identity.ok_or_else(|| CallError::NoRouteToPeer {
            app: app_id.to_owned(),
            endpoint: at.clone(),
            reason: "no app of this process has an identity".to_owned(),
        })?;
        let caller = Caller {
            app_id: identity.app_id().to_owned(),
            namespace: identity.namespace().to_owned(),
            trust_domain: identity.trust_domain().to_owned(),
        };
        self.probes.probe_host(at, &channel, caller).await?;
        Ok(channel)
    }
}

impl PeerConnector for PeerChannels {
    fn connect<'a>(
        &'a self,
        app_id: &'a str,
        namespace: &'a str,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Arc<AppChannel>, CallError>> {
        let endpoint = match &endpoint.at {
            EndpointAddress::Address(address) => {
                PeerAddress { host: address.ip().to_string(), port: address.port() }
            }
            EndpointAddress::Host(host, port) => PeerAddress { host: host.clone(), port: *port },
        };
        Box::pin(self.channel(app_id, namespace, endpoint))
    }
}

impl fmt::Debug for PeerChannels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerChannels({:?})", self.certificates)
    }
}
