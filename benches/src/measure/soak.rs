//! Does the memory of three nodes level off in an hour of steady, mixed load?

use crate::{
    process::{Folder, memory_kib, part},
    report::Figure,
};
use anyhow::{Result, ensure};
use outrigger_tests::{
    Node,
    cluster::{Member, addresses, formed, listed},
    orders::{Shop, approve, place, post},
};
use serde_json::json;
use std::{
    thread,
    time::{Duration, Instant},
};

const PERIODS: usize = 6;
const PERIOD_SECONDS: u64 = 600;
const ORDER_INTERVAL: Duration = Duration::from_millis(100);
const CARTS: usize = 1_000;
/// From the second third of the time to the last. Peaks are compared, since a node gathers changes in memory for minutes.
const GROWTH_MAX: f64 = 1.1;

pub(crate) fn run() -> Result<Vec<Figure>> {
    let shop = Shop::start()?;
    let archive = Folder::new()?;
    let members = [Member::new()?, Member::new()?, Member::new()?];
    let start = |member: &Member| {
        let sidecar = shop.sidecar("1h").flag("--backup-to", &archive.path().to_string_lossy());
        listed(member.place(sidecar), &addresses(&members)).launch()
    };
    let mut nodes = members.iter().map(start).collect::<Result<Vec<_>>>()?;
    nodes.iter_mut().try_for_each(Node::wait_ready)?;
    let _leader = formed(&members);
    let mut orders = 0;
    let mut levels = Vec::new();
    for _ in 0..PERIODS {
        let end = Instant::now() + Duration::from_secs(part(PERIOD_SECONDS));
        let mut peak = 0;
        while Instant::now() < end {
            let began = Instant::now();
            order(&nodes[orders % nodes.len()], orders)?;
            orders += 1;
            for node in &nodes {
                peak = peak.max(memory_kib(node.pid(), "RssAnon")?);
            }
            thread::sleep(ORDER_INTERVAL.saturating_sub(began.elapsed()));
        }
        levels.push(peak as f64 / 1024.0);
    }
    let shipped = shop.0.wait_for("/ship", orders).len();
    let thirds =
        Vec::from_iter(levels.chunks(PERIODS / 3).map(|it| it.iter().copied().fold(0.0, f64::max)));
    let growth = thirds[2] / thirds[1];
    let figure = Figure::new(
        "highest anonymous memory of a node in each ten minutes",
        format!("{levels:.0?} MB"),
    );
    Ok(vec![
        figure
            .beside(format!("{orders} orders, {shipped} shipments"))
            .goal("under 10 % more in the last 20 minutes", growth < GROWTH_MAX),
    ])
}

/// A saga, with a use of each other common block.
fn order(node: &Node, number: usize) -> Result<()> {
    let id = format!("order-{number}");
    let cart = format!("cart-{}", number % CARTS);
    let lock = json!({"resourceId": cart, "lockOwner": id, "expiryInSeconds": 10});
    post(node, "/v1.0-alpha1/lock/lockstore", &lock)?;
    post(node, "/v1.0/state/statestore", &json!([{"key": cart, "value": id}]))?;
    ensure!(node.get(&format!("/v1.0/state/statestore/{cart}"))?.json() == id, "a lost write");
    place(node, &id)?;
    post(node, "/v1.0/invoke/shop/method/quote", &json!({}))?;
    post(node, "/v1.0/publish/pubsub/news", &json!({"order": id}))?;
    post(node, &format!("/v1.0-alpha1/jobs/{id}"), &json!({"dueTime": "5s"}))?;
    approve(node, &id)
}
