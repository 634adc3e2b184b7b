//! `outrigger check`, and the same findings in `doctor`, at the start and at a reload.

use crate::harness::{Sandbox, eventually, free_port, http, stderr, stdout};

const RUN_FILE: &str =
    "version: 1\napps: [{appID: shop, appDirPath: ., command: [sleep, '600']}]\n";
const ROUTES: &str = "\
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {listeners: [{name: web, port: 18080}]}}
---
{apiVersion: outrigger.dev/v1, kind: RoutePolicy, metadata: {name: staff}, spec: {apiKey: {}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: open}, spec: {hostnames: [shop.example], rules: [{backendRefs: [{name: shop}]}]}}
";
const GUARDED: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: private}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.example]
  rules:
  - matches: [{path: {value: /admin}}]
    backendRefs: [{name: shop}]
    filters: [{type: ExtensionRef, extensionRef: {kind: RoutePolicy, name: staff}}]
";

#[test]
fn a_guard_that_is_lost_beside_an_open_route_is_refused() {
    let sandbox = Sandbox::new();
    let run =
        |command: &[&str]| sandbox.command(command).env("NAMESPACE", "default").output().unwrap();
    sandbox.file("resources/routes.yaml", ROUTES);
    sandbox.file("resources/private.yaml", GUARDED);
    let right = run(&["check", "--strict"]);
    assert!(
        right.status.success() && stdout(&right).contains("to shop: needs an API key"),
        "{right:?}"
    );

    for (right, wrong) in [
        ("HTTPRoute", "HTTPRoutes"),
        ("networking.", ""),
        ("name: edge", "name: egde"),
        ("name: edge", "name: edge, sectionName: wbe"),
        ("name: private", "name: private, namespace: other"),
        ("spec:", "scopes: [shop]\nspec:"),
        ("shop.example", "shop.exmaple"),
        ("  hostnames: [shop.example]\n", ""),
        ("/admin", "/admin/:id"),
        ("/admin", "/"),
        (
            "shop.example]\n  rules:\n  - matches: [{path: {value: /admin",
            "shop.exampel]\n  rules:\n  - matches: [{path: {type: RegularExpression, value: '/a-b/[0-9]+/c'",
        ),
        ("filters:", "filters: [] #"),
        ("    filters", "  - filters"),
    ] {
        sandbox.file("resources/private.yaml", &GUARDED.replace(right, wrong));
        let checked = run(&["check"]);
        assert!(
            checked.status.code() == Some(10) && stdout(&checked).contains("error["),
            "{wrong}: {checked:?}"
        );
        let started = run(&["gateway", "--ephemeral"]);
        assert!(
            started.status.code() == Some(2) && stderr(&started).contains("private.yaml:"),
            "{wrong}: {started:?}"
        );
    }

    for (right, rewriting) in [
        (
            "filters: [",
            "filters: [{type: URLRewrite, urlRewrite: {path: {replacePrefixMatch: /internal}}}, ",
        ),
        (
            "  rules:",
            "  rules:\n  - {matches: [{path: {value: /api}}], backendRefs: [{name: shop}], filters: [{type: URLRewrite, urlRewrite: {path: {replacePrefixMatch: /}}}]}",
        ),
    ] {
        sandbox.file("resources/private.yaml", &GUARDED.replace(right, rewriting));
        let checked = run(&["check"]);
        assert!(
            checked.status.code() == Some(10) && stdout(&checked).contains("warning[OUTR-0159]"),
            "{checked:?}"
        );
    }

    // Another host that opens the path by name has made an exception.
    sandbox.file("resources/private.yaml", GUARDED);
    let internal = GUARDED
        .replace("private", "internal")
        .replace("shop.example", "office")
        .replace("filters:", "filters: [] #");
    sandbox.file("resources/internal.yaml", &internal);
    assert!(run(&["check", "--strict"]).status.success());
}

#[test]
fn a_guard_and_an_open_rule_may_share_a_prefix() {
    let prefix = "path: {value: /admin}";
    let expression = |text| format!("path: {{type: RegularExpression, value: '{text}'}}");
    let passed = "errors: 0, warnings: 0";
    let warned = "errors: 0, warnings: 1";
    let refused = "errors: 1";
    for (open, guarded, host, expected) in [
        (prefix, "path: {value: /admin}, method: POST", "shop.example", passed),
        (prefix, "path: {value: /admin}, method: POST", "shpo.example", refused),
        (prefix, "path: {value: /admin}, method: POST", "office", passed),
        (prefix, "path: {value: /admin, type: Exact}", "shpo.example", refused),
        (&expression("/admin/[^/]+"), prefix, "shop.example", warned),
        (&expression("/admin/.*"), prefix, "shop.example", refused),
    ] {
        let sandbox = Sandbox::new();
        let routes = ROUTES.replace("backendRefs", &format!("matches: [{{{open}}}], backendRefs"));
        sandbox.file("resources/routes.yaml", &routes);
        sandbox.file(
            "resources/private.yaml",
            &GUARDED.replace(prefix, guarded).replace("shop.example", host),
        );
        let checked = stdout(&sandbox.output(&["check"]));
        assert!(checked.contains(expected), "{open}, {guarded}, {host}: {checked}");
    }
}

#[test]
fn check_doctor_and_the_start_show_the_same_finding() {
    let sandbox = Sandbox::new();
    sandbox.file("dapr.yaml", RUN_FILE);
    let saga = "{apiVersion: outrigger.dev/v1, kind: Saga, metadata: {name: order}, spec: {steps: [{name: a, call: {app: shpo, path: /a}}]}}";
    sandbox.file("resources/saga.yaml", saga);
    let finding = "names the app or HTTP endpoint shpo";
    let checked = sandbox.output(&["check", "-o", "json"]);
    assert_eq!(checked.status.code(), Some(10));
    for shown in [stdout(&checked), stdout(&sandbox.output(&["doctor"]))] {
        assert!(shown.contains(finding) && shown.contains("Did you mean shop?"), "{shown}");
    }

    let mut running = sandbox.start(&["run", "--ephemeral", "-f", "."]);
    running.until(finding);
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: WorkflowAccessPolicy, metadata: {name: a}, scopes: [Shop]}";
    sandbox.file("resources/policy.yaml", policy);
    running.until("the old ones stay in force");
    assert!(
        stderr(&sandbox.output(&["run", "--ephemeral", "-f", "."])).contains("names the app Shop")
    );
}

#[test]
fn a_missing_secret_and_an_access_list_that_is_not_in_force_are_listed() {
    let sandbox = Sandbox::new();
    let store = "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: a}, spec: {type: state.in-memory, metadata: [{name: keyPrefix, envRef: UNSET}]}}";
    sandbox.file("files/store.yaml", store);
    sandbox.file("files/list.yaml", "{apiVersion: dapr.io/v1alpha1, kind: Configuration, metadata: {name: list}, spec: {accessControl: {defaultAction: deny}}}");
    let (_running, _) = sandbox.sidecar(&["--ephemeral", "--resources-path", "files"]);
    eventually("both problems", || {
        let shown = stdout(&sandbox.output(&["doctor"]));
        shown.contains("variable UNSET")
            && shown.contains("list restricts access, and is not in force")
    });
}

#[test]
fn a_guard_holds_for_another_case_and_follows_the_files_of_its_contract() {
    let sandbox = Sandbox::new();
    let port = free_port();
    let for_any_host = |text: &str| text.replace("[shop.example]", "[]");
    let policy = "allow: \"request.method == 'GET'\", openapi: {file: ../api/shop.yaml}";
    sandbox.file(
        "resources/routes.yaml",
        &for_any_host(ROUTES).replace("18080", &port.to_string()).replace("apiKey: {}", policy),
    );
    sandbox.file("resources/private.yaml", &for_any_host(GUARDED).replace("/admin", "/Admin"));
    sandbox.file(
        "api/shop.yaml",
        "{openapi: 3.0.3, paths: {/Admin: {get: {parameters: [{$ref: parts/limit.yaml}]}}}}",
    );

    let require = |name: &str| {
        sandbox.file(
            "api/parts/limit.yaml",
            &format!("{{name: {name}, in: query, required: true, schema: {{}}}}"),
        )
    };
    require("first");

    let mut running = sandbox.start(&["gateway", "--ephemeral"]);
    running.until("Status: Running");
    assert_eq!(http(port, "DELETE", "/Admin", "").status, 403);
    assert_eq!(http(port, "DELETE", "/admin", "").status, 400);
    assert!(http(port, "GET", "/Admin", "").body.contains("first"));
    require("second");
    eventually("the new contract", || http(port, "GET", "/Admin", "").body.contains("second"));
}

#[test]
fn a_protection_in_a_subfolder_is_found() {
    let sandbox = Sandbox::new();
    sandbox.file("resources/routes.yaml", ROUTES);
    sandbox.file("linked/private.yaml", GUARDED);
    std::os::unix::fs::symlink("../linked", sandbox.path().join("resources/more")).unwrap();
    assert!(stdout(&sandbox.output(&["check"])).contains("private is not in force: subfolders"));
    assert!(sandbox.output(&["check", "resources", "resources/more"]).status.success());
}

#[test]
fn two_claim_check_stores_of_one_broker_are_found() {
    let sandbox = Sandbox::new();
    let write = |app: &str, store: &str| {
        let spec = format!(
            "{{type: pubsub.outrigger, version: v1, metadata: [{{name: claimCheckStore, value: {store}}}]}}"
        );
        let broker = format!(
            "{{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {{name: bus}}, spec: {spec}}}"
        );
        sandbox.file(&format!("{app}/bus.yaml"), &broker);
    };

    let app = |id| {
        format!("{{appID: {id}, appDirPath: ., resourcesPath: {id}, command: [sleep, '600']}}")
    };
    sandbox.file("dapr.yaml", &format!("version: 1\napps: [{}, {}]", app("shop"), app("billing")));
    write("shop", "../blobs");
    write("billing", "../blobs");
    assert!(sandbox.output(&["check"]).status.success());
    write("billing", "../secret");
    assert!(stdout(&sandbox.output(&["check"])).contains("bus has another claimCheckStore"));
}

#[test]
fn each_app_is_reloaded_or_refused_for_its_own_files() {
    let sandbox = Sandbox::new();
    let app = |id| {
        format!("{{appID: {id}, appDirPath: ., resourcesPath: {id}, command: [sleep, '600']}}")
    };
    let policy = |name, app| {
        format!(
            "{{apiVersion: dapr.io/v1alpha1, kind: WorkflowAccessPolicy, metadata: {{name: {name}}}, scopes: [{app}]}}"
        )
    };
    sandbox.file("dapr.yaml", &format!("version: 1\napps: [{}, {}]", app("shop"), app("billing")));
    sandbox.file("shop/a.yaml", "---");
    sandbox.file("billing/a.yaml", &policy("a", "billing"));

    let mut running = sandbox.start(&["run", "--ephemeral", "-f", "."]);
    running.until("eady");
    sandbox.file("shop/a.yaml", "broken: [");
    sandbox.file("billing/a.yaml", &policy("a", "biling"));
    running.until("names the app biling");
    sandbox.file("shop/a.yaml", &policy("new", "shop"));
    running.until("policy new added");
    sandbox.file("billing/a.yaml", "---\n# a template\n");
    running.until("no resource left, and had the protection a");
}

#[test]
fn strict_resources_refuses_what_is_otherwise_a_warning() {
    let limit = "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: a}, spec: {policies: {rateLimits: {a: {calls: 1, period: 60}}}}}";
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: WorkflowAccessPolicy, metadata: {name: a}}";
    let run_file = format!("{RUN_FILE}owner: ann");
    for (file, text, finding) in [
        ("resources/a.yaml", "", "the file is empty"),
        ("resources/a.yaml", limit, "has no unit"),
        ("resources/more/a.yaml", policy, "subfolders are not read"),
        (
            "resources/a.yaml",
            &policy.replace("metadata", "scopes: [store], metadata"),
            "names the app store",
        ),
        ("dapr.yaml", &run_file, "owner"),
    ] {
        let sandbox = Sandbox::new();
        sandbox.file("dapr.yaml", RUN_FILE);
        sandbox.file(file, text);
        let checked = stdout(&sandbox.output(&["check"]));
        assert!(checked.contains("errors: 0") && checked.contains(finding), "{checked}");
        assert_eq!(sandbox.output(&["check", "--strict-resources"]).status.code(), Some(10));
        let start = ["run", "--ephemeral", "--strict-resources", "-f", "."];
        let (code, log) = sandbox.start(&start).end();
        assert!(code == 2 && log.contains(finding), "{log}");
    }
}

#[test]
fn strict_resources_holds_for_the_tokens_subfolders_and_reloads_of_a_sidecar() {
    let sandbox = Sandbox::new();
    let flags = ["--ephemeral", "--strict-resources", "--resources-path", "resources"];
    let store = "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: a}, spec: {type: state.in-memory, version: v1}}";
    sandbox.file("resources/a.yaml", "---");
    let refused = sandbox.command(&["sidecar"]).args(flags).env("DAPR_API_TOKEN", "").output();
    assert!(stderr(&refused.unwrap()).contains("DAPR_API_TOKEN is empty"));

    // The mistakes of a gateway, and the subfolders of other apps, are not a sidecar's.
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: WorkflowAccessPolicy, metadata: {name: p}, scopes: [billing]}";
    sandbox.file("resources/route.yaml", GUARDED);
    sandbox.file("resources/more/deeper/policy.yaml", policy);
    let (_, log) = sandbox.start(&[&["sidecar", "--app-id=billing"], &flags[..]].concat()).end();
    assert!(log.contains("subfolders are not read"), "{log}");
    let (mut running, port) = sandbox.sidecar(&flags);
    sandbox.file("resources/a.yaml", &store.replace("spec:", "onlyFor: [billing], spec:"));
    running.until("the old ones stay in force");
    assert_eq!(http(port, "GET", "/v1.0/state/a/key", "").status, 400);
    sandbox.file("resources/a.yaml", store);
    running.until("component a added");
}

#[test]
fn a_refused_reload_leaves_the_broker_as_it_was() {
    let sandbox = Sandbox::new();
    let component = |type_name: &str, entries: &str| {
        format!(
            "---\n{{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {{name: {type_name}}}, spec: {{type: {type_name}, metadata: [{entries}]}}}}\n"
        )
    };
    let broker = |folder: &str| {
        let entries = format!(
            "{{name: claimCheckStore, value: ../{folder}}}, {{name: claimCheckThreshold, value: 1Ki}}"
        );
        component("pubsub.outrigger", &entries)
    };

    let files_in =
        |folder| std::fs::read_dir(sandbox.path().join(folder)).map_or(0, Iterator::count);
    sandbox.file("resources/a.yaml", &broker("old"));
    let (mut running, port) =
        sandbox.sidecar(&["--resources-path", "resources", "--data-dir", "data"]);

    // This fails only when it is built, which is after the broker.
    let binding = component("bindings.cron", "{name: schedule, value: never}");
    sandbox.file("resources/a.yaml", &(broker("new") + &binding));
    running.until("the old ones stay in force");
    let large = format!("{:?}", "x".repeat(10_000));
    assert_eq!(http(port, "POST", "/v1.0/publish/pubsub.outrigger/orders", &large).status, 204);
    assert_eq!((files_in("old"), files_in("new")), (1, 0));
}

#[test]
fn the_gateway_of_a_run_file_takes_the_tokens_of_its_apps_and_not_their_middleware() {
    let sandbox = Sandbox::new();
    sandbox.file(
        "dapr.yaml",
        "version: 1\napps: [{appID: shop, appDirPath: ., command: [sleep, '600'], configFilePath: config.yaml, env: {DAPR_API_TOKEN: secret}}]\n",
    );
    sandbox.file(
        "config.yaml",
        "{apiVersion: dapr.io/v1alpha1, kind: Configuration, metadata: {name: shop}, spec: {appHttpPipeline: {handlers: [{name: limit, type: middleware.http.ratelimit}]}}}",
    );
    sandbox.file(
        "resources/limit.yaml",
        "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: limit}, scopes: [shop], spec: {type: middleware.http.ratelimit, version: v1}}",
    );
    sandbox.file("resources/routes.yaml", ROUTES);
    sandbox.file("resources/private.yaml", GUARDED);

    let checked = sandbox.command(&["check", "-f", "dapr.yaml"]).output().unwrap();
    assert!(checked.status.success(), "{checked:?}");
    let has_token = |line: &str| line.contains("gateway") && line.contains("API token: set");
    assert!(stdout(&checked).lines().any(has_token), "{checked:?}");
}

#[test]
fn the_notices_of_a_gateway_are_warnings() {
    let sandbox = Sandbox::new();
    let routes = ROUTES.replace("18080}", "18080}, {name: raw, port: 18081, protocol: TCP}");
    sandbox.file("resources/routes.yaml", &routes);
    sandbox.file("resources/private.yaml", GUARDED);
    for command in [&["check"][..], &["check", "--strict-resources"]] {
        let checked = sandbox.output(command);
        assert!(checked.status.success(), "{checked:?}");
        assert!(stdout(&checked).contains("the listener raw is not served"), "{checked:?}");
    }
    assert_eq!(sandbox.output(&["check", "--strict"]).status.code(), Some(10));
}
