//! Two hosts: runtimes with data folders of their own, which call each other over mutual TLS. One has the authority, the
//! others join it with tokens.

use anyhow::{Context, Result, ensure};
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, http::Response, ports, tools};
use serde_json::{Value, json};
use std::{
    ffi::OsStr,
    fs,
    path::Path,
    process::{Command, Output},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

/// A simulated host, identified by its data folder.
pub(super) struct Host {
    pub(super) data: Folder,
    pub(super) port: u16,
}

impl Host {
    pub(super) fn new(name: &str) -> Result<Self> {
        Ok(Self { data: Folder::new(name)?, port: ports::free() })
    }

    /// `outrigger ca ...` on this host.
    fn ca(&self, arguments: &[&str]) -> Result<Output> {
        self.run("ca", arguments)
    }

    fn run(&self, name: &str, arguments: &[&str]) -> Result<Output> {
        let mut command = Command::new(tools::binary()?);
        command.arg(name).args(arguments).arg("--data-dir").arg(self.data.path());
        Ok(command.env_remove("OUTRIGGER_JOIN_TOKEN").output()?)
    }

    pub(super) fn ca_output(&self, arguments: &[&str]) -> Result<String> {
        self.output("ca", arguments)
    }

    /// What `outrigger NAME ...` prints on this host.
    pub(super) fn output(&self, name: &str, arguments: &[&str]) -> Result<String> {
        let output = self.run(name, arguments)?;
        let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{name} {arguments:?}: {error}");
        Ok(printed)
    }

    /// A runtime of this host that knows where the apps of others are.
    fn start(&self, app_id: &str, others: &[(&str, &Host)]) -> Result<Start> {
        let mut text =
            "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata:\n  name: hosts\nspec:\n"
                .to_owned();
        if !others.is_empty() {
            text.push_str("  nameResolution:\n    component: static\n    version: v1\n    configuration:\n      apps:\n");
        }
        for (app, host) in others {
            text.push_str(&format!("        {app}: \"127.0.0.1:{}\"\n", host.port));
        }
        self.configured(app_id, &text)
    }

    fn configured(&self, app_id: &str, text: &str) -> Result<Start> {
        let config = self.data.write(&format!("{app_id}.yaml"), text)?;
        Ok(Start::sidecar(app_id)
            .data(self.data.path())
            .flag("--config", &config.display().to_string())
            .flag("--dapr-internal-grpc-port", &self.port.to_string()))
    }

    fn address(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }
}

fn app(name: &'static str) -> Result<App> {
    App::start(move |incoming| {
        Reply::json(&json!({
            "app": name,
            "path": incoming.path,
            "caller": incoming.header("dapr-caller-app-id"),
            "inner": incoming.headers.iter().filter(|(name, _)| name.starts_with("outrigger")).count(),
        }))
    })
}

/// The paths that the app was called at.
fn requested_paths(app: &App) -> Vec<String> {
    let paths = app.seen().into_iter().map(|incoming| incoming.path);
    paths.filter(|path| !["/dapr/subscribe", "/dapr/config"].contains(&path.as_str())).collect()
}

fn call(node: &Node, path: &str) -> Result<Response> {
    node.send("GET", path, &[], b"")
}

/// Lets the caller `a` in, at one path, and no other.
const ACCESS: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata:
  name: access
spec:
  accessControl:
    defaultAction: deny
    trustDomain: public
    policies:
      - appId: a
        defaultAction: deny
        trustDomain: public
        namespace: default
        operations:
          - name: /open
            httpVerb: ['*']
            action: allow
";

/// Calls `b` until it responds: another host may still be starting.
fn gets_through(node: &Node) {
    eventually("a call that gets through", || {
        let answer = call(node, "/v1.0/invoke/b/method/x").ok()?;
        (answer.status == 200).then_some(())
    });
}

#[test]
fn apps_of_two_hosts_call_each_other_under_an_access_list() -> Result<()> {
    let north = Host::new("north")?;
    let south = Host::new("south")?;
    let east = Host::new("east")?;
    let served = app("b")?;
    let b = north.configured("b", ACCESS)?.app_port(served.port).switch("--enable-mtls").ready()?;
    let join = |host: &Host, app: &str| -> Result<Node> {
        let token = north.ca_output(&["token", "--app-id", app, "-o", "name"])?;
        let start = host.start(app, &[("b", &north)])?;
        start.flag("--ca", &north.address()).flag("--join-token", &token).ready()
    };
    let a = join(&south, "a")?;
    let c = join(&east, "c")?;
    let answer = call(&a, "/v1.0/invoke/b/method/open")?;
    ensure!(answer.status == 200, "{}\n{}\n{}", answer.text(), a.log(), b.log());
    ensure!(
        answer.json() == json!({ "app": "b", "path": "/open", "caller": "a", "inner": 0 }),
        "{answer:?}"
    );
    // The hosts run on one machine, so their clocks agree within the precision of the measurement.
    let known = a.get("/v1.0-alpha1/registry")?.json()["hosts"].take();
    let millis = |name: &str| known[0][name].as_i64().map(i64::abs).context("no number");
    ensure!(known[0]["host"] == format!("127.0.0.1:{}", north.port), "{known}");
    ensure!(millis("clockSkewMs")? <= millis("clockSkewWithinMs")?, "{known}");
    for (node, path) in [(&a, "closed"), (&a, "open/../closed"), (&c, "open")] {
        let refused = call(node, &format!("/v1.0/invoke/b/method/{path}"))?;
        ensure!(refused.status == 403 || refused.status == 400, "{path}: {}", refused.text());
    }
    let spoofed = c.send(
        "GET",
        "/v1.0/invoke/b/method/open",
        &[("outrigger-peer-caller", "public/default/a"), ("dapr-caller-app-id", "a")],
        b"",
    )?;
    ensure!(spoofed.status == 403, "{}", spoofed.text());
    ensure!(requested_paths(&served) == ["/open"], "{:?}", served.seen());
    // A token is for one use; a host that has joined needs none.
    drop(a);
    let again = south.start("a", &[("b", &north)])?.flag("--ca", &north.address()).ready()?;
    ensure!(call(&again, "/v1.0/invoke/b/method/open")?.status == 200, "{}", again.log());
    [&again, &b, &c].into_iter().for_each(Node::assert_no_panic);
    Ok(())
}

#[test]
fn unauthenticated_hosts_are_rejected() -> Result<()> {
    let north = Host::new("proof-n")?;
    let south = Host::new("proof-s")?;
    let west = Host::new("proof-w")?;
    let served = app("b")?;
    let b = north.start("b", &[])?.app_port(served.port).switch("--enable-mtls").ready()?;
    let token = north.ca_output(&["token", "--app-id", "a", "-o", "name"])?;
    let refused = |host: &Host, flags: &[(&str, &str)], code: &str| -> Result<()> {
        let mut start = host.start("a", &[("b", &north)])?;
        for (flag, value) in flags {
            start = start.flag(flag, value);
        }
        let mut node = start.launch()?;
        node.wait(Duration::from_secs(60))?;
        let log = node.log() + &node.output();
        ensure!(log.contains("OUTR-0033") && log.contains(code), "{code} is not in\n{log}");
        Ok(())
    };
    let ca = north.address();
    let joined = south.ca_output(&["join", "--ca", &ca, "--token", &token, "--app-id", "a"])?;
    ensure!(joined.contains("spiffe://public/ns/default/a"), "{joined}");
    refused(&west, &[("--ca", &ca), ("--join-token", &token)], "ERR_IDENTITY_TOKEN_USED")?;
    refused(&west, &[("--ca", &ca), ("--join-token", &token[1..])], "ERR_IDENTITY_NOT_A_TOKEN")?;
    refused(&west, &[("--ca", &ca)], "has not joined")?;
    let other = north.ca_output(&["token", "--app-id", "other", "-o", "name"])?;
    refused(&west, &[("--ca", &ca), ("--join-token", &other)], "ERR_IDENTITY_TOKEN_FOR_ANOTHER")?;
    // A different authority with the same name is not trusted.
    west.ca_output(&["init"])?;
    let foreign = west.ca_output(&["token", "--app-id", "a", "-o", "name"])?;
    refused(
        &south,
        &[("--ca", &ca.replace("127.0.0.1", "localhost")), ("--join-token", &foreign)],
        "ERR_IDENTITY_OTHER_ROOT",
    )?;
    let stranger = west.start("a", &[("b", &north)])?.flag("--ca", "local").ready()?;
    let answer = call(&stranger, "/v1.0/invoke/b/method/x")?;
    ensure!(answer.status >= 500, "{}", answer.text());
    // Without an identity no call is possible, and the error says so.
    drop(stranger);
    let nobody = west.start("a", &[("b", &north)])?.ready()?;
    let answer = call(&nobody, "/v1.0/invoke/b/method/x")?;
    ensure!(answer.status >= 400, "{}", answer.text());
    ensure!(requested_paths(&served).is_empty(), "{:?}", served.seen());
    b.assert_no_panic();
    Ok(())
}

#[test]
fn certificate_files_of_an_external_authority_are_loaded_and_reloaded() -> Result<()> {
    let north = Host::new("files-n")?;
    let south = Host::new("files-s")?;
    let served = app("b")?;
    north.ca_output(&["init", "--trust-domain", "prod.example.com"])?;
    let folders = [north.data.join("for-a"), north.data.join("for-b")];
    let issue = |app: &str, folder: &Path| {
        north.ca_output(&["issue", "--app-id", app, "--out", &folder.display().to_string()])
    };
    issue("a", &folders[0])?;
    issue("b", &folders[1])?;
    let flag =
        |start: Start, folder: &Path| start.flag("--identity-dir", &folder.display().to_string());
    let b = flag(north.start("b", &[])?.app_port(served.port), &folders[1]).ready()?;
    let a = flag(south.start("a", &[("b", &north)])?, &folders[0]).ready()?;
    gets_through(&a);
    let mode = fs::metadata(folders[0].join("tls.key"))?;
    ensure!(std::os::unix::fs::PermissionsExt::mode(&mode.permissions()) & 0o077 == 0, "{mode:?}");
    // New certificates from a new root; the old root is retired, so only a host that has reloaded them is trusted.
    let before = north.ca_output(&["show", "-o", "name"])?;
    north.ca_output(&["rotate"])?;
    north.ca_output(&["retire", &before])?;
    issue("b", &folders[1])?;
    issue("a", &folders[0])?;
    let new = |node: &Node| node.log().contains("has a new certificate").then_some(());
    eventually("the callee has its new certificate", || new(&b));
    eventually("the caller has its new certificate", || new(&a));
    gets_through(&a);
    let bundle = north.ca_output(&["export"])?;
    ensure!(bundle.matches("BEGIN CERTIFICATE").count() == 1, "{bundle}");
    Ok(())
}

/// Certificates that live for ten seconds, and three new roots in between.
#[test]
fn nothing_fails_while_certificates_and_roots_change() -> Result<()> {
    let north = Host::new("rotate-n")?;
    let south = Host::new("rotate-s")?;
    let served = app("b")?;
    let short = |start: Start| start.flag("--certificate-ttl", "10s").flag("--clock-skew", "1s");
    let b = short(north.start("b", &[])?.app_port(served.port)).switch("--enable-mtls").ready()?;
    let token = north.ca_output(&["token", "--app-id", "a", "-o", "name"])?;
    let a = south.start("a", &[("b", &north)])?.flag("--ca", &north.address());
    let a = a.flag("--join-token", &token).ready()?;
    let stop = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicUsize::new(0));
    let http = a.ports.http;
    let callers: Vec<_> = (0..4)
        .map(|_| {
            let stop = Arc::clone(&stop);
            let done = Arc::clone(&done);
            thread::Builder::new().spawn(move || -> Result<()> {
                let mut connection = outrigger_tests::http::Connection::open(http)?;
                while !stop.load(Ordering::Relaxed) {
                    let path = "/v1.0/invoke/b/method/x";
                    let answer = connection.request("POST", path, &[], b"{}")?;
                    ensure!(answer.status == 200, "after {done:?} calls: {}", answer.text());
                    done.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            })
        })
        .collect::<std::io::Result<_>>()?;
    let roots = |count: usize| {
        let printed = north.ca_output(&["show", "-o", "name"]).ok()?;
        (printed.lines().count() >= count).then_some(())
    };
    for round in 0..3 {
        north.ca_output(&["rotate"])?;
        eventually("the new root", || roots(round.min(1) + 1));
        let renewed = |log: &str| log.matches("has a new certificate").count();
        let log = || a.log();
        let before = renewed(&log());
        eventually("another certificate of the caller", || {
            (renewed(&log()) > before).then_some(())
        });
    }
    stop.store(true, Ordering::Relaxed);
    for caller in callers {
        caller
            .join()
            .ok()
            .context("a caller panicked")?
            .with_context(|| format!("{}\n----\n{}", a.log(), b.log()))?;
    }
    let calls = done.load(Ordering::Relaxed);
    ensure!(calls > 200, "only {calls} calls");
    Ok(())
}

/// The procedure after a theft of keys, and for a host that was offline meanwhile.
#[test]
fn a_root_is_retired_and_hosts_come_back() -> Result<()> {
    let north = Host::new("theft-n")?;
    let south = Host::new("theft-s")?;
    let served = app("b")?;
    let b = north.start("b", &[])?.app_port(served.port).switch("--enable-mtls").ready()?;
    let start = |token: Option<&str>| -> Result<Node> {
        let start = south.start("a", &[("b", &north)])?.flag("--ca", &north.address());
        match token {
            Some(token) => start.flag("--join-token", token).ready(),
            None => start.ready(),
        }
    };
    let token = || north.ca_output(&["token", "--app-id", "a", "-o", "name"]);
    let signing = || -> Result<String> {
        let roots: Value = serde_json::from_str(&north.ca_output(&["show", "-o", "json"])?)?;
        let roots = roots.as_array().context("no roots")?;
        let signing = roots.iter().find(|root| root["state"] == "signs");
        Ok(signing.and_then(|root| root["fingerprint"].as_str()).context("none signs")?.to_owned())
    };
    let renewed = |a: &Node| {
        eventually("a new certificate", || a.log().contains("has a new certificate").then_some(()))
    };
    drop(start(Some(&token()?))?);
    let stolen = signing()?;
    north.ca_output(&["rotate"])?;
    let a = start(None)?;
    renewed(&a);
    let trusted = south.ca_output(&["show", "-o", "json"])?;
    ensure!(trusted.contains(&signing()?) && trusted.contains(&stolen), "{trusted}");
    north.ca_output(&["retire", &stolen])?;
    drop(a);
    let a = start(None)?;
    gets_through(&a);
    // It does not renew before the only root that it knows is retired, and its open connection is cut.
    renewed(&a);
    let stolen = signing()?;
    north.ca_output(&["rotate"])?;
    north.ca_output(&["retire", &stolen])?;
    eventually("the cut", || b.log().contains("from another host is closed").then_some(()));
    drop(a);
    let locked_out = start(None)?;
    eventually("a call that is refused for its root", || {
        let refused = call(&locked_out, "/v1.0/invoke/b/method/x").ok()?;
        refused.text().contains("ERR_IDENTITY_UNTRUSTED").then_some(())
    });
    drop(locked_out);
    let a = start(Some(&token()?))?;
    gets_through(&a);
    ensure!(!south.ca_output(&["show", "-o", "json"])?.contains(&stolen));
    [&a, &b].into_iter().for_each(Node::assert_no_panic);
    Ok(())
}

/// The official client: invocation, proxied gRPC with metadata, trailers, streams both ways, and statuses.
#[test]
fn grpc_goes_from_host_to_host() -> Result<()> {
    let north = Host::new("grpc-n")?;
    let south = Host::new("grpc-s")?;
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/grpc_app.py");
    let command: [&OsStr; 2] = [python.as_os_str(), app.as_os_str()];
    let start = |host: &Host, app_id: &str, others: &[(&str, &Host)]| -> Result<Start> {
        let config = host.data.join(&format!("{app_id}.yaml"));
        drop(host.start(app_id, others)?);
        Ok(Start::run(app_id, &command)
            .app_port(ports::free())
            .flag("--app-protocol", "grpc")
            .components()
            .environment("PYTHONDONTWRITEBYTECODE", "1")
            .flag("--log-level", "info")
            .flag("--config", &config.display().to_string())
            .flag("--dapr-internal-grpc-port", &host.port.to_string())
            .data(host.data.path()))
    };
    let peer =
        start(&north, "peer", &[])?.environment("STAY", "1").switch("--enable-mtls").ready()?;
    let token = north.ca_output(&["token", "--app-id", "caller", "-o", "name"])?;
    let mut caller = start(&south, "caller", &[("peer", &north)])?
        .environment("CALLED_APP_ID", "peer")
        .flag("--ca", &north.address())
        .environment("OUTRIGGER_JOIN_TOKEN", token)
        .launch()?;
    let status = caller.wait(Duration::from_secs(120))?;
    let log = caller.log();
    for check in ["invoke.self", "proxy.unary", "proxy.stream", "proxy.status"] {
        ensure!(
            log.contains(&format!("check {check} ok")),
            "{check} did not hold\n{log}\n{}",
            peer.log()
        );
    }
    ensure!(status.success(), "ended with {status}\n{log}");
    Ok(())
}

#[test]
fn the_authority_is_managed_from_the_command_line() -> Result<()> {
    let north = Host::new("ca")?;
    let missing = north.ca(&["show"])?;
    let printed = String::from_utf8_lossy(&missing.stderr).into_owned();
    ensure!(missing.status.code() == Some(3) && printed.contains("OUTR-0034"), "{printed}");
    north.ca_output(&["init"])?;
    let first: Value = serde_json::from_str(&north.ca_output(&["show", "-o", "json"])?)?;
    ensure!(first[0]["state"] == "signs" && first[0]["trustDomain"] == "public", "{first}");
    north.ca_output(&["init", "--trust-domain", "other"])?;
    let rotated: Value = serde_json::from_str(&north.ca_output(&["rotate", "-o", "json"])?)?;
    ensure!(rotated[0]["fingerprint"] == first[0]["fingerprint"], "{rotated}");
    ensure!(rotated[0]["state"] == "trusted" && rotated[1]["state"] == "signs", "{rotated}");
    ensure!(north.ca_output(&["export"])?.matches("BEGIN CERTIFICATE").count() == 2);
    for wrong in [&["retire", "00000000"][..], &["token", "--app-id", "a/b"], &["retire", "ff"]] {
        let output = north.ca(wrong)?;
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(!output.status.success() && printed.contains("OUTR-0034"), "{wrong:?}: {printed}");
    }
    // The store alone, as a backup holds it, signs nothing.
    let backup = north.data.join("backup");
    let restored = Host { data: Folder::new("ca-restored")?, port: 0 };
    let run = |arguments: &[&OsStr]| -> Result<()> {
        let output = Command::new(tools::binary()?).args(arguments).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    let folder = OsStr::new("--data-dir");
    run(&["backup".as_ref(), backup.as_os_str(), folder, north.data.path().as_os_str()])?;
    run(&["restore".as_ref(), backup.as_os_str(), folder, restored.data.path().as_os_str()])?;
    ensure!(!restored.data.join("identity.seal").exists());
    restored.ca_output(&["show"])?;
    let sealed = restored.ca(&["issue", "--app-id", "a", "--out", "x"])?;
    let printed = String::from_utf8_lossy(&sealed.stderr).into_owned();
    ensure!(!sealed.status.success() && printed.contains("sealed"), "{printed}");
    fs::copy(north.data.join("identity.seal"), restored.data.join("identity.seal"))?;
    let out = restored.data.join("x");
    restored.ca_output(&["issue", "--app-id", "a", "--out", &out.display().to_string()])?;
    ensure!(out.join("tls.crt").exists());
    Ok(())
}

#[test]
fn a_tenant_reaches_its_own_cell_and_never_another() -> Result<()> {
    let hosts = [Host::new("a")?, Host::new("b")?, Host::new("front")?];
    let apps = [app("a")?, app("b")?];
    let _first = hosts[0]
        .start("shop", &[])?
        .environment("NAMESPACE", "a")
        .app_port(apps[0].port)
        .switch("--enable-mtls")
        .ready()?;
    let joined = |start: Start, app: &str, namespace: &str| {
        let token = hosts[0].ca_output(&["token", "--app-id", app, "--namespace", namespace])?;
        start
            .environment("NAMESPACE", namespace)
            .environment("OUTRIGGER_JOIN_TOKEN", token)
            .flag("--ca", &hosts[0].address())
            .ready()
    };
    let mut second = joined(hosts[1].start("shop", &[])?.app_port(apps[1].port), "shop", "b")?;
    let resolution = json!({"component": "static", "configuration": {
        "apps": {"shop.a": format!("127.0.0.1:{}", hosts[0].port), "shop.b": format!("127.0.0.1:{}", hosts[1].port)},
        "cells": {"shop": {"header": "Tenant", "hashed": ["a"], "pins": {"acme": "b"}}},
    }});
    let file = json!({"apiVersion": "dapr.io/v1alpha1", "kind": "Configuration", "metadata": {"name": "c"}, "spec": {"nameResolution": resolution}});
    let front = joined(hosts[2].configured("front", &file.to_string())?, "front", "default")?;
    let cell = |tenant| {
        front
            .send("GET", "/v1.0/invoke/shop/method/x", &[("tenant", tenant)], b"")
            .map(|it| it.json()["app"].take())
    };
    assert_eq!([cell("acme")?, cell("other")?], ["b", "a"]);
    assert!(call(&front, "/v1.0/invoke/shop/method/x")?.text().contains("in the header tenant"));
    assert_eq!(cell("acme, acme")?, Value::Null);
    second.kill()?;
    assert_eq!([cell("acme")?, cell("other")?], [Value::Null, json!("a")]);
    assert_eq!(requested_paths(&apps[0]).len(), 2);
    Ok(())
}
