//! Several processes on one data folder are one system: they find each other's apps, share state and events, and go on
//! when any of them dies, the one that holds the folder included.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{
    App, Folder, Node, Reply, Start, eventually,
    http::Connection,
    ports, tools,
    wait::{self, Stopwatch},
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

/// Longest time in which a process takes over from one that died.
const TAKEOVER: Duration = Duration::from_secs(2);

fn sidecar(app_id: &str, data: &Folder) -> Start {
    // Every app sees the same keys.
    Start::sidecar(app_id).resource("components.yaml", COMPONENTS).data(data.path())
}

const COMPONENTS: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: statestore
spec:
  type: state.outrigger
  version: v1
  metadata:
    - name: keyPrefix
      value: none
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: pubsub
spec:
  type: pubsub.outrigger
  version: v1
  metadata: []
";

/// An app that responds with its name and the request.
fn named(name: &'static str) -> Result<App> {
    App::start(move |incoming| {
        match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&json!([])),
        path if path.starts_with("/status/") => {
            Reply::status(path["/status/".len()..].parse().unwrap_or(500))
        }
        path => Reply::json(&json!({
            "app": name,
            "path": path,
            "method": incoming.method,
            "body": String::from_utf8_lossy(&incoming.body),
            "caller": incoming.header("dapr-caller-app-id"),
            "traceparent": incoming.header("traceparent"),
            "inner": incoming.headers.iter().filter(|(name, _)| name.starts_with("outrigger")).count(),
        }))
        .with("x-app", name),
    }
    })
}

fn set(node: &Node, key: &str, value: &Value) -> Result<()> {
    let answer = node.post("/v1.0/state/statestore", &json!([{ "key": key, "value": value }]))?;
    ensure!(answer.status == 204, "setting {key} answered {answer:?}");
    Ok(())
}

fn read(node: &Node, key: &str) -> Result<Value> {
    Ok(node.get(&format!("/v1.0/state/statestore/{key}"))?.json())
}

/// Waits until `app` is callable through `node`, and returns its response.
fn calls(node: &Node, app: &str) -> Value {
    eventually(&format!("the app {app}"), || {
        let answer = node.get(&format!("/v1.0/invoke/{app}/method/ping")).ok()?;
        (answer.status == 200).then(|| answer.json())
    })
}

#[test]
fn apps_of_two_processes_are_one_system() -> Result<()> {
    let data = Folder::new("sharing-two")?;
    let left = named("left")?;
    let right = App::subscriber("pubsub", &["news"])?;
    let one = sidecar("left", &data).app_port(left.port).ready()?;
    let other = sidecar("right", &data).app_port(right.port).ready()?;

    // State.
    set(&one, "k", &json!({ "n": 1 }))?;
    ensure!(read(&other, "k")? == json!({ "n": 1 }));
    set(&other, "k", &json!({ "n": 2 }))?;
    ensure!(read(&one, "k")? == json!({ "n": 2 }));

    // Events: promptly, because the watch goes through the socket. The first one waits for the subscription.
    one.post("/v1.0/publish/pubsub/news", &json!({ "id": 0 }))?;
    drop(right.wait_for("/on/news", 1));
    let clock = Stopwatch::start();
    for id in 1..=10 {
        one.post("/v1.0/publish/pubsub/news", &json!({ "id": id }))?;
        drop(right.wait_for("/on/news", id + 1));
    }
    ensure!(clock.elapsed() < Duration::from_secs(10), "10 events took {:?}", clock.elapsed());

    // Calls: the app gets the whole request and the caller's id, but no internal headers of the two processes.
    calls(&other, "left");
    let headers = [("content-type", "text/plain"), ("outrigger-peer-caller", "a/b/c")];
    let answer = other.send("PUT", "/v1.0/invoke/left/method/a/b?x=1", &headers, b"hello")?;
    ensure!(answer.status == 200 && answer.header("x-app") == Some("left"), "{answer:?}");
    let echo = answer.json();
    ensure!(echo["path"] == "/a/b?x=1" && echo["method"] == "PUT" && echo["body"] == "hello");
    ensure!(echo["caller"] == "right" && echo["traceparent"].is_string(), "{echo}");
    ensure!(echo["inner"] == 0, "headers between the processes reached the app: {echo}");
    ensure!(other.get("/v1.0/invoke/left/method/status/418")?.status == 418);
    let unknown = other.get("/v1.0/invoke/nobody/method/x")?;
    ensure!(unknown.code() == "ERR_DIRECT_INVOKE", "{unknown:?}");

    // A large body, both ways.
    let large = vec![b'x'; 3 * 1024 * 1024];
    let answer = other.send("POST", "/v1.0/invoke/left/method/large", &[], &large)?;
    ensure!(answer.json()["body"].as_str().map(str::len) == Some(large.len()));

    one.assert_no_panic();
    other.assert_no_panic();
    Ok(())
}

#[test]
fn calls_are_balanced_across_processes_and_skip_dead_ones() -> Result<()> {
    let data = Folder::new("sharing-turns")?;
    let first = named("first")?;
    let second = named("second")?;
    let front = named("front")?;
    let caller = sidecar("front", &data).app_port(front.port).ready()?;
    let mut one = sidecar("twin", &data).app_port(first.port).ready()?;
    let _other = sidecar("twin", &data).app_port(second.port).ready()?;
    eventually("both twins", || {
        let response_of =
            (0..4).map(|_| calls(&caller, "twin")["app"].as_str().map(ToOwned::to_owned));
        (response_of.collect::<BTreeSet<_>>().len() == 2).then_some(())
    });
    let mut shares: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..20 {
        let app = calls(&caller, "twin")["app"].as_str().unwrap_or_default().to_owned();
        *shares.entry(app).or_default() += 1;
    }
    // Give or take one: an instance that joins or leaves meanwhile restarts the round robin.
    ensure!(shares.values().all(|share| *share >= 8), "they do not take turns: {shares:?}");
    one.kill()?;
    for _ in 0..20 {
        let answer = caller.post("/v1.0/invoke/twin/method/order", &json!({}))?;
        ensure!(answer.status == 200 && answer.json()["app"] == "second", "{answer:?}");
    }
    Ok(())
}

/// The sockets of the processes of `data`, by their file names.
fn socket_files(data: &Folder) -> BTreeSet<String> {
    let entries = fs::read_dir(data.join("peers")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

#[test]
fn a_removed_socket_is_recreated() -> Result<()> {
    let data = Folder::new("sharing-sockets")?;
    let app = named("app")?;
    let front = named("front")?;
    let _owner = sidecar("app", &data).app_port(app.port).ready()?;
    let caller = sidecar("front", &data).app_port(front.port).ready()?;
    calls(&caller, "app");
    let before = socket_files(&data);
    ensure!(before.len() == 4, "two each, not {before:?}");
    for socket_file in &before {
        fs::remove_file(data.join("peers").join(socket_file))?;
    }
    eventually("the sockets", || (socket_files(&data) == before).then_some(()));
    // By its new socket, also for a process that has never called before.
    let third = sidecar("third", &data).app_port(front.port).ready()?;
    for node in [&caller, &third] {
        ensure!(calls(node, "app")["app"] == "app");
    }
    Ok(())
}

/// No process calls the dead one, and none joins: its disconnect from the folder alone triggers the check.
#[test]
fn a_killed_process_is_forgotten_without_any_call() -> Result<()> {
    let data = Folder::new("sharing-forgotten")?;
    let mut holder = sidecar("holder", &data).ready()?;
    let _other = sidecar("other", &data).ready()?;
    let mut third = sidecar("third", &data).ready()?;
    ensure!(socket_files(&data).len() == 6);
    third.kill()?;
    eventually("the end of a follower to be noticed", || {
        (socket_files(&data).len() == 4).then_some(())
    });
    holder.kill()?;
    eventually("the end of the holder to be noticed", || {
        (socket_files(&data).len() == 2).then_some(())
    });
    Ok(())
}

#[test]
fn the_hosting_process_applies_its_own_rules() -> Result<()> {
    let data = Folder::new("sharing-rules")?;
    let guarded = named("guarded")?;
    let front = named("front")?;
    let configuration = "\
apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata:
  name: rules
spec:
  accessControl:
    defaultAction: deny
    trustDomain: public
    policies:
      - appId: friend
        defaultAction: deny
        trustDomain: public
        namespace: default
        operations:
          - name: /open
            httpVerb: ['GET']
            action: allow
";
    let file = data.write("rules.yaml", configuration)?;
    let _owner = sidecar("guarded", &data)
        .app_port(guarded.port)
        .flag("--config", file.to_str().context("a path")?)
        .environment("APP_API_TOKEN", "of-the-app")
        .ready()?;
    let friend = sidecar("friend", &data).app_port(front.port).ready()?;
    let stranger = sidecar("stranger", &data).app_port(front.port).ready()?;
    eventually("the guarded app", || {
        let answer = friend.get("/v1.0/invoke/guarded/method/open").ok()?;
        (answer.status == 200).then_some(())
    });
    ensure!(friend.get("/v1.0/invoke/guarded/method/closed")?.status == 403);
    ensure!(friend.post("/v1.0/invoke/guarded/method/open", &json!(1))?.status == 403);
    ensure!(stranger.get("/v1.0/invoke/guarded/method/open")?.status == 403);
    let seen = guarded.seen();
    let calls: Vec<_> = seen.iter().filter(|incoming| incoming.path == "/open").collect();
    ensure!(!calls.is_empty() && seen.iter().all(|incoming| incoming.path != "/closed"));
    ensure!(calls.iter().all(|call| call.header("dapr-api-token") == Some("of-the-app")));
    Ok(())
}

#[test]
fn events_of_a_group_go_to_one_process_and_fail_over() -> Result<()> {
    const EVENTS: usize = 200;
    let data = Folder::new("sharing-group")?;
    let ids = |app: &App| -> Vec<u64> {
        app.bodies("/on/tasks").iter().filter_map(|event| event["data"]["id"].as_u64()).collect()
    };
    let workers = [App::subscriber("pubsub", &["tasks"])?, App::subscriber("pubsub", &["tasks"])?];
    let mut one = sidecar("worker", &data).app_port(workers[0].port).ready()?;
    let other = sidecar("worker", &data).app_port(workers[1].port).ready()?;
    let publish = |from: usize, to: usize| -> Result<()> {
        for id in from..to {
            let answer = other.post("/v1.0/publish/pubsub/tasks", &json!({ "id": id }))?;
            ensure!(answer.status == 204, "publishing answered {answer:?}");
        }
        Ok(())
    };
    publish(0, EVENTS)?;
    let shares = eventually("every event", || {
        let shares = workers.each_ref().map(ids);
        (shares.iter().map(Vec::len).sum::<usize>() >= EVENTS).then_some(shares)
    });
    let mut all = shares.concat();
    all.sort_unstable();
    let each_once = all.iter().map(|id| usize::try_from(*id).unwrap_or(usize::MAX)).eq(0..EVENTS);
    ensure!(each_once, "not each event once: {shares:?}");
    ensure!(shares.iter().all(|share| !share.is_empty()), "one had nothing to do: {shares:?}");
    // Whichever process dispatches, the other continues, and events in flight are redelivered.
    one.kill()?;
    publish(EVENTS, 2 * EVENTS)?;
    eventually("every event at the survivor", || {
        let seen: BTreeSet<u64> = workers.each_ref().map(ids).concat().into_iter().collect();
        (seen.len() == 2 * EVENTS).then_some(())
    });
    other.assert_no_panic();
    Ok(())
}

/// The app never finishes the events that it gets.
#[test]
fn events_that_a_killed_process_held_are_delivered_again() -> Result<()> {
    let data = Folder::new("sharing-held")?;
    let hangs = App::start(|incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&outrigger_tests::app::subscriptions("pubsub", &["held"])),
        // Longer than the test.
        path if path.starts_with("/on/") => {
            let limit = wait::WaitLimit::of(Duration::from_secs(120));
            while !limit.is_over() {
                limit.pause();
            }
            Reply::status(500)
        }
        _ => Reply::status(404),
    })?;
    let works = App::subscriber("pubsub", &["held"])?;
    let mut holder = sidecar("worker", &data).app_port(hangs.port).ready()?;
    let publisher = sidecar("front", &data).ready()?;
    for id in 0..5 {
        publisher.post("/v1.0/publish/pubsub/held", &json!({ "id": id }))?;
    }
    drop(hangs.wait_for("/on/held", 5));
    let _survivor = sidecar("worker", &data).app_port(works.port).ready()?;
    holder.kill()?;
    let again = works.wait_for("/on/held", 5);
    let ids: BTreeSet<u64> =
        again.iter().filter_map(|event| event["data"]["id"].as_u64()).collect();
    ensure!(ids == (0..5).collect(), "{again:?}");
    Ok(())
}

#[test]
fn the_dispatcher_stops_and_the_handlers_of_others_run_once() -> Result<()> {
    let data = Folder::new("sharing-stop")?;
    let slow = App::start(|incoming| {
        let limit = wait::WaitLimit::of(Duration::from_secs(3));
        while incoming.path == "/on/t" && !limit.is_over() {
            limit.pause();
        }
        match incoming.path.as_str() {
            "/dapr/subscribe" => {
                Reply::json(&outrigger_tests::app::subscriptions("pubsub", &["t"]))
            }
            _ => Reply::verdict("SUCCESS"),
        }
    })?;
    let apps = [App::subscriber("pubsub", &["t"])?, slow, App::subscriber("pubsub", &["t"])?];
    let start = |app: &App| {
        let start = sidecar("worker", &data).app_port(app.port);
        start.flag("--dapr-graceful-shutdown-seconds", "60").ready()
    };
    let mut nodes = apps.iter().map(start).collect::<Result<Vec<_>>>()?;
    let mut count = 0;
    let taken = || apps.each_ref().map(|app| app.bodies("/on/t").len());
    eventually("all work", || {
        nodes[2].post("/v1.0/publish/pubsub/t", &json!(1)).ok()?;
        count += 1;
        (!taken().contains(&0)).then_some(())
    });
    ensure!(nodes[0].stop()?.success());
    nodes[2].post("/v1.0/publish/pubsub/t", &json!("last"))?;
    let has_last = |app: &App| app.bodies("/on/t").iter().any(|event| event["data"] == "last");
    eventually("the last", || {
        (apps.iter().any(has_last) && taken().iter().sum::<usize>() > count).then_some(())
    });
    ensure!(taken().iter().sum::<usize>() == count + 1, "{:?} of {count}", taken());
    ensure!(!nodes[0].log().contains("took this group over"));
    Ok(())
}

#[test]
fn the_events_of_an_app_that_is_unavailable_go_to_its_other_instance_until_it_returns() -> Result<()>
{
    let data = Folder::new("sharing-away")?;
    let dies = App::subscriber("pubsub", &["t"])?;
    let works = App::subscriber("pubsub", &["t"])?;
    let port = dies.port;
    let start = |app: &App| sidecar("worker", &data).app_port(app.port).ready();
    let first = start(&dies)?;
    let mut second = start(&works)?;
    let publish = |id: u64| first.post("/v1.0/publish/pubsub/t", &json!(id)).map(drop);
    eventually("both work", || publish(0).ok().filter(|()| !dies.bodies("/on/t").is_empty()));
    drop(dies);
    (1..=10).try_for_each(publish)?;
    let has = |app: &App, id: u64| app.bodies("/on/t").iter().any(|event| event["data"] == id);
    eventually("all events", || (1..=10).all(|id| has(&works, id)).then_some(()));
    second.stop()?;
    publish(11)?;
    let back = App::start_on(port, |_| Reply::verdict("SUCCESS"))?;
    eventually("its return", || has(&back, 11).then_some(()));
    Ok(())
}

/// The writes that were acknowledged to the load.
#[derive(Default)]
struct Ledger {
    /// The last acknowledged number per key, and the last one tried.
    state: Mutex<BTreeMap<String, (u64, u64)>>,
    events: Mutex<BTreeSet<String>>,
    /// The longest time from a request to its success, including failed attempts.
    longest: Mutex<Duration>,
    over: AtomicBool,
}

impl Ledger {
    fn write(&self, writer: usize, port: u16) -> Result<()> {
        let mut connection = Connection::open(port)?;
        let json = [("content-type", "application/json")];
        let mut number = 0_u64;
        while !self.over.load(Ordering::Acquire) {
            number += 1;
            let clock = Stopwatch::start();
            let key = format!("w{writer}-{}", number % 10);
            self.state().entry(key.clone()).or_default().1 = number;
            let body = json!([{ "key": key, "value": number }]).to_string();
            while connection
                .request("POST", "/v1.0/state/statestore", &json, body.as_bytes())?
                .status
                != 204
            {
                ensure!(clock.elapsed() < wait::SOON, "{key} could not be written");
            }
            self.state().entry(key).or_default().0 = number;
            let id = format!("{writer}-{number}");
            let body = json!({ "id": id }).to_string();
            while connection
                .request("POST", "/v1.0/publish/pubsub/audit", &json, body.as_bytes())?
                .status
                != 204
            {
                ensure!(clock.elapsed() < wait::SOON, "{id} could not be published");
            }
            self.events.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
            let mut longest = self.longest.lock().unwrap_or_else(PoisonError::into_inner);
            *longest = longest.max(clock.elapsed());
        }
        Ok(())
    }

    fn state(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, (u64, u64)>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn acknowledged(&self) -> usize {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).len()
    }
}

#[test]
fn service_continues_when_the_holder_dies_under_load() -> Result<()> {
    let data = Folder::new("sharing-kill")?;
    let listener = App::subscriber("pubsub", &["audit"])?;
    // The one that is killed hosts nothing and gets no load: only the store is lost with it.
    let mut holder = sidecar("keeper", &data).ready()?;
    let first = sidecar("first", &data).app_port(listener.port).ready()?;
    let second = sidecar("second", &data).ready()?;
    let ledger = Ledger::default();
    let ports = [first.ports.http, second.ports.http];
    let mut killed = 0;
    thread::scope(|scope| -> Result<()> {
        let writers: Vec<_> = (0..4)
            .map(|writer| {
                let ledger = &ledger;
                let port = ports[writer % 2];
                scope.spawn(move || ledger.write(writer, port))
            })
            .collect();
        let kill_holders = || -> Result<()> {
            for round in 1..=4 {
                wait::eventually("acknowledged work", || {
                    (ledger.acknowledged() >= round * 40).then_some(())
                });
                if round == 4 {
                    break;
                }
                holder.kill()?;
                killed += 1;
                // Another process holds the folder now; the next one to be killed is the first holder's successor only
                // when it hosts nothing, so the keeper comes back and waits for its turn.
                holder = sidecar("keeper", &data).ready()?;
                let before = ledger.acknowledged();
                wait::eventually("work after the takeover", || {
                    (ledger.acknowledged() > before + 20).then_some(())
                });
            }
            Ok(())
        };
        let mut kill_holders = kill_holders;
        let outcome = kill_holders();
        ledger.over.store(true, Ordering::Release);
        for writer in writers {
            writer.join().map_err(|_| anyhow::anyhow!("a writer panicked"))??;
        }
        outcome
    })?;
    ensure!(killed == 3);
    let longest = *ledger.longest.lock().unwrap_or_else(PoisonError::into_inner);
    ensure!(longest < TAKEOVER, "a request took {longest:?}");
    for (key, (acknowledged, tried)) in ledger.state().clone() {
        for node in [&first, &second] {
            let found = read(node, &key)?.as_u64().unwrap_or(0);
            ensure!(
                (acknowledged..=tried).contains(&found),
                "{key}: acknowledged {acknowledged}, tried {tried}, found {found}"
            );
        }
    }
    let published = ledger.events.lock().unwrap_or_else(PoisonError::into_inner).clone();
    eventually("every acknowledged event", || {
        let bodies = listener.bodies("/on/audit");
        let ids = bodies.iter().filter_map(|event| Some(event["data"]["id"].as_str()?.to_owned()));
        published.is_subset(&ids.collect()).then_some(())
    });
    first.assert_no_panic();
    second.assert_no_panic();
    Ok(())
}

#[test]
fn many_start_at_once_and_leave_in_any_order() -> Result<()> {
    let data = Folder::new("sharing-race")?;
    let mut nodes = Vec::new();
    for id in 0..4 {
        nodes.push(sidecar(&format!("app-{id}"), &data).launch()?);
    }
    for node in &mut nodes {
        node.wait_ready()?;
    }
    set(&nodes[0], "k", &json!(0))?;
    // Each leaves gracefully; the remaining process has all data and can write.
    for id in 1..=4_u64 {
        let mut leaver = nodes.remove(0);
        let status = leaver.stop()?;
        ensure!(status.success(), "ended with {status}\n{}", leaver.log());
        for node in &nodes {
            ensure!(read(node, "k")? == json!(id - 1), "lost with process {id}");
        }
        if let Some(node) = nodes.first() {
            set(node, "k", &json!(id))?;
        }
    }
    let left: Vec<_> = fs::read_dir(data.join("peers"))?.flatten().collect();
    ensure!(left.is_empty(), "sockets of processes that left in order: {left:?}");
    Ok(())
}

#[test]
fn other_users_reach_neither_the_folder_nor_the_sockets() -> Result<()> {
    let home = Folder::new("sharing-modes")?;
    // A folder that the runtime makes itself.
    let data = home.join("made/by/the/runtime");
    let one = Start::sidecar("one").data(&data).ready()?;
    let _other = Start::sidecar("other").data(&data).ready()?;
    ensure!(read(&one, "k").is_ok());
    let mut sockets = 0;
    closed_to_others(&data, &mut sockets)?;
    ensure!(sockets >= 5, "two sockets each and the store's, not {sockets}");
    Ok(())
}

fn closed_to_others(path: &Path, sockets: &mut usize) -> Result<()> {
    let about = fs::symlink_metadata(path)?;
    let mode = about.permissions().mode() & 0o777;
    if about.is_dir() {
        ensure!(mode & 0o077 == 0, "{} has mode {mode:o}", path.display());
        for entry in fs::read_dir(path)? {
            closed_to_others(&entry?.path(), sockets)?;
        }
    } else if about.file_type().is_socket() {
        *sockets += 1;
        ensure!(mode == 0o600, "{} has mode {mode:o}", path.display());
    }
    ensure!(about.uid() == nix::unistd::geteuid().as_raw());
    Ok(())
}

#[test]
fn the_banner_names_the_holder_of_the_folder() -> Result<()> {
    let data = Folder::new("sharing-banner")?;
    let sleep = ["sleep".as_ref(), "600".as_ref()];
    let holder = Start::run("one", &sleep).data(data.path()).ready()?;
    let other = Start::run("two", &sleep).data(data.path()).ready()?;
    eventually("a banner", || holder.log().contains("Components").then_some(()));
    ensure!(!holder.log().contains("shared"), "{}", holder.log());
    let expected = format!("shared with process {}", holder.pid());
    eventually(&expected, || other.log().contains(&expected).then_some(()));
    Ok(())
}

#[test]
fn a_paused_holder_keeps_the_folder() -> Result<()> {
    let data = Folder::new("sharing-paused")?;
    let holder = sidecar("holder", &data).ready()?;
    let other = sidecar("other", &data).ready()?;
    set(&other, "k", &json!(1))?;
    holder.signal(Signal::SIGSTOP)?;
    let answer = thread::scope(|scope| {
        let waits = scope.spawn(|| set(&other, "k", &json!(2)));
        let limit = wait::WaitLimit::of(Duration::from_millis(500));
        while !limit.is_over() {
            limit.pause();
        }
        holder.signal(Signal::SIGCONT)?;
        waits.join().map_err(|_| anyhow::anyhow!("the writer panicked"))?
    });
    answer?;
    ensure!(read(&holder, "k")? == json!(2) && read(&other, "k")? == json!(2));
    Ok(())
}

/// Makes the disk of a running process fail: from now on it may not write beyond the first bytes of any file, which
/// leaves room for its log.
fn break_disk(node: &Node) -> Result<()> {
    let limited = Command::new("prlimit")
        .args(["--pid", &node.pid().to_string(), "--fsize=200000:200000"])
        .status()
        .context("prlimit (util-linux) is needed")?;
    ensure!(limited.success(), "prlimit ended with {limited}");
    Ok(())
}

/// Writes through `node` until `failing`, whose disk is broken, has exited; returns its exit status.
fn write_until_it_ends(node: &Node, failing: &mut Node) -> Result<ExitStatus> {
    let large = json!("x".repeat(100_000));
    let mut number = 0;
    Ok(eventually("the end of the process whose disk failed", || {
        number += 1;
        // The holder hits the error; the write fails, or is handled by the next holder.
        drop(set(node, &format!("lost-{number}"), &large));
        failing.wait(Duration::from_millis(1)).ok()
    }))
}

#[test]
fn a_failed_store_exits_with_an_error_and_the_others_continue() -> Result<()> {
    let data = Folder::new("sharing-failed")?;
    let mut holder = sidecar("holder", &data).ready()?;
    let other = sidecar("other", &data).ready()?;
    set(&other, "kept", &json!(1))?;
    break_disk(&holder)?;
    let status = write_until_it_ends(&other, &mut holder)?;
    let log = holder.log();
    ensure!(status.code() == Some(74), "ended with {status}\n{log}");
    ensure!(log.contains("OUTR-0029") && log.contains("--data-dir"), "no reason in\n{log}");
    eventually("the next holder", || set(&other, "after", &json!(1)).ok());
    let lines = ["shared with the process that holds it", "this process holds the data folder"];
    for line in lines {
        eventually(line, || other.log().contains(line).then_some(()));
    }
    ensure!(read(&other, "kept")? == json!(1));
    Ok(())
}

#[test]
fn relaxed_durability_is_reported_everywhere() -> Result<()> {
    let store = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: cache\nspec:\n  \
                 type: state.outrigger\n  version: v1\n  metadata:\n    - name: durability\n      value: relaxed\n";
    let data = Folder::new("relaxed")?;
    let mut node = sidecar("shop", &data).resource("cache.yaml", store).ready()?;
    let json = node.get("/v1.0/metadata")?.json();
    let capable = |name: &str| -> Vec<Value> {
        let components = json["components"].as_array().cloned().unwrap_or_default();
        let found = components.iter().find(|one| one["name"] == name);
        found.and_then(|one| one["capabilities"].as_array().cloned()).unwrap_or_default()
    };
    ensure!(capable("cache").contains(&json!("RELAXED_DURABILITY")), "{json}");
    ensure!(!capable("statestore").contains(&json!("RELAXED_DURABILITY")), "{json}");
    let metrics =
        outrigger_tests::http::send(node.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    for (store, durability) in [("cache", "relaxed"), ("statestore", "flush")] {
        let line = format!(
            "outrigger_state_store_info{{app_id=\"shop\",component=\"{store}\",durability=\"{durability}\"}} 1"
        );
        ensure!(metrics.contains(&line), "no {line} in\n{metrics}");
    }
    // The write still survives the end of the process.
    let body = json!([{ "key": "k", "value": 7 }]);
    ensure!(node.post("/v1.0/state/cache", &body)?.status == 204);
    node.kill()?;
    let node = sidecar("shop", &data).resource("cache.yaml", store).ready()?;
    ensure!(node.get("/v1.0/state/cache/k")?.json() == json!(7));

    let wrong = store.replace("relaxed", "hardly");
    let mut refused = sidecar("shop", &data).resource("cache.yaml", &wrong).launch()?;
    ensure!(!refused.wait(wait::SOON)?.success());
    ensure!(refused.log().contains("OUTR-0129"), "{}", refused.log());
    let memory = store.replace("state.outrigger", "state.in-memory");
    let mut refused = sidecar("shop", &data).resource("cache.yaml", &memory).launch()?;
    ensure!(!refused.wait(wait::SOON)?.success());
    ensure!(refused.log().contains("OUTR-0015"), "{}", refused.log());
    Ok(())
}

/// A program on the official client whose calls to "itself" go to another process: invocation, proxied gRPC with
/// metadata, trailers, streams both ways, and statuses.
#[test]
fn grpc_goes_from_process_to_process() -> Result<()> {
    let data = Folder::new("sharing-grpc")?;
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/grpc_app.py");
    let start = |app_id: &str| {
        Start::run(app_id, &[python.as_os_str(), app.as_os_str()])
            .app_port(ports::free())
            .flag("--app-protocol", "grpc")
            .components()
            .environment("PYTHONDONTWRITEBYTECODE", "1")
            .data(data.path())
    };
    let peer = start("peer").environment("STAY", "1").ready()?;
    let mut caller = start("caller").environment("CALLED_APP_ID", "peer").launch()?;
    let status = caller.wait(Duration::from_secs(120))?;
    let log = caller.log();
    for check in ["invoke.self", "proxy.unary", "proxy.stream", "proxy.status", "publish.deliver"] {
        ensure!(log.contains(&format!("check {check} ok")), "{check} did not hold\n{log}");
    }
    ensure!(status.success(), "ended with {status}\n{log}");
    peer.assert_no_panic();
    Ok(())
}

#[test]
fn a_run_file_and_daprd_share_the_folder_too() -> Result<()> {
    let data = Folder::new("sharing-kinds")?;
    let of_file = named("of-file")?;
    let of_daprd = named("of-daprd")?;
    let http = ports::free();
    let file = data.write(
        "dapr.yaml",
        &format!(
            "version: 1\napps:\n  - appID: filed\n    appDirPath: .\n    appPort: {}\n    daprHTTPPort: {http}\n    \
             daprGRPCPort: {}\n    metricsPort: {}\n    command: [\"sleep\", \"600\"]\n",
            of_file.port,
            ports::free(),
            ports::free(),
        ),
    )?;
    let folder = data.join("store");
    let mut several = Start::run_file(&file).within(data.path()).data(&folder).launch()?;
    several.ports.http = http;
    several.wait_ready()?;
    let link = data.join("daprd");
    std::os::unix::fs::symlink(tools::binary()?, &link)?;
    let port = ports::free();
    let daprd = Command::new(&link)
        .args(["--app-id", "linked", "--app-port", &of_daprd.port.to_string()])
        .args(["--dapr-http-port", &port.to_string(), "--dapr-grpc-port", "0"])
        .args(["--metrics-port", "0"])
        .env_clear()
        .env("HOME", data.path())
        .env("OUTRIGGER_DATA_DIR", &folder)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let daprd = Killed(daprd);
    let response_of = |port: u16, app: &str| {
        eventually(&format!("the app {app}"), || {
            let path = format!("/v1.0/invoke/{app}/method/ping");
            let answer = outrigger_tests::http::send(port, "GET", &path, &[], b"").ok()?;
            (answer.status == 200).then(|| answer.json()["app"].clone())
        })
    };
    ensure!(response_of(http, "linked") == "of-daprd");
    ensure!(response_of(port, "filed") == "of-file");
    drop(daprd);
    Ok(())
}

/// A process that does not outlive the test.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
