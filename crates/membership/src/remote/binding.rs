//! Which requests the [store's server](super::server) serves for a host that is bound to a namespace.

use super::protocol::PROCESSES;
use crate::sockets::is_process;
use http::Method;
use outrigger_identity::HostCredential;
use outrigger_namespaces::{NamespaceError, process_name};
use std::io;

/// The path that is served when a host of `namespace` asks for `path`; `None` if it is refused, as every unknown request is.
pub(super) fn confine(namespace: &str, method: &Method, path: &str) -> Option<String> {
    let (operation, rest) = path.split_once('/').unwrap_or((path, ""));
    match operation {
        // The engine is confined by itself.
        "nodes" | "leads" | "engine" => Some(path.to_owned()),
        "attach" | "accept" | "heartbeat" | "processes" if process_name::is_of(rest, namespace) => {
            Some(path.to_owned())
        }
        "processes" if !is_process(rest) => None,
        "processes" if method == Method::GET => Some(path.to_owned()),
        "processes" => Some(format!("guests/{rest}/{namespace}")),
        // The second node trusts the first.
        "via" => match rest.split_once('/')? {
            (_, path) if !path.starts_with(PROCESSES) && !path.starts_with("heartbeat/") => None,
            (node, path) => Some(format!("via/{node}/{}", confine(namespace, method, path)?)),
        },
        _ => None,
    }
}

/// Refuses at the start, and with a remedy, what the store would refuse: a `process` of another namespace than that of its `host`.
pub(super) fn check_own(host: Option<&HostCredential>, process: &str) -> io::Result<()> {
    match host.and_then(HostCredential::namespace) {
        Some(bound) if !process_name::is_of(process, bound) => Err(io::Error::other(format!(
            "{}; run its apps with --namespace {bound}",
            NamespaceError::Bound(bound.to_owned())
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[test]
fn a_bound_host_reaches_other_namespaces_only_as_a_guest() {
    let own = process_name::new(Some("trial"), 7);
    let other = process_name::new(Some("live"), 7);
    let post = |path: String| confine("trial", &Method::POST, &path);
    for what in
        ["attach", "accept", "heartbeat", "processes", "via/n:1/heartbeat", "via/n:1/processes"]
    {
        assert_eq!(post(format!("{what}/{own}")), Some(format!("{what}/{own}")));
        let as_guest =
            what.strip_suffix("processes").map(|way| format!("{way}guests/{other}/trial"));
        assert_eq!(post(format!("{what}/{other}")), as_guest, "{what}");
    }

    for path in [
        format!("guests/{other}/live"),
        format!("processes/{other}/live"),
        format!("via/n:1/guests/{other}/live"),
        "via/n:1/engine".to_owned(),
        "new".to_owned(),
    ] {
        assert_eq!(post(path.clone()), None, "{path}");
    }
}
