//! The demo's audit: checks its guarantees against what is in the store, and against the services' record of starts.
//!
//! - every accepted order is there, and shipped, or cancelled if it could not be paid: nothing was lost;
//! - a cancelled order is not charged and holds no stock;
//! - charges on the ledger are as many as charge records, and their sums agree: no order was charged twice;
//! - what left the stock is what was reserved: nothing was taken twice;
//! - every step of an order started once, and at most once more for each kill while the order was under way.

use super::{
    ACCOUNTS, ITEMS, STOCK_AT_START,
    load::{Load, Order},
    steps::Executions,
    web::Dapr,
};
use anyhow::Result;
use outrigger_kernel::Wall;
use serde_json::Value;
use std::{collections::BTreeMap, path::Path};

/// How many keys one bulk read asks for.
const BULK: usize = 500;

/// What the audit found.
#[derive(Debug, Default)]
pub(super) struct AuditReport {
    sent: usize,
    accepted: usize,
    lost: Vec<String>,
    unfinished: Vec<String>,
    cancelled: usize,
    /// Cancelled orders that are still charged or still hold stock.
    not_undone: usize,
    charges: i64,
    ledger_lines: i64,
    charged_cents: i64,
    ledger_cents: i64,
    wrong_amounts: usize,
    reserved: i64,
    stock_taken: i64,
    executions: Executions,
}

impl AuditReport {
    /// Whether all guarantees held.
    pub(super) fn clean(&self) -> bool {
        self.lost.is_empty()
            && self.unfinished.is_empty()
            && self.not_undone == 0
            && self.charges == self.ledger_lines
            && self.charged_cents == self.ledger_cents
            && self.wrong_amounts == 0
            && self.reserved == self.stock_taken
            && self.executions.too_often.is_empty()
            && self.executions.misplaced.is_empty()
    }

    /// Prints the audit, on standard output: it is the demo's result.
    #[expect(clippy::print_stdout, reason = "the audit is what this command is for")]
    pub(super) fn print(&self) {
        let line = |good: bool, message: String| {
            println!("  {} {message}", if good { "ok " } else { "BAD" })
        };
        let Self {
            charges, ledger_lines, charged_cents, ledger_cents, reserved, stock_taken, ..
        } = self;
        let twice = ledger_lines - charges;
        println!("audit of {} orders sent, {} accepted", self.sent, self.accepted);
        line(self.lost.is_empty(), format!("orders lost: {}", self.lost.len()));
        let unfinished = self.unfinished.len();
        line(unfinished == 0, format!("accepted but neither shipped nor cancelled: {unfinished}"));

        let cancelled = self.cancelled;
        let not_undone = self.not_undone;
        let message =
            format!("cancelled, the card had expired: {cancelled}, not undone: {not_undone}");
        line(not_undone == 0, message);
        line(
            twice == 0 && self.wrong_amounts == 0,
            format!("charged twice: {twice} ({charges} charges, {ledger_lines} ledger lines)"),
        );
        line(
            charged_cents == ledger_cents,
            format!("money: charged {charged_cents} cents, on the ledger {ledger_cents} cents"),
        );
        line(reserved == stock_taken, format!("stock: reserved {reserved}, taken {stock_taken}"));

        let Executions { too_often, misplaced, .. } = &self.executions;
        println!("\n{}\n", self.executions.table());
        line(misplaced.is_empty(), format!("steps left out or out of place: {}", misplaced.len()));
        line(too_often.is_empty(), self.executions.summary());
        for id in
            [&self.lost, &self.unfinished, too_often, misplaced].into_iter().flatten().take(10)
        {
            println!("      order {id}");
        }
        let kept = self.clean();
        println!("{}", if kept { "every promise was kept" } else { "PROMISES WERE BROKEN" });
    }
}

/// Reads the orders, charges, ledger and stock from the store, and compares them with what was sent. Counts the
/// starts that are recorded in the demo's `folder`.
pub(super) async fn run(
    load: &Load,
    dapr: &Dapr,
    folder: &Path,
    kills: &[Wall],
) -> Result<AuditReport> {
    let orders = load.orders();
    let mut report = AuditReport { sent: orders.len(), ..AuditReport::default() };
    let accepted = orders.iter().filter(|(_, order)| order.accepted);
    let outcomes: BTreeMap<_, _> =
        accepted.map(|(id, order)| (&**id, (order.outcome(), order.sent))).collect();
    report.accepted = outcomes.len();
    report.executions = Executions::read(folder, &outcomes, kills)?;

    let keys = |kind: &str| orders.keys().map(|id| format!("{kind}-{id}")).collect::<Vec<_>>();
    let placed = read(dapr, &keys("order")).await?;
    let charges = read(dapr, &keys("charge")).await?;
    let reservations = read(dapr, &keys("reservation")).await?;
    for (id, order) in &orders {
        check_order(&mut report, id, order, placed.get(&format!("order-{id}")));
        let charge = charges.get(&format!("charge-{id}"));
        if let Some(charge) = charge {
            let amount = charge["amount_cents"].as_i64().unwrap_or(0);
            report.charges += 1;
            report.charged_cents += amount;
            report.wrong_amounts += usize::from(amount != order.amount_cents);
        }

        let reservation = reservations.get(&format!("reservation-{id}"));
        let held = reservation.and_then(|held| held["quantity"].as_i64()).unwrap_or(0);
        report.reserved += held;
        if !order.payable {
            report.not_undone += usize::from(charge.is_some() || held != 0);
        }
    }

    let accounts: Vec<String> = (0..ACCOUNTS).map(|n| format!("ledger-{n}")).collect();
    for account in read(dapr, &accounts).await?.values() {
        report.ledger_lines += account["count"].as_i64().unwrap_or(0);
        report.ledger_cents += account["total_cents"].as_i64().unwrap_or(0);
    }
    let stocks: Vec<String> = ITEMS.iter().map(|item| format!("stock-{item}")).collect();
    for stock in read(dapr, &stocks).await?.values() {
        report.stock_taken += STOCK_AT_START - stock.as_i64().unwrap_or(0);
    }
    Ok(report)
}

fn check_order(report: &mut AuditReport, id: &str, order: &Order, stored: Option<&Value>) {
    match stored {
        None if order.accepted => report.lost.push(id.to_owned()),
        Some(stored) if order.accepted && stored["status"] != order.outcome() => {
            report.unfinished.push(format!("{id} ({} x {})", order.quantity, order.item));
        }
        Some(_) if order.accepted && !order.payable => report.cancelled += 1,
        _ => {}
    }
}

async fn read(dapr: &Dapr, keys: &[String]) -> Result<BTreeMap<String, Value>> {
    let mut values = BTreeMap::new();
    for some in keys.chunks(BULK) {
        for mut item in dapr.states(some).await? {
            let key = item["key"].as_str().unwrap_or_default().to_owned();
            values.insert(key, item["data"].take());
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::{AuditReport, check_order};
    use crate::demo::load::Order;
    use serde_json::json;

    fn order(accepted: bool, payable: bool) -> Order {
        Order::for_audit("rope", 2, 2_500, accepted, payable)
    }

    #[test]
    fn an_accepted_order_must_be_stored_with_its_expected_status() {
        let shipped = json!({ "status": "shipped" });
        let cancelled = json!({ "status": "cancelled" });
        let mut report = AuditReport::default();
        check_order(&mut report, "1", &order(true, true), Some(&shipped));
        check_order(&mut report, "2", &order(false, true), None);
        check_order(&mut report, "3", &order(true, false), Some(&cancelled));
        assert!(report.clean());
        assert_eq!(report.cancelled, 1);

        check_order(&mut report, "4", &order(true, true), None);
        check_order(&mut report, "5", &order(true, true), Some(&cancelled));
        check_order(&mut report, "6", &order(true, false), Some(&shipped));
        check_order(&mut report, "7", &order(true, true), Some(&json!({ "status": "placed" })));
        assert_eq!(report.lost, ["4"]);
        assert_eq!(report.unfinished.len(), 3);
        assert!(!report.clean());
    }

    #[test]
    fn a_second_ledger_line_for_one_charge_is_found() {
        let fair = AuditReport { charges: 3, ledger_lines: 3, ..AuditReport::default() };
        assert!(fair.clean());
        assert!(!AuditReport { ledger_lines: 4, ..fair }.clean());
    }

    #[test]
    fn a_repeated_step_is_found_although_it_had_no_effect() {
        let mut report = AuditReport::default();
        report.executions.too_often.push("1".to_owned());
        assert!(!report.clean());
    }

    #[test]
    fn money_and_stock_must_agree() {
        let money = AuditReport { charged_cents: 10, ledger_cents: 20, ..AuditReport::default() };
        assert!(!money.clean());
        let not_undone = AuditReport { not_undone: 1, ..AuditReport::default() };
        assert!(!not_undone.clean());
        let stock = AuditReport { reserved: 5, stock_taken: 6, ..AuditReport::default() };
        assert!(!stock.clean());
        let amount = AuditReport { wrong_amounts: 1, ..AuditReport::default() };
        assert!(!amount.clean());
    }
}
