//! The identities (certificates) of this process's apps, and the port on which other hosts call them.
//!
//! ```text
//!   start -> a certificate for every app (the authority here, one elsewhere, or files) -> port open -> channels to peers
//!            after two thirds of its life, or when the roots or files change: another one, in place of the one before
//! ```
//!
//! | file | what |
//! |---|---|
//! | `source.rs` | where certificates come from |
//! | `renewal.rs` | certificate renewal |
//! | `peers.rs` | TLS with other hosts: server names, and channels to their apps |
//! | `hosts.rs` | heartbeats with the hosts whose apps are called: reachability and clock skew |
//! | `tasks.rs` | the background tasks of all these |

mod hosts;
mod peers;
mod renewal;
mod source;
mod tasks;

pub use source::{CertificateError, failed as source_failed};

use hosts::Probes;
use outrigger_calls::{Directory, Invoker, Relay};
use outrigger_command::failure::Failure;
use outrigger_identity::{AuthoritySettings, Revocations, STORE, SealKey, Workload};
use outrigger_kernel::{BoxFuture, World};
use outrigger_keyspace::Space;
use outrigger_server::{HostStatus, Listener, StoreRequests, serve_hosts};
use outrigger_settings::node::IdentitySettings;
use peers::{Certificates, Hosted, HostedStore, PeerChannels};
use source::Source;
use std::{sync::Arc, time::Duration};
use tasks::Tasks;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Obtains the first certificates of a process, and then starts its [`Identities`].
pub struct IdentitiesBuilder {
    source: Source,
    certificates: Certificates,
    tasks: Tasks,
    world: Arc<dyn World>,
}

impl IdentitiesBuilder {
    /// Opens the source of certificates that `settings` name. `space` holds roots and enrolments, which `seal` encrypts.
    ///
    /// # Errors
    /// When the authority is in `space`, and cannot be opened or made.
    pub async fn open(
        settings: &IdentitySettings,
        authority: AuthoritySettings,
        space: Space,
        seal: SealKey,
        world: Arc<dyn World>,
    ) -> Result<Self, Failure> {
        let source = Source::open(settings, authority, space, seal).await?;
        let authority = match &source {
            Source::Local(authority) => Some(authority.clone()),
            Source::Joined(_) | Source::Files { .. } => None,
        };
        Ok(Self {
            source,
            certificates: Certificates::new(authority, Arc::clone(&world)),
            tasks: Tasks::new(Arc::clone(&world)),
            world,
        })
    }

    /// Whether the authority is in this process's store.
    pub fn has_authority(&self) -> bool {
        matches!(self.source, Source::Local(_))
    }

    /// Obtains the certificate of an app.
    pub fn add_app<'a>(
        &'a mut self,
        namespace: &'a str,
        app_id: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Workload>, CertificateError>> {
        Box::pin(async move {
            let workload = self.source.first_certificate(namespace, app_id, &self.world).await?;
            let hosted = Hosted::new(Arc::clone(&workload)).map_err(CertificateError::Key)?;
            self.certificates.apps.push(hosted);
            Ok(workload)
        })
    }

    /// Admits the runtimes of other hosts to the store `space`. `serve` makes the handler of their requests, which is to end with its token.
    pub async fn add_store(
        &mut self,
        space: Space,
        serve: impl FnOnce(CancellationToken) -> StoreRequests,
    ) -> Result<(), Failure> {
        let issuing = self.source.first_certificate(STORE.0, STORE.1, &self.world);
        let workload = issuing.await.map_err(|error| Failure::internal(error.to_string()))?;
        let requests = serve(self.tasks.stop.clone());
        let hosted = Hosted::new(workload).map_err(|error| Failure::internal(error.to_string()))?;
        let revocations = Revocations::new(space);
        revocations.refresh().await.map_err(source_failed)?;
        self.tasks.spawn("revoked hosts", Arc::clone(&revocations).follow());
        self.certificates.store = Some(HostedStore { hosted, requests, revocations });
        Ok(())
    }

    /// Serves other hosts on `listeners`, lets `directory` reach their apps, and keeps the certificates renewed. At shutdown, calls
    /// get `grace` to finish.
    pub fn start(
        self,
        listeners: Vec<TcpListener>,
        directory: &Arc<Directory>,
        invoker: &Arc<Invoker>,
        grace: Duration,
    ) -> Identities {
        let Self { source, certificates, tasks, world } = self;
        let certificates = Arc::new(certificates);
        let relay = Arc::new(Relay::new(Arc::clone(directory), Arc::clone(invoker)));
        for listener in listeners {
            let serve = serve_hosts(
                Arc::clone(&certificates) as _,
                Arc::clone(&relay),
                Arc::clone(&world),
                Listener::Tcp(listener),
                tasks.stop.clone(),
                grace,
            );
            tasks.spawn_server("host server", serve);
        }
        renewal::start(source, certificates.workloads(), &tasks, Arc::clone(&world));

        let probes = Probes::new(tasks.clone(), world);
        let channels = PeerChannels { certificates, probes: Arc::clone(&probes) };
        directory.set_peer_connector(Some(Box::new(channels)));
        Identities { probes, tasks }
    }
}

/// The identities of a process, in use.
pub struct Identities {
    probes: Arc<Probes>,
    tasks: Tasks,
}

impl Identities {
    /// The status of the hosts whose apps are called from here.
    pub fn statuses(&self) -> Vec<HostStatus> {
        self.probes.statuses()
    }

    /// Stops accepting connections, and waits for the open ones.
    pub async fn close(&self) {
        self.tasks.close().await;
    }
}
