//! Operations on RabbitMQ with quorum queues, beside amqp091-go.

use super::{
    REDELIVERY,
    traffic::{Access, Consumers, Writers},
};
use outrigger_tests::{eventually, servers::RabbitMq};
use serde_json::Value;
use std::{slice, thread, time::Duration};

/// The queues of the connector and of the usual client.
const QUEUES: [&str; 2] = ["ours-shop.ours", "usual-shop.usual"];
/// How long traffic runs between two steps of an operation.
const INTERVAL: Duration = Duration::from_secs(3);

fn access(nodes: &[RabbitMq]) -> Access {
    let urls = Vec::from_iter(nodes.iter().map(RabbitMq::address)).join(",");
    let entries = vec![("connectionString", urls.clone()), ("deletedWhenUnused", "false".into())];
    Access { kind: "rabbitmq", entries, usual: ("rabbitmq", urls) }
}

fn single() -> (RabbitMq, Access) {
    let server = RabbitMq::start("").unwrap();
    let access = access(slice::from_ref(&server));
    (server, access)
}

#[test]
#[ignore = "a long form"]
fn instances_come_and_go() {
    let (_server, access) = single();
    super::instances_come_and_go(&access);
}

#[test]
#[ignore = "a long form"]
fn the_server_is_stopped_and_killed() {
    let (mut server, access) = single();
    let consumers = Consumers::start(&access, 0);
    let mut writers = Writers::publishing(&access);
    // The first restart meets a backlog, and a handler in the middle of an event.
    consumers.hold(true);
    writers.during(|| {
        server.control(&["stop_app"]).unwrap();
        consumers.hold(false);
        server.control(&["start_app"]).unwrap();
    });
    writers.judge_events(&[&consumers], REDELIVERY, 0);
    writers.during(|| {
        server.kill();
        server.restart().unwrap();
    });
    writers.judge_events(&[&consumers], REDELIVERY, 1);
    assert_eq!(writers.lost_and_doubled(&[&consumers]).0, 0);
}

#[test]
#[ignore = "a long form"]
fn each_of_three_nodes_dies_in_turn() {
    let mut nodes = RabbitMq::cluster().unwrap();
    let access = access(&nodes);
    let consumers = Consumers::start(&access, 0);
    let mut writers = Writers::publishing(&access).followed_by(&consumers);
    for node in &mut nodes {
        // This returns when writes succeed without the node.
        writers.during(|| node.kill());
        writers.during(|| {
            node.restart().unwrap();
            thread::sleep(INTERVAL);
        });
    }
    writers.judge_events(&[&consumers], REDELIVERY, nodes.len());
    assert_eq!(writers.lost_and_doubled(&[&consumers]).0, 0);
}

#[test]
#[ignore = "a long form"]
fn consumers_go_on_during_a_memory_alarm() {
    const BACKLOG: usize = 100;
    let (server, access) = single();
    let consumers = Consumers::start(&access, 0);
    let mut writers = Writers::publishing(&access);
    consumers.hold(true);
    writers.write(BACKLOG);
    writers.during(|| {
        server.control(&["set_vm_memory_high_watermark", "0"]).unwrap();
        eventually("the alarm", || server.log().find("Publishers will be blocked"));
        thread::sleep(INTERVAL);
        consumers.hold(false);
        consumers.wait_for(BACKLOG);
        // Beyond the timeouts of a publish and of the heartbeat.
        thread::sleep(Duration::from_secs(25));
        server.control(&["set_vm_memory_high_watermark", "0.6"]).unwrap();
    });
    writers.judge_events(&[&consumers], REDELIVERY, 0);
    assert_eq!(writers.lost_and_doubled(&[&consumers]), (0, 0));
}

#[test]
#[ignore = "a long form"]
fn the_queues_are_deleted() {
    const ROUNDS: usize = 20;
    const RECOVERY: Duration = Duration::from_secs(1);
    let (server, access) = single();
    let consumers = Consumers::start(&access, 0);
    // The writers do not wait for the consumers, since the wait for one side's lost event would hide the other side's gap.
    let mut writers = Writers::publishing(&access);
    writers.during(|| {
        for queue in QUEUES.repeat(ROUNDS) {
            server.ask("DELETE", &format!("queues/%2F/{queue}"), &Value::Null).unwrap();
            thread::sleep(RECOVERY);
        }
    });
    writers.judge_events(&[&consumers], REDELIVERY, 0);
}
