//! Alerts on the series of `promtool test rules`, which checks the same expectations against the rules in PromQL.

use crate::{objective::Tally, slo::burn::Tallies};
use serde_json::Value;

const MINUTE: u64 = 60_000;

/// The increments of a counter that is written as `start+stepxcount ..`.
fn increments(series: &Value) -> Vec<u64> {
    let expand = |part: &str| {
        let numbers: Vec<u64> = part.split(['+', 'x']).map(|it| it.parse().unwrap()).collect();
        (0..=numbers[2]).map(move |at| numbers[0] + at * numbers[1])
    };
    let values: Vec<u64> = series["values"].as_str().unwrap().split(' ').flat_map(expand).collect();
    values.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[test]
fn alerts_begin_and_end_in_the_same_minute_as_in_prometheus() {
    let file: Value =
        serde_json::from_str(include_str!("../../../../../tests/prometheus/burn.json")).unwrap();
    for case in file["tests"].as_array().unwrap() {
        let [total, bad] = [0, 1].map(|at| increments(&case["input_series"][at]));
        for check in case["alert_rule_test"].as_array().unwrap() {
            let now: u64 =
                check["eval_time"].as_str().unwrap().trim_end_matches('m').parse().unwrap();
            let mut tallies = Tallies::default();
            for (minute, (&total, &bad)) in (0..now).zip(total.iter().zip(&bad)) {
                tallies.minutes.insert(minute * MINUTE, Tally { total, bad });
                let hour = tallies.hours.entry(minute / 60 * 60 * MINUTE).or_default();
                *hour = [*hour, Tally { total, bad }].into_iter().sum();
            }
            let expected = check["exp_alerts"][0]["exp_labels"]["severity"].as_str();
            let firing = tallies.firing(99.9, now * MINUTE).map(|rule| rule.severity);
            assert_eq!(firing, expected, "{} at minute {now}", case["name"]);
        }
    }
}
