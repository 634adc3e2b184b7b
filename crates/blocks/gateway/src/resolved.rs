//! What the Kubernetes controller has found out about a document, and what it asks the gateway's code before it sends one.
//!
//! It travels in an annotation, so documents from files mean what they say. Pods and the controller may be of different releases: add
//! only fields that have a default.

pub use crate::tls::{is_authority, is_certificate};

use crate::table::{Table, refused};
use outrigger_calls::{
    Base, CallError, ConnectionLimits, HttpEndpoint, OutboundClient, ServiceLocation,
};
use outrigger_command::failure::Failure;
use outrigger_resources::{Origin, gateway::GatewayResource};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The annotation that has [`Resolved`] as JSON.
pub const ANNOTATION: &str = "outrigger.dev/resolved";

/// Kubernetes chooses a pod for each connection, so only new connections follow the pods of a Service.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(20);

/// What the names in a route stand for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Resolved {
    /// Of two routes with equal matches, the one with the lesser rank wins.
    pub rank: String,
    /// The backends that are plain Services.
    pub services: BTreeMap<String, Service>,
    /// The backends that do not exist or are not permitted. Their share of the requests gets 500.
    pub missing: BTreeSet<String>,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// `http://`, a host and a port.
    pub url: String,
    /// Whether it speaks HTTP/2.
    pub is_http2: bool,
}

/// An open rule that gets requests which another rule is meant to guard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bypass {
    /// The rule with the policy.
    pub guarded: Origin,
    /// The rule without it.
    pub open: Origin,
    /// Such a request, for messages.
    pub path: String,
}

/// Whether `document` comes from the controller.
pub(crate) fn is_resolved(document: &GatewayResource) -> bool {
    document.head.annotations.contains_key(ANNOTATION)
}

impl Resolved {
    pub(crate) fn of(document: &GatewayResource) -> Result<Self, Failure> {
        let Some(json) = document.head.annotations.get(ANNOTATION) else {
            return Ok(Self::default());
        };
        serde_json::from_str(json).map_err(|why| {
            refused(&document.origin, format!("the annotation {ANNOTATION} cannot be read: {why}"))
        })
    }
}

/// The plain Services of a table, with their connections.
#[derive(Debug, Default)]
pub(crate) struct Services(BTreeMap<String, (Service, Arc<HttpEndpoint>)>);

impl Services {
    /// Adds those of one route. One that `previous` has unchanged keeps its connections.
    pub(crate) fn add(
        &mut self,
        route: &Resolved,
        outbound: &OutboundClient,
        previous: Option<&Self>,
    ) -> Result<(), CallError> {
        for (name, service) in &route.services {
            let endpoint = match self.0.get(name).or_else(|| previous?.0.get(name)) {
                Some((known, endpoint)) if known == service => Arc::clone(endpoint),
                _ => Arc::new(service.endpoint(name, outbound)?),
            };
            self.0.insert(name.clone(), (service.clone(), endpoint));
        }
        Ok(())
    }
}

impl Service {
    fn endpoint(&self, name: &str, outbound: &OutboundClient) -> Result<HttpEndpoint, CallError> {
        let base = Base::parse(&self.url)?;
        let limits =
            ConnectionLimits { age_max: Some(CONNECTION_AGE_MAX), ..ConnectionLimits::default() };
        let own = if self.is_http2 {
            outbound.external_http2(name, &base, limits)
        } else {
            outbound.external(name, &base, None, ServiceLocation::Url, limits)
        };
        Ok(HttpEndpoint {
            name: name.to_owned(),
            base,
            headers: Vec::new(),
            tls: None,
            own: Some(own),
        })
    }
}

impl Table {
    /// The plain Services among its backends. Its app must have them as endpoints.
    pub fn services(&self) -> impl Iterator<Item = &Arc<HttpEndpoint>> {
        self.services.0.values().map(|(_, endpoint)| endpoint)
    }
}
