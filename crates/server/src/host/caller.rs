//! [`CallerIdentity`]: who an app is to the apps that it calls.

use super::HostParts;
use http::HeaderValue;
use outrigger_calls::{Caller, Forwarding, header_value};
use outrigger_kernel::namespace_or_default;

/// The identity of an app towards the apps it calls.
pub(crate) struct CallerIdentity {
    /// The identity that the callee's access list sees. Within one process it needs no authentication.
    pub(crate) caller: Caller,
    /// Id and namespace as header values, made once.
    pub(crate) headers: [HeaderValue; 2],
    pub(crate) forwarding: Option<Forwarding>,
}

impl CallerIdentity {
    pub(crate) fn new(parts: &HostParts) -> Self {
        // An app without a namespace is in the one that access lists call "default".
        let namespace = namespace_or_default(&parts.namespace).to_owned();
        let trust_domain = parts.configuration.access_control.trust_domain.clone();

        // Ids come from the command line and are plain; one that is not a valid header value becomes empty.
        let value =
            |text: &str| header_value(text).unwrap_or_else(|_| HeaderValue::from_static(""));
        Self {
            headers: [value(&parts.app_id), value(&namespace)],
            caller: Caller {
                app_id: parts.app_id.clone(),
                namespace,
                trust_domain: trust_domain.unwrap_or_else(|| "public".to_owned()),
            },
            forwarding: parts.forwarding.clone(),
        }
    }
}
