//! What a node offers to the factories of blocks.

use crate::{Engines, Node, resources::is_default};
use http::Extensions;
use outrigger_command::failure::Failure;
use outrigger_engine_raft::tls::{Credentials, SERVER_NAME};
use outrigger_events::{Broker, api::factory::Brokers};
use outrigger_kernel::World;
use outrigger_keyspace::Space;
use outrigger_policies::resiliency::Policies;
use outrigger_resilience::Policy;
use outrigger_resources::{Component, ComponentBlock, Direction};
use outrigger_server::{
    Components,
    factory::{Backend, Facilities},
};
use outrigger_settings::{Environment, Strictness, app::AppSettings};
use outrigger_sites::api::factory::SecretTls;
use std::{path::Path, sync::Arc};

pub(super) struct AppFacilities<'a> {
    node: &'a Node,
    app: &'a AppSettings,
    policies: &'a Policies<'a>,
    services: Extensions,
}

impl<'a> AppFacilities<'a> {
    pub(super) fn new(node: &'a Node, app: &'a AppSettings, policies: &'a Policies<'a>) -> Self {
        let mut services = Extensions::new();
        services.insert(Arc::clone(&node.invoker));
        services.insert(Arc::clone(&node.engines) as Arc<dyn Brokers>);
        services.insert(node.engines.home.placement.subscribe());
        services.insert(SecretTls {
            server_name: SERVER_NAME,
            configs: |current, previous| Credentials::Secret { current, previous }.for_nodes(),
        });
        Self { node, app, policies, services }
    }
}

impl Facilities for AppFacilities<'_> {
    fn world(&self) -> &Arc<dyn World> {
        &self.node.world
    }

    fn folder(&self) -> &Path {
        &self.app.folder
    }

    fn variables(&self, component: &Component) -> Vec<(String, String)> {
        variables(self.app, &self.node.environment, component)
    }

    fn space(&self, backend: Backend) -> Result<Space, Failure> {
        self.node.engines.space(backend)
    }

    fn is_durable(&self, space: &Space) -> bool {
        let durable = self.node.engines.durable().ok().flatten();
        durable.is_some_and(|durable| Arc::ptr_eq(durable.engine(), space.engine()))
    }

    fn policy(
        &self,
        name: &str,
        block: ComponentBlock,
        direction: Direction,
    ) -> Result<Policy, Failure> {
        self.policies.component(name, block, direction)
    }

    fn running(&self) -> Option<Arc<Components>> {
        let sidecars = self.node.sidecars();
        let sidecar = sidecars.iter().find(|sidecar| sidecar.app_id() == self.app.id)?;
        Some(sidecar.host().components.load_full())
    }

    fn is_strict(&self) -> bool {
        matches!(self.node.settings.strictness, Strictness::Strict)
    }

    fn services(&self) -> &Extensions {
        &self.services
    }
}

impl Brokers for Engines {
    fn open(&self, backend: Backend, name: &str) -> Result<Arc<Broker>, Failure> {
        self.broker(backend, name)
    }

    fn is_open(&self, backend: Backend, name: &str) -> bool {
        self.has_broker(backend, name)
    }
}

/// See [`Facilities::variables`]. `environment` is that of the process.
pub(crate) fn variables(
    app: &AppSettings,
    environment: &Environment,
    component: &Component,
) -> Vec<(String, String)> {
    // A default component was not configured by the user, so it must not expose the whole environment.
    let is_given = |name: &str| !is_default(component) || name.starts_with("APP_");
    environment.pairs().filter(|(name, _)| is_given(name)).chain(app.environment.pairs()).collect()
}
