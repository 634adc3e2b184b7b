//! Which listeners of a Gateway take a route.

use super::{
    Planner,
    model::{Gateway, Listener},
    status::{Reason, Refusal},
};
use crate::{
    api::{NAMESPACE, items},
    gateways::cluster::{Key, members, text},
};
use serde_json::Value;

/// What one of the `parentRefs` of a route leads to.
pub(super) struct Attachment {
    /// Indexes of listeners.
    pub(super) listeners: Vec<usize>,
    /// For the status.
    pub(super) note: &'static str,
}

impl Planner<'_> {
    /// Whether `listener` takes routes of `namespace`.
    pub(super) fn admits(
        &self,
        gateway: &Gateway<'_>,
        listener: &Listener,
        namespace: &str,
    ) -> bool {
        let allowed = &listener.spec["allowedRoutes"]["namespaces"];
        match allowed["from"].as_str().unwrap_or("Same") {
            "Same" => namespace == gateway.key.namespace,
            "All" => true,
            "Selector" => self
                .cluster
                .get(&Key::new(NAMESPACE, "", namespace))
                .is_some_and(|object| selects(&allowed["selector"], &object["metadata"]["labels"])),
            _ => false,
        }
    }

    /// `spec` is that of `route`, and `parent` names `gateway`.
    pub(super) fn attach(
        &self,
        gateway: &Gateway<'_>,
        route: &Key,
        spec: &Value,
        parent: &Value,
    ) -> Result<Attachment, Refusal> {
        let candidates = &gateway.listeners;
        let mut listeners = Vec::from_iter(0..candidates.len());
        let mut narrow = |reason: Reason, why: &str, fits: &dyn Fn(&Listener) -> bool| {
            listeners.retain(|index| fits(&candidates[*index]));
            if listeners.is_empty() { Err(reason.because(why)) } else { Ok(()) }
        };
        let section = &parent["sectionName"];
        let port = &parent["port"];
        narrow(
            Reason::NoMatchingParent,
            "the Gateway has no such listener in force",
            &|listener| {
                (section.is_null() || *section == listener.spec["name"])
                    && (port.is_null() || *port == listener.spec["port"])
            },
        )?;
        narrow(
            Reason::NotAllowedByListeners,
            "the allowedRoutes of the listeners exclude this namespace or kind",
            &|listener| {
                listener.kinds.iter().any(|kind| kind.name == route.kind.name)
                    && self.admits(gateway, listener, &route.namespace)
            },
        )?;

        let hostnames = items(&spec["hostnames"]);
        narrow(
            Reason::NoMatchingListenerHostname,
            "no listener has one of the hostnames",
            &|listener| {
                let hostname = text(&listener.spec["hostname"]);
                hostnames.is_empty()
                    || hostnames
                        .iter()
                        .map(text)
                        .any(|name| covers(hostname, name) || covers(name, hostname))
            },
        )?;

        // The other listeners would be a way around the certificates.
        let is_guarded = |index: &usize| candidates[*index].needs_client_certificates();
        let has_backends =
            items(&spec["rules"]).iter().any(|rule| !items(&rule["backendRefs"]).is_empty());
        if has_backends && listeners.iter().any(is_guarded) && !listeners.iter().all(is_guarded) {
            listeners.retain(is_guarded);
            let note = "only the listeners that require client certificates serve it; name others with sectionName";
            return Ok(Attachment { listeners, note });
        }
        Ok(Attachment { listeners, note: "" })
    }
}

fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty()
        || wide == narrow
        || wide.strip_prefix('*').is_some_and(|domain| narrow.ends_with(domain))
}

/// As in Kubernetes, an empty selector selects everything, and a missing one nothing.
fn selects(selector: &Value, labels: &Value) -> bool {
    let holds = |expression: &Value| {
        let label = &labels[text(&expression["key"])];
        let values = items(&expression["values"]);
        match text(&expression["operator"]) {
            "In" => values.contains(label),
            "NotIn" => !values.is_empty() && !values.contains(label),
            "Exists" => !label.is_null(),
            "DoesNotExist" => label.is_null(),
            _ => false,
        }
    };
    selector.is_object()
        && members(&selector["matchLabels"]).all(|(name, value)| labels[name] == *value)
        && items(&selector["matchExpressions"]).iter().all(holds)
}
