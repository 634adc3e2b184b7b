//! Reads the response of `/v1/health/service/NAME`, and decides which of its instances get calls.

use crate::{NAMESPACE_KEY, ZONE_KEY, agent::AgentResponse};
use outrigger_calls::discovery::Endpoint;
use serde::Deserialize;
use std::{collections::HashMap, net::SocketAddr, num::NonZeroU16};

/// The check with which the servers say whether the agent of a node is alive.
const AGENT_CHECK: &str = "serfHealth";
const PASSING: &str = "passing";

/// What the catalog says about an app.
#[derive(Debug, PartialEq)]
pub(crate) enum Listing {
    /// It has instances, and these may be called. There are none if all are unhealthy.
    Listed(Vec<Endpoint>),
    /// It has no instance at all. Either there is none, or Consul has lost them for the moment.
    Unlisted,
}

/// A response that says nothing reliable about the app.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CatalogError {
    #[error("the response is not a list of Consul's services: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("Consul's ACLs hide its instances; the token needs service:read and node:read")]
    Hidden,
    #[error("its services in Consul have no port in the meta key {0}")]
    NoPort(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    node: Node,
    service: Service,
    checks: Option<Vec<Check>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    address: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    #[serde(default)]
    address: String,
    meta: Option<HashMap<String, String>>,
    weights: Option<Weights>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
}

#[derive(Deserialize)]
struct Check {
    #[serde(rename = "CheckID")]
    id: String,
    #[serde(rename = "Status")]
    status: String,
}

/// How fit an instance is for calls, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Passing,
    /// It was healthy when its agent went silent. The agent may be down alone, or with its host.
    AgentDown,
    Failing,
}

impl Listing {
    /// The instances in `response` that are of `namespace`, with their ports in the meta key `port_key`.
    pub(crate) fn read(
        response: &AgentResponse,
        namespace: &str,
        port_key: &str,
    ) -> Result<Self, CatalogError> {
        let entries: Option<Vec<Entry>> = serde_json::from_slice(&response.body)?;
        let mut entries = entries.unwrap_or_default();
        if entries.is_empty() && response.is_filtered {
            return Err(CatalogError::Hidden);
        }
        entries.retain(|entry| entry.meta(NAMESPACE_KEY).is_none_or(|own| own == namespace));
        if entries.is_empty() {
            return Ok(Self::Unlisted);
        }

        let mut instances: Vec<_> = entries
            .iter()
            .filter_map(|entry| Some((entry.fitness(), entry.endpoint(port_key)?)))
            .collect();
        let best = instances.iter().map(|(fitness, _)| *fitness).min();
        let best = best.ok_or_else(|| CatalogError::NoPort(port_key.to_owned()))?;
        instances.retain(|(fitness, _)| *fitness == best && best != Fitness::Failing);
        Ok(Self::Listed(instances.into_iter().map(|(_, endpoint)| endpoint).collect()))
    }
}

impl Entry {
    fn meta(&self, key: &str) -> Option<&str> {
        self.service.meta.as_ref()?.get(key).map(String::as_str)
    }

    /// As in Consul's own filter for passing instances, a warning counts as a failure.
    fn fitness(&self) -> Fitness {
        let of_check = |check: &Check| match (check.status.as_str(), check.id.as_str()) {
            (PASSING, _) => Fitness::Passing,
            (_, AGENT_CHECK) => Fitness::AgentDown,
            _ => Fitness::Failing,
        };
        self.checks.iter().flatten().map(of_check).max().unwrap_or(Fitness::Passing)
    }

    /// Where its runtime is reached; `None` if it names no port.
    fn endpoint(&self, port_key: &str) -> Option<Endpoint> {
        let port = self.meta(port_key)?.trim().parse::<NonZeroU16>().ok()?.get();
        let has_own_address = !self.service.address.is_empty();
        let host = if has_own_address { &self.service.address } else { &self.node.address };
        let mut endpoint = match host.parse() {
            Ok(ip) => Endpoint::at(SocketAddr::new(ip, port)),
            Err(_) => Endpoint::host(host, port),
        };
        endpoint.weight = self.service.weights.as_ref().map_or(1, |weights| weights.passing.max(1));
        endpoint.zone = self.meta(ZONE_KEY).map(Into::into);
        Some(endpoint)
    }
}
