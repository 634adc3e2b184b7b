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
//! | `joining.rs` | requests to an authority on another host |
//! | `files.rs` | certificates of another authority |
//! | `renewal.rs` | certificate renewal |
//! | `peers.rs` | TLS with other hosts: server names, and channels to their apps |
//! | `hosts.rs` | heartbeats with the hosts whose apps are called: reachability and clock skew |
//! | `seal_file.rs` | the key beside the store |

pub mod files;
mod hosts;
pub mod joining;
mod peers;
mod renewal;
pub mod seal_file;
mod source;

pub use source::failed as source_failed;

use super::{Node, Notice, Sidecar, components::backend::Backend};
use crate::{
    ports::{WhenTaken, bind},
    settings::node::{DataLocation, IdentitySource},
};
use arc_swap::ArcSwap;
use outrigger_calls::Relay;
use outrigger_command::failure::{Exit, Failure};
use outrigger_identity::{AuthoritySettings, Revocations, STORE, SealKey, Workload};
use outrigger_kernel::World;
use outrigger_keyspace::Space;
use outrigger_server::{HostStatus, Listener, StoreRequests, serve_hosts};
use peers::Hosted;
use source::Source;
use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The identities of a process.
pub(crate) struct Identities {
    source: Source,
    hosted: ArcSwap<Vec<Hosted>>,
    /// The identity, the handler and the check for runtimes of other hosts that use this host's store.
    store: OnceLock<(Hosted, StoreRequests, Arc<Revocations>)>,
    authority_tls: tokio::sync::Mutex<Option<peers::AuthorityTls>>,
    stop: CancellationToken,
    serving: TaskTracker,
    hosts: hosts::Hosts,
    world: Arc<dyn World>,
}

impl Identities {
    /// The identity of the app `app_id` in `namespace`, if it has one.
    fn of(&self, namespace: &str, app_id: &str) -> Option<Arc<Workload>> {
        let hosted = self.hosted.load();
        let own = hosted.iter().find(|one| one.workload.identity().is_app(namespace, app_id));
        own.map(|one| Arc::clone(&one.workload))
    }

    /// The status of the hosts whose apps are called from here.
    pub(super) fn statuses(&self) -> Vec<HostStatus> {
        self.hosts.statuses(self.world.mono())
    }

    /// Spawns `work`, which is cancelled at shutdown.
    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.spawn_server(name, async move {
            stop.run_until_cancelled(work).await;
        });
    }

    /// Spawns `work` that handles shutdown itself; `close` waits for it.
    fn spawn_server(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.world.spawn(name, Box::pin(self.serving.track_future(work))));
    }

    /// Stops accepting connections, and waits for the open ones.
    pub(super) async fn close(&self) {
        self.stop.cancel();
        self.serving.close();
        self.serving.wait().await;
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identities({:?})", self.hosted.load())
    }
}

impl Node {
    /// Obtains the identities of this process's apps, and serves other hosts. Does nothing if identities are disabled.
    ///
    /// # Errors
    /// When an app gets no certificate, or the port is taken.
    pub async fn start_identities(self: &Arc<Self>, when_taken: WhenTaken) -> Result<(), Failure> {
        let Some(source) = self.identity_source().await? else { return Ok(()) };
        let settings = &self.settings.identity;
        let bound = bind(&[settings.address], &settings.port, when_taken, &self.ports)?;
        if let Some((from, _)) = &bound.moved_from {
            let message = format!(
                "port {from} is taken; other hosts reach this runtime at {} instead (--dapr-internal-grpc-port chooses)",
                bound.port
            );
            self.notice([Notice::plain(message)]);
        }
        let port = bound.port;
        let identities = Arc::new(Identities {
            source,
            hosted: ArcSwap::default(),
            store: OnceLock::new(),
            authority_tls: tokio::sync::Mutex::default(),
            stop: CancellationToken::new(),
            serving: TaskTracker::new(),
            hosts: hosts::Hosts::default(),
            world: Arc::clone(&self.world),
        });
        let sidecars = self.sidecars().clone();
        let mut hosted = Vec::new();
        for sidecar in sidecars {
            let id = &sidecar.settings().id;
            let namespace = &sidecar.settings().namespace;
            let workload = identities.first_certificate(namespace, id).await.map_err(|reason| {
                let what = format!("the app {id} has no identity");
                Failure::new("OUTR-0033", Exit::Failed, what).why(reason).help(
                    "see docs/reference/identity.md; without identities: leave out --enable-mtls, --ca and --identity-dir",
                )
            })?;
            let name = workload.identity();
            tracing::info!(app_id = id, "{id} is {name} to other hosts, at port {port}");
            hosted.push(Hosted::new(workload).map_err(Failure::internal)?);
        }
        identities.hosted.store(Arc::new(hosted));
        self.serve_store(&identities).await?;
        let relay = Arc::new(Relay::new(Arc::clone(&self.directory), Arc::clone(&self.invoker)));
        for listener in bound.listeners()? {
            let serve = serve_hosts(
                Arc::clone(&identities) as _,
                Arc::clone(&relay),
                Arc::clone(&self.world),
                Listener::Tcp(listener),
                identities.stop.clone(),
                self.settings.grace,
            );
            identities.spawn_server("host server", serve);
        }
        identities.keep_renewed();
        self.directory
            .set_peer_connector(Some(Box::new(peers::PeerChannels(Arc::clone(&identities)))));
        drop(self.identities.set(identities));
        Ok(())
    }

    /// Admits the runtimes of other hosts to the store, if it is here and has the authority.
    async fn serve_store(&self, identities: &Identities) -> Result<(), Failure> {
        if let (Source::Local(_), Some(folder), Some(peers)) =
            (&identities.source, self.engines.shared_folder(), self.engines.peers())
        {
            let workload =
                identities.first_certificate(STORE.0, STORE.1).await.map_err(Failure::internal)?;
            let requests = peers.serve_hosts(
                folder,
                self.engines.space(Backend::Engine)?.whole(),
                identities.stop.clone(),
            );
            let hosted = Hosted::new(workload).map_err(Failure::internal)?;
            let revocations = Revocations::new(self.engines.space(Backend::Engine)?.whole());
            revocations.refresh().await.map_err(source_failed)?;
            identities.spawn("revoked hosts", Arc::clone(&revocations).follow());
            drop(identities.store.set((hosted, requests, revocations)));
        }
        Ok(())
    }

    /// The source of certificates; `None` if identities are disabled.
    async fn identity_source(&self) -> Result<Option<Source>, Failure> {
        let settings = &self.settings.identity;
        let configured = |sidecar: &Arc<Sidecar>| sidecar.host().configuration.load().mtls.clone();
        let configured: Vec<_> = self.sidecars().iter().map(configured).collect();
        let on = configured.iter().any(|mtls| mtls.enabled == Some(true));
        let chosen = settings.source != IdentitySource::Unset;
        // With the certificate of a pod, all calls have mutual TLS already.
        if self.settings.pod.is_some() && !chosen {
            return Ok(None);
        }
        if !settings.enabled.unwrap_or(on || chosen) {
            return Ok(None);
        }
        let first = |chosen: (Duration, bool), configured: Option<Duration>| match chosen {
            (time, true) => time,
            (time, false) => configured.filter(|time| !time.is_zero()).unwrap_or(time),
        };
        let ttl = configured.iter().find_map(|mtls| mtls.workload_cert_ttl);
        let skew = configured.iter().find_map(|mtls| mtls.allowed_clock_skew);
        let authority = AuthoritySettings {
            leaf_ttl: first(settings.ttl, ttl),
            skew: first(settings.skew, skew),
            ..AuthoritySettings::default()
        };
        let (space, seal) = self.identity_store()?;
        Source::open(settings, authority, space, seal).await.map(Some)
    }

    /// The key space that holds roots and enrolments, and the key that seals them.
    fn identity_store(&self) -> Result<(Space, SealKey), Failure> {
        let space = self.engines.space(Backend::Engine)?.whole();
        let seal = match &self.settings.data {
            DataLocation::Folder(folder) => seal_file::load_or_create(folder)?,
            DataLocation::Host(host) => seal_file::load_or_create(&host.folder)?,
            DataLocation::Database(database) => seal_file::load_or_create(&database.folder)?,
            DataLocation::Memory => {
                SealKey::new().map_err(|refused| Failure::internal(refused.to_string()))?
            }
        };
        Ok((space, seal))
    }
}
