//! Protections in a running system: stored responses stay with their user, and neither a slip nor a reload opens a door.
#![cfg(test)]

mod doors;
mod slips;

use crate::gateway::guarded;
use anyhow::Result;
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, http, ports};
use std::{
    fs,
    os::unix::fs::symlink,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

const OPEN: &str = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: open}, spec: {rules: [{backendRefs: [{name: shop}]}]}}\n";
const CACHE: &str = "---\n{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {caches: {c: {freshFor: 10m}}}, targets: {apps: {shop: {cache: c}}}}}\n";

/// An app that checks logins itself, and answers with the one that it got.
fn shop() -> Result<(App, Node)> {
    let app = App::start(|incoming| {
        if incoming.path.starts_with("/dapr/") {
            return Reply::status(404);
        }
        let login = incoming.headers.iter().find(|(name, _)| name == "x-login");
        Reply::status(200).body(login.map(|(_, value)| value.clone()).unwrap_or_default())
    })?;
    let sidecar = Start::sidecar("shop")
        .app_port(app.port)
        .switch("--idempotency-keys")
        .components()
        .ready()?;
    Ok((app, sidecar))
}

fn status(port: u16, path: &str) -> u16 {
    http::send(port, "GET", path, &[], b"").unwrap().status
}

#[test]
fn a_stored_response_goes_only_to_its_user() -> Result<()> {
    let (app, sidecar) = shop()?;
    let port = ports::free();
    let routes = [OPEN, CACHE, &guarded("admin", "{apiKey: {}}")].concat();
    let _gateway = Start::gateway(port, &routes).data(&sidecar.data).ready()?;
    eventually("the shop", || (status(port, "/") == 200).then_some(()));
    let key = ("idempotency-key", "order-1");
    let send = |method, path, user| http::send(port, method, path, &[key, ("x-login", user)], b"");

    assert_eq!(send("POST", "/pay", "ann")?.text(), "ann");
    assert_eq!(send("POST", "/pay", "bob")?.status, 422);
    assert_eq!(http::send(port, "POST", "/pay", &[key], b"")?.status, 422);
    assert_eq!(send("POST", "/pay", "ann")?.text(), "ann");
    assert_eq!(app.bodies("/pay").len(), 1);

    for user in ["ann", "bob", "ann"] {
        assert_eq!(send("GET", "/me", user)?.text(), user);
    }
    assert_eq!(app.bodies("/me").len(), 2);
    Ok(())
}

/// The file that has the guarded route in this round.
fn guard_file(round: usize) -> &'static str {
    ["a.yaml", "z.yaml"][round % 2]
}

/// The guarded route, and one that tells that this round is in force.
fn guards(round: usize) -> String {
    let policy = "{apiKey: {}}";
    guarded("admin", policy) + &OPEN.replace("name: open", "name: round").replace(
        "backendRefs: [{name: shop}]",
        &format!("matches: [{{path: {{value: /round/{round}}}}}], filters: [{{type: RequestRedirect, requestRedirect: {{port: 1}}}}]"),
    )
}

/// Updates `folder` in the steps in which Kubernetes updates a mounted `ConfigMap`.
fn mount(folder: &Path, round: usize) -> Result<()> {
    let version = format!("..{round}");
    let files = [("open.yaml", OPEN.to_owned()), (guard_file(round), guards(round))];
    fs::create_dir(folder.join(&version))?;
    for (name, text) in &files {
        fs::write(folder.join(&version).join(name), text)?;
    }
    symlink(&version, folder.join("..data_tmp"))?;
    fs::rename(folder.join("..data_tmp"), folder.join("..data"))?;
    for (name, _) in files.iter().filter(|(name, _)| !folder.join(name).is_symlink()) {
        symlink(format!("..data/{name}"), folder.join(name))?;
    }
    if let Some(before) = round.checked_sub(1) {
        fs::remove_file(folder.join(guard_file(before)))?;
        fs::remove_dir_all(folder.join(format!("..{before}")))?;
    }
    Ok(())
}

/// Updates `folder` as a script does: it removes one file, and then writes the other.
fn rewrite(folder: &Path, round: usize) -> Result<()> {
    match round.checked_sub(1) {
        None => fs::write(folder.join("open.yaml"), OPEN)?,
        Some(before) => fs::remove_file(folder.join(guard_file(before)))?,
    }
    if round == 1 {
        // Long enough for a reload to see the folder without the guard.
        outrigger_tests::wait::poll(std::time::Duration::from_millis(400), || None::<()>);
    }
    Ok(fs::write(folder.join(guard_file(round)), guards(round))?)
}

fn reload_under_load(rounds: usize, update: fn(&Path, usize) -> Result<()>) -> Result<()> {
    let (_app, sidecar) = shop()?;
    let folder = Folder::new("routes")?;
    let port = ports::free();
    update(folder.path(), 0)?;
    let start =
        Start::gateway(port, "---").flag("--resources-path", folder.path().to_str().unwrap());
    let _gateway = start.data(&sidecar.data).ready()?;
    eventually("the shop", || (status(port, "/") == 200).then_some(()));
    let has_failed = AtomicBool::new(false);
    thread::scope(|scope| {
        let updates = scope.spawn(|| {
            for round in (1..=rounds).take_while(|_| !has_failed.load(Ordering::Relaxed)) {
                update(folder.path(), round).unwrap();
                eventually("the reload", || {
                    (status(port, &format!("/round/{round}")) == 302).then_some(())
                });
            }
        });
        let mut connection = http::Connection::open(port)?;
        while !updates.is_finished() {
            for (path, expected) in [("/admin", 401), ("/", 200)] {
                connection.raw(format!("GET {path} HTTP/1.1\r\nhost: a\r\n\r\n").as_bytes())?;
                let status = connection.response(false)?.status;
                has_failed.store(status != expected, Ordering::Relaxed);
                assert_eq!(status, expected, "{path}");
            }
        }
        Ok(())
    })
}

#[test]
fn a_route_that_moves_between_files_stays_guarded() -> Result<()> {
    reload_under_load(5, mount)?;
    reload_under_load(5, rewrite)
}

#[test]
fn a_thousand_reloads_open_nothing() -> Result<()> {
    reload_under_load(500, mount)?;
    reload_under_load(500, rewrite)
}

#[test]
fn the_apps_of_one_process_each_call_their_own_endpoint() -> Result<()> {
    let bank = App::start(|incoming| Reply::status(200).body(incoming.path.clone()))?;
    let folder = Folder::new("endpoints")?;
    let apps = ["shop", "billing"].map(|id| (id, ports::free()));
    let mut run_file = "version: 1\napps:\n".to_owned();
    for (id, port) in apps {
        let endpoint = format!(
            "{{apiVersion: dapr.io/v1alpha1, kind: HTTPEndpoint, metadata: {{name: bank}}, spec: {{baseUrl: 'http://127.0.0.1:{}/{id}'}}}}",
            bank.port
        );
        folder.write(&format!("{id}/bank.yaml"), &endpoint)?;
        run_file += &format!(
            "- {{appID: {id}, appDirPath: ., resourcesPath: {id}, command: [sleep, '600'], daprHTTPPort: {port}, daprGRPCPort: {}}}\n",
            ports::free()
        );
    }
    let _node = Start::run_file(&folder.write("dapr.yaml", &run_file)?).launch()?;
    // The last app first, so that both have started.
    for (id, port) in apps.into_iter().rev() {
        let call = || http::send(port, "GET", "/v1.0/invoke/bank/method/pay", &[], b"").ok();
        assert_eq!(eventually("the app", call).text(), format!("/{id}/pay"));
    }
    Ok(())
}

#[test]
fn a_configuration_that_is_cut_off_leaves_its_restrictions_in_force() -> Result<()> {
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {name: shop}\nspec:";
    let folder = Folder::new("cut")?;
    let file = folder.write(
        "config.yaml",
        &format!("{head} {{api: {{denied: [{{name: state, version: v1, protocol: http}}]}}}}"),
    )?;
    let node = Start::sidecar("shop").flag("--config", &file.to_string_lossy()).ready()?;
    let is_open = || status(node.ports.http, "/v1.0/state/statestore/k") == 204;
    folder.write("config.yaml", head)?;
    eventually("the refusal", || node.log().contains("cut off").then_some(()));
    assert!(!is_open());
    folder.write("config.yaml", &format!("{head} {{}}"))?;
    eventually("the reload", || is_open().then_some(()));
    Ok(())
}

#[test]
fn a_component_that_is_cut_off_keeps_its_protections() -> Result<()> {
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: bus}\nspec:\n  type: pubsub.in-memory\n  version: v1\n  metadata:";
    let folder = Folder::new("cut-component")?;
    let file =
        folder.write("bus.yaml", &format!("{head} [{{name: protectedTopics, value: pay}}]\n"))?;
    let node = Start::sidecar("shop")
        .flag("--resources-path", &file.with_file_name("").to_string_lossy())
        .ready()?;
    let is_open = || {
        http::send(node.ports.http, "POST", "/v1.0/publish/bus/pay", &[], b"1")
            .is_ok_and(|it| it.status == 204)
    };
    folder.write("bus.yaml", head.trim_end_matches("1\n  metadata:"))?;
    eventually("the refusal", || node.log().contains("cut off").then_some(()));
    assert!(!is_open());
    folder.write("bus.yaml", &format!("{head} []\n"))?;
    eventually("the reload", || is_open().then_some(()));
    Ok(())
}

#[test]
fn a_guard_of_the_http_api_warns_that_grpc_is_open() -> Result<()> {
    const WARNING: &str = "guard in httpPipeline does not check the gRPC API";
    const GUARD: &str = "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: guard},
        spec: {type: middleware.http.routerchecker, version: v1, metadata: [{name: rule, value: '^/v1.0/'}]}}";
    const PIPELINE: &str =
        "{apiVersion: dapr.io/v1alpha1, kind: Configuration, metadata: {name: shop},
        spec: {httpPipeline: {handlers: [{name: guard, type: middleware.http.routerchecker}]}}}";
    let folder = Folder::new("guard")?;
    let file = folder.write("shop.yaml", PIPELINE)?.display().to_string();
    let start = || Start::sidecar("shop").resource("guard.yaml", GUARD).flag("--config", &file);
    for (start, warns) in
        [(start(), true), (start().environment("DAPR_API_TOKEN", "sesame"), false)]
    {
        let mut node = start.ready()?;
        node.stop()?;
        assert_eq!(node.log().contains(WARNING), warns, "{}", node.log());
    }
    Ok(())
}
