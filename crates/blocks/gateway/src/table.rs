//! [`Table`]: all routes of a gateway, by the addresses at which it listens.

use crate::{
    compose::Composition,
    matching::{Entry, Hosts, pattern, patterns},
    policy::Policy,
    resolved::{Resolved, Services},
    rule::{Named, Rule},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::{
    Origin,
    gateway::{GatewayResource, Listener, ListenerOptions, Route, Spec},
};
use outrigger_server::middleware::MiddlewareContext;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

/// The compiled routes.
#[derive(Debug, Default)]
pub struct Table {
    /// For each address, its listeners by the pattern of their host names.
    pub(crate) ports: BTreeMap<SocketAddr, BTreeMap<String, Arc<Site>>>,
    pub(crate) named: Named,
    pub(crate) services: Services,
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

pub(crate) fn refused(origin: &Origin, why: impl Into<String>) -> Failure {
    Failure::new("OUTR-0156", Exit::Usage, why).at(origin).shown(origin)
}

/// A listener as it is written.
struct Declared<'a> {
    /// `None` for the default listener.
    gateway: Option<&'a GatewayResource>,
    listener: Listener,
    options: ListenerOptions,
}

/// A route with its entries.
type Compiled<'a> = (&'a GatewayResource, &'a Route, Vec<Arc<Entry>>);

fn is_secure(listener: &Listener, options: &ListenerOptions) -> bool {
    !listener.certificates.is_empty() || options.acme.is_some()
}

/// A route that names no listener belongs to all. If only some of those ask for client certificates, the others are a way around that.
fn refuse_ways_around_certificates(
    listeners: &[Declared<'_>],
    routes: &[Compiled<'_>],
) -> Result<(), Failure> {
    let with_backends =
        routes.iter().filter(|(_, route, _)| route.rules.iter().any(|it| !it.backends.is_empty()));
    for (resource, route, _) in with_backends {
        let is_implied = |declared: &&Declared<'_>| {
            let mut whole_gateways =
                route.parents.iter().filter(|it| it.listener.is_none() && it.port.is_none());
            route.parents.is_empty()
                || whole_gateways
                    .any(|parent| declared.gateway.is_some_and(|it| it.head.name == parent.gateway))
        };
        let (guarded, open): (Vec<_>, Vec<_>) =
            listeners.iter().filter(is_implied).partition(|it| {
                it.options.client_validation.as_ref().is_some_and(|it| !it.is_optional)
            });
        if let (Some(_), Some(open)) = (guarded.first(), open.first()) {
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
        let specs = || resources.iter().filter_map(|it| Some((*it, it.spec.as_ref().ok()?)));
        let mut table = Self::default();
        let mut names = BTreeSet::new();
        for (resource @ GatewayResource { head, kind, origin, .. }, spec) in specs() {
            let name = head.name.clone();
            let failed = |why| refused(origin, why);
            if !names.insert((*kind, &head.name)) {
                return Err(failed(format!("there are two of the kind {kind} called {name}")));
            }
            match spec {
                Spec::Policy(spec) => {
                    let policy = Policy::new(
                        resource,
                        spec,
                        context,
                        previous.and_then(|it| it.named.policies.get(&name)),
                    )
                    .map_err(failed)?;
                    table.named.policies.insert(name, policy);
                }
                Spec::Composition(spec) => drop(
                    table.named.compositions.insert(name, Composition::new(spec).map_err(failed)?),
                ),
                Spec::Gateway(_) | Spec::Route(_) => {}
            }
        }
        let listeners = table.listeners(resources, fallback)?;
        let routes = specs().filter_map(|(resource, spec)| {
            if let Spec::Route(route) = spec { Some((resource, route)) } else { None }
        });
        let routes = routes
            .map(|(it, route)| Ok((it, route, table.entries(it, route, context, previous)?)))
            .collect::<Result<Vec<_>, Failure>>()?;
        refuse_ways_around_certificates(&listeners, &routes)?;
        let mut unused: BTreeSet<_> = routes.iter().map(|(it, ..)| &it.head.name).collect();
        for Declared { gateway, listener, options } in listeners {
            let site = Arc::new(Site::new(
                gateway.map(|it| &*it.head.name),
                listener,
                options,
                &routes,
                &mut unused,
            ));
            table.listen(&site).map_err(|why| {
                refused(&gateway.map_or(Origin::file("".as_ref()), |it| it.origin.clone()), why)
            })?;
        }
        table.notices.extend(unused.iter().map(|name| {
            format!("the route {name} has no effect: no listener fits its parentRefs and hostnames")
        }));
        Ok(table)
    }

    fn listeners<'a>(
        &mut self,
        resources: &[&'a GatewayResource],
        fallback: SocketAddr,
    ) -> Result<Vec<Declared<'a>>, Failure> {
        let mut listeners = Vec::new();
        for &resource in resources {
            let Ok(Spec::Gateway(all)) = &resource.spec else { continue };
            let name = &resource.head.name;
            let mut options = resource.gateway_options();
            self.notices
                .extend(options.notices.iter().map(|it| format!("in the Gateway {name}, {it}")));
            self.named.has_client_certificates |=
                options.listeners.iter().any(|it| it.client_validation.is_some());
            options.listeners.resize_with(all.len(), ListenerOptions::default);
            listeners.extend(all.iter().zip(options.listeners).map(|(it, options)| Declared {
                gateway: Some(resource),
                listener: it.clone(),
                options,
            }));
        }
        if listeners.is_empty() {
            let listener = Listener {
                name: String::new(),
                addresses: vec![fallback.ip()],
                port: fallback.port(),
                hostname: String::new(),
                certificates: Vec::new(),
            };
            listeners.push(Declared {
                gateway: None,
                listener,
                options: ListenerOptions::default(),
            });
        }
        let has_http = listeners.iter().any(|it| !is_secure(&it.listener, &it.options));
        let with_acme = listeners.iter().find(|it| it.options.acme.is_some());
        if !has_http && let Some(gateway) = with_acme.and_then(|it| it.gateway) {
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
        let resolved = Arc::new(Resolved::of(resource)?);
        self.services
            .add(&resolved, &context.outbound, previous.map(|it| &it.services))
            .map_err(|why| refused(&resource.origin, why.to_string()))?;
        let mut entries = Vec::new();
        for (at, spec) in route.rules.iter().enumerate() {
            let failed = |why| refused(&spec.origin, why);
            let rule = Arc::new(
                Rule::new(
                    (resource.head.name.clone(), at),
                    route.is_grpc,
                    spec,
                    resource.rule_options(spec),
                    &resolved,
                    &self.named,
                )
                .map_err(failed)?,
            );
            for one in &spec.matches {
                entries.push(Arc::new(Entry::new(&rule, one.clone()).map_err(failed)?));
            }
        }
        Ok(entries)
    }

    fn listen(&mut self, site: &Arc<Site>) -> Result<(), String> {
        let Listener { name, addresses, port, hostname, .. } = &site.listener;
        let local = addresses.is_empty().then_some(Ipv4Addr::LOCALHOST.into());
        for address in addresses.iter().copied().chain(local) {
            let sites = self.ports.entry(SocketAddr::new(address, *port)).or_default();
            if sites.values().any(|it| it.is_secure() != site.is_secure()) {
                return Err(format!("the port {port} has listeners for HTTP and for HTTPS"));
            } else if sites.values().any(|it| {
                it.options.client_validation != site.options.client_validation
                    || it.options.has_proxy_protocol != site.options.has_proxy_protocol
            }) {
                return Err(format!(
                    "the listeners of port {port} differ in client certificates or the PROXY protocol: give them a port each"
                ));
            } else if let Some(other) = sites.insert(pattern(hostname).to_owned(), Arc::clone(site))
            {
                return Err(format!(
                    "the listeners {} and {name} have the same port and host name; if they are of two Gateways, give each its own addresses or scopes",
                    other.listener.name
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn has_proxy_protocol(&self, address: &SocketAddr) -> bool {
        self.ports
            .get(address)
            .and_then(|sites| sites.values().next())
            .is_some_and(|it| it.options.has_proxy_protocol)
    }

    /// The listener for `host` at an address: the most specific one, whatever its routes.
    pub(crate) fn site(&self, address: &SocketAddr, host: &str) -> Option<&Arc<Site>> {
        let sites = self.ports.get(address)?;
        patterns(host).find_map(|it| sites.get(it))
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
        routes: &[Compiled<'a>],
        unused: &mut BTreeSet<&'a String>,
    ) -> Self {
        let mut hosts = Hosts::default();
        let own = pattern(&listener.hostname);
        let covers = |wide: &str, narrow: &str| {
            wide == narrow || (wide.is_empty() || wide.starts_with('.')) && narrow.ends_with(wide)
        };
        for (resource, route, entries) in routes {
            if !options.route_kinds.is_empty()
                && !options.route_kinds.iter().any(|it| it == resource.kind)
            {
                continue;
            }
            let is_attached = gateway.is_none_or(|name| {
                route.parents.is_empty()
                    || route.parents.iter().any(|it| {
                        it.gateway == name
                            && it.listener.as_ref().is_none_or(|it| *it == listener.name)
                            && it.port.is_none_or(|it| it == listener.port)
                    })
            });
            let names = route
                .hostnames
                .iter()
                .map(|it| pattern(it))
                .chain(route.hostnames.is_empty().then_some(""));
            for name in names
                .filter(|name| is_attached && (covers(name, own) || covers(own, name)))
                .collect::<BTreeSet<_>>()
            {
                hosts.0.entry(name.to_owned()).or_default().all.extend(entries.iter().cloned());
                unused.remove(&resource.head.name);
            }
        }
        hosts.0.values_mut().for_each(crate::matching::Paths::index);
        Self { listener, options, folded_guards: hosts.folded_guards(), hosts }
    }
}
