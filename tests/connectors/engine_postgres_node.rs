//! Runtimes and commands with `--store postgres://`.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{
    Folder, Node, Start, eventually, http, ports, servers::Postgres, tools, wait,
};
use serde_json::json;
use std::{
    process::{Command, Output},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

fn outrigger(store: &str, arguments: &[&str]) -> Result<Output> {
    let home = Folder::new("home")?;
    let mut command = Command::new(tools::binary()?);
    command.env_clear().env("HOME", home.path()).env("OUTRIGGER_STORE", store);
    Ok(command.args(arguments).output()?)
}

pub(super) fn doctor(store: &str) -> Result<String> {
    let line = ["doctor", "-o", "json", "-H", "0", "-G", "0", "-M", "0"];
    Ok(String::from_utf8(outrigger(store, &line)?.stdout)?)
}

/// A runtime with a data folder of its own, as on another machine.
fn start(store: &str) -> Result<Node> {
    Start::sidecar("app").flag("--store", store).ready()
}

fn set(node: &Node, key: &str) -> Result<()> {
    let answer = node.post("/v1.0/state/statestore", &json!([{ "key": key, "value": key }]))?;
    ensure!(answer.status == 204, "{}", answer.text());
    Ok(())
}

fn get(node: &Node, key: &str) -> Result<http::Response> {
    node.get(&format!("/v1.0/state/statestore/{key}"))
}

#[test]
fn tls_with_a_password_and_a_warning_without_a_standby() -> Result<()> {
    let server = Postgres::shared()?;
    let (name, _) = server.database()?;
    server.sql(
        "postgres",
        &format!("create user {name} password 'sesame'; alter database {name} owner to {name}"),
    )?;
    let port = server.port;
    let root = server.certificate();
    let url = |host: &str| {
        format!(
            "postgres://{name}:sesame@{host}:{port}/{name}?sslmode=verify-full&sslrootcert={}",
            root.display()
        )
    };
    let node = start(&url("localhost"))?;
    set(&node, "a")?;
    let encrypted = format!(
        "select bool_and(ssl) from pg_stat_ssl join pg_stat_activity using (pid) where usename = '{name}'"
    );
    assert_eq!(server.sql("postgres", &encrypted)?, "t");
    for report in [node.log(), doctor(&url("localhost"))?] {
        ensure!(
            report.contains("no synchronous standby") && !report.contains("sesame"),
            "{report}"
        );
    }
    // The certificate is for the name only.
    for report in [start(&url("127.0.0.1")).unwrap_err().to_string(), doctor(&url("127.0.0.1"))?] {
        ensure!(
            report.contains("OUTR-0036")
                && report.contains("certificate")
                && !report.contains("sesame"),
            "{report}"
        );
    }
    Ok(())
}

/// The holder is paused until it is replaced, and for `HOLDER_PAUSE_SECONDS` more.
#[test]
fn a_paused_holder_is_replaced_and_writes_nothing_more() -> Result<()> {
    let (_, url) = Postgres::shared()?.database()?;
    let mut old = start(&url)?;
    let acknowledged = AtomicUsize::new(0);
    let count = || acknowledged.load(Ordering::SeqCst);
    let (new, found) = std::thread::scope(|scope| {
        scope.spawn(|| {
            while count() < 10_000 && set(&old, &count().to_string()).is_ok() {
                acknowledged.fetch_add(1, Ordering::SeqCst);
            }
        });
        eventually("writes", || (count() > 20).then_some(()));
        old.signal(Signal::SIGSTOP)?;
        let new = eventually("a new holder", || start(&url).ok());
        let found =
            (0_usize..).take_while(|n| get(&new, &n.to_string()).unwrap().status == 200).count();
        let pause = std::env::var("HOLDER_PAUSE_SECONDS").map_or(Ok(0), |text| text.parse())?;
        std::thread::sleep(Duration::from_secs(pause));
        old.signal(Signal::SIGCONT)?;
        anyhow::Ok((new, found))
    })?;
    ensure!(old.wait(wait::SOON)?.code() == Some(74), "{}", old.log());
    ensure!(old.log().contains("another runtime holds"), "{}", old.log());
    ensure!(count() <= found, "{} acknowledged, {found} found", count());
    assert_eq!(get(&new, &found.to_string())?.status, 204);
    set(&new, "later")
}

#[test]
fn a_standby_takes_over_and_the_runtimes_of_other_hosts_follow() -> Result<()> {
    let (_, url) = Postgres::shared()?.database()?;
    let folders = [Folder::new("holder")?, Folder::new("standby")?];
    let peer_ports = [ports::free(), ports::free()];
    let host = |at: usize| {
        let start = Start::sidecar("app").flag("--store", &url).data(folders[at].path());
        start.switch("--enable-mtls").flag("--peer-port", &peer_ports[at].to_string())
    };
    let mut holder = host(0).ready()?;
    let mut standby = host(1).launch()?;
    eventually("a standby", || standby.log().contains("waits as a standby").then_some(()));
    ensure!(standby.log().contains("copy it from the holder"), "{}", standby.log());
    assert_eq!(standby.get("/v1.0/healthz/outbound")?.status, 204);
    assert_ne!(standby.get("/v1.0/healthz")?.status, 204);
    ensure!(!standby.get("/v1.0/healthz?components=true")?.text().contains("is away"));
    let name = std::fs::read_dir(folders[0].join("stores"))?.next().unwrap()?.file_name();
    let seal = |at: usize| folders[at].join("stores").join(&name).join("identity.seal");
    let mut token = Command::new(tools::binary()?);
    token.env_clear().env("OUTRIGGER_STORE", &url).env("OUTRIGGER_DATA_DIR", folders[0].path());
    let token = token.args(["ca", "token", "--store"]).output()?;
    ensure!(token.status.success(), "{token:?}");
    // The holder is not the first that it knows.
    let both = format!("outrigger://127.0.0.1:{},127.0.0.1:{}", peer_ports[1], peer_ports[0]);
    let own = Folder::new("user")?;
    let user = Start::sidecar("app").flag("--store", &both).data(own.path());
    let mut user = user.flag("--join-token", String::from_utf8(token.stdout)?.trim()).ready()?;
    set(&user, "before")?;
    holder.kill()?;
    eventually("a refusal", || standby.log().contains("does not take over").then_some(()));
    std::fs::copy(seal(0), seal(1))?;
    set(&user, "after")?;
    standby.wait_ready()?;
    for key in ["before", "after"] {
        assert_eq!(get(&standby, key)?.status, 200);
    }
    // A holder whose hosts fall silent gives way.
    let mut holder = host(0).launch()?;
    user.signal(Signal::SIGSTOP)?;
    ensure!(standby.wait(wait::SOON * 3)?.code() == Some(74), "{}", standby.log());
    user.signal(Signal::SIGCONT)?;
    holder.wait_ready()?;
    set(&user, "back")?;
    // Its certificate is also found under the second address alone.
    user.stop()?;
    let second = format!("outrigger://127.0.0.1:{}", peer_ports[0]);
    Start::sidecar("app").flag("--store", &second).data(own.path()).ready().map(drop)
}

#[test]
fn a_standby_reports_that_it_has_lost_the_database() -> Result<()> {
    let mut server = Postgres::start()?;
    let (_, url) = server.database()?;
    let _holder = start(&url)?;
    let mut standby = Start::sidecar("app").flag("--store", &url).launch()?;
    eventually("a standby", || standby.log().contains("waits as a standby").then_some(()));
    let is_unavailable =
        || Some(standby.get("/v1.0/healthz?components=true").ok()?.text().contains("is away"));
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(is_unavailable(), Some(false));
    server.kill();
    eventually("an outage", || is_unavailable()?.then_some(()));
    server.restart()?;
    eventually("its end", || (!is_unavailable()?).then_some(()));
    ensure!(standby.stop()?.success());
    Ok(())
}

#[test]
fn a_backup_is_restored_into_an_empty_database() -> Result<()> {
    let (_, url) = Postgres::shared()?.database()?;
    let source = Start::sidecar("app").ready()?;
    let long = "k".repeat(2_500);
    // More than one page.
    for key in ["a", "b", &long] {
        let item = json!([{ "key": key, "value": "v".repeat(2_200_000), "metadata": { "ttlInSeconds": "3600" } }]);
        assert_eq!(source.post("/v1.0/state/statestore", &item)?.status, 204);
    }
    let backup = source.home.join("backup").display().to_string();
    let data = source.data.display().to_string();
    for line in [["backup", &backup, "--data-dir", &data], ["restore", &backup, "--store", &url]] {
        let done = outrigger("", &line)?;
        ensure!(done.status.success(), "{done:?}");
    }
    let report = String::from_utf8(outrigger(&url, &["restore", &backup])?.stderr)?;
    ensure!(report.contains("OUTR-0031") && report.contains("has data already"), "{report}");
    let node = start(&url)?;
    for key in ["a", "b", &long] {
        let was = get(&source, key)?;
        let is = get(&node, key)?;
        ensure!(was.body == is.body);
        for header in ["etag", "metadata.ttlexpiretime"] {
            assert_eq!(was.header(header).unwrap(), is.header(header).unwrap());
        }
    }
    set(&node, "new")?;
    ensure!(get(&node, "new")?.header("etag").unwrap().parse::<u64>()? > 1 << 40);
    Ok(())
}

#[test]
fn more_clients_wait_for_workflows_than_there_are_connections() -> Result<()> {
    let (_, url) = Postgres::shared()?.database()?;
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/workflow_waiters.py");
    let start = Start::run("app", &[python.as_os_str(), app.as_os_str()]).flag("--store", &url);
    let mut node = start.environment("PYTHONDONTWRITEBYTECODE", "1").launch()?;
    node.wait(Duration::from_secs(150))?;
    ensure!(node.log().contains("check workflow.waiters ok"), "{}", node.log());
    Ok(())
}

#[test]
fn the_authority_outlasts_a_change_of_the_servers_address() -> Result<()> {
    let (_, url) = Postgres::shared()?.database()?;
    let data = Folder::new("readdressed")?;
    for url in [url.clone(), url.replace("127.0.0.1", "localhost")] {
        let start = Start::sidecar("app").flag("--store", &url).data(data.path());
        let start = start.switch("--enable-mtls").flag("--peer-port", &ports::free().to_string());
        ensure!(start.ready()?.stop()?.success());
    }
    assert_eq!(std::fs::read_dir(data.join("stores"))?.count(), 2);
    Ok(())
}

#[test]
fn a_runtime_that_could_take_over_before_the_standby_warns() -> Result<()> {
    const WARNING: &str = "before the standby";
    let (_, url) = Postgres::shared()?.database()?;
    let folders = [Folder::new("holder")?, Folder::new("standby")?];
    let plain = |at: usize| Start::sidecar("app").flag("--store", &url).data(folders[at].path());
    let host =
        |at| plain(at).switch("--enable-mtls").flag("--peer-port", &ports::free().to_string());
    let holder = host(0).ready()?;
    let name = std::fs::read_dir(folders[0].join("stores"))?.next().unwrap()?.file_name();
    let seal = |at: usize| folders[at].join("stores").join(&name).join("identity.seal");
    let standby = host(1).launch()?;
    eventually("a standby", || standby.log().find("waits as a standby"));
    std::fs::copy(seal(0), seal(1))?;
    let second = plain(0).ready()?;
    wait::within(Duration::from_secs(90), "the warning", || second.log().find(WARNING));
    ensure!(!holder.log().contains(WARNING) && !standby.log().contains(WARNING));
    Ok(())
}
