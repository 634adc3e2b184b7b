//! Which route a connection gets, and which documents are refused.

use crate::Table;
use outrigger_calls::{OutboundClient, OutboundSettings};
use outrigger_kernel::World;
use outrigger_resources::{Body, Origin};
use outrigger_server::middleware::MiddlewareContext;
use outrigger_sim::SimWorld;
use std::{net::SocketAddr, path::Path, sync::Arc};

const TCP: &str = "{name: db, port: 1, protocol: TCP}";
const RULES: &str = "rules: [{backendRefs: [{name: db.test, port: 5}]}]";
const GUARDED: &str = "a, annotations: {outrigger.dev/policy: p}";

fn document(kind: &str, name: &str, spec: &str) -> String {
    let group = if kind == "RoutePolicy" { "outrigger.dev" } else { "gateway.networking.k8s.io" };
    format!(
        "---\n{{apiVersion: {group}/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n"
    )
}

fn gateway(listeners: &[&str]) -> String {
    document("Gateway", "g", &format!("listeners: [{}]", listeners.join(", ")))
}

fn passthrough(name: &str, hostname: &str) -> String {
    format!(
        "{{name: {name}, port: 1, protocol: TLS, hostname: '{hostname}', tls: {{mode: Passthrough}}}}"
    )
}

/// The table, or the first mistake.
fn compile(documents: &[String]) -> Result<Table, String> {
    let file = Path::new("routes.yaml");
    let (resources, _) = outrigger_resources::parse(file, documents.concat().as_bytes());
    assert_eq!(resources.len(), documents.len());
    let mut own = Vec::new();
    for resource in &resources {
        let Body::Gateway(document) = &resource.body else { panic!("{resource:?}") };
        document.spec.as_ref().map_err(|issues| issues[0].message.clone())?;
        own.push(&**document);
    }

    let world: Arc<dyn World> = SimWorld::new(1);
    let outbound = OutboundClient::new(OutboundSettings::default(), Arc::clone(&world));
    Table::compile(&own, local(8080), &MiddlewareContext { world, outbound }, None)
        .map_err(|failure| failure.into_issue(&Origin::file(file)).message)
}

fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// The name of the route, or `-`.
fn winner<'t>(table: &'t Table, port: u16, host: &str) -> &'t str {
    table.tcp.route(&local(port), host).map_or("-", |route| route.name.split_once('/').unwrap().1)
}

#[tokio::test]
async fn a_route_attaches_by_name_by_port_or_to_all_listeners_of_its_protocol() {
    let listeners =
        gateway(&[TCP, "{name: other, port: 2, protocol: TCP}", "{name: web, port: 3}"]);
    for (parent, expected) in [
        ("name: g", ["a", "a", "-"]),
        ("name: g, sectionName: other", ["-", "a", "-"]),
        ("name: g, port: 1", ["a", "-", "-"]),
        ("name: g, sectionName: db, port: 1", ["a", "-", "-"]),
        ("name: g, sectionName: db, port: 2", ["-", "-", "-"]),
        ("name: g, sectionName: web", ["-", "-", "-"]),
        ("name: h", ["-", "-", "-"]),
    ] {
        let route = document("TCPRoute", "a", &format!("parentRefs: [{{{parent}}}], {RULES}"));
        let table = compile(&[listeners.clone(), route]).unwrap();
        assert_eq!([1, 2, 3].map(|port| winner(&table, port, "")), expected, "{parent}");
    }
}

#[tokio::test]
async fn a_client_gets_the_narrowest_name_that_its_listener_and_a_route_share() {
    let hosts = ["abc.example.com", "other.example.com", "a.b.com", "example.org", ""];
    for (listener, wide, expected) in [
        ("other.example.com", "*.example.com", ["-", "wide", "-", "-", "-"]),
        ("*.example.com", "*.com", ["exact", "wide", "-", "-", "-"]),
        ("*.com", "*.example.com", ["exact", "wide", "-", "-", "-"]),
        ("", "*.com", ["exact", "wide", "wide", "-", "-"]),
    ] {
        let table = compile(&[
            gateway(&[&passthrough("tls", listener)]),
            document("TLSRoute", "exact", &format!("hostnames: [abc.example.com], {RULES}")),
            document("TLSRoute", "wide", &format!("hostnames: ['{wide}'], {RULES}")),
        ]);
        let table = table.unwrap();
        assert_eq!(hosts.map(|host| winner(&table, 1, host)), expected, "{listener}");
    }
}

#[tokio::test]
async fn a_listener_without_routes_keeps_its_name_from_a_wider_one() {
    let table = compile(&[
        gateway(&[&passthrough("all", ""), &passthrough("own", "a.test")]),
        document(
            "TLSRoute",
            "any",
            &format!("parentRefs: [{{name: g, sectionName: all}}], {RULES}"),
        ),
    ]);
    let table = table.unwrap();
    assert_eq!(["a.test", "b.test", ""].map(|host| winner(&table, 1, host)), ["-", "any", "any"]);
}

#[tokio::test]
async fn what_an_earlier_release_has_skipped_costs_no_route_for_http() {
    let open = |name| document("TCPRoute", name, RULES);
    for (documents, notice) in [
        ([gateway(&[TCP]), open("b"), open("a")], "TCPRoute/a and TCPRoute/b want the same"),
        (
            [gateway(&[TCP, "{name: web, port: 1}"]), open("a"), open("b")],
            "has a listener for HTTP",
        ),
    ] {
        let notices = compile(&documents).unwrap().notices;
        assert!(notices.iter().any(|text| text.contains(notice)), "{notices:?}");
    }
}

#[tokio::test]
async fn a_protection_that_would_not_hold_is_refused() {
    let route = |name: &str, spec: &str| document("TCPRoute", name, spec);
    let policy = |spec: &str| document("RoutePolicy", "p", spec);
    let with_filter = "rules: [{filters: [{type: ExtensionRef, extensionRef: {name: p}}], backendRefs: [{name: a, port: 5}]}]";
    for (documents, cause) in [
        (vec![route(GUARDED, RULES)], "there is no RoutePolicy called p"),
        (vec![route(GUARDED, RULES), policy("apiKey: {}")], "has fields for HTTP"),
        (
            vec![route(GUARDED, RULES), policy("rateLimit: {calls: 1, period: 1s}")],
            "has fields for HTTP",
        ),
        (
            vec![route(GUARDED, RULES), policy("externalAuth: {url: 'http://a.test'}")],
            "has fields for HTTP",
        ),
        (vec![route(GUARDED, RULES), policy("connections: {maxOpn: 1}")], "maxOpn"),
        (vec![route(GUARDED, RULES), policy("connections: {idleTimeout: 0s}")], "is at least"),
        (
            vec![route(GUARDED, RULES), route("'0'", RULES), policy("connections: {}")],
            "want the same",
        ),
        (vec![route(&GUARDED.replace("policy", "polcy"), RULES)], "cannot follow the annotation"),
        (vec![route(&GUARDED.replace(".dev", ".io"), RULES)], "cannot follow the annotation"),
        (vec![route(&GUARDED.replace(": p}", ": ''}"), RULES)], "cannot follow the annotation"),
        (vec![document("HTTPRoute", GUARDED, RULES)], "only for a TCPRoute"),
        (vec![route("a", with_filter)], "is only for HTTP"),
        (
            vec![document("HTTPRoute", "a", with_filter), policy("connections: {}")],
            "only a TCPRoute",
        ),
        (vec![route("a", "rules: [{backendRefs: [{name: localhost, port: 1}]}]")], "own listener"),
        (vec![route("a", "rules: [{backendRefs: [{name: 'db:5', port: 5}]}]")], "without a port"),
        (vec![route("a", "rules: [{backendRefs: [{name: db}]}]")], "port is missing"),
    ] {
        let mistake = compile(&[documents, vec![gateway(&[TCP])]].concat()).unwrap_err();
        assert!(mistake.contains(cause), "{cause}: {mistake}");
    }
}
