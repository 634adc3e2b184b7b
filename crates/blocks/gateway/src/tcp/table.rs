//! [`TcpTable`]: the routes of a gateway that pass connections on, by the addresses at which it listens for them.

use super::route::{Route, RouteError, name_of};
use crate::{
    matching::{pattern, patterns, patterns_at_listener},
    rule::Named,
};
use outrigger_resources::{
    Origin,
    gateway::{GatewayResource, Spec, TcpBackend, TcpListener, TcpRoute},
};
use outrigger_server::middleware::MiddlewareContext;
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

#[derive(Debug, Default)]
pub(crate) struct TcpTable {
    /// Only those that have a route.
    pub(crate) ports: BTreeMap<SocketAddr, Port>,
    /// The routes that a port has, by their names.
    pub(super) routes: BTreeMap<Arc<str>, Arc<Route>>,
    /// What has no effect.
    pub(crate) notices: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) is_tls: bool,
    pub(crate) has_proxy_protocol: bool,
    /// Its listeners, by the patterns of their host names.
    pub(crate) sites: BTreeMap<String, Site>,
}

/// A listener and its routes.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    pub(crate) listener: TcpListener,
    /// Where its `Gateway` is written.
    origin: Origin,
    /// By the patterns of their host names.
    pub(crate) routes: BTreeMap<String, Arc<Route>>,
}

/// Why documents do not fit together.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TableError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(
        "{first} and {second} want the same connections of the listener {listener}: give each its own sectionName in parentRefs, or its own hostnames"
    )]
    SameConnections { first: Arc<str>, second: Arc<str>, listener: String },
    #[error(
        "the listeners {first} and {second} cannot share their port: that needs TLS, different host names and the same use of the PROXY protocol"
    )]
    SharedPort { first: String, second: String },
    #[error("the backend {backend} of {route} is the route's own listener")]
    Loop { backend: String, route: Arc<str> },
}

/// A mistake, and the document that has it.
type Mistake = (Origin, TableError);

impl TcpTable {
    /// `has_http` tells whether an address has a listener for HTTP or HTTPS.
    pub(crate) fn compile(
        documents: &[&GatewayResource],
        named: &Named,
        context: &MiddlewareContext,
        has_http: impl Fn(&SocketAddr) -> bool,
        previous: Option<&Self>,
    ) -> Result<Self, Mistake> {
        let mut routes = Vec::new();
        for document in documents {
            let Ok(Spec::TcpRoute(spec)) = &document.spec else { continue };
            let old = previous.and_then(|table| table.routes.get(name_of(document).as_str()));
            let route = Route::new(document, spec, named, context, old)
                .map_err(|why| (document.origin.clone(), why.into()))?;
            routes.push(Arc::new(route));
        }
        routes.sort_by(|one, other| (&one.rank, &one.name).cmp(&(&other.rank, &other.name)));

        let mut table = Self::default();
        let mut by_address = BTreeMap::<SocketAddr, Vec<Site>>::new();
        for gateway in documents.iter().filter(|document| document.kind == "Gateway") {
            for listener in gateway.gateway_options().tcp_listeners {
                let mut site =
                    Site { listener, origin: gateway.origin.clone(), routes: BTreeMap::new() };
                table.attach(&mut site, &gateway.head.name, &routes)?;
                for address in site.addresses() {
                    by_address.entry(address).or_default().push(site.clone());
                }
            }
        }

        for (address, sites) in by_address {
            let obstacle = if has_http(&address) {
                "its port has a listener for HTTP or HTTPS"
            } else if sites.iter().all(|site| site.routes.is_empty()) {
                "it has no route"
            } else {
                table.listen(address, sites)?;
                continue;
            };
            table.notices.extend(sites.iter().map(|site| {
                format!(
                    "the listener {} is not served at {address}: {obstacle}",
                    site.listener.name
                )
            }));
        }

        for route in routes.iter().filter(|route| !table.routes.contains_key(&route.name)) {
            let name = &route.name;
            table.notices.push(format!("{name} has no effect: no listener gives it connections"));
        }
        Ok(table)
    }

    /// Gives `site`, a listener of `gateway`, those of `routes` that belong to it. They are in the order of their precedence.
    fn attach(
        &mut self,
        site: &mut Site,
        gateway: &str,
        routes: &[Arc<Route>],
    ) -> Result<(), Mistake> {
        let listener = &site.listener;
        for route in routes.iter().filter(|route| belongs_to(&route.spec, gateway, listener)) {
            for name in patterns_at_listener(&route.spec.hostnames, &listener.hostname) {
                let winner =
                    site.routes.entry(name.to_owned()).or_insert_with(|| Arc::clone(route));
                // The controller's routes have a rank, and their statuses are its business.
                if Arc::ptr_eq(winner, route) || !route.rank.is_empty() {
                    continue;
                }

                let conflict = TableError::SameConnections {
                    first: Arc::clone(&winner.name),
                    second: Arc::clone(&route.name),
                    listener: listener.name.clone(),
                };
                // A mere name must not decide whether a policy applies.
                if route.spec.policy.is_some() {
                    return Err((route.origin.clone(), conflict));
                }
                self.notices.push(format!("{conflict}; the first gets them"));
            }
        }
        Ok(())
    }

    /// There is at least one of `sites`.
    fn listen(&mut self, address: SocketAddr, sites: Vec<Site>) -> Result<(), Mistake> {
        let TcpListener { is_tls, has_proxy_protocol, .. } = sites[0].listener;
        let mut port = Port { is_tls, has_proxy_protocol, sites: BTreeMap::new() };
        for site in sites {
            let listener = &site.listener;
            let own_pattern = pattern(&listener.hostname).to_owned();
            let fits =
                listener.is_tls == is_tls && listener.has_proxy_protocol == has_proxy_protocol;
            let rival =
                if fits { port.sites.get(&own_pattern) } else { port.sites.values().next() };
            if let Some(rival) = rival {
                let first = rival.listener.name.clone();
                let second = listener.name.clone();
                return Err((site.origin, TableError::SharedPort { first, second }));
            }

            for route in site.routes.values() {
                if let Some(backend) =
                    route.spec.backends.iter().find(|backend| is_at(backend, address))
                {
                    let why = TableError::Loop {
                        backend: backend.address(),
                        route: Arc::clone(&route.name),
                    };
                    return Err((route.origin.clone(), why));
                }
                self.routes.insert(Arc::clone(&route.name), Arc::clone(route));
            }
            port.sites.insert(own_pattern, site);
        }
        self.ports.insert(address, port);
        Ok(())
    }

    /// The route for a client at `address` that has asked for `host`. The most specific listener decides, whatever its routes.
    pub(super) fn route(&self, address: &SocketAddr, host: &str) -> Option<&Arc<Route>> {
        let sites = &self.ports.get(address)?.sites;
        let site = patterns(host).find_map(|pattern| sites.get(pattern))?;
        patterns(host).find_map(|pattern| site.routes.get(pattern))
    }

    /// Whether it serves a version of `document`.
    pub(crate) fn has(&self, document: &GatewayResource) -> bool {
        self.routes.contains_key(name_of(document).as_str())
    }
}

impl Site {
    fn addresses(&self) -> Vec<SocketAddr> {
        let TcpListener { addresses, port, .. } = &self.listener;
        let local = addresses.is_empty().then_some(Ipv4Addr::LOCALHOST.into());
        addresses
            .iter()
            .copied()
            .chain(local)
            .map(|address| SocketAddr::new(address, *port))
            .collect()
    }
}

fn belongs_to(route: &TcpRoute, gateway: &str, listener: &TcpListener) -> bool {
    let kind = if route.is_tls { "TLSRoute" } else { "TCPRoute" };
    let kinds = &listener.route_kinds;
    let parents = &route.parents;
    route.is_tls == listener.is_tls
        && (kinds.is_empty() || kinds.iter().any(|allowed| allowed == kind))
        && (parents.is_empty()
            || parents.iter().any(|parent| parent.includes(gateway, &listener.name, listener.port)))
}

/// Whether a connection to `backend` arrives at `listener`, as far as that shows without a lookup. One client would then fill the port.
fn is_at(backend: &TcpBackend, listener: SocketAddr) -> bool {
    let is_localhost = backend.host.eq_ignore_ascii_case("localhost");
    let host = if is_localhost { Ok(Ipv4Addr::LOCALHOST.into()) } else { backend.host.parse() };
    backend.port == listener.port()
        && host.is_ok_and(|host: IpAddr| {
            host == listener.ip() || host.is_loopback() && listener.ip().is_unspecified()
        })
}

#[cfg(test)]
mod tests;
