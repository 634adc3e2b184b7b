//! Mutual TLS with other hosts: which app answers to which server name, and the channels on which our apps call theirs.

use super::{Identities, renewal::roots_of, source::Source};
use futures_util::FutureExt;
use outrigger_calls::{
    AppChannel, AppProtocol, CallError, Caller, ClientTls, PeerAddress, PeerConnector,
    PeerCredentials,
    discovery::{Endpoint, EndpointAddress},
};
use outrigger_identity::{AUTHORITY_NAME, Identity, Workload};
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_server::{SniResolver, SniTarget};
use rustls::ServerConfig;
use std::{fmt, sync::Arc};

/// An app of this process as other hosts see it.
pub(super) struct Hosted {
    pub(super) workload: Arc<Workload>,
    name: String,
    tls: Arc<ServerConfig>,
}

impl Hosted {
    pub(super) fn new(workload: Arc<Workload>) -> Result<Self, String> {
        let identity = workload.identity();
        let name = Identity::server_name(identity.namespace(), identity.app_id());
        let tls = workload.server().map_err(|refused| refused.to_string())?;
        Ok(Self { workload, name, tls })
    }
}

impl fmt::Debug for Hosted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.workload)
    }
}

/// The cached TLS configuration of the authority, valid until `stale` or until the roots change.
pub(super) struct AuthorityTls {
    tls: Arc<ServerConfig>,
    roots: Vec<String>,
    stale: Wall,
}

impl SniResolver for Identities {
    fn resolve(&self, name: &str) -> BoxFuture<'_, Option<SniTarget>> {
        if name == AUTHORITY_NAME {
            return Box::pin(self.authority());
        }
        if let Some((hosted, requests, revocations)) =
            self.store.get().filter(|(hosted, ..)| hosted.name == name)
        {
            return Box::pin(std::future::ready(Some(SniTarget::Store {
                tls: Arc::clone(&hosted.tls),
                workload: Arc::clone(&hosted.workload),
                revocations: Arc::clone(revocations),
                requests: requests.clone(),
            })));
        }
        let hosted = self.hosted.load();
        let found = hosted.iter().find(|hosted| hosted.name == name).map(|hosted| {
            let identity = hosted.workload.identity();
            SniTarget::App {
                tls: Arc::clone(&hosted.tls),
                workload: Arc::clone(&hosted.workload),
                namespace: identity.namespace().to_owned(),
                app_id: identity.app_id().to_owned(),
                skew: hosted.workload.credentials().skew(),
            }
        });
        Box::pin(std::future::ready(found))
    }
}

impl Identities {
    async fn authority(&self) -> Option<SniTarget> {
        let Source::Local(authority) = &self.source else { return None };
        let mut known = self.authority_tls.lock().await;
        let shown = async {
            let roots = roots_of(authority).await.map_err(|error| error.to_string())?;
            let usable = |tls: &&AuthorityTls| tls.roots == roots && self.world.wall() < tls.stale;
            if let Some(known) = known.as_ref().filter(usable) {
                return Ok(Arc::clone(&known.tls));
            }
            let (tls, stale) = authority.server().await.map_err(|error| error.to_string())?;
            *known = Some(AuthorityTls { tls: Arc::clone(&tls), roots, stale });
            Ok::<_, String>(tls)
        };
        let tls = match shown.await {
            Ok(tls) => tls,
            Err(error) => {
                tracing::warn!(error, "the certificate authority is unavailable");
                return None;
            }
        };
        Some(SniTarget::Authority { tls, authority: authority.clone() })
    }
}

impl PeerCredentials for Identities {
    fn tls(
        &self,
        caller: &Caller,
        namespace: &str,
        app_id: &str,
    ) -> Result<Arc<ClientTls>, String> {
        let workload = self
            .of(&caller.namespace, &caller.app_id)
            .ok_or_else(|| format!("the calling app {} has no identity", caller.app_id))?;
        let config = workload.calling(namespace, app_id).map_err(|refused| refused.to_string())?;
        let name = Identity::server_name(namespace, app_id);
        let tls = ClientTls::mutual(config, &name).map_err(|error| error.to_string())?;
        Ok(tls.until(move |chain| workload.distrusted(chain).map(|refused| refused.explained())))
    }
}

/// Makes the channels to apps of other hosts.
pub(super) struct PeerChannels(pub(super) Arc<Identities>);

impl PeerChannels {
    async fn channel(
        &self,
        app_id: &str,
        namespace: &str,
        endpoint: PeerAddress,
    ) -> Result<Arc<AppChannel>, CallError> {
        let at = format!("{}:{}", endpoint.host, endpoint.port);
        let world = Arc::clone(&self.0.world);
        let proof = Arc::clone(&self.0) as Arc<dyn PeerCredentials>;
        let app = (namespace, app_id);
        let channel = AppChannel::to_remote_peer(AppProtocol::H2c, endpoint, app, proof, world);
        let identity = self.0.hosted.load().first().map(|hosted| hosted.workload.identity());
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
        self.0.probe_host(at, &channel, caller).await?;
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
            EndpointAddress::Channel(channel) => {
                let channel = Arc::clone(channel);
                return Box::pin(std::future::ready(Ok(channel)));
            }
        };
        Box::pin(self.channel(app_id, namespace, endpoint))
    }
}

impl fmt::Debug for PeerChannels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerChannels({:?})", self.0)
    }
}
