//! `TCPRoute` and `TLSRoute`: the statuses that the Gateway API prescribes, and what pods get.

use super::*;
use crate::gateways::cluster::{OLD_TCP_ROUTE, OLD_TLS_ROUTE, TCP_ROUTE, TLS_ROUTE};
use std::collections::BTreeSet;

const TCP: &str = "{name: db, port: 5432, protocol: TCP}";
const TLS: &str =
    "{name: tls, port: 443, protocol: TLS, hostname: '*.a.test', tls: {mode: Passthrough}}";
const HOST: &str = "10.0.0.1:80";
const MISSING: &str = "_missing:1";

fn scene() -> Scene {
    let mut scene = Scene::new();
    scene.listeners(&[TCP, TLS, WEB]);
    scene
}

impl Scene {
    fn tcp_route(&mut self, kind: Kind, path: &str, parent: &str, backends: &str) -> String {
        let spec = format!(
            "parentRefs: [{{name: main, {parent}}}], rules: [{{backendRefs: [{backends}]}}]"
        );
        self.put(kind, path, &format!("spec: {{{spec}}}"));
        self.status_of(kind, path)
    }

    fn status_of(&self, kind: Kind, path: &str) -> String {
        summary(&self.get(kind, path)["status"]["parents"][0])
    }

    fn listener(&self, index: usize) -> &Value {
        &self.get(GATEWAY, "edge/main")["status"]["listeners"][index]
    }

    /// Where a pod sends connections, and after which policies.
    fn targets(&self) -> Vec<String> {
        let rules = json!(self.table().list());
        let target = |rule: &Value| match rule["policy"].as_str() {
            Some(policy) => format!("{policy}, {}", text(&rule["to"])),
            None => text(&rule["to"]).to_owned(),
        };
        items(&rules).iter().map(target).collect()
    }
}

#[tokio::test]
async fn each_version_of_a_route_attaches_only_to_listeners_of_its_protocol() {
    for (kind, own, port) in [
        (TCP_ROUTE, 0, 5432),
        (OLD_TCP_ROUTE, 0, 5432),
        (TLS_ROUTE, 1, 443),
        (OLD_TLS_ROUTE, 1, 443),
    ] {
        let mut scene = scene();
        assert_eq!(scene.listener(own)["supportedKinds"][0]["kind"], kind.name);
        for (parent, expected) in [
            ("", "Accepted"),
            (&format!("port: {port}"), "Accepted"),
            ("sectionName: web", "!Accepted:NotAllowedByListeners"),
            ("sectionName: nothing", "!Accepted:NoMatchingParent"),
        ] {
            let status = scene.tcp_route(kind, "edge/a", parent, "{name: web, port: 80}");
            assert_eq!(status, format!("{expected} ResolvedRefs"), "{kind:?} {parent}");

            let mut attached = [0; 3];
            attached[own] = usize::from(expected == "Accepted");
            assert_eq!(
                json!([0, 1, 2].map(|at| &scene.listener(at)["attachedRoutes"])),
                json!(attached)
            );
            assert_eq!(scene.targets(), vec![HOST; attached[own]]);
        }
    }
}

#[tokio::test]
async fn a_route_attaches_to_all_listeners_that_fit_its_section_and_its_port() {
    let mut scene = Scene::new();
    scene.listeners(&[TCP, "{name: cache, port: 6379, protocol: TCP}"]);
    for (parent, expected, ports) in [
        ("", "Accepted", &["5432", "6379"][..]),
        ("port: 5432", "Accepted", &["5432"]),
        ("sectionName: cache", "Accepted", &["6379"]),
        ("sectionName: db, port: 5432", "Accepted", &["5432"]),
        ("sectionName: db, port: 6379", "!Accepted:NoMatchingParent", &[]),
    ] {
        let status = scene.tcp_route(TCP_ROUTE, "edge/a", parent, "{name: web, port: 80}");
        assert_eq!(status, format!("{expected} ResolvedRefs"), "{parent}");

        let rules = json!(scene.table().list());
        let mut served = BTreeSet::new();
        for rule in items(&rules) {
            let (address, _name) = text(&rule["listener"]).split_once(' ').unwrap();
            served.insert(address.rsplit_once(':').unwrap().1);
        }
        assert_eq!(Vec::from_iter(served), ports, "{parent}");
    }
}

#[tokio::test]
async fn a_gateway_for_http_or_https_takes_no_such_route() {
    let secure =
        "{name: secure, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}}";
    for kind in [TCP_ROUTE, TLS_ROUTE] {
        for listener in [WEB, secure] {
            let mut scene = Scene::new();
            scene.listeners(&[listener]);
            let status = scene.tcp_route(kind, "edge/a", "", "{name: web, port: 80}");
            assert_eq!(status, "!Accepted:NotAllowedByListeners ResolvedRefs", "{listener}");
            assert_eq!(scene.listener(0)["attachedRoutes"], 0);
        }
    }
}

#[tokio::test]
async fn a_tls_route_needs_a_host_name_of_its_listener() {
    let refused = "!Accepted:NoMatchingListenerHostname";
    for (of_listener, of_route, expected) in [
        ("*.a.test", "b.a.test", "Accepted"),
        ("*.a.test", "'*.test'", "Accepted"),
        ("*.a.test", "'*.b.a.test'", "Accepted"),
        ("*.a.test", "a.test", refused),
        ("*.a.test", "www.b.test, '*.b.test'", refused),
        ("www.a.test", "'*.a.test'", "Accepted"),
        ("www.a.test", "www.b.test, '*.b.test'", refused),
    ] {
        let mut scene = Scene::new();
        scene.listeners(&[&TLS.replace("*.a.test", of_listener)]);
        scene.tcp_route(TLS_ROUTE, "edge/a", "", "{name: web, port: 80}");
        scene.put(TLS_ROUTE, "edge/a", &format!("spec: {{hostnames: [{of_route}]}}"));
        let status = scene.status_of(TLS_ROUTE, "edge/a");
        assert_eq!(status, format!("{expected} ResolvedRefs"), "{of_route} at {of_listener}");

        let attached = usize::from(expected == "Accepted");
        assert_eq!(scene.listener(0)["attachedRoutes"], attached);
        assert_eq!(scene.targets().len(), attached);
    }
}

#[tokio::test]
async fn a_grant_counts_only_if_all_its_fields_fit() {
    for kind in [TCP_ROUTE, TLS_ROUTE] {
        let mut scene = scene();
        let fitting = json!({
            "from": [{"group": kind.group, "kind": kind.name, "namespace": "edge"}],
            "to": [{"group": "", "kind": "Service", "name": "web"}],
        });
        scene.tcp_route(kind, "edge/a", "", "{name: web, namespace: shop, port: 80}");
        // Only the namespace of the backend can grant it.
        scene.put(GRANT, "edge/web", &format!("spec: {fitting}"));

        for (side, field, value) in [
            ("from", "group", "other.test"),
            ("from", "kind", "Gateway"),
            ("from", "namespace", "other"),
            ("to", "group", "other.test"),
            ("to", "kind", "Secret"),
            ("to", "name", "other"),
        ] {
            let mut spec = fitting.clone();
            spec[side][0][field] = json!(value);
            scene.put(GRANT, "shop/web", &format!("spec: {spec}"));
            let status = scene.status_of(kind, "edge/a");
            assert_eq!(status, "Accepted !ResolvedRefs:RefNotPermitted", "{side}.{field}");
            assert_eq!(scene.targets(), [MISSING]);
        }

        scene.put(GRANT, "shop/web", &format!("spec: {fitting}"));
        assert_eq!(scene.targets(), ["10.0.0.2:80"]);
    }
}

#[tokio::test]
async fn an_invalid_backend_keeps_its_share() {
    for kind in [TCP_ROUTE, TLS_ROUTE] {
        let mut scene = scene();
        scene.put(SERVICE, "edge/orders-dapr", "spec: {clusterIP: None, ports: [{port: 80}]}");
        for (backend, reason) in [
            ("name: nothing", "BackendNotFound"),
            ("name: web, kind: Bucket, group: example.com", "InvalidKind"),
            ("name: orders-dapr", "UnsupportedProtocol"),
            ("name: web, namespace: shop", "RefNotPermitted"),
        ] {
            let backends = format!("{{name: web, port: 80}}, {{{backend}, port: 80, weight: 4}}");
            let status = scene.tcp_route(kind, "edge/a", "", &backends);
            assert_eq!(status, format!("Accepted !ResolvedRefs:{reason}"));
            assert_eq!(scene.targets(), [format!("{HOST} (1), {MISSING} (4)")]);
        }

        scene.grant(HTTP_ROUTE, "edge", SERVICE, "shop/web");
        assert_eq!(scene.status_of(kind, "edge/a"), "Accepted !ResolvedRefs:RefNotPermitted");
        scene.grant(kind, "edge", SERVICE, "shop/web");
        assert_eq!(scene.status_of(kind, "edge/a"), "Accepted ResolvedRefs");
        assert_eq!(scene.targets(), [format!("{HOST} (1), 10.0.0.2:80 (4)")]);
        scene.delete(GRANT, "shop/web");
        assert_eq!(scene.targets(), [format!("{HOST} (1), {MISSING} (4)")]);
    }
}

#[tokio::test]
async fn of_two_routes_both_are_accepted_and_the_older_is_served() {
    let mut scene = scene();
    let headless =
        "spec: {clusterIP: None, ports: [{port: 5, targetPort: 6, appProtocol: postgresql}]}";
    scene.put(SERVICE, "edge/db", headless);
    for (path, backend) in [("edge/z", "{name: db, port: 5}"), ("edge/a", "{name: web, port: 80}")]
    {
        assert_eq!(scene.tcp_route(TCP_ROUTE, path, "", backend), "Accepted ResolvedRefs");
    }
    assert_eq!(scene.listener(0)["attachedRoutes"], 2);
    assert_eq!(scene.targets(), ["db.edge.svc:6"]);

    scene.delete(TCP_ROUTE, "edge/z");
    assert_eq!(scene.targets(), [HOST]);
}

#[tokio::test]
async fn a_listener_that_cannot_be_served_says_why() {
    let mut scene = Scene::new();
    scene.route("edge/all", TO_WEB);
    let terminating = "{name: x, port: 443, protocol: TLS, tls: {certificateRefs: [{name: site}]}}";
    for (listeners, reason) in [
        (&[terminating][..], "UnsupportedValue"),
        (&[terminating, TLS], "ProtocolConflict"),
        (&[TLS, "{name: x, port: 443, protocol: TCP}"], "ProtocolConflict"),
        (&["{name: x, port: 80, protocol: TCP}"], "ProtocolConflict"),
    ] {
        scene.listeners(&[listeners, &[WEB]].concat());
        for listener in (0..listeners.len()).map(|index| scene.listener(index)) {
            assert!(summary(listener).starts_with(&format!("!Accepted:{reason}")), "{listener}");
            assert_eq!(listener["supportedKinds"], json!([]));
        }
        assert_eq!(scene.ask("http://a:80/"), WEB_URL);
    }

    let both_kinds = "allowedRoutes: {kinds: [{kind: TCPRoute}, {kind: TLSRoute}]}, tls:";
    scene.listeners(&[&TLS.replace("tls:", both_kinds)]);
    assert!(summary(scene.listener(0)).starts_with("Accepted !ResolvedRefs:InvalidRouteKinds"));
    let kinds = json!([{"group": TLS_ROUTE.group, "kind": "TLSRoute"}]);
    assert_eq!(scene.listener(0)["supportedKinds"], kinds);
    assert_eq!(scene.get(SERVICE, "edge/main-outrigger")["spec"]["ports"][0]["port"], 443);
}

#[tokio::test]
async fn a_route_leads_nowhere_unless_its_policy_is_in_force() {
    let mut scene = scene();
    scene.tcp_route(TCP_ROUTE, "edge/a", "", "{name: web, port: 80}");
    scene.put(TCP_ROUTE, "edge/a", "metadata: {annotations: {outrigger.dev/policy: office}}");
    assert_eq!(scene.status_of(TCP_ROUTE, "edge/a"), "Accepted !ResolvedRefs:BackendNotFound");
    assert_eq!(scene.targets(), [MISSING]);

    scene.put(
        POLICY,
        "edge/office",
        "spec: {addresses: {allow: [10.0.0.0/8]}, connections: {maxOpen: 9}}",
    );
    assert_eq!(scene.targets(), [format!("office_edge, {HOST}")]);

    scene.put(POLICY, "edge/office", "spec: {apiKey: {}}");
    assert_eq!(scene.status_of(TCP_ROUTE, "edge/a"), "!Accepted:UnsupportedValue ResolvedRefs");
    assert_eq!(scene.targets(), [MISSING]);

    let misspelt =
        "metadata: {annotations: {outrigger.dev/policy: null, outrigger.dev/polcy: office}}";
    scene.put(TCP_ROUTE, "edge/a", misspelt);
    assert_eq!(scene.status_of(TCP_ROUTE, "edge/a"), "!Accepted:UnsupportedValue ResolvedRefs");
    assert_eq!(scene.targets(), [MISSING]);
}

#[tokio::test]
async fn a_wider_route_does_not_get_the_name_of_a_refused_route_with_a_policy() {
    let mut scene = scene();
    scene.tcp_route(TLS_ROUTE, "edge/all", "", "{name: web, port: 80}");
    scene.tcp_route(TLS_ROUTE, "edge/admin", "", "{name: web, port: 80}");
    scene.put(POLICY, "edge/office", "spec: {addresses: {allow: [10.0.0.0/8]}}");
    scene.put(TLS_ROUTE, "edge/admin", "spec: {hostnames: [admin.a.test]}");
    scene.put(TLS_ROUTE, "edge/admin", "metadata: {annotations: {outrigger.dev/policy: office}}");
    assert_eq!(scene.targets(), [HOST.to_owned(), format!("office_edge, {HOST}")]);

    scene.put(POLICY, "edge/office", "spec: {apiKey: {}}");
    assert_eq!(scene.targets(), [HOST, MISSING]);
}
