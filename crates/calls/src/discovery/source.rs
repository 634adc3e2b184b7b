//! The [`Source`] trait of service discovery, the [`Endpoint`]s that it finds, and a static list as a source.

use crate::AppChannel;
use outrigger_kernel::BoxFuture;
use std::{fmt, net::SocketAddr, sync::Arc, time::Duration};

/// How many endpoints one source gives at most; more are left out.
pub const ENDPOINTS_MAX: usize = 1_000;

/// Finds the endpoints that answer for one name.
pub trait Source: fmt::Debug + Send + Sync {
    /// The endpoints as of now. An empty set says that there are none, an error that it is not known.
    fn find(&self) -> BoxFuture<'_, Result<Found, FindError>>;
}

/// What a source found.
#[derive(Clone, Debug, PartialEq)]
pub struct Found {
    /// The endpoints.
    pub endpoints: Vec<Endpoint>,
    /// For how long that holds; `None` for ever.
    pub valid_for: Option<Duration>,
}

/// A source could not resolve the name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FindError(pub String);

/// One endpoint that answers for a name.
#[derive(Clone, Debug, PartialEq)]
pub struct Endpoint {
    /// By which it is known again in the next set.
    pub name: Arc<str>,
    /// Its share of the traffic in relation to the others.
    pub weight: u32,
    /// Those of the lowest are used while one of them can be reached.
    pub priority: u16,
    /// Its zone, if that is known.
    pub zone: Option<Arc<str>>,
    /// How it is reached.
    pub at: EndpointAddress,
}

/// How an endpoint is reached.
#[derive(Clone, Debug)]
pub enum EndpointAddress {
    /// At this address.
    Address(SocketAddr),
    /// At whatever address the host has when it is dialed.
    Host(String, u16),
    /// Through a channel that is there already.
    Channel(Arc<AppChannel>),
}

impl Endpoint {
    /// An endpoint at an address.
    #[must_use]
    pub fn at(address: SocketAddr) -> Self {
        let name = address.to_string().into();
        Self { name, weight: 1, priority: 0, zone: None, at: EndpointAddress::Address(address) }
    }

    /// An endpoint at whatever address a host has.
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

impl PartialEq for EndpointAddress {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Address(own), Self::Address(other)) => own == other,
            (Self::Host(host, port), Self::Host(other, other_port)) => {
                host == other && port == other_port
            }
            (Self::Channel(own), Self::Channel(other)) => Arc::ptr_eq(own, other),
            _ => false,
        }
    }
}

/// Endpoints written down in the settings.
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

    /// One endpoint per line or comma: `host:port`, then `weight=N` and `zone=NAME` if wanted.
    ///
    /// # Errors
    /// [`BadEndpoint`] for the first that is none.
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
