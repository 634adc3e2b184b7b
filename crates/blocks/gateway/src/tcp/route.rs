//! [`Route`]: a `TCPRoute` or a `TLSRoute` with all names resolved, which chooses among its backends.

use super::backend::Backend;
use crate::{
    annotation::{BadAnnotation, Resolved},
    metrics::{self, Outcome, RouteMetrics},
    policy::Policy,
    rule::{Named, RuleError},
};
use futures_util::future::join_all;
use outrigger_kernel::{StorageName, World};
use outrigger_resilience::{BalanceSettings, Balancer, Endpoint, PickConstraints, Strategy};
use outrigger_resources::{
    Origin,
    gateway::{Connections, GatewayResource, TcpRoute},
};
use outrigger_server::{
    Host,
    middleware::MiddlewareContext,
    problems::{ListedProblem, Severity},
};
use std::{net::IpAddr, sync::Arc, time::Duration};
use tokio::net::TcpStream;

/// How many backends one connection tries.
const ATTEMPTS_MAX: usize = 3;

#[derive(Debug)]
pub(crate) struct Route {
    /// Its kind and its name, as in `TCPRoute/cache`.
    pub(crate) name: Arc<str>,
    pub(crate) spec: TcpRoute,
    /// Where it is written.
    pub(crate) origin: Origin,
    /// Of two routes for one listener and host name, the one with the lesser rank wins. Empty for a route from a file.
    pub(super) rank: String,
    pub(super) settings: Connections,
    pub(super) metrics: Arc<RouteMetrics>,
    policy: Option<Arc<Policy>>,
    /// Also those with the weight 0, which keep their connections.
    backends: Vec<Arc<Backend>>,
    /// Those that get new connections.
    in_service: Vec<Arc<Backend>>,
    /// `None` stands for a missing Service, whose share is rejected.
    balancer: Balancer<Option<Arc<Backend>>>,
}

/// Why a route cannot be compiled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RouteError {
    #[error(
        "the RoutePolicy {0} has fields for HTTP, which this route cannot enforce: give it a policy with only addresses and connections"
    )]
    HttpPolicy(String),
    #[error(transparent)]
    Policy(#[from] RuleError),
    #[error(transparent)]
    Annotation(#[from] BadAnnotation),
}

pub(super) fn name_of(document: &GatewayResource) -> String {
    format!("{}/{}", document.kind, document.head.name)
}

impl Route {
    /// The backends that `previous` has too keep their health.
    pub(super) fn new(
        document: &GatewayResource,
        spec: &TcpRoute,
        named: &Named,
        context: &MiddlewareContext,
        previous: Option<&Arc<Self>>,
    ) -> Result<Self, RouteError> {
        let resolved = Resolved::of(document)?;
        let policy = spec.policy.as_deref().map(|name| named.policy(name)).transpose()?;
        if let Some(policy) = &policy
            && policy.needs_http
        {
            return Err(RouteError::HttpPolicy(policy.name.clone()));
        }

        let mut backends = Vec::new();
        let mut in_service = Vec::new();
        let mut endpoints = Vec::new();
        for (index, written) in spec.backends.iter().enumerate() {
            let mut endpoint = Endpoint::new(index.to_string(), None);
            endpoint.weight = written.weight;
            if !resolved.missing.contains(&written.host) {
                let address = written.address();
                let backend = previous.and_then(|route| route.backend(&address)).cloned();
                let backend = backend.unwrap_or_else(|| {
                    let host = context.outbound.tcp_host(&written.host, written.port);
                    Arc::new(Backend::new(address, host))
                });
                if written.weight > 0 {
                    in_service.push(Arc::clone(&backend));
                }
                backends.push(Arc::clone(&backend));
                endpoint.value = Some(backend);
            }
            endpoints.push(endpoint);
        }

        // Ejection is left to `Backend`: the balancer's own lets a client find out whether a backend is back.
        let balancer = Balancer::new(BalanceSettings {
            strategy: Strategy::RoundRobin,
            slow_start: Duration::ZERO,
            outliers: None,
            ..BalanceSettings::default()
        });
        balancer.update(endpoints, context.world.mono());

        let name: Arc<str> = name_of(document).into();
        Ok(Self {
            metrics: Arc::new(RouteMetrics::new(Arc::clone(&name))),
            name,
            spec: spec.clone(),
            origin: document.origin.clone(),
            rank: resolved.rank,
            settings: policy
                .as_ref()
                .and_then(|policy| policy.options.connections)
                .unwrap_or_default(),
            policy,
            backends,
            in_service,
            balancer,
        })
    }

    pub(super) fn backend(&self, address: &str) -> Option<&Arc<Backend>> {
        self.backends.iter().find(|backend| *backend.address == *address)
    }

    pub(super) fn admits(&self, client: IpAddr) -> bool {
        self.policy.as_ref().is_none_or(|policy| policy.admits_address(client))
    }

    /// Connects to the backend whose turn it is, or else to another.
    pub(super) async fn connect(
        &self,
        world: &Arc<dyn World>,
    ) -> Result<(Arc<Backend>, TcpStream), Outcome> {
        let mut tried = Vec::new();
        while tried.len() < ATTEMPTS_MAX
            && let Some(backend) = self.choose(&tried, &**world)
        {
            if let Some(socket) = backend.connect(&self.settings, world).await {
                return Ok((backend, socket));
            }
            tried.push(backend);
        }
        Err(if tried.is_empty() { Outcome::NoBackend } else { Outcome::Unavailable })
    }

    /// A backend that is down comes last, since it may be back. `None` also if it is the turn of a missing Service.
    fn choose(&self, tried: &[Arc<Backend>], world: &dyn World) -> Option<Arc<Backend>> {
        let pick = |may_be_down: bool| {
            let is_usable = |candidate: &Option<Arc<Backend>>| match candidate {
                Some(backend) => {
                    !tried.iter().any(|earlier| Arc::ptr_eq(earlier, backend))
                        && (may_be_down || !backend.is_down(&self.settings))
                }
                None => tried.is_empty(),
            };
            self.balancer.pick_where(
                PickConstraints::default(),
                world.mono(),
                world.random(),
                is_usable,
            )
        };
        pick(false).or_else(|_| pick(true)).ok()?.value().clone()
    }

    /// Probes its backends until it is dropped.
    pub(super) async fn keep_probing(&self, host: &Host) {
        let settings = &self.settings;
        loop {
            join_all(self.in_service.iter().map(|backend| backend.probe(settings, &host.world)))
                .await;
            let down = self.in_service.iter().filter(|backend| backend.is_down(settings)).count();
            metrics::backends_down(host, &self.name, down);
            host.world.sleep(settings.probe_interval).await;
        }
    }

    /// As problems of `app`. It has `open` connections.
    pub(super) fn problems(&self, app: &StorageName, open: u32) -> Vec<ListedProblem> {
        let name = &self.name;
        let has_healthy = self.in_service.iter().any(|backend| !backend.is_down(&self.settings));
        let severity = if has_healthy { Severity::Warning } else { Severity::Error };
        let mut problems = Vec::new();
        for backend in &self.in_service {
            let Some(cause) = backend.outage(&self.settings) else { continue };
            let what = format!("the backend {} of {name} is down", backend.address);
            problems.push(
                ListedProblem::new(severity, "tcp-backend-down", app, what)
                    .cause(cause)
                    .next("start that backend, or correct backendRefs"),
            );
        }

        if self.is_full(open) {
            let what = format!("{name} has {open} connections, and resets further ones");
            problems.push(
                ListedProblem::new(Severity::Warning, "tcp-route-full", app, what)
                    .cause("its policy has connections.maxOpen")
                    .next("raise that limit, or shrink the pools of its clients"),
            );
        }
        problems
    }

    pub(super) fn is_full(&self, open: u32) -> bool {
        self.settings.open_max.is_some_and(|open_max| open >= open_max)
    }
}
