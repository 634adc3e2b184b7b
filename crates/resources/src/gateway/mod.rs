//! The documents of a gateway: `Gateway` and the routes of the Kubernetes Gateway API, `RoutePolicy` and `Composition`.
//!
//! Their mistakes stay with the resource, and stop only a gateway. Other apps read the same folder, and have no use for them.

mod composition;
mod filters;
mod listeners;
mod options;
mod policy;
mod route;
mod tcp;

pub use composition::{Composition, Part};
pub use filters::{Backend, Cors, Filters, HeaderChanges, NewPath, Redirect};
pub use options::{
    Acme, ClientValidation, Compression, Connections, ExternalAuth, GatewayOptions,
    ListenerOptions, Mirror, PolicyOptions, ProxyVersion, RuleOptions, TcpListener,
};
pub use policy::{File, Jwt, RateLimit, RoutePolicy};
pub use route::{Match, Parent, PathMatch, Route, Rule, Session, ValueMatch};
pub use tcp::{TcpBackend, TcpRoute};

use crate::{
    Head, Issue, Origin, codes,
    fields::{Fields, Report},
    mention::Mentions,
    protection,
    saga::API_VERSION,
    spellings::{is_slip, nearest},
    yaml::Node,
};
use std::net::IpAddr;

const GROUP: &str = "gateway.networking.k8s.io";
const OWN_GROUP: &str = "outrigger.dev";

/// One document.
#[derive(Clone, Debug, PartialEq)]
pub struct GatewayResource {
    /// Its name and scopes.
    pub head: Head,
    /// Its kind.
    pub kind: &'static str,
    /// Where it begins.
    pub origin: Origin,
    /// What it says, or its mistakes.
    pub spec: Result<Spec, Vec<Issue>>,
}

/// What a document says.
#[derive(Clone, Debug, PartialEq)]
pub enum Spec {
    /// Where requests arrive.
    Gateway(Vec<Listener>),
    /// Where they go.
    Route(Route),
    /// Where whole connections go.
    TcpRoute(TcpRoute),
    /// Who may send them.
    Policy(Box<RoutePolicy>),
    /// A backend that joins several calls.
    Composition(Composition),
}

/// A port of a gateway, for one host name or all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// Its name.
    pub name: String,
    /// The addresses of its gateway.
    pub addresses: Vec<IpAddr>,
    /// Its port.
    pub port: u16,
    /// A name, `*.` and a domain, or empty for all.
    pub hostname: String,
    /// The folders of its certificates. It has TLS if there are any, or if it has [`Acme`].
    pub certificates: Vec<String>,
}

impl GatewayResource {
    /// The files that it names.
    #[must_use]
    pub fn files(&self) -> Vec<&std::path::PathBuf> {
        let Ok(Spec::Policy(policy)) = &self.spec else { return Vec::new() };
        let openapi = policy.openapi.iter().map(|(file, _)| file);
        openapi.chain(&policy.proto).map(|file| &file.path).collect()
    }

    /// The rules that have a policy, if it is a valid route.
    pub fn guarded_rules(&self) -> impl Iterator<Item = &Rule> {
        let rules = if let Ok(Spec::Route(route)) = &self.spec { &route.rules[..] } else { &[] };
        rules.iter().filter(|rule| rule.filters.policy.is_some())
    }

    /// Whether it is a route.
    #[must_use]
    pub fn is_route(&self) -> bool {
        self.kind.ends_with("Route")
    }
}

/// The kinds of the Gateway API that are served.
const STANDARD_KINDS: [&str; 5] = ["Gateway", "HTTPRoute", "GRPCRoute", "TCPRoute", "TLSRoute"];

/// Whether `root` is a route with one of our policies, whatever its `apiVersion` and `kind` say.
pub(crate) fn is_guarded_route(root: &Node) -> bool {
    let is_ours = |reference: &Node| {
        reference.get("kind").and_then(Node::text).is_none_or(|kind| is_slip(kind, "RoutePolicy"))
    };
    let rules = root.get("spec").and_then(|spec| spec.get("rules"));
    rules.is_some_and(|rules| {
        rules.any_below(&|entry| {
            entry.key.eq_ignore_ascii_case("extensionRef") && is_ours(&entry.node)
        })
    })
}

/// Whether `root` is a route that names one of our policies in its annotations, whatever its `apiVersion` and `kind` say.
pub(crate) fn is_guarded_tcp_route(root: &Node) -> bool {
    root.get("spec").is_some_and(|spec| spec.get("rules").is_some())
        && root
            .get("metadata")
            .is_some_and(|metadata| metadata.has_key_below(TcpRoute::POLICY_ANNOTATION))
}

/// Whether `root` is a `Gateway` that asks for client certificates, whatever its `apiVersion` and `kind` say.
pub(crate) fn is_guarded_gateway(root: &Node) -> bool {
    root.get("spec").is_some_and(|spec| {
        spec.get("listeners").is_some() && spec.has_key_below("caCertificateRefs")
    })
}

/// The kind of a document of the gateway. One that was meant as such gets its kind and an error, since another route would
/// serve its requests if it were skipped.
fn identify(report: &mut Report, fields: &mut Fields<'_>, root: &Node) -> Option<&'static str> {
    let version = fields.text(report, "apiVersion").unwrap_or_default();
    let written_kind = fields.text(report, "kind").unwrap_or_default();
    let kinds: &[&'static str] = match version.split_once('/') {
        Some((GROUP, _)) => &STANDARD_KINDS,
        _ if version == API_VERSION => &["RoutePolicy", "Composition"],
        _ => &[],
    };
    if let Some(kind) = kinds.iter().find(|kind| kind.eq_ignore_ascii_case(written_kind)) {
        return Some(kind);
    }

    let group = version.split('/').next().unwrap_or_default();
    let kind = match STANDARD_KINDS.into_iter().find(|kind| is_slip(written_kind, kind)) {
        Some(kind) if is_slip(group, GROUP) => kind,
        _ if is_guarded_gateway(root) => "Gateway",
        _ if is_guarded_route(root) => nearest(written_kind, STANDARD_KINDS).unwrap_or("HTTPRoute"),
        _ if is_guarded_tcp_route(root) => {
            nearest(written_kind, STANDARD_KINDS).unwrap_or("TCPRoute")
        }
        _ => return None,
    };

    let key = if kind == written_kind { "apiVersion" } else { "kind" };
    let message = format!(
        "there is no kind \"{written_kind}\" in \"{version}\", so this {kind} would be skipped"
    );
    let issue =
        Issue::error(codes::PROTECTION_SKIPPED, report.origin(fields.position_of(key)), message);
    report.push(issue.remedy(format!("Write apiVersion: {GROUP}/v1 and kind: {kind}.")));
    Some(kind)
}

/// `None` if the document is of another kind. `file` is the report on its file, which does not get its mistakes.
pub(crate) fn read(file: &Report, root: &Node) -> Option<GatewayResource> {
    let origin = file.origin(root.position);
    let mut own_report = file.apart();
    let report = &mut own_report;
    let mut top = Fields::open(report, root, String::new())?;
    let fields = &mut top;
    let kind = identify(report, fields, root)?;
    protection::enforce(report, kind, root);
    report.strict = Some(codes::BAD_ROUTE);
    let mut head = Head::read(report, fields, true);
    head.require_name(report, fields);

    let annotation = TcpRoute::POLICY_ANNOTATION;
    if head.annotations.contains_key(annotation) && !matches!(kind, "TCPRoute" | "TLSRoute") {
        let why = format!(
            "has the annotation {annotation}, which is only for a TCPRoute or a TLSRoute: other routes name a policy in an ExtensionRef filter"
        );
        wrong(report, fields, "metadata", &why);
    }

    let notes = &mut options::Notes::among(&mut head.annotations);
    let spec = section(report, fields, "spec", |report, spec| match kind {
        "Gateway" => Spec::Gateway(listeners::read(report, spec, notes)),
        "RoutePolicy" => Spec::Policy(Box::new(RoutePolicy::read(report, spec, notes))),
        "Composition" => Spec::Composition(Composition::read(report, spec)),
        "TCPRoute" | "TLSRoute" => {
            Spec::TcpRoute(TcpRoute::read(report, spec, kind == "TLSRoute", notes.0))
        }
        _ => Spec::Route(Route::read(report, spec, kind == "GRPCRoute", notes)),
    });
    fields.get("status");
    if spec.is_none() {
        fields.missing(report, "spec");
    }
    top.finish(report);
    head.mentions = Mentions(std::mem::take(&mut report.mentions));

    let spec = match spec {
        Some(spec) if report.errors() == 0 => Ok(spec),
        _ => Err(own_report.into_issues()),
    };
    Some(GatewayResource { head, kind, origin, spec })
}

/// Reads the mapping `name`, if there is one.
fn section<T>(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
    read: impl FnOnce(&mut Report, &mut Fields<'_>) -> T,
) -> Option<T> {
    let mut inner = fields.object(report, name)?;
    let value = read(report, &mut inner);
    inner.finish(report);
    Some(value)
}

/// Reads each mapping of the list `name`.
fn each<T>(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
    mut read: impl FnMut(&mut Report, &mut Fields<'_>) -> T,
) -> Vec<T> {
    let items = fields.objects(report, name).unwrap_or_default();
    let read = |mut item| {
        let value = read(report, &mut item);
        item.finish(report);
        value
    };
    items.into_iter().map(read).collect()
}

/// Reports that the field `name` is wrong. `why` is the rest of a sentence about it.
fn wrong(report: &mut Report, fields: &Fields<'_>, name: &str, why: &str) {
    report.error(
        codes::BAD_ROUTE,
        fields.position_of(name),
        format!("{} {why}", fields.path_of(name)),
    );
}

/// Reports the field `name` if it is there and is none of `allowed`, and returns it.
fn one_of(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
    allowed: &[&'static str],
) -> Option<&'static str> {
    fields.choice(
        report,
        name,
        &allowed.iter().map(|choice| (*choice, *choice)).collect::<Vec<_>>(),
    )
}

fn port(report: &mut Report, fields: &mut Fields<'_>) -> u16 {
    if !fields.is_text("port") {
        fields.missing(report, "port");
    }
    fields.integer(report, "port", 1..=u16::MAX).unwrap_or(0)
}

fn hostname(report: &mut Report, fields: &Fields<'_>, name: &str, text: &str) -> String {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if text.len() > 253 || !text.strip_prefix("*.").unwrap_or(text).split('.').all(is_label) {
        wrong(
            report,
            fields,
            name,
            &format!("takes a host name without a port, perhaps after *., not {text:?}"),
        );
    }
    text.to_ascii_lowercase()
}
