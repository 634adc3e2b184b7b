//! What operators do to live systems, with the system's usual client beside the connector: the connector loses, doubles
//! and reorders no more than that does. Here are the operations that all brokers have. The ignored tests are long forms.

mod certificates;
mod nats;
mod postgres;
mod rabbitmq;
mod redis;
mod traffic;

use std::time::Duration;
use traffic::{Access, Consumers, Writers};

/// How long an event may take that has to be delivered again.
const REDELIVERY: Duration = Duration::from_secs(15);

/// Under a backlog, one instance joins and the first one leaves.
fn instances_come_and_go(access: &Access) {
    let mut first = Consumers::start(access, 5);
    let mut writers = Writers::publishing(access);
    first.hold(true);
    writers.write(150);
    let second = Consumers::start(access, 5);
    first.hold(false);
    first.wait_for(10);
    first.stop();
    // An event that was on its way to the leaving instance comes later.
    writers.judge_events(&[&first, &second], REDELIVERY, 1);
    assert_eq!(writers.lost_and_doubled(&[&first, &second]), (0, 0));
}

/// `remove` deletes or trims the topics while each consumer is in the middle of an event, with a backlog behind it.
fn events_are_removed_behind_a_slow_consumer(access: &Access, remove: impl FnOnce()) {
    let consumers = Consumers::start(access, 0);
    let mut writers = Writers::publishing(access);
    consumers.hold(true);
    writers.write(50);
    consumers.wait_for(1);
    remove();
    writers.write(50);
    consumers.hold(false);
    writers.judge_events(&[&consumers], Duration::ZERO, 0);
}

/// Events are published and consumed while `operation` runs.
fn events_flow_during(access: &Access, in_flight: usize, operation: impl FnOnce() + Send) {
    let consumers = Consumers::start(access, 0);
    let mut writers = Writers::publishing(access).followed_by(&consumers);
    writers.during(operation);
    writers.judge_events(&[&consumers], REDELIVERY, in_flight);
}

/// The apps change from the login `old` to `new` under a backlog, and `revoke` ends the old one.
fn the_login_is_rotated(old: &Access, new: &Access, revoke: impl FnOnce() + Send) {
    let mut first = Consumers::start(old, 2);
    let mut writers = Writers::publishing(old);
    first.hold(true);
    writers.write(100);
    writers.replace(Writers::publishing(new));
    first.hold(false);
    first.stop();
    let second = Consumers::start(new, 0);
    second.wait_for(50);
    writers.during(revoke);
    writers.judge_events(&[&first, &second], REDELIVERY, 1);
}
