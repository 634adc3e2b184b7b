//! The metrics of sharded stores.

use crate::map::{Map, Phase};
use outrigger_server::metrics::{AppMetrics, LabelNames, LabelValue, of_component};

const STORE: LabelNames<1> = of_component(["component"]);
const SHARD: LabelNames<2> = of_component(["component", "shard"]);

outrigger_server::families! {
    slots: Gauges<2> = "outrigger_shard_slots", SHARD, "The slots of a shard, of 1,024; with the strategy range, its ranges";
    moving: Gauges<1> = "outrigger_shard_moving", STORE, "1 while keys move between the shards of a store";
}

pub(crate) fn record<'a>(
    metrics: &AppMetrics,
    store: &str,
    shards: impl Iterator<Item = &'a String>,
    map: &Map,
) {
    let families: &Families = metrics.families();
    let app_labels = metrics.labels();
    families
        .moving
        .of(app_labels, [LabelValue::shared(store)])
        .set((!matches!(map.phase, Phase::Settled)).into());
    for shard in shards {
        families
            .slots
            .of(app_labels, [store, shard].map(LabelValue::shared))
            .set(map.layout.count(shard) as u64);
    }
}
