//! The table of what each stack of layers over each state store can do, from the capabilities that they report.

use outrigger_connectors::state::{CASSANDRA, REDIS_CLUSTER, TRANSACTIONAL};
use outrigger_shards::Sharded;
use outrigger_sites::Session;
use outrigger_state::{Capabilities, Capability, Feature};

/// The table, in Markdown.
#[must_use]
pub fn table() -> String {
    let listing = |names| Capabilities::of_system(names, true);
    let stores = [
        (None, "embedded", Capabilities::ALL),
        (None, "Redis, PostgreSQL", listing(TRANSACTIONAL)),
        (None, "Redis Cluster", listing(REDIS_CLUSTER)),
        (None, "Cassandra", listing(CASSANDRA)),
        (None, "pluggable", Capabilities::of_system(TRANSACTIONAL, false)),
        (Some("shards"), "embedded, Redis, PostgreSQL", Sharded::CAPABILITIES),
        (Some("sites"), "embedded", Session::CAPABILITIES),
    ];

    let mut table =
        row("layers", "over", Feature::to_string) + &row("---", "---", |_| "---".to_owned());
    for (layer, over, own) in stores {
        let mut stacks = vec![(layer.unwrap_or("none").to_owned(), own)];
        if own.has(Capability::OneSite) {
            let on = layer.map(|layer| format!(" on {layer}")).unwrap_or_default();
            stacks.push((format!("cache{on}"), own));
            stacks.push((format!("write-back cache{on}"), own.written_back()));
        }
        for (layers, outermost) in stacks {
            table += &row(&layers, over, |feature| {
                let used = if feature.bypasses_cache() { own } else { outermost };
                if used.check(*feature).is_ok() { "yes" } else { "no" }.to_owned()
            });
        }
    }
    table
}

fn row(layers: &str, over: &str, cell: impl Fn(&Feature) -> String) -> String {
    let cells = Vec::from_iter(Feature::ALL.iter().map(cell)).join(" | ");
    format!("| {layers} | {over} | {cells} |\n")
}
