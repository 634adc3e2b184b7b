//! Policies never fail open, and stay within their namespace.

use super::*;

const ADMIN: &str = "matches: [{path: {value: /admin}}]";
const STAFF: &str = "filters: [{type: ExtensionRef, extensionRef: {group: outrigger.dev, kind: RoutePolicy, name: staff}}]";
const GUARDED: &str = "staff_edge, http://10.0.0.1:80";

/// `/` is open, and the policy `staff` exists.
fn scene() -> Scene {
    let mut scene = Scene::new();
    scene.route("edge/all", TO_WEB);
    scene.put(POLICY, "edge/staff", "spec: {apiKey: {}}");
    scene
}

fn guarded() -> String {
    format!("{ADMIN}, {STAFF}, {TO_WEB}")
}

fn error(scene: &Scene) -> &str {
    text(&scene.get(POLICY, "edge/staff")["status"]["error"])
}

#[tokio::test]
async fn a_rule_has_a_good_version_of_its_policy_or_is_closed() {
    let mut scene = scene();
    scene.route("edge/admin", &guarded());
    let good = scene.files().clone();
    for change in ["spec: {apiKey: null, allow: '(('}", "spec: {allow: 'true'}, apiKey: {}"] {
        scene.put(POLICY, "edge/staff", change);
        assert!(error(&scene).ends_with("stays in force"), "{change}");
        assert_eq!(*scene.files(), good);
    }
    assert_eq!(scene.ask("http://a/admin"), GUARDED);

    scene.delete(POLICY, "edge/staff");
    assert_eq!(
        ["http://a/admin", "http://a/ADMIN", "http://a/"].map(|it| scene.ask(it)),
        ["500", "400", WEB_URL]
    );
    for policy in ["spec: {apiKye: {}}", "spec: {apiKye: null, apiKey: {}}, scopes: [other]"] {
        scene.put(POLICY, "edge/staff", policy);
        assert_eq!(scene.ask("http://a/admin"), "500", "{policy}");
        assert!(scene.route_status("edge/admin").contains("!ResolvedRefs"));
    }
}

#[tokio::test]
async fn a_guard_that_cannot_be_served_closes_its_paths() {
    for rule in [
        format!("{}, retry: {{}}", guarded()),
        guarded().replace("outrigger.dev", "other.test"),
        guarded().replace(
            "/admin}",
            "/admin}, headers: [{type: RegularExpression, name: a, value: '('}]",
        ),
        format!("{ADMIN}, filters: [{{type: ExternalAuth}}], {TO_WEB}"),
        format!("{ADMIN}, backendRefs: [{{name: web, port: 80, {STAFF}}}]"),
    ] {
        for was_open in [false, true] {
            let mut scene = scene();
            if was_open {
                scene.route("edge/admin", &format!("{ADMIN}, {TO_WEB}"));
            }
            scene.route("edge/admin", &rule);
            assert_eq!(
                ["http://a/admin", "http://a/"].map(|it| scene.ask(it)),
                ["500", WEB_URL],
                "{rule}"
            );
        }
    }
}

#[tokio::test]
async fn ways_around_a_guard_are_closed() {
    for slip in [
        "spec: {hostnames: [other.test]}",
        "spec: {parentRefs: [{name: mian}]}",
        "spec: {parentRefs: [{name: main, sectionName: wbe}]}",
    ] {
        let mut scene = scene();
        scene.route("edge/admin", &guarded());
        scene.put(HTTP_ROUTE, "edge/admin", slip);
        assert_eq!(
            ["http://a/admin", "http://a/"].map(|it| scene.ask(it)),
            ["500", WEB_URL],
            "{slip}"
        );
        assert_eq!(
            scene.route_status("edge/all"),
            "Accepted ResolvedRefs PartiallyInvalid:UnsupportedValue"
        );
        scene.delete(HTTP_ROUTE, "edge/admin");
        assert_eq!(scene.route_status("edge/all"), "Accepted ResolvedRefs");
    }

    let mut scene = scene();
    scene.route("edge/admin", &guarded());
    scene.route(
        "edge/all",
        &format!("matches: [{{path: {{type: RegularExpression, value: '/.*'}}}}], {TO_WEB}"),
    );
    assert_eq!(scene.ask("http://a/admin"), "500");
}

#[tokio::test]
async fn a_policy_uses_nothing_of_the_namespace_of_the_gateway() {
    for (spec, is_allowed) in [
        ("apiKey: {}", false),
        ("externalAuth: {url: 'http://web/'}", false),
        ("externalAuth: {url: 'http://web.edge.svc/'}", false),
        (
            "jwt: {issuer: 'https://login.test', audience: a, JWKSURL: 'http://web.edge.svc/'}",
            false,
        ),
        ("externalAuth: {url: 'http://web.shop.svc/'}", true),
        ("jwt: {issuer: 'https://login.test', audience: a}", true),
    ] {
        let mut scene = scene();
        scene.route("shop/admin", &guarded());
        assert_eq!(scene.ask("http://a/admin"), "500");
        scene.put(POLICY, "shop/staff", &format!("spec: {{{spec}}}"));
        assert_eq!(
            scene.ask("http://a/admin"),
            if is_allowed { "staff_shop, http://10.0.0.2:80" } else { "500" },
            "{spec}"
        );
    }
}

#[tokio::test]
async fn files_come_from_one_config_map_and_nowhere_else() {
    let contract =
        |item: &str| json!({"openapi": "3.0.3", "paths": {"/admin": {"$ref": item}}}).to_string();
    let proto = |import: &str| {
        format!("syntax = 'proto3'; import '{import}'; service S {{ rpc M(Word) returns (Word); }}")
    };
    let item = r#"{"get": {"responses": {}}}"#;
    let word = "syntax = 'proto3'; message Word {}";

    // It lies beside the folder in which the compiler checks files.
    let outside = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("outside.json"), item).unwrap();
    fs::write(outside.path().join("outside.proto"), word).unwrap();

    let folder = outside.path().file_name().unwrap().display();
    for (spec, good, bad) in [
        (
            "openapi: {file: api/main}",
            contract("./item.json"),
            contract(&format!("../../../{folder}/outside.json")),
        ),
        (
            "grpcJson: {proto: api/main}",
            proto("shop/v1/word.proto"),
            proto(&format!("{folder}/outside.proto")),
        ),
    ] {
        let mut scene = Scene::new();
        scene.route("edge/admin", &guarded());
        scene.put(POLICY, "edge/staff", &format!("spec: {{{spec}}}"));
        let data = |main: &str| {
            format!("data: {}", json!({"main": main, "item.json": item, "word.proto": word}))
        };
        scene.put(CONFIG_MAP, "edge/api", &data(&good));
        assert_eq!(error(&scene), "");

        scene.put(CONFIG_MAP, "edge/api", &data(&bad));
        assert!(
            error(&scene).contains("outside.") && scene.has_file_with(&good),
            "{}",
            error(&scene)
        );
        assert_eq!(scene.ask("http://a/admin"), GUARDED);
        scene.delete(CONFIG_MAP, "edge/api");
        assert_eq!(scene.ask("http://a/admin"), "500");
    }

    let mut scene = Scene::new();
    scene.put(
        POLICY,
        "edge/staff",
        &format!("spec: {{OpenAPI: {{file: {}}}}}", json!(outside.path().join("outside.json"))),
    );
    assert!(error(&scene).contains("CONFIGMAP/KEY"), "{}", error(&scene));
}
