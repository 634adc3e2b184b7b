//! The backlog of an app: the work that could start now, as a signal for autoscalers. It is read from the store, so any runtime
//! can tell it for an app without instances.

use crate::{
    host::Host,
    metrics::{Declared, Sample},
    registry::forward::local_hosts,
};
use futures_util::future::{join_all, try_join, try_join_all};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::StoreFault;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Shorter than the 3 s after which KEDA gives up.
const TIMEOUT: Duration = Duration::from_millis(2_500);

pub(crate) const GAUGE: Declared = Declared {
    name: "outrigger_backlog",
    kind: "gauge",
    labels: &["app_id", "kind"],
    help: "Events, workflows and jobs that could start now",
};

/// What an autoscaler is told about the app with this storage name: its backlog by kind and in all, and whether it is busy.
pub(crate) async fn signal(
    host: &Arc<Host>,
    app: &str,
) -> Result<BTreeMap<&'static str, u64>, StoreFault> {
    let busy = try_join_all(host.blocks.iter().map(|block| block.is_busy(host, app)));
    let (mut kinds, busy) = try_join(of(host, app), in_time(host, busy)).await?;
    kinds.insert("backlog", kinds.values().sum());
    kinds.insert("busy", busy.contains(&true).into());
    Ok(kinds)
}

/// The backlog of the app with this storage name, by kind.
async fn of(host: &Arc<Host>, app: &str) -> Result<BTreeMap<&'static str, u64>, StoreFault> {
    let asked = try_join_all(host.blocks.iter().map(|block| block.backlog(host, app)));
    Ok(in_time(host, asked).await?.into_iter().flatten().collect())
}

async fn in_time<T>(
    host: &Host,
    asked: impl Future<Output = Result<T, StoreFault>>,
) -> Result<T, StoreFault> {
    let late = || StoreFault::Unavailable(format!("it has not answered within {TIMEOUT:?}"));
    within(&*host.world, Deadline::after(&*host.world, TIMEOUT), asked).await.map_err(|_| late())?
}

/// The backlogs of the apps of this process. One that is unknown has no series, since a zero would scale its app down.
pub(crate) async fn gauges(host: &Arc<Host>) -> Vec<Sample> {
    if host.is_store_away() {
        return Vec::new();
    }
    let of_app = async |app: String| {
        let kinds = of(host, &app).await.unwrap_or_default().into_iter();
        let sample = |(kind, count): (&str, u64)| Sample {
            gauge: &GAUGE,
            labels: vec![app.clone(), kind.to_owned()],
            value: count as f64,
        };
        kinds.map(sample).collect::<Vec<_>>()
    };
    join_all(local_hosts(host).iter().map(|host| of_app(host.storage_name()))).await.concat()
}
