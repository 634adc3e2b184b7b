//! The backlog of an app: the work that could start now, as a signal for autoscalers. It is read from the store, so any runtime
//! can tell it for an app without instances.

use crate::{
    host::{Host, HostParts, registry_view::local_hosts, settings::Settings},
    metrics::{Declared, Metrics, Sample},
    trace::NoTelemetry,
};
use futures_util::future::{join_all, try_join, try_join_all};
use outrigger_calls::Directory;
use outrigger_kernel::{AppName, BoxFuture, Deadline, StorageName, within};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_resources::Configuration;
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

/// Shorter than the 3 s after which KEDA gives up.
const TIMEOUT: Duration = Duration::from_millis(2_500);

pub(crate) const GAUGE: Declared = Declared {
    name: "outrigger_backlog",
    kind: "gauge",
    labels: &["app_id", "kind"],
    help: "Events, workflows and jobs that could start now",
};

/// The ranges of the store that may have work for an app.
#[derive(Debug)]
pub enum Ranges {
    /// That of the host which is asked.
    Own,
    /// Only this one.
    Other(Space),
    /// That of the host, and this one.
    Both(Space),
}

/// The part of a host that finds the [`Ranges`] of an app. It fails if the host may not read them.
#[derive(Debug)]
pub struct FindRanges(pub for<'a> fn(&'a Host, AppName<'a>) -> FoundRanges<'a>);

type FoundRanges<'a> = BoxFuture<'a, Result<Ranges, StoreFault>>;

/// Another system that knows to which namespace a token belongs. A host that has an `Arc<dyn NamespaceReview>` as a part reports
/// the backlog of another namespace only for a token of that namespace.
pub trait NamespaceReview: Send + Sync {
    /// Whether `token` belongs to `namespace`. It fails if the system cannot be asked.
    fn belongs_to<'a>(
        &'a self,
        token: &'a str,
        namespace: &'a str,
    ) -> BoxFuture<'a, io::Result<bool>>;
}

/// Whether a client with this bearer token may read the backlog of `app`.
pub(crate) async fn may_read(
    host: &Host,
    app: &StorageName,
    token: Option<&str>,
) -> io::Result<bool> {
    let Some(review) = host.part::<Arc<dyn NamespaceReview>>().get() else { return Ok(true) };
    let app = app.name();
    if app.is_in(&host.namespace) {
        return Ok(true);
    }
    let Some(token) = token else { return Ok(false) };
    review.belongs_to(token, app.namespace()).await
}

/// What an autoscaler is told about `app`: its backlog by kind and in all, and whether it is busy.
pub(crate) async fn signal(
    host: &Arc<Host>,
    app: &StorageName,
) -> Result<BTreeMap<&'static str, u64>, StoreFault> {
    let reading = async {
        let mut kinds = BTreeMap::<_, u64>::new();
        let mut is_busy = false;
        for reader in readers(host, app.name()).await? {
            let busy = try_join_all(host.blocks.scaling().map(|block| block.is_busy(&reader, app)));
            let (counts, busy) = try_join(of(&reader, app), busy).await?;
            for (kind, count) in counts {
                *kinds.entry(kind).or_default() += count;
            }
            is_busy |= busy.contains(&true);
        }

        kinds.insert("backlog", kinds.values().sum());
        kinds.insert("busy", is_busy.into());
        Ok(kinds)
    };
    in_time(host, Box::pin(reading)).await
}

/// A host for each range that may have work for `app`.
async fn readers(host: &Arc<Host>, app: AppName<'_>) -> Result<Vec<Arc<Host>>, StoreFault> {
    let ranges = match host.part().get() {
        Some(FindRanges(find)) => find(host, app).await?,
        None => Ranges::Own,
    };
    Ok(match ranges {
        Ranges::Own => vec![Arc::clone(host)],
        Ranges::Other(range) => vec![reader_of(&range, host, app)],
        Ranges::Both(range) => vec![Arc::clone(host), reader_of(&range, host, app)],
    })
}

/// A host whose blocks are opened on `range`. They are never loaded or started, so they do none of the app's work.
fn reader_of(range: &Space, host: &Host, app: AppName<'_>) -> Arc<Host> {
    let reader = Host::new(HostParts {
        blocks: host.blocks,
        app_id: app.id().to_owned(),
        namespace: app.namespace().to_owned(),
        world: Arc::clone(&host.world),
        directory: Directory::new(),
        invoker: Arc::clone(&host.invoker),
        forwarding: None,
        app: None,
        settings: Settings::default(),
        configuration: Configuration::default(),
        // The metrics of the process lead to the history of its own range.
        metrics: Metrics::new(None, env!("CARGO_PKG_VERSION")).for_app("", ""),
        telemetry: Arc::new(NoTelemetry),
        on_shutdown: Box::new(|_| {}),
    });
    host.blocks.lifecycle().for_each(|block| block.open(&reader, range));
    reader
}

/// The backlog of `app`, by kind.
async fn of(
    host: &Arc<Host>,
    app: &StorageName,
) -> Result<BTreeMap<&'static str, u64>, StoreFault> {
    let readings = try_join_all(host.blocks.scaling().map(|block| block.backlog(host, app)));
    Ok(in_time(host, readings).await?.into_iter().flatten().collect())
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
    if host.is_store_unavailable() {
        return Vec::new();
    }

    let of_app = async |app: StorageName| {
        let kinds = of(host, &app).await.unwrap_or_default().into_iter();
        let sample = |(kind, count): (&str, u64)| Sample {
            gauge: &GAUGE,
            labels: vec![app.to_string(), kind.to_owned()],
            value: count as f64,
        };
        kinds.map(sample).collect::<Vec<_>>()
    };
    join_all(local_hosts(host).iter().map(|host| of_app(host.storage_name()))).await.concat()
}
