//! The demo's load generator: sends orders at a constant rate, retries each until it is accepted, and tracks it until it is
//! shipped or cancelled.
//!
//! The load is open-loop: an order is sent on schedule, whether or not earlier ones got a response. At most
//! [`IN_FLIGHT_MAX`] are in flight; further orders are counted as skipped, never queued.

use super::{ITEMS, web::Dapr};
use outrigger_kernel::{Deadline, Wall, World, whole_millis};
use parking_lot::Mutex;
use serde_json::json;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// Maximum number of orders in flight.
const IN_FLIGHT_MAX: usize = 512;
/// How long an order is retried. Longer than any outage of the demo.
const RETRY_FOR: Duration = Duration::from_secs(45);
/// How many unfinished orders are looked up at once.
const LOOK_UP_MAX: usize = 500;

/// An order that was sent.
#[derive(Clone, Debug)]
pub(super) struct Order {
    pub(super) item: &'static str,
    pub(super) quantity: i64,
    pub(super) amount_cents: i64,
    /// Whether the order was accepted. The guarantees cover only accepted orders.
    pub(super) accepted: bool,
    /// Whether it can be paid. If not, it is to be cancelled.
    pub(super) payable: bool,
    pub(super) sent: Wall,
    ended: bool,
    given_up: bool,
}

impl Order {
    /// The expected final status.
    pub(super) fn outcome(&self) -> &'static str {
        if self.payable { "shipped" } else { "cancelled" }
    }

    #[cfg(test)]
    pub(super) fn for_audit(
        item: &'static str,
        quantity: i64,
        amount_cents: i64,
        accepted: bool,
        payable: bool,
    ) -> Self {
        Self {
            item,
            quantity,
            amount_cents,
            accepted,
            payable,
            sent: Wall(0),
            ended: false,
            given_up: false,
        }
    }
}

/// The statistics on the screen.
#[derive(Clone, Debug, Default)]
pub(super) struct Stats {
    pub(super) sent: usize,
    pub(super) accepted: usize,
    pub(super) shipped: usize,
    pub(super) cancelled: usize,
    pub(super) repeated: usize,
    pub(super) skipped: usize,
    /// Time to "accepted", in milliseconds, of the last orders.
    pub(super) accept_ms: Vec<u64>,
    /// Time from placed to shipped, in milliseconds, of the last orders.
    pub(super) ship_ms: Vec<u64>,
}

#[derive(Default)]
struct OrderBook {
    orders: BTreeMap<String, Order>,
    stats: Stats,
}

/// The generator and its book of orders. Clones share both.
#[derive(Clone)]
pub(super) struct Load {
    book: Arc<Mutex<OrderBook>>,
    stopped: Arc<AtomicBool>,
    gateway: Dapr,
    dapr: Dapr,
    world: Arc<dyn World>,
}

impl Load {
    /// Starts sending `rate` orders per second to the gateway on `port`, and looks them up through `dapr`.
    pub(super) fn start(port: u16, dapr: Dapr, rate: u32, world: Arc<dyn World>) -> Self {
        let load = Self {
            book: Arc::default(),
            stopped: Arc::default(),
            gateway: Dapr::new(port, world.clone()),
            dapr,
            world: world.clone(),
        };
        drop(world.spawn("demo load", Box::pin(load.clone().send_all(rate))));
        drop(world.spawn("demo follow-up", Box::pin(load.clone().follow_all())));
        load
    }

    /// Stops sending new orders; orders in flight continue.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
    }

    /// All orders that were sent, for the audit.
    pub(super) fn orders(&self) -> BTreeMap<String, Order> {
        self.book.lock().orders.clone()
    }

    /// Whether every order was accepted or given up, and every accepted one has reached its final status.
    pub(super) fn settled(&self) -> bool {
        self.book.lock().orders.values().all(|o| if o.accepted { o.ended } else { o.given_up })
    }

    /// The current statistics.
    pub(super) fn stats(&self) -> Stats {
        self.book.lock().stats.clone()
    }

    async fn send_all(self, rate: u32) {
        let gap = Duration::from_secs(1) / rate;
        let mut due = self.world.mono();
        let mut number = 0_u64;
        while !self.stopped.load(Ordering::SeqCst) {
            self.world.sleep(due.since(self.world.mono())).await;
            due = due.plus(gap);
            number += 1;
            let in_flight =
                self.book.lock().orders.values().filter(|o| !o.accepted && !o.given_up).count();
            if in_flight >= IN_FLIGHT_MAX {
                self.book.lock().stats.skipped += 1;
                continue;
            }
            let id = format!("{number:06}-{:08x}", self.world.random() >> 32);
            drop(self.world.spawn("demo order", Box::pin(self.clone().send(id))));
        }
    }

    async fn send(self, id: String) {
        let quantity = 1 + i64::try_from(self.world.random() % 5).unwrap_or(0);
        let item = ITEMS[usize::try_from(self.world.random() % 5).unwrap_or(0)];
        let order = Order {
            item,
            quantity,
            amount_cents: quantity * 1_250,
            accepted: false,
            payable: !self.world.random().is_multiple_of(20),
            sent: self.world.wall(),
            ended: false,
            given_up: false,
        };

        let body = json!({
            "id": id, "item": item, "quantity": quantity, "amount_cents": order.amount_cents,
            "card": if order.payable { "valid" } else { "expired" },
        });
        {
            let mut book = self.book.lock();
            book.orders.insert(id.clone(), order);
            book.stats.sent += 1;
        }

        let started = self.world.mono();
        let deadline = Deadline::after(&*self.world, RETRY_FOR);
        while !deadline.expired(self.world.mono()) {
            let response = self.gateway.post("/orders", &body).await;
            if response.is_ok_and(|(status, _)| status.is_success()) {
                let took = self.world.mono().since(started);
                let mut book = self.book.lock();
                book.stats.accepted += 1;
                remember(&mut book.stats.accept_ms, took);
                if let Some(order) = book.orders.get_mut(&id) {
                    order.accepted = true;
                }
                return;
            }
            self.book.lock().stats.repeated += 1;

            // Jitter around 150 ms, so that orders that failed together are not retried together.
            let pause = 75 + self.world.random() % 150;
            self.world.sleep(Duration::from_millis(pause)).await;
        }

        if let Some(order) = self.book.lock().orders.get_mut(&id) {
            order.given_up = true;
        }
    }

    /// Polls the status of unfinished orders, oldest first, until the process exits.
    async fn follow_all(self) {
        loop {
            self.world.sleep(Duration::from_millis(300)).await;
            let ids: Vec<String> = {
                let book = self.book.lock();
                let open = book.orders.iter().filter(|(_, o)| o.accepted && !o.ended);
                open.take(LOOK_UP_MAX).map(|(id, _)| format!("order-{id}")).collect()
            };
            if ids.is_empty() {
                continue;
            }
            let Ok(items) = self.dapr.states(&ids).await else { continue };

            let mut book = self.book.lock();
            for item in &items {
                let data = &item["data"];
                let id = data["id"].as_str().unwrap_or_default();
                let Some(order) = book.orders.get_mut(id) else { continue };
                if data["status"] == order.outcome() && !order.ended {
                    order.ended = true;
                    if !order.payable {
                        book.stats.cancelled += 1;
                        continue;
                    }
                    book.stats.shipped += 1;
                    let placed = data["placed_at_ms"].as_u64().unwrap_or(0);
                    let shipped = data["ended_at_ms"].as_u64().unwrap_or(0);
                    let took = Duration::from_millis(shipped.saturating_sub(placed));
                    remember(&mut book.stats.ship_ms, took);
                }
            }
        }
    }
}

/// Keeps the last 500 measurements.
fn remember(measurements: &mut Vec<u64>, took: Duration) {
    if measurements.len() >= 500 {
        measurements.remove(0);
    }
    measurements.push(whole_millis(took));
}
