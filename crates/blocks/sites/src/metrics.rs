//! The metrics of replicated stores.

use crate::messages::SiteStatus;
use outrigger_server::metrics::{AppMetrics, LabelNames, LabelValue, of_component};

const STORE: LabelNames<1> = of_component(["component"]);
const PEER: LabelNames<2> = of_component(["component", "peer"]);

outrigger_server::families! {
    connected: Gauges<2> = "outrigger_site_connected", PEER, "1 while this site and a peer follow each other";
    lag: Gauges<2> = "outrigger_site_lag_milliseconds", PEER, "The age of the oldest write that a peer has not acknowledged";
    conflicts: Gauges<1> = "outrigger_site_conflicts", STORE, "How many conflicts this site has seen";
}

pub(crate) fn record(metrics: &AppMetrics, store: &str, status: &SiteStatus) {
    let families: &Families = metrics.families();
    let app_labels = metrics.labels();
    families.conflicts.of(app_labels, [LabelValue::shared(store)]).set(status.conflicts);
    for peer in &status.peers {
        let labels = || [store, &peer.site].map(LabelValue::shared);
        families.connected.of(app_labels, labels()).set(peer.connected.into());
        families.lag.of(app_labels, labels()).set(peer.lag_ms);
    }
}
