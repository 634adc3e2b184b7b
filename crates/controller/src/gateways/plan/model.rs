//! A Gateway and its listeners, as the steps of a plan hand them to each other.

use super::status::Refusal;
use crate::{
    api::Kind,
    gateways::{
        cluster::{Key, text},
        documents::Files,
    },
};
use serde_json::Value;

/// A Gateway of our class.
pub(super) struct Gateway<'a> {
    pub(super) key: &'a Key,
    pub(super) object: &'a Value,
    /// Its app id, which is also the name of its objects.
    pub(super) id: String,
    /// The version in force: the current one or the last good one. Null if there is neither.
    pub(super) version: Value,
    pub(super) listeners: Vec<Listener>,
    /// Its document and its certificates. Empty while it serves no listener.
    pub(super) files: Files,
}

impl Gateway<'_> {
    /// Whether the `scopes` of a resource let this gateway use it.
    pub(super) fn is_in(&self, scopes: &Value) -> bool {
        scopes.is_null()
            || scopes.as_array().is_some_and(|app_ids| {
                app_ids.is_empty() || app_ids.iter().any(|scope| *scope == self.id)
            })
    }
}

pub(super) struct Listener {
    pub(super) spec: Value,
    /// The kinds of routes that it takes.
    pub(super) kinds: Vec<Kind>,
    /// Why it is not accepted.
    pub(super) refusal: Option<Refusal>,
    pub(super) unresolved: Option<Refusal>,
    pub(super) is_served: bool,
    /// Its check of client certificates, or null.
    pub(super) validation: Value,
    pub(super) attached_routes: usize,
}

impl Listener {
    pub(super) fn name(&self) -> &str {
        text(&self.spec["name"])
    }

    pub(super) fn needs_client_certificates(&self) -> bool {
        !self.validation.is_null() && self.validation["mode"] != "AllowInsecureFallback"
    }
}
