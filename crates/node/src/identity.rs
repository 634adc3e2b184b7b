//! Gives the apps of a node their [identities](outrigger_credentials::apps), if its settings or their configurations ask for that.

pub use outrigger_credentials::{apps::source_failed, files, joining};

/// The key that encrypts private keys at rest.
pub mod seal_file {
    pub use outrigger_credentials::seal_file::text;
    pub use outrigger_membership::cluster_file::seal_key as load_or_create;
}

use crate::{BLOCKS, Node, Notice, Sidecar, components::backend::Backend};
use outrigger_command::failure::{Exit, Failure};
use outrigger_credentials::apps::IdentitiesBuilder;
use outrigger_identity::{AuthoritySettings, SealKey};
use outrigger_keyspace::Space;
use outrigger_membership::cluster_file::seal_key;
use outrigger_settings::{
    node::{DataLocation, IdentitySource},
    ports::{WhenTaken, bind},
};
use std::{net::SocketAddr, sync::Arc, time::Duration};

impl Node {
    /// Obtains the identities of this process's apps, and serves other hosts. Does nothing if identities are disabled.
    ///
    /// # Errors
    /// When an app gets no certificate, or the port is taken.
    pub async fn start_identities(self: &Arc<Self>, when_taken: WhenTaken) -> Result<(), Failure> {
        let Some(mut identities) = self.open_identities().await? else { return Ok(()) };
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
        let sidecars = self.sidecars().clone();
        for sidecar in sidecars {
            let id = &sidecar.settings().id;
            let namespace = &sidecar.settings().namespace;
            let workload = identities.add_app(namespace, id).await.map_err(|reason| {
                let what = format!("the app {id} has no identity");
                Failure::new("OUTR-0033", Exit::Failed, what).why(reason).help(
                    "see docs/reference/identity.md; without identities: leave out --enable-mtls, --ca and --identity-dir",
                )
            })?;
            let name = workload.identity();
            tracing::info!(app_id = id, "{id} is {name} to other hosts, at port {port}");
        }
        self.serve_store(&mut identities).await?;

        let listeners = bound.listeners()?;
        let identities =
            identities.start(listeners, &self.directory, &self.invoker, self.settings.grace);
        drop(self.identities.set(identities));
        self.peer_listener.get_or_init(|| SocketAddr::new(settings.address, port));
        Ok(())
    }

    /// Admits the runtimes of other hosts to the store, if it is here and has the authority.
    async fn serve_store(&self, identities: &mut IdentitiesBuilder) -> Result<(), Failure> {
        if identities.has_authority()
            && let Some(folder) = self.engines.shared_folder()
            && let Some(peers) = self.engines.peers()
        {
            let space = self.engines.space(Backend::Engine)?.whole();
            let serve = |stop| peers.serve_hosts(folder, space.clone(), &BLOCKS, stop);
            identities.add_store(space.clone(), serve).await?;
        }
        Ok(())
    }

    /// Opens the source of certificates; `None` if identities are disabled.
    async fn open_identities(&self) -> Result<Option<IdentitiesBuilder>, Failure> {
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
        IdentitiesBuilder::open(settings, authority, space, seal, Arc::clone(&self.world))
            .await
            .map(Some)
    }

    /// The key space that holds roots and enrolments, and the key that seals them.
    fn identity_store(&self) -> Result<(Space, SealKey), Failure> {
        let space = self.engines.space(Backend::Engine)?.whole();
        let seal = match &self.settings.data {
            DataLocation::Folder(folder) => seal_key(folder)?,
            DataLocation::Host(host) => seal_key(&host.folder)?,
            DataLocation::Database(database) => seal_key(&database.folder)?,
            DataLocation::Memory => {
                SealKey::new().map_err(|refused| Failure::internal(refused.to_string()))?
            }
        };
        Ok((space, seal))
    }
}
