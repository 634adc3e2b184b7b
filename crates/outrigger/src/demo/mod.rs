//! `outrigger demo`: an order system whose processes are killed while it works, and an audit that counts the losses.
//!
//! Four small services ([`services`]) run behind a gateway, under a runtime of their own, started as a child process ([`runtime`]) so that
//! it can be killed with `kill -9` like anything else. Orders come at a steady rate ([`load`]); a screen shows what
//! happens ([`screen`]); at the end every order that was accepted is looked up and every cent is counted ([`audit`]).
//!
//! An order is a workflow ([`order`]). One in twenty is paid with an expired card, and its steps are compensated. Two steps
//! take seconds, and every start of a step is counted ([`steps`]). For the console there is also a dead letter, and an SLO that burns.
//!
//! The services know nothing of Outrigger but its HTTP API and the workflow SDK. What the demo proves is therefore what a user gets.

mod audit;
mod load;
mod order;
mod runtime;
mod screen;
mod services;
mod steps;
mod web;

pub(crate) use services::run as service;

use anyhow::{Context, Result};
use audit::AuditReport;
use load::Load;
use outrigger_command::signals::Signals;
use outrigger_kernel::World;
use runtime::ChildRuntime;
use screen::{Key, Screen};
use serde_json::json;
use std::{process::ExitCode, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// The initial stock of every item.
pub(crate) const STOCK_AT_START: i64 = 1_000_000;
/// The items that can be ordered.
const ITEMS: [&str; 5] = ["anchor", "paddle", "rope", "sail", "tiller"];
/// How many ledger accounts the charges are spread over.
const ACCOUNTS: u64 = 8;
/// After the load stops, how long the demo waits for the next order to finish.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// Interval between kills with `--chaos`.
const CHAOS_EVERY: Duration = Duration::from_secs(4);

/// See an order system survive kill -9, and audit it.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct DemoArgs {
    /// Orders per second.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=500))]
    pub rate: u32,
    /// How many seconds orders are sent, before the audit.
    #[arg(long, default_value_t = 26, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// Kill a service or the runtime automatically, every few seconds.
    #[arg(long)]
    pub chaos: bool,
    /// Keep the demo's folder (state, logs) and say where it is.
    #[arg(long)]
    pub keep: bool,
}

/// The ledger account that an order is booked on.
pub(crate) fn ledger_key(order_id: &str) -> String {
    // FNV-1a: any hash will do, as long as it is the same in every process.
    let hash = order_id
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
    format!("ledger-{}", hash % ACCOUNTS)
}

/// Runs the demo: exit code 0 when the audit finds nothing wrong, 1 when it does. The first signal stops the load and
/// starts the audit; the second exits at once.
///
/// # Errors
/// When the runtime cannot be started, or the audit not be finished.
pub(crate) async fn run(args: DemoArgs, world: Arc<dyn World>) -> Result<ExitCode> {
    let mut signals = Signals::install()?;
    let mut runtime = tokio::select! {
        started = ChildRuntime::start(world.clone()) => started?,
        signal = signals.end() => return Ok(signal.exit().into()),
    };
    let mut screen = Screen::new(&args, runtime.folder());
    let quit = Notify::new();
    let report = {
        let play = play(&args, &mut runtime, &mut screen, &quit, &world);
        let second_signal = async {
            signals.end().await;
            quit.notify_one();
            signals.end().await
        };
        tokio::select! {
            report = play => Ok(report),
            signal = second_signal => Err(signal),
        }
    };
    screen.end();

    let report = match report {
        Ok(report) => report,
        Err(signal) => {
            runtime.kill().await;
            runtime.remove_folder(args.keep);
            return Ok(signal.exit().into());
        }
    };
    runtime.stop().await;
    runtime.remove_folder(args.keep || !report.as_ref().is_ok_and(AuditReport::clean));

    let report = report?;
    report.print();
    Ok(if report.clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs the load, the kills and the audit.
async fn play(
    args: &DemoArgs,
    runtime: &mut ChildRuntime,
    screen: &mut Screen,
    quit: &Notify,
    world: &Arc<dyn World>,
) -> Result<AuditReport> {
    screen.note("a gateway and four services are up: orders, inventory, payments, shipping");
    let dapr = web::Dapr::new(runtime.api_port(), world.clone());
    if let Some(url) = runtime.console() {
        screen.note(&format!("console: {url} (`outrigger console` signs you in)"));
    }
    if let Err(error) = plant_trouble(&dapr).await {
        screen.note(&format!("{error:#}"));
    }

    let load = Load::start(runtime.gateway_port(), dapr.clone(), args.rate, world.clone());
    let end = world.mono().plus(Duration::from_secs(args.seconds));
    let mut next_kill = world.mono().plus(CHAOS_EVERY);
    let mut kills = Vec::new();
    while world.mono() < end {
        screen.show(&load.stats(), end.since(world.mono()));
        let key = tokio::select! {
            key = screen.key_within(&**world, Duration::from_millis(250)) => key,
            () = quit.notified() => Some(Key::Quit),
        };
        let action = if key.is_none() && args.chaos && world.mono() >= next_kill {
            next_kill = world.mono().plus(CHAOS_EVERY);
            Some(if world.random().is_multiple_of(3) { Key::KillRuntime } else { Key::KillService })
        } else {
            key
        };

        let now = world.wall();
        match action {
            Some(Key::KillService) => match runtime.kill_a_service(&**world) {
                Ok(killed) => {
                    kills.push(now);
                    screen.note(&killed);
                }
                Err(error) => screen.note(&error.to_string()),
            },
            Some(Key::KillRuntime) => {
                kills.push(now);
                screen.note("runtime killed with SIGKILL, and all services with it");
                let down_since = world.mono();
                runtime.kill_and_restart().await.context("the runtime did not come back")?;
                next_kill = next_kill.max(world.mono().plus(CHAOS_EVERY / 2));
                let down = world.mono().since(down_since);
                screen.note(&format!("runtime and services are back after {down:.1?}"));
            }
            Some(Key::Quit) => break,
            None => {}
        }
    }

    load.stop();
    screen.note("no more orders; those under way are finishing");
    settle(&load, screen, &**world).await;
    screen.show(&load.stats(), Duration::ZERO);
    audit::run(&load, &dapr, runtime.folder(), &kills)
        .await
        .context("the audit could not be finished")
}

/// Gives the console something to find: an SLO that the bank is too slow for, and an event that shipping cannot use.
async fn plant_trouble(dapr: &web::Dapr) -> Result<()> {
    let slo = json!({ "calls": { "app": "payments" }, "target": "99%", "latency": "1s" });
    dapr.set_slo("quick-payments", &slo).await?;
    dapr.publish("order-paid", &json!({ "item": "anchor", "note": "this order has no id" })).await
}

/// Waits until every accepted order has reached its final status, or none has for [`SETTLE_MAX`].
async fn settle(load: &Load, screen: &mut Screen, world: &dyn World) {
    let mut ended = 0;
    let mut limit = world.mono().plus(SETTLE_MAX);
    while world.mono() < limit && !load.settled() {
        let stats = load.stats();
        if stats.shipped + stats.cancelled > ended {
            ended = stats.shipped + stats.cancelled;
            limit = world.mono().plus(SETTLE_MAX);
        }
        screen.show(&stats, Duration::ZERO);
        world.sleep(Duration::from_millis(200)).await;
    }
}
