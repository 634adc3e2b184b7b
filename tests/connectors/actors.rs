//! Actors whose state is in another system, or is meant for a cache.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{
    App, Folder, Node, Reply, Start,
    components::component,
    eventually, ports,
    servers::{Postgres, Redis},
    wait,
};
use serde_json::json;
use std::{
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{Arc, OnceLock},
    thread,
};

const ACTOR: &str = "/v1.0/actors/Cart/7";
const LATE: &str = "a late value";

/// A proxy that holds back the request with [`LATE`].
#[derive(Default)]
struct Gate {
    holds: OnceLock<()>,
    opens: OnceLock<()>,
    is_answered: OnceLock<()>,
}

impl Gate {
    /// Returns its port.
    #[expect(clippy::disallowed_methods, reason = "the proxy serves real sockets")]
    fn start(self: &Arc<Self>, target: u16) -> Result<u16> {
        let port = ports::free();
        let listener = TcpListener::bind(("127.0.0.1", port))?;
        let gate = Arc::clone(self);
        thread::spawn(move || -> io::Result<()> {
            loop {
                let (client, _) = listener.accept()?;
                let server = TcpStream::connect(("127.0.0.1", target))?;
                let has_passed = Arc::new(OnceLock::new());
                for ends in [(client.try_clone()?, server.try_clone()?), (server, client)] {
                    let gate = Arc::clone(&gate);
                    let has_passed = Arc::clone(&has_passed);
                    thread::spawn(move || gate.carry(ends, &has_passed));
                }
            }
        });
        Ok(port)
    }

    fn carry(
        &self,
        (mut from, mut to): (TcpStream, TcpStream),
        has_passed: &OnceLock<()>,
    ) -> io::Result<()> {
        let mut buffer = [0; 16_384];
        while let count @ 1.. = from.read(&mut buffer)? {
            if has_passed.get().is_some() {
                self.is_answered.get_or_init(|| ());
            } else if String::from_utf8_lossy(&buffer[..count]).contains(LATE) {
                self.holds.get_or_init(|| ());
                self.opens.wait();
                has_passed.get_or_init(|| ());
            }
            to.write_all(&buffer[..count])?;
        }
        Ok(())
    }
}

fn app() -> Result<App> {
    App::start(|it| {
        if it.path == "/dapr/config" {
            Reply::json(&json!({"entities": ["Cart"]}))
        } else {
            Reply::status(200)
        }
    })
}

fn wake(node: &Node) -> Option<()> {
    (node.post(&format!("{ACTOR}/method/wake"), &json!(null)).ok()?.status == 200).then_some(())
}

fn save(node: &Node, value: &str) -> Result<u16> {
    Ok(node
        .post(
            &format!("{ACTOR}/state"),
            &json!([{"operation": "upsert", "request": {"key": "k", "value": value}}]),
        )?
        .status)
}

/// `store` is the component for a server at the given port.
fn a_late_save_is_refused(port: u16, store: impl Fn(u16) -> String) -> Result<()> {
    let gate = Arc::new(Gate::default());
    let data = Folder::new("fenced")?;
    let _holder_of_the_folder = Start::sidecar("store").data(data.path()).ready()?;
    let apps = [app()?, app()?];
    let host = |app: &App, port| {
        Start::sidecar("shop")
            .data(data.path())
            .app_port(app.port)
            .resource("store.yaml", &store(port))
            .ready()
    };
    let old = host(&apps[0], gate.start(port)?)?;
    eventually("the actor", || wake(&old));
    ensure!(save(&old, "first")? == 204);
    thread::scope(|scope| {
        let late = scope.spawn(|| save(&old, LATE));
        eventually("the save", || gate.holds.get());
        old.signal(Signal::SIGSTOP)?;
        let new = host(&apps[1], port)?;
        wait::within(wait::SOON * 6, "the move", || wake(&new));
        let read = || new.get(&format!("{ACTOR}/state/k")).map(|it| it.json());
        ensure!(read()? == "first");
        gate.opens.get_or_init(|| ());
        eventually("the server's answer", || gate.is_answered.get());
        old.signal(Signal::SIGCONT)?;
        ensure!(late.join().unwrap().ok() != Some(204));
        ensure!(read()? == "first", "the new host has that value in memory");
        Ok(())
    })
}

#[test]
fn a_replaced_host_cannot_write_to_redis() -> Result<()> {
    let redis = Redis::start(&[])?;
    a_late_save_is_refused(redis.port, |port| {
        component("statestore", "state.redis", "v1", &[("redisHost", &format!("127.0.0.1:{port}"))])
    })
}

#[test]
fn a_replaced_host_cannot_write_to_postgres() -> Result<()> {
    let server = Postgres::shared()?;
    let (_, url) = server.database()?;
    a_late_save_is_refused(server.port, |port| {
        let url = url.replace(&server.port.to_string(), &port.to_string()) + "?sslmode=disable";
        component("statestore", "state.postgresql", "v2", &[("connectionString", &url)])
    })
}

#[test]
fn actors_use_the_store_behind_their_cache_unless_they_may_have_state_elsewhere() -> Result<()> {
    let app = app()?;
    let redis = Redis::start(&[])?;
    let start = || {
        Start::sidecar("shop")
            .app_port(app.port)
            .resource(
                "db.yaml",
                &component("db", "state.redis", "v1", &[("redisHost", &redis.address())]),
            )
            .resource(
                "cache.yaml",
                &component(
                    "cache",
                    "state.cached",
                    "v1",
                    &[("store", "db"), ("actorStateStore", "true")],
                ),
            )
    };
    let node = start().ready()?;
    eventually("the actor", || wake(&node));
    save(&node, "kept")?;
    ensure!(redis.cli(&["HGET", "shop||Cart||7||k", "data"])?.contains("kept"));
    let refused = start()
        .resource("other.yaml", &component("statestore", "state.in-memory", "v1", &[]))
        .ready()
        .err();
    ensure!(refused.is_some_and(|it| format!("{it:#}").contains("move actorStateStore to db")));
    Ok(())
}

#[test]
fn actors_save_in_a_redis_that_refuses_their_fences() -> Result<()> {
    let app = app()?;
    let restricted = Redis::start(&[])?;
    restricted.cli(&["ACL", "SETUSER", "default", "-pexpire"])?;
    let sharded =
        Redis::start(&["--cluster-enabled", "yes", "--cluster-port", &ports::free().to_string()])?;
    sharded.cli(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    eventually("the slots", || {
        sharded.cli(&["CLUSTER", "INFO"]).ok().filter(|it| it.contains("state:ok"))
    });
    for redis in [restricted, sharded] {
        let store =
            component("statestore", "state.redis", "v1", &[("redisHost", &redis.address())]);
        let node =
            Start::sidecar("shop").app_port(app.port).resource("store.yaml", &store).ready()?;
        eventually("the actor", || wake(&node));
        assert_eq!(save(&node, "kept")?, 204);
        eventually("the warning", || node.log().contains("are not fenced").then_some(()));
    }
    Ok(())
}

#[test]
fn an_instance_whose_store_has_another_address_warns() -> Result<()> {
    const WARNING: &str = "another state store for actors";
    let one = Redis::start(&[])?;
    let other = Redis::start(&[])?;
    let data = Folder::new("stores")?;
    let apps = [app()?, app()?];
    let host = |app: &App, server: &Redis| {
        let store = crate::state_reloads::redis_component(
            "statestore",
            "state.redis",
            &server.address(),
            &[],
        );
        let start = Start::sidecar("shop").flag("--components", "real").data(data.path());
        start.app_port(app.port).resource("store.yaml", &store).ready()
    };
    let first = host(&apps[0], &one)?;
    eventually("the actor", || wake(&first));
    ensure!(!first.log().contains(WARNING));
    let second = host(&apps[1], &other)?;
    eventually("the warning", || (first.log() + &second.log()).find(WARNING));
    Ok(())
}
