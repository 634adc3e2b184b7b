//! `TCPRoute` and `TLSRoute`, which pass whole connections on.

use super::{GatewayResource, Parent, Spec, each, hostname, one_of, wrong};
use crate::{
    fields::{Fields, Report},
    spellings::is_slip,
};
use std::{collections::BTreeMap, net::IpAddr};

/// As in the Gateway API.
const BACKENDS_MAX: usize = 16;
/// What our annotations begin with.
const OWN_PREFIX: &str = "outrigger.dev/";
/// Those of them that any document may have, after that prefix.
const COMMON_ANNOTATIONS: [&str; 3] = ["resolved", "last-good", "defined-elsewhere"];

/// Where the connections of some listeners go.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TcpRoute {
    /// Whether it is a `TLSRoute`.
    pub is_tls: bool,
    /// The listeners that it belongs to; all of its protocol if there are none.
    pub parents: Vec<Parent>,
    /// The names that the clients of a `TLSRoute` ask for; all if there are none.
    pub hostnames: Vec<String>,
    /// Its backends.
    pub backends: Vec<TcpBackend>,
    /// The name of its `RoutePolicy`.
    pub policy: Option<String>,
}

/// A server that takes connections.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TcpBackend {
    /// A host name or an IP address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// Its share of new connections, in relation to the others.
    pub weight: u32,
}

impl TcpRoute {
    /// The annotation that names the policy. The Gateway API gives these routes no filters.
    pub const POLICY_ANNOTATION: &str = "outrigger.dev/policy";

    /// Whether an annotation of this name is meant for the gateway, and unknown to it. Ignoring it could leave the route open.
    #[must_use]
    pub fn is_unknown_annotation(name: &str) -> bool {
        if name == Self::POLICY_ANNOTATION {
            return false;
        }
        match name.strip_prefix(OWN_PREFIX) {
            Some(rest) => !COMMON_ANNOTATIONS.contains(&rest),
            None => is_slip(name, Self::POLICY_ANNOTATION) || name.starts_with("outrigger"),
        }
    }

    pub(super) fn read(
        report: &mut Report,
        spec: &mut Fields<'_>,
        is_tls: bool,
        annotations: &BTreeMap<String, String>,
    ) -> Self {
        let parents = each(report, spec, "parentRefs", Parent::read);
        let mut hostnames = Vec::new();
        if is_tls {
            for text in spec.texts(report, "hostnames").unwrap_or_default() {
                hostnames.push(hostname(report, spec, "hostnames", &text));
            }
        }

        let rules = each(report, spec, "rules", backends_of_rule);
        if rules.len() != 1 {
            wrong(report, spec, "rules", "needs exactly one rule, with all backends");
        }

        let policy = policy(report, spec, annotations);
        Self { is_tls, parents, hostnames, backends: rules.concat(), policy }
    }
}

fn backends_of_rule(report: &mut Report, rule: &mut Fields<'_>) -> Vec<TcpBackend> {
    rule.get("name");
    if rule.has("filters") {
        rule.get("filters");
        let annotation = TcpRoute::POLICY_ANNOTATION;
        let why = format!("is only for HTTP: name a policy in the annotation {annotation}");
        wrong(report, rule, "filters", &why);
    }

    let backends = each(report, rule, "backendRefs", TcpBackend::read);
    if !(1..=BACKENDS_MAX).contains(&backends.len()) {
        wrong(report, rule, "backendRefs", &format!("needs 1 to {BACKENDS_MAX} backends"));
    }
    backends
}

fn policy(
    report: &mut Report,
    spec: &Fields<'_>,
    annotations: &BTreeMap<String, String>,
) -> Option<String> {
    let annotation = TcpRoute::POLICY_ANNOTATION;
    let policy = annotations.get(annotation);
    let unknown = annotations.keys().find(|name| TcpRoute::is_unknown_annotation(name));
    let unusable = match policy {
        Some(name) if name.trim().is_empty() => Some(annotation),
        _ => unknown.map(String::as_str),
    };
    if let Some(name) = unusable {
        let why = format!(
            "cannot follow the annotation {name}: write {annotation}, with the name of a RoutePolicy"
        );
        wrong(report, spec, "rules", &why);
    }
    policy.cloned()
}

impl TcpBackend {
    fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        one_of(report, fields, "group", &["core"]);
        one_of(report, fields, "kind", &["Service"]);
        let mut host = fields.required(report, "name");
        let namespace = fields.text(report, "namespace");
        if host.parse::<IpAddr>().is_err() {
            if !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
                wrong(report, fields, "name", "is a host name or an IP address, without a port");
            }
            // The name under which a cluster's DNS has a Service.
            if let Some(namespace) = namespace {
                host.extend([".", namespace]);
            }
        }

        let port = super::port(report, fields);
        let weight = fields.integer(report, "weight", 0..=1_000_000).unwrap_or(1);
        Self { host, port, weight }
    }

    /// Its host and port, as one writes them.
    #[must_use]
    pub fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

impl GatewayResource {
    /// The name of its policy, if it is a valid `TCPRoute` or `TLSRoute` that has one.
    #[must_use]
    pub fn tcp_policy(&self) -> Option<&str> {
        let Ok(Spec::TcpRoute(route)) = &self.spec else { return None };
        route.policy.as_deref()
    }

    /// Whether it is a `TCPRoute` or a `TLSRoute` that may have been written for another gateway: it has no annotation of ours.
    #[must_use]
    pub fn is_portable_tcp_route(&self) -> bool {
        let is_ours =
            |name: &String| name.starts_with(OWN_PREFIX) || TcpRoute::is_unknown_annotation(name);
        matches!(self.kind, "TCPRoute" | "TLSRoute") && !self.head.annotations.keys().any(is_ours)
    }
}
