//! What must hold once the disturbances are over. Nobody acts as an operator.

use super::{
    plan::{CUSTOMERS, Disturbance, Order},
    system::System,
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::wait::WaitLimit;
use serde_json::Value;
use std::{thread, time::Duration};

const ENDED_WITHIN: Duration = Duration::from_secs(120);
/// With a planted bug nothing is disturbed.
const ENDED_UNDISTURBED_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn audit(system: &System<'_>, orders: &[Order]) -> Result<()> {
    let limit = WaitLimit::of(if system.plan.planted.is_some() {
        ENDED_UNDISTURBED_WITHIN
    } else {
        ENDED_WITHIN
    });
    let get = |app, path: String| system.ask(app, "GET", &path, &Value::Null);
    for order in orders {
        let instance = until(limit, || {
            let instance =
                get("shop", format!("/v1.0/workflows/dapr/order-{}?waits=true", order.0))?;
            ensure!(
                instance["runtimeStatus"] == "COMPLETED" || instance["runtimeStatus"] == "FAILED",
                "{instance}"
            );
            Ok(instance)
        })?;
        let is_completed = instance["runtimeStatus"] == "COMPLETED";
        let history = || {
            get("shop", format!("/v1.0-alpha1/workflows/dapr/order-{}/history", order.0))
                .unwrap_or_default()
        };
        ensure!(
            is_completed || !order.completes(),
            "{order:?} was cancelled beside a healthy version: {}",
            history()
        );
        ensure!(!is_completed || order.completes(), "{order:?} has completed: {}", history());
    }
    for customer in 0..CUSTOMERS {
        let account = entries(&until(limit, || {
            get("pay", format!("/v1.0/state/accounts/customer-{customer}"))
        })?);
        ensure!(
            account.windows(2).all(|pair| pair[0].0 != pair[1].0),
            "a customer was charged twice, or refunded twice: {account:?}"
        );
        let owed: i64 = orders
            .iter()
            .filter(|it| it.customer() == customer && it.completes())
            .map(|it| it.cents())
            .sum();
        ensure!(
            account.iter().map(|(_, cents)| cents).sum::<i64>() == owed,
            "money is not conserved: {owed} are owed, but {account:?}"
        );
        for path in [
            format!("/v1.0/state/statestore/customer-{customer}"),
            format!("/v1.0/actors/Customer/{customer}/method/read"),
        ] {
            until(limit, || {
                let found = entries(&get("shop", path.clone())?);
                ensure!(found == account, "{path} has {found:?}, and not {account:?}");
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Waits until a bad version is rolled back, for which orders must still come in.
pub(super) fn rollback(system: &System<'_>) -> Result<()> {
    if !system
        .plan
        .disturbances
        .iter()
        .any(|it| matches!(it, Disturbance::Rollout { is_good: false }))
    {
        return Ok(());
    }
    until(WaitLimit::of(ENDED_WITHIN), || {
        let rollout = system.ask("pay", "GET", "/v1.0-alpha1/rollouts/pay", &Value::Null)?;
        ensure!(rollout["phase"] == "rolledBack", "{rollout}");
        Ok(())
    })
}

fn until<T>(limit: WaitLimit, probe: impl Fn() -> Result<T>) -> Result<T> {
    loop {
        match probe() {
            Err(_) if !limit.is_over() => thread::sleep(POLL_INTERVAL),
            result => return result.context("work has not ended by itself"),
        }
    }
}

/// The names and amounts in a list or a map of entries, sorted.
fn entries(value: &Value) -> Vec<(String, i64)> {
    let all = value
        .as_array()
        .into_iter()
        .flatten()
        .chain(value.as_object().into_iter().flat_map(|it| it.values()));
    let mut entries = Vec::from_iter(all.map(|it| {
        (
            it["name"].as_str().unwrap_or_default().to_owned(),
            it["cents"].as_i64().unwrap_or_default(),
        )
    }));
    entries.sort();
    entries
}
