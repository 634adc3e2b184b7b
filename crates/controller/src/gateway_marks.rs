//! How the objects that are made for a Gateway are told from others.

use crate::api::{Kind, items};
use serde_json::Value;

pub(crate) const GROUP: &str = "gateway.networking.k8s.io";
pub(crate) const GATEWAY: Kind = Kind::new(GROUP, "v1", "Gateway", "gateways");
/// The label of what the controller makes for a Gateway. Its value is the gateway's app id.
pub(crate) const OWN_LABEL: &str = "outrigger.dev/gateway";

/// Whether `object` was made for a Gateway.
pub(crate) fn is_of_gateway(object: &Value) -> bool {
    let metadata = &object["metadata"];
    metadata["labels"][OWN_LABEL].is_string()
        || items(&metadata["ownerReferences"]).iter().any(|owner| owner["kind"] == GATEWAY.name)
}
