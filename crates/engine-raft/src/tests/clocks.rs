//! One wrong clock among the nodes, and one on the host of an app.

use super::{hosts::Hosts, operations::three_voters};
use outrigger_kernel::{Retimed, World};
use outrigger_keyspace::{KeySpace, Level, Write, clock::StoreTime};
use outrigger_sim::disk::Survivors;
use std::{env, panic::catch_unwind, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
const MONTH_MS: i64 = 30 * 86_400_000;

/// From a second to four years, in either direction.
fn error_ms(random: &dyn World) -> i64 {
    (1_000 << (random.random() % 28)) * if random.random().is_multiple_of(2) { 1 } else { -1 }
}

/// A key that a runtime with a wrong clock writes at node `at` lives for as long as it should.
fn assert_lifetime(hosts: &Hosts, at: usize, error_ms: i64) {
    let app = hosts.simulation.node("app");
    app.jump_wall(error_ms);
    let world = Retimed::new(app.process(), StoreTime::default());
    let space = StoreTime::attach(&world, hosts.node(at));
    hosts.run(at, async move {
        let expires = loop {
            let began = world.mono();
            let expires_at = Some(world.wall().plus(4 * SECOND));
            let put = Write::Put { key: "k".into(), value: "v".into(), expires_at };
            if space.write(vec![put]).await.is_ok() {
                break began.plus(4 * SECOND);
            }
            world.sleep(SECOND / 5).await;
        };

        let exists = async || {
            space.snapshot(Level::Linearizable).await.unwrap().get(b"k").await.unwrap().is_some()
        };
        world.sleep(expires.since(world.mono().plus(SECOND))).await;
        assert!(exists().await || world.mono().plus(SECOND / 2) > expires, "it has expired early");
        world.sleep(2 * SECOND).await;
        assert!(!exists().await, "it stays");
    });
}

fn run(seed: u64) {
    let mut hosts = Hosts::new(seed, 3);
    let right = hosts.simulation.node("right").process();
    let any = |count: u64| (right.random() % count) as usize;
    let wrong = hosts.host(any(3)).machine;
    (0..3).for_each(|at| drop(hosts.start(at)));
    hosts.wait("a cluster", || hosts.is_formed(3));
    for round in 0..4 {
        wrong.jump_wall(error_ms(&*right));
        let restarted = match any(4) {
            0 => vec![],
            1 => vec![any(3)],
            2 => Vec::from_iter(hosts.leader()),
            _ => vec![0, 1, 2],
        };
        restarted.iter().for_each(|at| hosts.crash(*at, Survivors::Nothing));
        for at in restarted {
            hosts.pass(any(3) as u64);
            hosts.start(at);
        }

        if round == 3 {
            assert_lifetime(&hosts, any(3), error_ms(&*right));
        }

        // Longer than a step has to last.
        for _ in 0..5 {
            hosts.pass(1);
            for node in hosts.nodes().iter().filter(|node| node.knows_time()) {
                assert!(
                    node.now().distance(right.wall()) < SECOND / 4,
                    "{:?} at {:?}",
                    node.now(),
                    right.wall()
                );
            }
        }
        hosts.put(any(3), "a").unwrap();
    }
}

#[test]
fn one_wrong_clock_changes_nothing() {
    let number =
        |name, default| env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let first = number("OUTRIGGER_SEED", 0);
    let seeds = first..first + number("OUTRIGGER_SEEDS", 4);
    let failed = Vec::from_iter(seeds.filter(|seed| catch_unwind(|| run(*seed)).is_err()).take(10));
    assert_eq!(failed, [0; 0], "play one again with: cargo xtask sim --only clocks --seed N");
}

#[test]
fn a_cluster_that_was_off_for_a_month_catches_up() {
    let mut hosts = three_voters();
    let before = hosts.node(0).now();
    for at in 0..3 {
        hosts.crash(at, Survivors::Nothing);
        hosts.host(at).machine.jump_wall(MONTH_MS);
    }
    (0..2).for_each(|at| drop(hosts.start(at)));
    hosts.pass(2);
    assert!(hosts.put(0, "a").unwrap().time.0 >= before.0 + MONTH_MS.unsigned_abs());
}

#[test]
fn a_short_step_of_all_clocks_changes_nothing() {
    let hosts = three_voters();
    let before = hosts.node(0).now();
    for step_ms in [MONTH_MS, -MONTH_MS] {
        (0..3).for_each(|at| hosts.host(at).machine.jump_wall(step_ms));
        hosts.pass(2);
    }
    assert!(hosts.put(0, "a").unwrap().time < before.plus(5 * SECOND));
}
