//! The gauges of SLOs, and of the recorder itself.

use crate::messages::slos::SloStatus;
use outrigger_server::metrics::{Declared, Sample};

const fn gauge(
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
) -> Declared {
    Declared { name, kind: "gauge", labels, help }
}

pub(crate) static GAUGES: [Declared; 4] = [
    gauge(
        "outrigger_slo_burn_rate",
        &["app_id", "slo", "window"],
        "How many times faster than allowed the error budget is spent; absent without traffic",
    ),
    gauge(
        "outrigger_slo_budget_remaining_ratio",
        &["app_id", "slo"],
        "The share of the error budget of 30 days that is left",
    ),
    gauge(
        "outrigger_slo_alert",
        &["app_id", "slo", "severity"],
        "1 while the SLO alerts with this severity",
    ),
    gauge(
        "outrigger_history_dropped_operations",
        &[],
        "Operations of this process whose counts did not reach the store",
    ),
];

pub(crate) fn of_slo(slo: &SloStatus) -> Vec<Sample> {
    let [burn_rate, remaining, alert, _] = &GAUGES;
    let sample = |gauge, more: Option<&str>, value| {
        let labels =
            [&*slo.app, &slo.name].into_iter().chain(more).map(ToOwned::to_owned).collect();
        Sample { gauge, labels, value }
    };
    let rates = slo
        .burn_rates
        .iter()
        .filter_map(|burn| Some(sample(burn_rate, Some(&burn.window), burn.rate?)));
    let is_firing = |severity| slo.alert.as_ref().is_some_and(|alert| alert.severity == severity);
    let alerts = ["page", "ticket"]
        .map(|severity| sample(alert, Some(severity), is_firing(severity).into()));
    rates
        .chain(slo.budget_remaining.map(|left| sample(remaining, None, left)))
        .chain(alerts)
        .collect()
}

pub(crate) fn dropped(operations: u64) -> Sample {
    Sample { gauge: &GAUGES[3], labels: Vec::new(), value: operations as f64 }
}
