//! What the Kubernetes controller has found out about a document.
//!
//! It travels in an annotation, so documents from files mean what they say. Pods and the controller may be of different releases: add
//! only fields that have a default.

use outrigger_resources::gateway::GatewayResource;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The annotation that has [`Resolved`] as JSON.
pub const ANNOTATION: &str = "outrigger.dev/resolved";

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

/// Whether `document` comes from the controller.
pub(crate) fn is_resolved(document: &GatewayResource) -> bool {
    document.head.annotations.contains_key(ANNOTATION)
}

/// The annotation is not the JSON of a [`Resolved`].
#[derive(Debug, thiserror::Error)]
#[error("the annotation {name} cannot be read: {0}", name = ANNOTATION)]
pub(crate) struct BadAnnotation(serde_json::Error);

impl Resolved {
    pub(crate) fn of(document: &GatewayResource) -> Result<Self, BadAnnotation> {
        match document.head.annotations.get(ANNOTATION) {
            Some(json) => serde_json::from_str(json).map_err(BadAnnotation),
            None => Ok(Self::default()),
        }
    }
}
