//! What `doctor` and the metrics say about namespaces.

use super::{NamespaceStatus, Store, runtimes};
use crate::{
    catalog::{self, Catalog},
    receiver::missed,
    survey::last_usage,
    tables::{DatasetUsage, Namespace, Phase},
};
use outrigger_command::output::size;
use outrigger_coordination::Registry;
use outrigger_kernel::{AppName, DEFAULT_NAMESPACE, StorageName, non_default_namespace};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    Host,
    metrics::{Declared, Sample},
    placement::Placement,
    problems::{Apps, ListedProblem, Severity, command_line, running_apps},
    registry::versions,
};
use std::sync::Arc;

const WARNING_PERCENT: u64 = 80;
/// A dataset is reported when it has grown by this much, or by half the quota, without ever shrinking.
const GROWTH_BYTES_MAX: u64 = 1 << 30;

const BYTES: Declared = Declared {
    name: "outrigger_namespace_bytes",
    kind: "gauge",
    labels: &["namespace"],
    help: "The bytes that the isolated namespace of this runtime has in the store",
};
const QUOTA: Declared = Declared {
    name: "outrigger_namespace_quota_bytes",
    kind: "gauge",
    labels: &["namespace"],
    help: "Its quota of bytes, if it has one",
};
const DATASET_BYTES: Declared = Declared {
    name: "outrigger_namespace_dataset_bytes",
    kind: "gauge",
    labels: &["namespace", "kind", "name", "app"],
    help: "The bytes of each of its largest datasets, such as an app's state or a topic",
};
pub(crate) static GAUGES: [Declared; 3] = [BYTES, QUOTA, DATASET_BYTES];

pub(crate) async fn gauges(host: &Host) -> Result<Vec<Sample>, StoreFault> {
    if !Placement::of(host).borrow().is_isolated() {
        return Ok(Vec::new());
    }

    let NamespaceStatus { name, bytes, max_bytes, datasets, .. } =
        NamespaceStatus::of(host).await?;
    let sample = |gauge, labels, bytes: u64| Sample { gauge, labels, value: bytes as f64 };
    let mut samples = vec![sample(&BYTES, vec![name.clone()], bytes)];
    samples.extend(max_bytes.map(|quota| sample(&QUOTA, vec![name.clone()], quota)));
    samples.extend(datasets.into_iter().map(|dataset| {
        sample(
            &DATASET_BYTES,
            vec![name.clone(), dataset.kind, dataset.name, dataset.app],
            dataset.bytes,
        )
    }));
    Ok(samples)
}

/// A warning for each running app whose id also runs in another namespace of the common range.
#[must_use]
pub fn shared_ids(host: &Arc<Host>) -> Vec<ListedProblem> {
    let running = running_apps(host);
    let apps = Vec::from_iter(running.iter().map(|name| AppName::from_storage_name(name)));
    let problem = |app: &AppName<'_>| {
        let other = apps.iter().find(|other| other.id() == app.id() && *other != app)?.namespace();
        let what = format!(
            "{} runs in the namespaces {} and {other}, which share its state, locks, topics, streams and configuration, and divide its events between them",
            app.id(),
            app.namespace()
        );
        let to_create = non_default_namespace(app.namespace()).unwrap_or(other);
        let problem = ListedProblem::new(
            Severity::Warning,
            "namespaces-share-data",
            &StorageName::from(*app),
            what,
        );

        Some(problem.cause("neither namespace was created").next(command_line(
            "namespace create",
            &[to_create],
            None,
        )))
    };
    apps.iter().filter_map(problem).collect()
}

pub(crate) async fn all(host: &Arc<Host>, apps: &Apps) -> Result<Vec<ListedProblem>, StoreFault> {
    let mut problems = shared_ids(host);
    problems.retain(|problem| apps.contains(&problem.app));
    problems.extend(of_usage(&NamespaceStatus::of(host).await?));
    let name = &Placement::name_in_store(host);
    if name == DEFAULT_NAMESPACE {
        problems.extend(of_catalog(host).await?);
    } else if let Some(Store(store)) = host.part().get() {
        problems.extend(missed_events(store, name, &catalog::get(store, name).await?).await?);
    }
    Ok(problems)
}

/// The granted topics of which `namespace`, which is called `name`, has not got every event.
async fn missed_events(
    store: &Space,
    name: &str,
    namespace: &Namespace,
) -> Result<Vec<ListedProblem>, StoreFault> {
    let mut problems = Vec::new();
    for grant in namespace.grants.iter().filter(|grant| grant.to == name) {
        let Some((topic, _)) = grant.topic() else { continue };
        let count @ 1.. = missed(store, grant).await? else { continue };
        let what = format!("the namespace {name} has missed {count} of the events of {topic}");
        problems.push(ListedProblem::new(Severity::Error, "granted-events-missed", "", what)
            .cause("it was far beyond its quota, they were too large to copy, they were published just as `namespace create --receive` ended, or a sender of an earlier release gave them claim checks. Repeating the grant with --forget-missed clears this")
            .next(command_line("namespace show", &[name], None)));
    }
    Ok(problems)
}

/// Quotas and granted topics are applied by whichever runtime holds the store.
async fn earlier_release(store: &Space, catalog: &Catalog) -> Option<ListedProblem> {
    catalog.values().find(|namespace| namespace.phase() == Phase::Isolated)?;
    let earlier = Registry::new(store.clone()).without_isolation().await.ok()?;
    let what = format!(
        "the store has isolated namespaces, but the release of {} of its runtimes does not know them",
        earlier.len()
    );
    let problem = ListedProblem::new(Severity::Error, "namespace-ignored", "", what)
        .cause("a node of that release applies no quotas, and copies no events of granted topics. Upgrade them");
    (!earlier.is_empty()).then_some(problem)
}

/// The problems of all created namespaces, for the operator of the store.
async fn of_catalog(host: &Arc<Host>) -> Result<Vec<ListedProblem>, StoreFault> {
    let Some(Store(store)) = host.part().get() else { return Ok(Vec::new()) };
    let catalog = catalog::all(store).await?;
    let mut problems = Vec::from_iter(earlier_release(store, &catalog).await);

    // Each runtime compares the versions in its own range. Only here are all ranges compared.
    let mut all_runtimes = versions::registered(host);
    all_runtimes.extend(runtimes::isolated(store, &catalog).await);
    problems.extend(versions::unfinished_upgrade(all_runtimes));
    for (name, namespace) in catalog {
        problems.extend(missed_events(store, &name, &namespace).await?);
        if namespace.phase() == Phase::Creating || namespace.originals.is_some() {
            let what = format!("the creation of the namespace {name} has not ended");
            problems.push(
                ListedProblem::new(Severity::Warning, "namespace-unfinished", "", what)
                    .next(command_line("namespace create", &[&name], None)),
            );
        }

        if namespace.phase() != Phase::Isolated {
            continue;
        }
        let usage = last_usage(store, namespace.range).await?;
        problems.extend(of_usage(&NamespaceStatus::new(&name, namespace, usage)));
    }
    Ok(problems)
}

fn of_usage(status: &NamespaceStatus) -> Vec<ListedProblem> {
    let NamespaceStatus { name, bytes, max_bytes, datasets, .. } = status;
    let mut problems = Vec::new();
    if let Some(quota) = *max_bytes
        && *bytes >= quota / 100 * WARNING_PERCENT
    {
        let severity = if *bytes >= quota { Severity::Error } else { Severity::Warning };
        let what = format!(
            "the namespace {name} stores {}, and takes no new data from {} on",
            size(*bytes),
            size(quota)
        );
        problems.push(ListedProblem::new(severity, "namespace-quota", "", what));
    }

    let growth_max = max_bytes.map_or(GROWTH_BYTES_MAX, |quota| GROWTH_BYTES_MAX.min(quota / 2));
    for dataset in datasets.iter().filter(|dataset| {
        dataset.permanent_bytes.saturating_sub(dataset.grown_from_bytes) >= growth_max
    }) {
        let what = format!(
            "{}/{} has grown to {} in the namespace {name}, and no retention has removed any of it",
            dataset.kind,
            dataset.name,
            size(dataset.bytes)
        );
        problems.push(
            ListedProblem::new(Severity::Warning, "no-retention", "", what)
                .cause(why_it_grows(dataset)),
        );
    }
    let next = |problem: ListedProblem| problem.next(command_line("namespace show", &[name], None));
    problems.into_iter().map(next).collect()
}

fn why_it_grows(dataset: &DatasetUsage) -> &'static str {
    match &*dataset.kind {
        "topic" => {
            "a topic keeps its streams, its dead letters, and all that one of its consumer groups has not handled"
        }
        "workflows" => {
            "workflows and sagas that have ended stay until they are purged, unless a stateRetentionPolicy is set"
        }
        _ => "its rows have no time to live",
    }
}
