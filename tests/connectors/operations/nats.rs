//! Operations on NATS, beside nats.go.

use super::traffic::{Access, TOPICS};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_tests::{Folder, eventually, servers::Nats};
use serde_json::json;

fn access(url: String) -> Access {
    let entries = vec![("natsURL", url.clone()), ("ackWait", "3s".to_owned())];
    Access { kind: "jetstream", entries, usual: ("nats", url) }
}

fn with_stream(options: &[&str]) -> Nats {
    let server = Nats::start(options).unwrap();
    server.make_stream("shop").unwrap();
    server
}

#[test]
fn instances_come_and_go() {
    let server = with_stream(&[]);
    super::instances_come_and_go(&access(server.address()));
}

#[test]
fn a_stream_is_deleted_and_created_again() {
    let server = with_stream(&[]);
    super::events_are_removed_behind_a_slow_consumer(&access(server.address()), || {
        server.ask("STREAM.DELETE.shop", "").unwrap();
        server.make_stream("shop").unwrap();
    });
}

#[test]
fn a_stream_is_trimmed() {
    let server = with_stream(&[]);
    super::events_are_removed_behind_a_slow_consumer(&access(server.address()), || {
        for topic in TOPICS {
            server
                .ask("STREAM.PURGE.shop", &json!({ "filter": topic, "keep": 10 }).to_string())
                .unwrap();
        }
    });
}

#[test]
fn the_user_is_rotated() {
    let folder = Folder::new("nats-users").unwrap();
    let users = |more: &str| {
        let users = format!("{{user: admin, password: a}}, {{user: new, password: b}}{more}");
        folder
            .write(
                "nats.conf",
                &format!("no_auth_user: admin\nauthorization {{ users = [{users}] }}"),
            )
            .unwrap()
    };
    let file = users(", {user: old, password: b}");
    let id = folder.join("pid");
    let server = with_stream(&["-c", &file.to_string_lossy(), "-P", &id.to_string_lossy()]);
    let login = |user| access(format!("nats://{user}:b@127.0.0.1:{}", server.port));
    super::the_login_is_rotated(&login("old"), &login("new"), || {
        users("");
        let id = std::fs::read_to_string(&id).unwrap().trim().parse().unwrap();
        kill(Pid::from_raw(id), Signal::SIGHUP).unwrap();
    });
}

/// A cluster with a stream on all three servers.
fn cluster() -> (Vec<Nats>, Access) {
    let servers = Nats::cluster().unwrap();
    let stream = json!({ "name": "shop", "subjects": ["shop.>"], "num_replicas": 3 }).to_string();
    eventually("the cluster has a leader", || servers[0].ask("STREAM.CREATE.shop", &stream).ok());
    let access = access(servers.iter().map(Nats::address).collect::<Vec<_>>().join(","));
    (servers, access)
}

/// Waits until the stream has a leader and all its replicas are current.
fn wait_until_whole(server: &Nats) {
    eventually("the stream is whole", || {
        let info = server.ask("STREAM.INFO.shop", "").ok()?;
        info["cluster"]["replicas"]
            .as_array()?
            .iter()
            .all(|one| one["current"] == true)
            .then_some(())
    });
}

#[test]
#[ignore = "a long form"]
fn leaders_step_down() {
    let (servers, access) = cluster();
    super::events_flow_during(&access, 2, || {
        let of_consumer = |name| format!("CONSUMER.LEADER.STEPDOWN.shop.{name}");
        for subject in [
            "STREAM.LEADER.STEPDOWN.shop".to_owned(),
            of_consumer("usual"),
            of_consumer("shop=2Eours@ours"),
        ] {
            eventually("it steps down", || servers[0].ask(&subject, "").ok());
            wait_until_whole(&servers[0]);
        }
    });
}

#[test]
#[ignore = "a long form"]
fn each_server_dies_in_turn() {
    let (mut servers, access) = cluster();
    super::events_flow_during(&access, 3, || {
        for at in 0..3 {
            servers[at].kill();
            eventually("another one leads", || {
                let info = servers[(at + 1) % 3].ask("STREAM.INFO.shop", "").ok()?;
                (info["cluster"]["leader"].as_str()? != at.to_string()).then_some(())
            });
            servers[at].restart().unwrap();
            wait_until_whole(&servers[(at + 1) % 3]);
        }
    });
}
