//! The whole product on three nodes. An order passes:
//!
//! ```text
//!   client --> gateway --> key --> shop --> saga --> key --> pay --> outbox --> stream --> projection --> actor
//! ```
//!
//! A seed chooses the options of each part, and what happens while orders come in. An audit follows.
//! `OUTRIGGER_SEED` is the first seed of the long form, and `OUTRIGGER_SEEDS` their number.

mod audit;
mod plan;
mod services;
mod system;

use anyhow::{Context, Result, ensure};
use outrigger_tests::network::Network;
use plan::{Disturbance, Order, Plan, Planted};
use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};
use system::System;

const CLIENTS: usize = 4;
const ORDER_INTERVAL: Duration = Duration::from_millis(1_500);
const ORDERS_MIN: u64 = 16;
/// How many seeds of the long form run at once.
const AT_ONCE: usize = 4;

fn run(network: &Network, plan: &Plan) -> Result<()> {
    let machines = system::Machines::new(network)?;
    let mut system = System::start(&machines, plan)?;
    let next = AtomicU64::new(0);
    let is_calm = AtomicBool::new(false);
    let client = || {
        while !is_calm.load(Ordering::Relaxed) || next.load(Ordering::Relaxed) < ORDERS_MIN {
            services::place(Order(next.fetch_add(1, Ordering::Relaxed)))?;
            thread::sleep(ORDER_INTERVAL);
        }
        Ok(())
    };
    let result = thread::scope(|scope| {
        let clients = [(); CLIENTS].map(|()| scope.spawn(|| machines.edge.run(client)));
        let disturbed = plan
            .disturbances
            .iter()
            .try_for_each(|it| system.disturb(*it).with_context(|| format!("{it:?}")));
        let disturbed = disturbed.and_then(|()| audit::rollback(&system));
        is_calm.store(true, Ordering::Relaxed);
        disturbed.and(clients.into_iter().try_for_each(|it| it.join().expect("no client panics")))
    });
    let orders = Vec::from_iter((0..next.into_inner()).map(Order));
    result.and_then(|()| audit::audit(&system, &orders)).inspect_err(|_| system.print_logs())
}

#[test]
fn orders_pass_a_bad_rollout_a_crash_and_a_partition() -> Result<()> {
    let disturbances = vec![
        Disturbance::Rollout { is_good: false },
        Disturbance::EditDocument,
        Disturbance::WrongClock { clock: 3, seconds: 86_400 },
        Disturbance::KillRuntime(1),
        Disturbance::Cut { machine: 4, seconds: 4 },
    ];
    Network::run(|network| run(network, &Plan { disturbances, ..Plan::of(0) }))
}

#[test]
#[ignore = "minutes: `cargo xtask test --long whole`"]
fn orders_pass_whatever_the_seed() -> Result<()> {
    let number = |name, default| std::env::var(name).map_or(Ok(default), |it| it.parse::<u64>());
    let first = number("OUTRIGGER_SEED", 0)?;
    let end = first + number("OUTRIGGER_SEEDS", 100)?;
    let next = AtomicU64::new(first);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
            .take_while(|seed| *seed < end);
        Vec::from_iter(seeds.filter(|seed| {
            let plan = Plan::of(*seed);
            let result = Network::run(|network| run(network, &plan));
            eprintln!("seed {seed}: {plan:?}: {result:?}");
            result.is_err()
        }))
    };
    let failed = thread::scope(|scope| {
        [(); AT_ONCE].map(|()| scope.spawn(work)).map(|it| it.join().expect("no seed panics"))
    })
    .concat();
    ensure!(failed.is_empty(), "these seeds have failed: {failed:?}");
    Ok(())
}

#[test]
#[ignore = "minutes: `cargo xtask test --long whole`"]
fn the_audit_finds_planted_bugs() -> Result<()> {
    for (bug, finding) in [
        (Planted::EffectWithoutKey, "charged twice"),
        (Planted::CompensationDoesNotWait, "money is not conserved"),
        (Planted::NoRetry, "was cancelled"),
        (Planted::ProjectionSkips, "has not ended"),
    ] {
        Network::run(|network| {
            let plan = Plan { planted: Some(bug), disturbances: Vec::new(), ..Plan::of(0) };
            let error =
                run(network, &plan).err().with_context(|| format!("{bug:?} is not found"))?;
            ensure!(format!("{error:#}").contains(finding), "{bug:?}: {error:#}");
            Ok(())
        })?;
    }
    Ok(())
}
