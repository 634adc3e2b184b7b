//! [`Table`]: all routes of a gateway, by the addresses at which it listens.

use crate::{
    annotation::Resolved,
    matching::{Entry, Hosts, Paths, pattern, patterns_among, patterns_at_listener},
    policy::Policy,
    rule::{Composition, Named, Rule, RuleOrder},
    services::Services,
    tcp::TcpTable,
};
use outrigger_calls::HttpEndpoint;
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::StorageName;
use outrigger_resources::{
    Origin,
    gateway::{GatewayResource, Listener, ListenerOptions, Route, Spec},
};
use outrigger_server::{middleware::MiddlewareContext, problems::ListedProblem};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

/// The compiled routes.
#[derive(Debug, Default)]
pub struct Table {
    /// For each address, its listeners by the pattern of their host names.
    pub(crate) ports: BTreeMap<SocketAddr, BTreeMap<String, Arc<Site>>>,
    /// The ports whose connections are passed on whole. None of them is among the others.
    pub(crate) tcp: Arc<TcpTable>,
    pub(crate) named: Named,
    services: Services,
    /// What has no effect.
    pub notices: Vec<String>,
}

/// A listener and its routes.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) listener: Listener,
    pub(crate) options: ListenerOptions,
    pub(crate) hosts: Hosts,
    /// The guarded entries whose paths have capital letters, in lower case.
    pub(crate) folded_guards: Hosts,
}

/// Why a listener cannot share its port with another.
#[derive(Debug, thiserror::Error)]
enum PortConflict {
    #[error("the port {port} has listeners for HTTP and for HTTPS")]
    Schemes { port: u16 },
    #[error(
        "the listeners of port {port} differ in client certificates or the PROXY protocol: give them a port each"
    )]
    Clients { port: u16 },
    #[error(
        "the listeners {first} and {second} have the same port and host name; if they are of two Gateways, give each its own addresses or scopes"
    )]
    SameHost { first: String, second: String },
}

fn refused(origin: &Origin, why: impl Display) -> Failure {
    Failure::new("OUTR-0156", Exit::Usage, why.to_string()).at(origin).shown(origin)
}

/// A listener as it is written.
struct DeclaredListener<'a> {
    /// `None` for the default listener.
    gateway: Option<&'a GatewayResource>,
    listener: Listener,
    options: ListenerOptions,
}

/// A route with its entries.
struct CompiledRoute<'a> {
    resource: &'a GatewayResource,
    route: &'a Route,
    entries: Vec<Arc<Entry>>,
}

fn is_secure(listener: &Listener, options: &ListenerOptions) -> bool {
    !listener.certificates.is_empty() || options.acme.is_some()
}

/// A route that names no listener belongs to all. If only some of those ask for client certificates, the others are a way around that.
fn refuse_ways_around_certificates(
    listeners: &[DeclaredListener<'_>],
    routes: &[CompiledRoute<'_>],
) -> Result<(), Failure> {
    let with_backends = routes
        .iter()
        .filter(|route| route.route.rules.iter().any(|rule| !rule.backends.is_empty()));
    for CompiledRoute { resource, route, .. } in with_backends {
        let is_implied = |declared: &&DeclaredListener<'_>| {
            let mut whole_gateways = route
                .parents
                .iter()
                .filter(|parent| parent.listener.is_none() && parent.port.is_none());
            route.parents.is_empty()
                || whole_gateways.any(|parent| {
                    declared.gateway.is_some_and(|gateway| gateway.head.name == parent.gateway)
                })
        };

        let (guarded, open): (Vec<_>, Vec<_>) =
            listeners.iter().filter(is_implied).partition(|declared| {
                declared
                    .options
                    .client_validation
                    .as_ref()
                    .is_some_and(|validation| !validation.is_optional)
            });
        if !guarded.is_empty()
            && let Some(open) = open.first()
        {
            let what = format!(
                "the listener {} would serve the route {} without client certificates",
                open.listener.name, resource.head.name
            );
            return Err(refused(&resource.origin, what)
                .help("name each listener of the route in parentRefs, with sectionName"));
        }
    }
    Ok(())
}

impl Table {
    /// Compiles `resources`, which have no mistakes of their own. Without a `Gateway` among them, the listener is `fallback`. Policies
    /// that `previous` has unchanged keep their counts and keys.
    ///
    /// # Errors
    /// If they do not fit together, or a file that they name cannot be used.
    pub fn compile(
        resources: &[&GatewayResource],
        fallback: SocketAddr,
        context: &MiddlewareContext,
        previous: Option<&Self>,
    ) -> Result<Self, Failure> {
        let specs = || {
            resources.iter().filter_map(|resource| Some((*resource, resource.spec.as_ref().ok()?)))
        };
        let mut table = Self::default();
        let mut names = BTreeSet::new();
        for (resource @ GatewayResource { head, kind, origin, .. }, spec) in specs() {
            let name = head.name.clone();
            if !names.insert((*kind, &head.name)) {
                return Err(refused(
                    origin,
                    format!("there are two of the kind {kind} called {name}"),
                ));
            }

            match spec {
                Spec::Policy(spec) => {
                    let old = previous.and_then(|table| table.named.policies.get(&name));
                    let policy = Policy::new(resource, spec, context, old)
                        .map_err(|why| refused(origin, why))?;
                    table.named.policies.insert(name, policy);
                }
                Spec::Composition(spec) => {
                    let composition = Composition::new(spec).map_err(|why| refused(origin, why))?;
                    table.named.compositions.insert(name, composition);
                }
                Spec::Gateway(_) | Spec::Route(_) | Spec::TcpRoute(_) => {}
            }
        }

        // Rules need to know the policies, and whether a listener asks for client certificates.
        let listeners = table.listeners(resources, fallback)?;
        let mut routes = Vec::new();
        for (resource, spec) in specs() {
            if let Spec::Route(route) = spec {
                let entries = table.entries(resource, route, context, previous)?;
                routes.push(CompiledRoute { resource, route, entries });
            }
        }
        refuse_ways_around_certificates(&listeners, &routes)?;

        let mut unused: BTreeSet<_> =
            routes.iter().map(|route| &route.resource.head.name).collect();
        for DeclaredListener { gateway, listener, options } in listeners {
            let site = Arc::new(Site::new(
                gateway.map(|gateway| &*gateway.head.name),
                listener,
                options,
                &routes,
                &mut unused,
            ));
            table.listen(&site).map_err(|why| {
                refused(
                    &gateway.map_or(Origin::file("".as_ref()), |gateway| gateway.origin.clone()),
                    why,
                )
            })?;
        }

        table.notices.extend(unused.iter().map(|name| {
            format!("the route {name} has no effect: no listener fits its parentRefs and hostnames")
        }));

        let has_http = |address: &SocketAddr| table.ports.contains_key(address);
        let old = previous.map(|table| &*table.tcp);
        let mut tcp = TcpTable::compile(resources, &table.named, context, has_http, old)
            .map_err(|(origin, why)| refused(&origin, why))?;
        table.notices.append(&mut tcp.notices);
        table.tcp = Arc::new(tcp);
        Ok(table)
    }

    fn listeners<'a>(
        &mut self,
        resources: &[&'a GatewayResource],
        fallback: SocketAddr,
    ) -> Result<Vec<DeclaredListener<'a>>, Failure> {
        let mut listeners = Vec::new();
        for &resource in resources {
            let Ok(Spec::Gateway(written)) = &resource.spec else { continue };
            let name = &resource.head.name;
            let mut options = resource.gateway_options();
            self.notices.extend(
                options.notices.iter().map(|notice| format!("in the Gateway {name}, {notice}")),
            );
            self.named.has_client_certificates |=
                options.listeners.iter().any(|listener| listener.client_validation.is_some());
            options.listeners.resize_with(written.len(), ListenerOptions::default);
            listeners.extend(written.iter().zip(options.listeners).map(|(listener, options)| {
                DeclaredListener { gateway: Some(resource), listener: listener.clone(), options }
            }));
        }

        if !resources.iter().any(|resource| matches!(resource.spec, Ok(Spec::Gateway(_)))) {
            let listener = Listener {
                name: String::new(),
                addresses: vec![fallback.ip()],
                port: fallback.port(),
                hostname: String::new(),
                certificates: Vec::new(),
            };
            listeners.push(DeclaredListener {
                gateway: None,
                listener,
                options: ListenerOptions::default(),
            });
        }

        let has_http =
            listeners.iter().any(|declared| !is_secure(&declared.listener, &declared.options));
        let with_acme = listeners.iter().find(|declared| declared.options.acme.is_some());
        if !has_http && let Some(gateway) = with_acme.and_then(|declared| declared.gateway) {
            return Err(refused(
                &gateway.origin,
                "ACME needs a listener for HTTP too, which the authority reaches at port 80",
            ));
        }
        Ok(listeners)
    }

    fn entries(
        &mut self,
        resource: &GatewayResource,
        route: &Route,
        context: &MiddlewareContext,
        previous: Option<&Self>,
    ) -> Result<Vec<Arc<Entry>>, Failure> {
        let resolved = Resolved::of(resource).map_err(|why| refused(&resource.origin, why))?;
        let resolved = Arc::new(resolved);
        self.services
            .add(&resolved, &context.outbound, previous.map(|table| &table.services))
            .map_err(|why| refused(&resource.origin, why))?;

        let mut entries = Vec::new();
        for (index, spec) in route.rules.iter().enumerate() {
            let order = RuleOrder { route: resource.head.name.clone(), index };
            let options = resource.rule_options(spec);
            let rule = Rule::new(order, route.is_grpc, spec, options, &resolved, &self.named)
                .map_err(|why| refused(&spec.origin, why))?;
            let rule = Arc::new(rule);
            for condition in &spec.matches {
                let entry = Entry::new(&rule, condition.clone())
                    .map_err(|why| refused(&spec.origin, why))?;
                entries.push(Arc::new(entry));
            }
        }
        Ok(entries)
    }

    fn listen(&mut self, site: &Arc<Site>) -> Result<(), PortConflict> {
        let Listener { name, addresses, port, hostname, .. } = &site.listener;
        let local = addresses.is_empty().then_some(Ipv4Addr::LOCALHOST.into());
        for address in addresses.iter().copied().chain(local) {
            let sites = self.ports.entry(SocketAddr::new(address, *port)).or_default();
            if sites.values().any(|other| other.is_secure() != site.is_secure()) {
                return Err(PortConflict::Schemes { port: *port });
            }

            let has_other_clients = |other: &Arc<Site>| {
                other.options.client_validation != site.options.client_validation
                    || other.options.has_proxy_protocol != site.options.has_proxy_protocol
            };
            if sites.values().any(has_other_clients) {
                return Err(PortConflict::Clients { port: *port });
            }

            if let Some(other) = sites.insert(pattern(hostname).to_owned(), Arc::clone(site)) {
                return Err(PortConflict::SameHost {
                    first: other.listener.name.clone(),
                    second: name.clone(),
                });
            }
        }
        Ok(())
    }

    /// The plain Services among its backends. Its app must have them as endpoints.
    pub fn services(&self) -> impl Iterator<Item = &Arc<HttpEndpoint>> {
        self.services.endpoints()
    }

    /// The files that were read for its policies: OpenAPI documents, `.proto` files, and all that these refer to.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        let files: BTreeSet<_> =
            self.named.policies.values().flat_map(|policy| policy.files()).collect();
        files.into_iter().cloned().collect()
    }

    /// What its policies have noticed, as problems of `app`.
    pub(crate) fn policy_problems(&self, app: &StorageName) -> Vec<ListedProblem> {
        self.named.policies.values().flat_map(|policy| policy.problems(app)).collect()
    }

    /// Whether it serves a version of `document` as a `TCPRoute` or a `TLSRoute`.
    #[must_use]
    pub fn has_tcp_route(&self, document: &GatewayResource) -> bool {
        self.tcp.has(document)
    }

    pub(crate) fn has_proxy_protocol(&self, address: &SocketAddr) -> bool {
        if let Some(port) = self.tcp.ports.get(address) {
            return port.has_proxy_protocol;
        }
        self.ports
            .get(address)
            .and_then(|sites| sites.values().next())
            .is_some_and(|site| site.options.has_proxy_protocol)
    }

    /// The listener for `host` at an address: the most specific one, whatever its routes.
    pub(crate) fn site(&self, address: &SocketAddr, host: &str) -> Option<&Arc<Site>> {
        let sites = self.ports.get(address)?;
        patterns_among(host, sites.keys()).find_map(|pattern| sites.get(pattern))
    }
}

impl Site {
    pub(crate) fn is_secure(&self) -> bool {
        is_secure(&self.listener, &self.options)
    }

    fn new<'a>(
        gateway: Option<&str>,
        listener: Listener,
        options: ListenerOptions,
        routes: &[CompiledRoute<'a>],
        unused: &mut BTreeSet<&'a String>,
    ) -> Self {
        let mut hosts = Hosts::default();
        for CompiledRoute { resource, route, entries } in routes {
            if !options.route_kinds.is_empty()
                && !options.route_kinds.iter().any(|kind| kind == resource.kind)
            {
                continue;
            }

            let is_attached = gateway.is_none_or(|name| {
                route.parents.is_empty()
                    || route
                        .parents
                        .iter()
                        .any(|parent| parent.includes(name, &listener.name, listener.port))
            });
            if !is_attached {
                continue;
            }

            for name in patterns_at_listener(&route.hostnames, &listener.hostname) {
                hosts.0.entry(name.to_owned()).or_default().all.extend(entries.iter().cloned());
                unused.remove(&resource.head.name);
            }
        }
        hosts.0.values_mut().for_each(Paths::index);
        Self { listener, options, folded_guards: hosts.folded_guards(), hosts }
    }
}
