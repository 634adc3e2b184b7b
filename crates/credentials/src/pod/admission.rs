//! [`Admission`]: a node gives certificates to pods, and tells them who their operators are.

use super::{
    messages::{self, Certificate, Denial, Outcome, Request, Response, Wanted},
    reviews::{FindApiServer, Reviews},
};
use outrigger_engine_raft::tls::{
    HANDSHAKE_TIMEOUT,
    enrolment::{Issued, Signer},
};
use outrigger_identity::HostList;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::Space;
use outrigger_namespaces::{NamespaceError, catalog, pods, tables::Phase};
use outrigger_server::Blocks;
use outrigger_settings::cluster::{AdmissionSettings, Secret};
use std::{collections::HashMap, io, time::Duration};
use tokio::{
    net::TcpStream,
    sync::{Mutex, OwnedSemaphorePermit},
};
use tokio_rustls::server::StartHandshake;

/// How long a pod waits while another namespace is examined.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a namespace is refused for its data without another look. A look reads the whole common range.
const REFUSAL_KEPT: Duration = Duration::from_secs(60);

/// The side of a node.
pub struct Admission {
    settings: AdmissionSettings,
    signer: Signer,
    reviews: Reviews,
    store: Space,
    blocks: &'static Blocks,
    /// The namespaces that were lately found to have data. Locked while one is examined.
    with_data: Mutex<HashMap<String, Deadline>>,
}

impl Admission {
    /// Admits pods to `store`, which has the data of `blocks`. Their certificates are signed with the cluster's `secret`.
    ///
    /// # Errors
    /// When this process does not run in Kubernetes.
    pub fn new(
        settings: AdmissionSettings,
        secret: &Secret,
        previous_secret: Option<&Secret>,
        store: Space,
        blocks: &'static Blocks,
        find_api_server: FindApiServer,
    ) -> io::Result<Self> {
        let reviews = Reviews::new(find_api_server, store.world()).map_err(|error| {
            io::Error::other(format!("--admit-pods needs the Kubernetes API: {error}"))
        })?;
        let signer = Signer::new(&secret.0, previous_secret.map(|previous| &*previous.0))?;
        Ok(Self { settings, signer, reviews, store, blocks, with_data: Mutex::default() })
    }

    /// Serves a client that has no certificate. It counts as a `handshake` until its request has arrived.
    pub async fn serve(
        &self,
        hello: StartHandshake<TcpStream>,
        handshake: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let world = &**self.store.world();
        let soon = || Deadline::after(world, HANDSHAKE_TIMEOUT);
        let receiving = async {
            let mut stream = hello.into_stream(self.signer.server()).await?;
            let request = messages::receive::<Request>(&mut stream).await?;
            io::Result::Ok((stream, request))
        };
        let (mut stream, request) =
            within(world, soon(), Box::pin(receiving)).await.map_err(io::Error::other)??;
        drop(handshake);

        let outcome = match Box::pin(self.respond(request)).await {
            Ok(outcome) => outcome,
            Err(Denial::Refused(why)) => Outcome::Refused(why),
            Err(Denial::Unavailable(why)) => Outcome::Unavailable(why),
        };
        let response = Response { outcome: Some(outcome) };
        within(world, soon(), messages::send(&mut stream, &response))
            .await
            .map_err(io::Error::other)?
    }

    async fn respond(&self, Request { token, wanted }: Request) -> Result<Outcome, Denial> {
        match wanted {
            Some(Wanted::Certificate(request)) => {
                self.certificate(&token, &request).await.map(Outcome::Certificate)
            }
            Some(Wanted::Operator(namespace)) => {
                self.reviews.operator(&token, namespace).await.map(Outcome::Operator)
            }
            None => Err(Denial::unavailable("the node's release does not know this request")),
        }
    }

    async fn certificate(&self, token: &str, request: &[u8]) -> Result<Certificate, Denial> {
        let (pod, app_id) = self.reviews.pod(token).await?;
        let name = self.isolated(&pod.namespace).await?;
        let hosts = HostList::new(self.store.clone());
        let credential = hosts.of_pods(&name).await.map_err(Denial::unavailable)?;
        let now = self.store.world().wall();
        let expires = now.plus(self.settings.certificate_ttl);
        let Issued { chain, node_roots, host_roots } = self
            .signer
            .sign(request, &credential.subject(), expires)
            .map_err(|error| Denial::Refused(format!("the key cannot be signed: {error}")))?;
        tracing::info!(
            namespace = pod.namespace,
            pod = pod.name,
            app_id,
            "a pod gets a certificate"
        );
        Ok(Certificate { chain, node_roots, host_roots, issued_ms: now.0, expires_ms: expires.0 })
    }

    /// The store's name for the Kubernetes namespace `namespace`, which is isolated by then.
    async fn isolated(&self, namespace: &str) -> Result<String, Denial> {
        let name = pods::choose_name(&self.store, namespace, &self.settings.own_namespace)
            .await
            .map_err(Denial::unavailable)?;
        let row = catalog::get(&self.store, &name).await.map_err(Denial::unavailable)?;
        if row.phase() != Phase::Shared {
            row.own_range(&name)?;
            return Ok(name);
        }

        let world = &**self.store.world();
        let mut with_data =
            within(world, Deadline::after(world, TURN_TIMEOUT), self.with_data.lock())
                .await
                .map_err(|_| {
                    Denial::unavailable("the store is looking for the data of a new namespace")
                })?;
        with_data.retain(|_, until| !until.expired(world.mono()));
        if with_data.contains_key(&name) {
            return Err(NamespaceError::HasData(name).into());
        }

        // Without a deadline: if the pod stops waiting, its next attempt finds the result.
        let isolated = Box::pin(pods::isolate(&self.store, self.blocks, &name)).await;
        if let Err(error @ NamespaceError::HasData(_)) = &isolated {
            tracing::warn!("a pod is refused: {error}");
            with_data.insert(name.clone(), Deadline::after(world, REFUSAL_KEPT));
        }
        isolated?;
        Ok(name)
    }
}
