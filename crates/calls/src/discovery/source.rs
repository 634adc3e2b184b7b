//! The [`Source`] trait of service discovery, the [`Endpoint`]s that it finds, and a static list as a source.

use outrigger_kernel::BoxFuture;
use std::{fmt, net::SocketAddr, sync::Arc, time::Duration};

/// The maximum number of endpoints of one source; further ones are dropped.
pub const ENDPOINTS_MAX: usize = 1_000;

/// Finds the endpoints of one name. `A` is how they are reached.
pub trait Source<A = EndpointAddress>: fmt::Debug + Send + Sync {
    /// The current endpoints. An empty set means that there are none, an error that the lookup failed.
    fn find(&self) -> BoxFuture<'_, Result<Found<A>, FindError>>;

    /// Waits until the last result may be out of date. It is then looked up again, even if nobody has used it.
    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq)]
pub struct Found<A = EndpointAddress> {
    /// The endpoints.
    pub endpoints: Vec<Endpoint<A>>,
    /// How long the result is valid; `None` means forever.
    pub valid_for: Option<Duration>,
}

/// A source could not resolve the name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FindError(pub String);

/// One endpoint of a name.
#[derive(Clone, Debug, PartialEq)]
pub struct Endpoint<A = EndpointAddress> {
    /// Identifies the endpoint across lookups.
    pub name: Arc<str>,
    /// Its share of the traffic relative to the others.
    pub weight: u32,
    /// The endpoints with the lowest value are used while one of them is reachable.
    pub priority: u16,
    /// Its zone, if that is known.
    pub zone: Option<Arc<str>>,
    /// How it is reached.
    pub at: A,
}

/// How an endpoint is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndpointAddress {
    /// At this address.
    Address(SocketAddr),
    /// At the address that the host resolves to when connecting.
    Host(String, u16),
}

impl Endpoint {
    /// An endpoint at an address.
    #[must_use]
    pub fn at(address: SocketAddr) -> Self {
        let name = address.to_string().into();
        Self { name, weight: 1, priority: 0, zone: None, at: EndpointAddress::Address(address) }
    }

    /// An endpoint at a host name.
    #[must_use]
    pub fn host(host: &str, port: u16) -> Self {
        let name = format!("{host}:{port}").into();
        Self {
            name,
            weight: 1,
            priority: 0,
            zone: None,
            at: EndpointAddress::Host(host.to_owned(), port),
        }
    }
}

/// A static list of endpoints.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FixedList(Vec<Endpoint>);

/// Text that does not describe an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not host:port, optionally with weight=N and zone=NAME behind it")]
pub struct BadEndpoint(pub String);

impl FixedList {
    /// These endpoints.
    #[must_use]
    pub fn new(mut endpoints: Vec<Endpoint>) -> Self {
        endpoints.truncate(ENDPOINTS_MAX);
        Self(endpoints)
    }

    /// The endpoints.
    #[must_use]
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.0
    }

    /// Parses one endpoint per line or comma: `host:port`, then optionally `weight=N` and `zone=NAME`.
    ///
    /// # Errors
    /// [`BadEndpoint`] for the first invalid entry.
    pub fn parse(text: &str) -> Result<Self, BadEndpoint> {
        let lines = text.split([',', '\n']).map(str::trim).filter(|line| !line.is_empty());
        lines.map(endpoint).collect::<Result<Vec<_>, _>>().map(Self::new)
    }
}

fn endpoint(line: &str) -> Result<Endpoint, BadEndpoint> {
    let bad = || BadEndpoint(line.to_owned());
    let mut words = line.split_whitespace();
    let name = words.next().ok_or_else(bad)?;
    let at = match name.parse::<SocketAddr>() {
        Ok(address) => EndpointAddress::Address(address),
        Err(_) => {
            let (host, port) = name.rsplit_once(':').ok_or_else(bad)?;
            let is_name = !host.is_empty()
                && host.len() <= 253
                && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
            let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(bad)?;
            if !is_name {
                return Err(bad());
            }
            EndpointAddress::Host(host.to_ascii_lowercase(), port)
        }
    };

    let mut endpoint =
        Endpoint { name: name.to_ascii_lowercase().into(), weight: 1, priority: 0, zone: None, at };
    for word in words {
        match word.split_once('=') {
            Some(("weight", weight)) => endpoint.weight = weight.parse().map_err(|_| bad())?,
            Some(("zone", zone)) if !zone.is_empty() => endpoint.zone = Some(zone.into()),
            _ => return Err(bad()),
        }
    }
    Ok(endpoint)
}

impl Source for FixedList {
    fn find(&self) -> BoxFuture<'_, Result<Found, FindError>> {
        let found = Found { endpoints: self.0.clone(), valid_for: None };
        Box::pin(async move { Ok(found) })
    }
}
