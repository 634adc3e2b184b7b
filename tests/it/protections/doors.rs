//! The doors of a small system: for each, the document that shuts it and the request that tries it.
//!
//! `shop` is the app that is restricted or protected, and `guest` is another app. Words such as `APP_PORT` stand for ports.

use super::slips::Site;
use anyhow::{Context, Result};
use outrigger_tests::{
    Node, http,
    wait::{SOON, poll},
};
use std::{fs, path::Path};

pub(super) const RUN_FILE: &str = "dapr.yaml";
const CONFIGURATION: &str = "shop.yaml";
const RESOURCE: &str = "files/door.yaml";
const OTHER_RESOURCES: &str = "files/more.yaml";

const APPS: &str = "{version: 1, common: {resourcesPath: files}, apps: [
    {appID: shop, appDirPath: ., command: [sleep, '600'], daprHTTPPort: SHOP_HTTP, daprGRPCPort: SHOP_GRPC, appPort: APP_PORT,
     configFilePath: shop.yaml},
    {appID: guest, appDirPath: ., command: [sleep, '600'], daprHTTPPort: GUEST_HTTP, daprGRPCPort: GUEST_GRPC}]}";
pub(super) const CALL: &str = "/v1.0/invoke/shop/method/admin/users";
const CARD: &str = "4111-1111-1111-1111";
const ONLY_GET: &str = "{name: rule, value: request.method == 'GET'}";
const ISSUER: &str = "http://127.0.0.1:APP_PORT";

type Request = fn(&Site, &Node) -> Result<bool>;

pub(super) struct Door {
    pub(super) file: &'static str,
    /// The right content of that file.
    pub(super) document: String,
    /// A part of the document, and what to write in its place to open the door on purpose.
    pub(super) shut_by: &'static str,
    pub(super) opened_by: &'static str,
    /// Paths and texts.
    pub(super) other_files: Vec<(&'static str, String)>,
    pub(super) is_open: Request,
}

impl Door {
    fn new(file: &'static str, document: String, is_open: Request) -> Self {
        Self { file, document, shut_by: "", opened_by: "", other_files: Vec::new(), is_open }
    }

    fn opens_with(self, shut_by: &'static str, opened_by: &'static str) -> Self {
        Self { shut_by, opened_by, ..self }
    }

    fn beside(mut self, file: &'static str, text: String) -> Self {
        self.other_files.push((file, text));
        self
    }
}

/// The files of a system without protections.
pub(super) fn open_system() -> [(&'static str, String); 3] {
    [
        (RUN_FILE, APPS.to_owned()),
        (CONFIGURATION, configuration("")),
        (OTHER_RESOURCES, "---".to_owned()),
    ]
}

pub(super) fn all() -> Vec<Door> {
    [of_configuration(), of_components(), of_middleware(), of_policies(), of_scopes(), of_gateway()]
        .into_iter()
        .flatten()
        .collect()
}

fn of_configuration() -> Vec<Door> {
    let door =
        |spec: &str, request: Request| Door::new(CONFIGURATION, configuration(spec), request);
    let denial = "accessControl: {defaultAction: allow, policies: [{appId: guest, namespace: default, trustDomain: public,
        defaultAction: allow, operations: [{name: /admin/*, httpVerb: [POST, PUT], action: deny}]}]}";
    let allowed_apis =
        "api: {allowed: [{name: publish, version: v1}, {name: healthz, version: v1}]}";
    let secrets = |scope| format!("secrets: {{scopes: [{{storeName: secretstore, {scope}}}]}}");
    let keys = "idempotency: {paths: [/admin/*, /pay], required: true}";
    let tenants = "idempotency: {paths: [/admin/*], scopeHeaders: [x-branch, x-desk]}";
    let with_common = |field| {
        APPS.replace("configFilePath: shop.yaml", "")
            .replace("common: {", &format!("common: {{{field}, "))
    };
    vec![
        door("accessControl: {defaultAction: deny}", guest_calls).opens_with("deny", "allow"),
        door(denial, guest_calls).opens_with("deny", "allow"),
        door(allowed_apis, shop_saves).opens_with("publish", "state"),
        door("api: {denied: [{name: state, version: v1}]}", shop_saves)
            .opens_with("state", "publish"),
        door(&secrets("defaultAccess: deny"), shop_reads_secret).opens_with("deny", "allow"),
        door(&secrets("allowedSecrets: [HOME, PATH]"), shop_reads_secret)
            .opens_with("HOME", "APP_PASSWORD"),
        door(&secrets("deniedSecrets: [APP_PASSWORD, PATH]"), shop_reads_secret)
            .opens_with("APP_PASSWORD", "HOME"),
        door("components: {deny: [state.outrigger, bindings.http]}", shop_saves)
            .opens_with("state.", "lock."),
        door(keys, guest_calls).opens_with("true", "false"),
        door(tenants, |site, _| Ok(executions(site, ["north", "south"])? == 1))
            .opens_with("x-branch", "x-other"),
        Door::new(RUN_FILE, with_common("idempotencyKeys: true"), |site, _| {
            Ok(executions(site, ["north", "north"])? == 2)
        })
        .opens_with("true", "false"),
        Door::new(RUN_FILE, with_common("configFilePath: shop.yaml"), guest_calls)
            .opens_with("configFilePath: shop.yaml,", "")
            .beside(CONFIGURATION, configuration("accessControl: {defaultAction: deny}")),
        Door::new(RUN_FILE, APPS.to_owned(), guest_calls)
            .opens_with("configFilePath: shop.yaml", "")
            .beside(CONFIGURATION, configuration("accessControl: {defaultAction: deny}")),
    ]
}

fn of_components() -> Vec<Door> {
    let broker = |entry: &str, request: Request| {
        Door::new(RESOURCE, component("pubsub", "pubsub.outrigger", entry), request)
    };
    let key = format!("{{name: primaryEncryptionKey, value: {}}}", "ab".repeat(16));
    let store = document("Component", "statestore", "type: state.outrigger, version: v1");
    let endpoint = document("HTTPEndpoint", "bank", &format!("baseUrl: '{ISSUER}'"));
    vec![
        Door::new(RESOURCE, scoped(&store, "guest"), shop_saves).opens_with("guest", "shop"),
        Door::new(
            RUN_FILE,
            APPS.replace("appID: shop,", "appID: shop, env: {NAMESPACE: test},"),
            shop_calls_bank,
        )
        .opens_with("test", "prod")
        .beside(RESOURCE, endpoint.replace("name: bank", "name: bank, namespace: prod")),
        Door::new(
            "guest/bank.yaml",
            endpoint.replace("baseUrl", "headers: [{name: key, value: hush}], baseUrl"),
            shop_calls_bank,
        )
        .opens_with("{name: key, value: hush}", "")
        .beside(RUN_FILE, APPS.replace("appID: guest,", "appID: guest, resourcesPath: guest,")),
        Door::new(RESOURCE, scoped(&endpoint, "guest"), shop_calls_bank)
            .opens_with("guest", "shop"),
        Door::new(RESOURCE, component("statestore", "state.outrigger", &key), card_is_on_disk)
            .opens_with("primary", "secondary"),
        broker("{name: publishingScopes, value: 'shop=news;guest=refunds'}", shop_publishes)
            .opens_with("news", "refunds"),
        broker("{name: subscriptionScopes, value: 'shop=news;guest=refunds'}", shop_pulls)
            .opens_with("news", "refunds"),
        broker("{name: allowedTopics, value: [news, audit]}", shop_publishes)
            .opens_with("news", "refunds"),
        broker("{name: protectedTopics, value: [refunds, audit]}", shop_publishes)
            .opens_with("refunds", "news"),
        Door::new(
            RESOURCE,
            component("secretstore", "secretstores.local.env", "{name: prefix, value: SHOP_}"),
            shop_reads_secret,
        )
        .opens_with("SHOP_", "''"),
    ]
}

fn of_middleware() -> Vec<Door> {
    let pipeline = |name: &str, type_name: &str| {
        configuration(&format!("{name}: {{handlers: [{{name: guard, type: {type_name}}}]}}"))
    };
    let handler = |type_name: &str, entries: &str, request: Request| {
        Door::new(RESOURCE, component("guard", type_name, entries), request)
            .beside(CONFIGURATION, pipeline("appHttpPipeline", type_name))
    };
    let cel = "middleware.http.cel";
    let guarded_by = |name, request: Request| {
        Door::new(CONFIGURATION, pipeline(name, cel), request)
            .opens_with("{name: guard, type: middleware.http.cel}", "")
            .beside(RESOURCE, component("guard", cel, ONLY_GET))
    };
    let bearer = format!(
        "{{name: issuer, value: '{ISSUER}'}}, {{name: audience, value: shop}}, {{name: jwksURL, value: '{ISSUER}/keys'}}, \
         {{name: requireExpiry, value: true}}"
    );
    vec![
        guarded_by("appHttpPipeline", guest_calls),
        guarded_by("httpPipeline", |site, _| post(site, site.shop.http, CALL)),
        handler(cel, ONLY_GET, guest_calls).opens_with("GET", "POST"),
        handler("middleware.http.routerchecker", "{name: rule, value: '^/dapr/'}", guest_calls)
            .opens_with("dapr/", ""),
        handler(
            "middleware.http.ratelimit",
            "{name: maxRequestsPerSecond, value: 1}",
            guest_calls_often,
        )
        .opens_with("value: 1", "value: 1000"),
        handler("middleware.http.bearer", &bearer, guest_calls).opens_with("true", "false"),
    ]
}

fn of_policies() -> Vec<Door> {
    let limit = "policies: {rateLimits: {one: {calls: 1, period: 1h}}}, targets: {apps: {shop: {inbound: {rateLimit: one}}}}";
    let rules = "rules: [{callers: [{appID: billing}], workflows: [{name: refund, operations: [schedule]}]}]";
    let bulkhead = "policies: {bulkheads: {one: {maxConcurrent: 1, maxQueue: 0}}}, targets: {apps: {shop: {inbound: {bulkhead: one}}}}";
    vec![
        Door::new(RESOURCE, document("Resiliency", "limits", bulkhead), guest_calls_twice_at_once)
            .opens_with("maxConcurrent: 1", "maxConcurrent: 9"),
        Door::new(RESOURCE, document("Resiliency", "limits", limit), guest_calls_often)
            .opens_with("calls: 1", "calls: 100"),
        Door::new(
            RESOURCE,
            scoped(&document("WorkflowAccessPolicy", "refunds", rules), "shop"),
            guest_starts_workflow,
        )
        .opens_with("billing", "guest"),
    ]
}

fn of_scopes() -> Vec<Door> {
    let door = |kind, spec, request: Request| {
        Door::new(RESOURCE, scoped(&document(kind, "refunds", spec), "guest"), request)
            .opens_with("guest", "shop")
    };
    vec![
        door("Subscription", "pubsubname: pubsub, topic: refunds, route: /on", |_, shop| {
            Ok(shop.get("/v1.0/metadata")?.text().contains("refunds"))
        }),
        door("Saga", "steps: [{name: approve, wait: {signal: approval}}]", |site, _| {
            post(site, site.shop.http, "/v1.0-alpha1/sagas/refunds/start")
        }),
    ]
}

fn of_gateway() -> Vec<Door> {
    let route = |name, rule: &str| {
        let spec = format!(
            "parentRefs: [{{name: edge}}], hostnames: [shop.example], rules: [{{{rule} backendRefs: [{{name: shop}}]}}]"
        );
        document("HTTPRoute", name, &spec)
    };
    let guarded = route(
        "admin",
        "matches: [{path: {value: /admin}, method: POST}], filters: [{type: ExtensionRef, extensionRef: {kind: RoutePolicy, name: staff}}],",
    );
    let listener = document("Gateway", "edge", "listeners: [{name: web, port: GATEWAY_PORT}]");
    let open_route_and = |other: &str| [&listener, &route("open", ""), other].join("\n---\n");
    let policy = |spec: &str, request: Request| {
        Door::new(RESOURCE, document("RoutePolicy", "staff", spec), request)
            .beside(OTHER_RESOURCES, open_route_and(&guarded))
    };
    let jwt = format!(
        "jwt: {{issuer: '{ISSUER}', audience: shop, jwksURL: '{ISSUER}/keys', requireExpiry: true}}"
    );
    let calls_twice: Request =
        |site, node| Ok(client_calls(site, node)? && client_calls(site, node)?);
    let contract =
        |method| format!("{{openapi: 3.0.3, paths: {{/admin/users: {{{method}: {{}}}}}}}}");
    vec![
        Door::new(RESOURCE, guarded.clone(), client_calls).opens_with("/admin", "/private").beside(
            OTHER_RESOURCES,
            open_route_and(&document("RoutePolicy", "staff", "apiKey: {}")),
        ),
        policy("apiKey: {}", client_calls).opens_with("apiKey: {}", "allow: 'true'"),
        policy("allow: request.method == 'GET'", client_calls).opens_with("GET", "POST"),
        policy(&jwt, client_calls).opens_with("true", "false"),
        policy("rateLimit: {calls: 1, period: 1h}", calls_twice)
            .opens_with("calls: 1", "calls: 100"),
        policy("openapi: {file: ../get.yaml}", client_calls)
            .opens_with("get.yaml", "post.yaml")
            .beside("get.yaml", contract("get"))
            .beside("post.yaml", contract("post")),
    ]
}

fn document(kind: &str, name: &str, spec: &str) -> String {
    let api_version = match kind {
        "Gateway" | "HTTPRoute" => "gateway.networking.k8s.io/v1",
        "RoutePolicy" | "Saga" => "outrigger.dev/v1",
        _ => "dapr.io/v1alpha1",
    };
    format!(
        "{{apiVersion: {api_version}, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}"
    )
}

fn configuration(spec: &str) -> String {
    document("Configuration", "shop", spec)
}

fn component(name: &str, type_name: &str, entries: &str) -> String {
    document("Component", name, &format!("type: {type_name}, version: v1, metadata: [{entries}]"))
}

fn scoped(document: &str, app: &str) -> String {
    document.replacen("spec:", &format!("scopes: [{app}], spec:"), 1)
}

/// Whether a request succeeds. Each has the token, which only the doors with a login look at.
fn post(site: &Site, port: u16, path: &str) -> Result<bool> {
    let headers = [("authorization", site.endless_token.as_str())];
    // A door is not shut by an app that is still starting.
    let is_decided = |response: &http::Response| !matches!(response.status, 502..=504);
    let send = || http::send(port, "POST", path, &headers, b"").ok().filter(is_decided);
    Ok(poll(SOON, send).context("no response")?.status < 300)
}

fn guest_calls(site: &Site, _: &Node) -> Result<bool> {
    post(site, site.guest.http, CALL)
}

fn guest_calls_often(site: &Site, shop: &Node) -> Result<bool> {
    const CALLS: usize = 30;
    (0..CALLS).try_fold(true, |all, _| Ok(all && guest_calls(site, shop)?))
}

/// The app makes the second call while it handles the first.
fn guest_calls_twice_at_once(site: &Site, _: &Node) -> Result<bool> {
    post(site, site.guest.http, "/v1.0/invoke/shop/method/again")
}

/// How often the app runs for two calls with one idempotency key, from these branches.
fn executions(site: &Site, branches: [&str; 2]) -> Result<usize> {
    let count = || site.app.bodies("/admin/users").len();
    let before = count();
    for branch in branches {
        let headers = [("idempotency-key", "order-1"), ("x-branch", branch)];
        http::send(site.guest.http, "POST", CALL, &headers, b"")?;
    }
    Ok(count() - before)
}

fn client_calls(site: &Site, _: &Node) -> Result<bool> {
    post(site, site.gateway, "http://shop.example/admin/users")
}

fn shop_calls_bank(site: &Site, _: &Node) -> Result<bool> {
    post(site, site.shop.http, "/v1.0/invoke/bank/method/pay")
}

fn shop_publishes(site: &Site, _: &Node) -> Result<bool> {
    post(site, site.shop.http, "/v1.0/publish/pubsub/refunds")
}

fn shop_pulls(_: &Site, shop: &Node) -> Result<bool> {
    Ok(shop
        .post(
            "/v1.0-alpha1/topics/pubsub/refunds/receive",
            &serde_json::json!({"waitInSeconds": 0}),
        )?
        .status
        < 300)
}

fn shop_reads_secret(_: &Site, shop: &Node) -> Result<bool> {
    Ok(shop.get("/v1.0/secrets/secretstore/APP_PASSWORD")?.text().contains("hush"))
}

fn shop_saves(_: &Site, shop: &Node) -> Result<bool> {
    let items = serde_json::json!([{"key": "card", "value": CARD}]);
    Ok(shop.post("/v1.0/state/statestore", &items)?.status < 300)
}

fn card_is_on_disk(site: &Site, shop: &Node) -> Result<bool> {
    fn has_card(path: &Path) -> bool {
        match fs::read_dir(path) {
            Ok(entries) => entries.flatten().any(|entry| has_card(&entry.path())),
            Err(_) => fs::read(path).is_ok_and(|all| String::from_utf8_lossy(&all).contains(CARD)),
        }
    }
    Ok(shop_saves(site, shop)? && has_card(&shop.data))
}

fn guest_starts_workflow(site: &Site, _: &Node) -> Result<bool> {
    post(site, site.guest.http, "/v1.0/workflows/dapr/refund/start?appID=shop")
}
