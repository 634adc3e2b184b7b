//! The console's port and the commands around it, with two processes that share a store.

use crate::harness::{
    HttpResponse, Sandbox, eventually, free_port, http, plain_app, set, stderr, stdout,
    try_http_with,
};
use outrigger_node::BLOCKS;
use outrigger_server::http::route::Role;
use serde_json::Value;

const ADMIN: &str = "only-for-operators";

/// Runs a command as an operator, and returns its output.
fn command(sandbox: &Sandbox, arguments: &[&str]) -> String {
    let output = sandbox.command(arguments).env("OUTRIGGER_ADMIN_TOKEN", ADMIN).output().unwrap();
    assert!(matches!(output.status.code(), Some(0 | 10)), "{arguments:?}: {}", stderr(&output));
    stdout(&output).trim().to_owned()
}

fn browse(port: u16, request: (&str, &str), token: &str) -> HttpResponse {
    try_http_with(
        port,
        request,
        &format!("host: localhost\r\nauthorization: Bearer {token}\r\n"),
        "",
    )
    .unwrap()
}

#[test]
fn every_route_is_tried_with_every_role_and_from_other_sites() {
    let sandbox = Sandbox::new();
    let console = free_port();
    let (_running, api) = sandbox.sidecar(&[
        "--ephemeral",
        "--admin-token",
        ADMIN,
        "--console-port",
        &console.to_string(),
    ]);

    let roles = [(Role::Metrics, "metrics"), (Role::Read, "read"), (Role::Write, "write")];
    let tokens = roles
        .map(|(role, name)| (role, command(&sandbox, &["console", "token", name, "--role", name])));
    let write = &tokens[2].1;
    for (route, version, _) in BLOCKS.routes().all() {
        let path = format!(
            "/api/v1/apps/app/{version}/{}",
            route.path.replace(['{', '}', '?', '*', '+'], "")
        );
        let request = (route.methods.first().map_or("PATCH", |method| method.as_str()), &*path);
        for (role, token) in &tokens {
            let body = browse(console, request, token).body;
            let refusal = ["ERR_CONSOLE_ROUTE", "ERR_CONSOLE_ROLE"]
                .into_iter()
                .find(|code| body.contains(code));
            let expected = route.role.map_or(Some("ERR_CONSOLE_ROUTE"), |needed| {
                (*role < needed).then_some("ERR_CONSOLE_ROLE")
            });
            assert_eq!(refusal, expected, "{request:?} as {role:?}");
        }

        let only_reads = request.0 == "GET"
            || ["state/{store}/query", "workflow-batches/{verb}/count"].contains(&route.path);
        assert!(
            only_reads || route.role.is_none_or(|role| role == Role::Write),
            "{request:?} changes something"
        );
        assert!(
            route.role.is_none()
                || !["secrets", "crypto", "invoke", "bindings"]
                    .iter()
                    .any(|api| route.path.starts_with(api))
        );

        let known = format!("authorization: Bearer {write}\r\n");
        for (headers, status) in [
            ("host: localhost\r\n".to_owned(), 401),
            (format!("host: other.test\r\n{known}"), 403),
            (format!("host: localhost\r\norigin: http://other.test\r\n{known}"), 403),
        ] {
            assert_eq!(
                try_http_with(console, request, &headers, "").unwrap().status,
                status,
                "{request:?} {headers}"
            );
        }
    }
    assert!(command(&sandbox, &["console", "audit", "-o", "json"]).contains("RedriveDeadLetters"));
    assert_eq!(browse(console, ("GET", "/api/v1/session"), ADMIN).status, 200);

    let as_operator = |request, token: &str| {
        let headers = format!("host: localhost\r\noutrigger-admin-token: {token}\r\n");
        try_http_with(api, request, &headers, "").unwrap().status
    };
    let delete = ("DELETE", "/v1.0-alpha1/slos/none");
    assert_eq!((as_operator(delete, &tokens[1].1), as_operator(delete, write)), (403, 404));
    assert_eq!(as_operator(("GET", "/v1.0-alpha1/console/tokens"), write), 403);
    command(&sandbox, &["console", "token", "write", "--revoke"]);
    assert_eq!(
        (as_operator(delete, write), browse(console, ("GET", "/api/v1/session"), write).status),
        (403, 401)
    );
}

#[test]
fn trouble_in_one_process_shows_in_the_console_and_commands_of_another() {
    let sandbox = Sandbox::new();
    let taken = std::net::TcpListener::bind(("127.0.0.1", free_port())).unwrap();
    let wanted = taken.local_addr().unwrap().port().to_string();
    let (_watcher, _) = sandbox.sidecar(&["--app-port", &plain_app(), "--console-port", &wanted]);
    let (_shop, shop) = sandbox.sidecar(&["--app-id", "my-shop"]);
    let link = command(&sandbox, &["console", "--print"]);
    let (address, token) = link.split_once("/#token=").unwrap();
    let console: u16 = address.rsplit_once(':').unwrap().1.parse().unwrap();
    let get = |path: &str| -> Value {
        serde_json::from_str(&browse(console, ("GET", &format!("/api/v1/apps/{path}")), token).body)
            .unwrap()
    };
    eventually("the other process answers", || get("my-shop/v1.0/metadata")["id"] == "my-shop");

    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let headers = format!("host: localhost\r\ntraceparent: 00-{trace}-00f067aa0ba902b7-00\r\n");
    assert_eq!(
        try_http_with(shop, ("GET", "/v1.0/invoke/app/method/orders/17"), &headers, "")
            .unwrap()
            .status,
        200
    );
    assert_eq!(set(shop, "k", "1"), 204);
    for _ in 0..6 {
        assert_eq!(http(shop, "POST", "/v1.0/invoke/till/method/pay", "").status, 500);
    }

    let counted = || {
        let edges = get("-/v1.0-alpha1/insight/edges?byOperation=true")["edges"].take();
        let line = |it: &Value| {
            format!(
                "{} {} {}/{}",
                it["target"], it["operation"], it["figures"]["failed"], it["figures"]["total"]
            )
            .replace('"', "")
        };
        edges.as_array().unwrap().iter().map(line).collect::<Vec<_>>()
    };
    eventually("all is counted", || {
        counted() == ["app GET /orders/{id} 0/1", "till POST /pay 6/6", "statestore set 0/1"]
    });
    assert!(
        command(&sandbox, &["trace", trace, "-a", "app"])
            .contains("my-shop calls app GET /orders/{id}")
    );
    assert!(command(&sandbox, &["review", "-a", "app"]).contains("no-timeout:my-shop"));

    let slo = "\u{feff}kind: SLO\r\nmetadata: {name: pay}\r\nspec:\r\n  calls: {app: till}\r\n  target: 99.9%\r\n";
    command(
        &sandbox,
        &["slo", "apply", "-a", "app", "-f", sandbox.file("slo.yaml", slo).to_str().unwrap()],
    );
    let edges = get("-/v1.0-alpha1/insight/edges?slo=pay")["edges"].take();
    assert!(
        matches!(&edges.as_array().unwrap()[..], [only] if only["target"] == "till"),
        "{edges}"
    );

    let problems = get("-/v1.0-alpha1/problems").to_string();
    let doctor = command(&sandbox, &["doctor"]);
    for what in ["the callee till is away", "the SLO pay is at risk"] {
        assert!(problems.contains(what) && doctor.contains(what), "{problems}\n{doctor}");
    }
    let elsewhere = command(&sandbox, &["doctor", "--data-dir", "another"]);
    assert!(!elsewhere.contains("till"), "{elsewhere}");
}

#[test]
fn the_backlog_of_a_stopped_app_is_found_under_its_consumer_id() {
    let sandbox = Sandbox::new();
    let metrics = free_port();
    let bus = "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: bus}, spec: {type: pubsub.outrigger, version: v1, metadata: [{name: consumerID, value: '{appID}-readers'}]}}";
    let resources = sandbox.file("resources/bus.yaml", bus);
    let resources = ["--resources-path", resources.parent().unwrap().to_str().unwrap()];
    let subscription = "{apiVersion: dapr.io/v2alpha1, kind: Subscription, metadata: {name: s}, spec: {pubsubname: bus, topic: t, routes: {default: /t}}}";
    sandbox.file("resources/subscription.yaml", subscription);

    let (_watcher, api) =
        sandbox.sidecar(&[&resources[..], &["--metrics-port", &metrics.to_string()]].concat());
    let (mail, _) = sandbox
        .sidecar(&[&resources[..], &["--app-id", "mail", "--app-port", &plain_app()]].concat());
    eventually("the group", || {
        stdout(&sandbox.output(&["topic", "show", "bus", "t", "-a", "app"]))
            .contains("mail-readers")
    });

    let delete = ["topic", "delete-group", "bus", "t", "mail-readers", "-a", "app"];
    eventually("the other process", || {
        http(api, "GET", "/v1.0-alpha1/registry/mail", "").body.contains("mail")
    });
    assert!(stderr(&sandbox.output(&delete)).contains("ERR_CONSUMER_GROUP_IN_USE"));

    mail.stop();
    assert_eq!(http(api, "POST", "/v1.0/publish/bus/t", "1").status, 204);
    let backlog = |app: &str| {
        serde_json::from_str::<Value>(&http(metrics, "GET", &format!("/scale/{app}"), "").body)
            .unwrap()["backlog"]
            .take()
    };
    assert_eq!([backlog("mail"), backlog("other/mail"), backlog("mail-readers")], [1, 0, 0]);
    eventually("the group is deleted", || sandbox.output(&delete).status.success());
    assert_eq!(backlog("mail"), 0);
}

#[test]
fn a_failing_cron_binding_is_a_problem_whose_app_is_found_in_its_namespace() {
    let sandbox = Sandbox::new();
    let cron = "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: tick}, spec: {type: bindings.cron, version: v1, metadata: [{name: schedule, value: '@every 100ms'}, {name: direction, value: input}]}}";
    sandbox.file("r/cron.yaml", cron);

    let app = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = app.local_addr().unwrap().port().to_string();
    crate::harness::spawn(move || {
        for mut stream in app.incoming().flatten() {
            drop(std::io::Read::read(&mut stream, &mut [0; 4096]));
            drop(std::io::Write::write_all(
                &mut stream,
                b"HTTP/1.1 500 No\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            ));
        }
    });

    let (_prod, _) = sandbox.sidecar(&["--namespace", "prod"]);
    let (_stage, stage) =
        sandbox.sidecar(&["--namespace", "stage", "--resources-path", "r", "--app-port", &port]);
    eventually("the problem", || {
        http(stage, "GET", "/v1.0-alpha1/problems", "").body.contains("binding-failing")
    });
    let has_binding = |app| command(&sandbox, &["metadata", "-a", app]).contains("bindings.cron");
    assert_eq!(["prod/app", "stage/app"].map(has_binding), [false, true]);
}

#[test]
fn two_slos_of_one_name_are_refused() {
    let sandbox = Sandbox::new();
    let slo = "---\nkind: SLO\nmetadata: {name: pay}\nspec: {calls: {app: till}, target: 99%}\n";
    let file = sandbox.file("slo.yaml", &slo.repeat(2));
    let output = sandbox.command(&["slo", "apply", "-f", file.to_str().unwrap()]).output().unwrap();
    assert!(stderr(&output).contains("another SLO named pay"), "{}", stderr(&output));
}

#[test]
fn an_app_that_keeps_ending_is_a_problem() {
    let sandbox = Sandbox::new();
    let run = ["run", "-a", "frail", "-H", "0", "-G", "0", "-M", "0", "--restart", "--", "false"];
    let _running = sandbox.start(&run);
    eventually("doctor names it", || {
        command(&sandbox, &["doctor"]).contains("an instance of frail has been restarted")
    });
}
