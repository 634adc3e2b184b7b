//! Attachment, backends and the status of routes.

use super::*;

const ORDERS: &str = "spec: {template: {metadata: {annotations: {dapr.io/enabled: 'true', dapr.io/app-id: orders, dapr.io/app-port: '8080'}}, \
    spec: {containers: [{ports: [{name: http, containerPort: 8080}]}]}}}";

#[tokio::test]
async fn listeners_choose_their_routes() {
    let mut scene = Scene::new();
    scene.put(NAMESPACE, "shop", "metadata: {labels: {team: tea}}");
    scene.route("shop/all", TO_WEB);
    scene.put(HTTP_ROUTE, "shop/all", "spec: {hostnames: [a.shop.test]}");

    let excluded = "!Accepted:NotAllowedByListeners";
    for (fields, expected) in [
        ("allowedRoutes: {}", excluded),
        ("allowedRoutes: {namespaces: {from: Selector}}", excluded),
        (
            "allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: tea}}}}",
            "Accepted",
        ),
        (
            "allowedRoutes: {namespaces: {from: Selector, selector: {matchExpressions: [{key: team, operator: NotIn, values: [tea]}]}}}",
            excluded,
        ),
        ("allowedRoutes: {namespaces: {from: All}, kinds: [{kind: GRPCRoute}]}", excluded),
        ("allowedRoutes: {namespaces: {from: All}}, hostname: '*.test'", "Accepted"),
        (
            "allowedRoutes: {namespaces: {from: All}}, hostname: '*.a.shop.test'",
            "!Accepted:NoMatchingListenerHostname",
        ),
    ] {
        scene.listeners(&[&format!("{{name: web, port: 80, protocol: HTTP, {fields}}}")]);
        assert_eq!(scene.route_status("shop/all"), format!("{expected} ResolvedRefs"), "{fields}");
        assert_eq!(
            scene.ask("http://a.shop.test/"),
            if expected == "Accepted" { "http://10.0.0.2:80" } else { "404" }
        );
    }
}

#[tokio::test]
async fn backends_are_resolved_in_the_namespace_of_their_route() {
    let mut scene = Scene::new();
    scene.put(DEPLOYMENT, "shop/any-name", ORDERS);
    scene.put(DEPLOYMENT, "edge/any-name", ORDERS);
    scene.put(
        SERVICE,
        "shop/orders",
        "spec: {clusterIP: 10.0.0.3, ports: [{port: 80, targetPort: http}, {port: 81}]}",
    );
    scene.put(SERVICE, "shop/pods", "spec: {clusterIP: None, ports: [{port: 80, targetPort: 8080}, {port: 443, appProtocol: https}]}");
    scene.put(SERVICE, "shop/alias", "spec: {type: ExternalName, ports: [{port: 80}]}");
    scene.put(
        BACKEND_TLS,
        "shop/tls",
        "spec: {targetRefs: [{group: '', kind: Service, name: web}]}",
    );
    scene.put(ENDPOINT, "edge/bank", "spec: {}");
    scene.put(ENDPOINT, "shop/bank", "spec: {}");
    for (route, backend, expected) in [
        ("edge/r", "name: orders", Ok("orders")),
        ("edge/r", "name: bank, group: dapr.io, kind: HTTPEndpoint", Ok("bank")),
        ("shop/r", "name: orders-dapr, port: 80", Ok("orders.shop")),
        ("shop/r", "name: orders, port: 80", Ok("orders.shop")),
        ("shop/r", "name: orders, port: 81", Ok("http://10.0.0.3:81")),
        ("shop/r", "name: pods, port: 80", Ok("http://pods.shop.svc:8080")),
        ("shop/r", "name: pods, port: 443", Err("UnsupportedProtocol")),
        ("shop/r", "name: web, port: 80", Err("UnsupportedProtocol")),
        ("shop/r", "name: orders, port: 82", Err("BackendNotFound")),
        ("shop/r", "name: orders.edge, port: 80", Err("BackendNotFound")),
        ("shop/r", "name: bank, port: 80", Err("BackendNotFound")),
        ("shop/r", "name: bank, group: dapr.io, kind: HTTPEndpoint", Err("RefNotPermitted")),
        ("shop/r", "name: orders, namespace: edge", Err("RefNotPermitted")),
        ("shop/r", "name: nothing, namespace: edge", Err("RefNotPermitted")),
        ("shop/r", "name: alias, port: 80", Err("InvalidKind")),
        ("shop/r", "name: web, kind: Bucket", Err("InvalidKind")),
    ] {
        scene.route(route, &format!("backendRefs: [{{{backend}}}]"));
        let resolved =
            expected.map_or_else(|it| format!("!ResolvedRefs:{it}"), |_| "ResolvedRefs".to_owned());
        assert_eq!(scene.route_status(route), format!("Accepted {resolved}"), "{backend}");
        assert_eq!(scene.ask("http://a/"), expected.unwrap_or("500"), "{backend}");
        scene.delete(HTTP_ROUTE, route);
    }
}

#[tokio::test]
async fn a_revoked_grant_also_ends_the_last_good_version() {
    let mut scene = Scene::new();
    scene.route("shop/r", "backendRefs: [{name: web, namespace: edge, port: 80}]");
    scene.grant(GRPC_ROUTE, "shop", SERVICE, "edge/web");
    scene.grant(HTTP_ROUTE, "shop", SERVICE, "edge/other");
    assert_eq!(scene.ask("http://a/"), "500");
    scene.grant(HTTP_ROUTE, "shop", SERVICE, "edge/web");
    scene.route("shop/r", &format!("retry: {{attempts: 2}}, {TO_WEB}"));
    assert_eq!(scene.route_status("shop/r"), "!Accepted:UnsupportedValue ResolvedRefs");
    assert_eq!(scene.ask("http://a/"), WEB_URL);
    scene.delete(GRANT, "edge/web");
    assert_eq!(scene.ask("http://a/"), "500");
}

#[tokio::test]
async fn mirrors_and_compositions_need_grants_too() {
    let mut scene = Scene::new();
    scene.route("shop/r", "filters: [{type: RequestMirror, requestMirror: {backendRef: {name: web, namespace: edge, port: 80}}}]");
    assert_eq!(scene.route_status("shop/r"), "Accepted !ResolvedRefs:RefNotPermitted");
    assert_eq!(scene.table().services().count(), 0);

    scene.route("shop/r", "backendRefs: [{group: outrigger.dev, kind: Composition, name: page}]");
    for (app, expected) in [
        ("orders.edge", "!ResolvedRefs:RefNotPermitted"),
        ("'http://web'", "!ResolvedRefs:InvalidKind"),
        ("orders", "ResolvedRefs"),
    ] {
        scene.put(
            COMPOSITION,
            "shop/page",
            &format!("spec: {{path: /, parts: {{one: {{app: {app}, get: /}}}}}}"),
        );
        assert_eq!(scene.route_status("shop/r"), format!("Accepted {expected}"));
    }

    assert!(
        scene
            .files()
            .values()
            .any(|it| String::from_utf8_lossy(it).contains(r#""app":"orders.shop""#))
    );
}

#[tokio::test]
async fn the_older_of_two_equal_routes_wins() {
    let mut scene = Scene::new();
    scene.route("shop/z", TO_WEB);
    scene.route("edge/a", &format!("filters: [], {TO_WEB}"));
    assert_eq!(scene.ask("http://a/"), "http://10.0.0.2:80");
    scene.delete(HTTP_ROUTE, "shop/z");
    assert_eq!(scene.ask("http://a/"), WEB_URL);
}

#[tokio::test]
async fn the_entries_of_other_controllers_stay() {
    let mut scene = Scene::new();
    let theirs = json!({"controllerName": "other.test/gateway", "parentRef": {"name": "theirs"}});
    let spec = format!(
        "spec: {{parentRefs: [{{name: theirs}}, {{name: main}}, {{name: main, port: 81}}], rules: [{{{TO_WEB}}}]}}"
    );
    scene.put(GRPC_ROUTE, "edge/r", &format!("{spec}, status: {{parents: [{theirs}]}}"));

    let parents =
        |scene: &Scene| items(&scene.get(GRPC_ROUTE, "edge/r")["status"]["parents"]).to_vec();
    let mut all = parents(&scene);
    assert_eq!(all[1]["controllerName"], CONTROLLER);
    assert_eq!(
        Vec::from_iter(all.iter().map(summary)),
        ["", "Accepted ResolvedRefs", "!Accepted:NoMatchingParent ResolvedRefs"]
    );
    assert_eq!(scene.table().services().next().unwrap().name, "web_edge_80_h2c");

    all.reverse();
    scene.put(GRPC_ROUTE, "edge/r", &format!("status: {{parents: {}}}", json!(all)));
    assert_eq!(parents(&scene), all);
    scene.delete(GATEWAY, "edge/main");
    assert_eq!(parents(&scene), [theirs]);
}

#[tokio::test]
async fn the_api_of_other_sidecars_is_no_backend() {
    let mut scene = Scene::new();
    scene.put(SERVICE, "unserved/cart-dapr", "metadata: {labels: {dapr.io/enabled: 'true'}}, spec: {clusterIP: None, ports: [{port: 80}]}");
    scene.route("unserved/r", "backendRefs: [{name: cart-dapr, port: 80}]");
    assert_eq!(scene.ask("http://a/"), "500");
}

#[tokio::test]
async fn a_namespace_that_fills_the_gateway_costs_only_its_own_routes() {
    let mut scene = Scene::new();
    let contract = json!({"openapi": "3.0.3", "paths": {"/": {"get": {"responses": {}}}}});
    for namespace in ["shop", "edge"] {
        scene.put(
            CONFIG_MAP,
            &format!("{namespace}/api"),
            &format!("data: {{main: '{contract}'}}"),
        );
        scene.put(POLICY, &format!("{namespace}/api"), "spec: {openapi: {file: api/main}}");
        let filters = "filters: [{type: ExtensionRef, extensionRef: {name: api}}]";
        scene.route(
            &format!("{namespace}/r"),
            &format!("matches: [{{path: {{value: /{namespace}}}}}], {filters}, {TO_WEB}"),
        );
    }

    for (path, bytes) in [("shop/api", 3 << 20), ("edge/api", 1 << 20)] {
        let object = scene.cluster.objects.get_mut(&key(CONFIG_MAP, path)).unwrap();
        Arc::make_mut(object)["data"]["padding"] = "x".repeat(bytes).into();
    }
    scene.settle();
    assert_eq!(scene.route_status("shop/r"), "!Accepted:UnsupportedValue ResolvedRefs");
    assert_eq!(
        ["http://a/shop", "http://a/edge"].map(|it| scene.ask(it)),
        ["500", "api_edge, http://10.0.0.1:80"]
    );
}
