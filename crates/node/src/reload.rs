//! Hot reload: a changed resource file is in force a moment later, without a port closing or a call failing.
//!
//! File events only trigger a reload; the changes are found by reading everything again and comparing. So a missed
//! event costs at most one comparison interval, and an editor that writes a file in five steps costs one reload. An
//! error that would fail a start keeps all old resources in force, so that a change is never half applied.
//!
//! All that a reload applies is from one version of the files: it waits until they are at rest, and starts over if one has changed
//! by the time it has read them.

pub(crate) mod change;
mod fed;
pub(crate) mod trial;
mod unfinished;

use super::{
    Node, Notice, Sidecar,
    check::refuse_errors,
    components::{self, backend::is_late_addition, plugged::Plugged},
    resources::Loaded,
    workflow_stores::Proposal,
};
use change::Change;
use notify::{RecommendedWatcher, RecursiveMode, Watcher};
use outrigger_changes::{POSTPONED, handover, leftovers};
use outrigger_command::failure::Failure;
use outrigger_gateway::Gateway;
use outrigger_kernel::World;
use outrigger_resources::{Body, Configuration, FilesVersion, Issue, Resource, type_catalog};
use outrigger_server::{
    Components, Host,
    problems::{self, ListedProblem, Reported, Severity},
    queues::OpenQueue,
};
use outrigger_work::LoopBackoff;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::Notify;
use unfinished::{
    Ending, endings, has_emptied_file, refuse_cut_files, refuse_losses, vanished_guards,
};

/// For how long the files must be at rest before they are read.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// After this long they are read even so. A pause of the writer that is as long as the reading is then enough.
const RESTLESS_FOR: Duration = Duration::from_secs(2);

/// For how long a file that has been emptied keeps its resources. `command > file` empties it long before it writes.
const EMPTIED_FOR: Duration = Duration::from_secs(10);

/// For how long a guard that has vanished stays in force. One that moves to another file is in neither for a moment.
const GUARD_MISSING_FOR: Duration = Duration::from_secs(3);

/// The pause before a change is tried again that has to wait for a system or a queue.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// The backoff between attempts at a component that the companion could not initialise.
const REOPEN_BACKOFF: LoopBackoff =
    LoopBackoff::new(Duration::from_secs(2), Duration::from_secs(15));
/// Interval between checks for a missing pluggable component.
const COMPONENT_POLL_INTERVAL: Duration = Duration::from_millis(500);

const NOT_RELOADED: &str = "resources not reloaded, the old ones stay in force";

/// The resources of one app after the last reload, to compare with.
struct Applied {
    sidecar: Arc<Sidecar>,
    loaded: Arc<Loaded>,
    configuration: Configuration,
    /// The version of the files that its routes refer to.
    referred: FilesVersion,
    endings: BTreeMap<PathBuf, Ending>,
    /// The names of all components that its files have had.
    declared: BTreeSet<String>,
    /// Sockets of pluggable components for types that nothing served.
    sockets: BTreeMap<String, (PathBuf, u64)>,
    /// The last error, so that it is logged only once, and its entry in the list of problems.
    last_error: Option<(String, Reported)>,
}

/// Watches the resource files of all apps that `node` has now.
pub(super) fn start(node: &Arc<Node>) {
    let mut apps: Vec<Applied> =
        node.sidecars().iter().map(|sidecar| snapshot(node, sidecar)).collect();
    let trigger = Arc::clone(&node.reload);
    let feature = |applied: &Applied| applied.configuration.feature("HotReload").unwrap_or(true);
    let follow = node.settings.reload && apps.iter().all(feature);
    if let Some(feed) = node.feed()
        && let Some(applied) = apps.pop()
    {
        return fed::start(node, feed, applied, follow);
    }

    let mut watcher = follow.then(|| watch(&folders(&apps), &trigger)).flatten();
    if follow {
        // The files were read before there was a watcher, and a start can take long.
        trigger.notify_one();
    }

    let world = Arc::clone(&node.world);
    let interval = node.settings.reload_interval;
    let watched = Arc::downgrade(node);
    let task = async move {
        let mut is_postponed = false;
        loop {
            tokio::select! {
                () = world.sleep(RETRY_INTERVAL), if is_postponed => {}
                () = trigger.notified() => {}
                () = world.sleep(interval), if follow => {}
                () = component_appeared(&watched, &apps, &*world) => {}
            }
            let before = folders(&apps);
            if follow {
                // Watch again, since a folder may have been replaced by another of the same name.
                drop(std::mem::replace(&mut watcher, watch(&before, &trigger)));
            }

            let Some((node, version)) = read_at_rest(&watched, &apps, &*world).await else {
                return;
            };
            is_postponed = refresh_all(&node, &mut apps, &version).await;
            if !version.is_current() || follow && folders(&apps) != before {
                trigger.notify_one();
            }
        }
    };
    drop(node.world.spawn("resource reload", Box::pin(task)));
}

/// Waits until the files seem complete, and reads them into the node's cache. Returns their version; `None` if the node is gone.
async fn read_at_rest(
    node: &Weak<Node>,
    apps: &[Applied],
    world: &dyn World,
) -> Option<(Arc<Node>, FilesVersion)> {
    let paths: Vec<PathBuf> = paths(apps).into_iter().collect();
    let began = world.mono();
    // How long the files may stay unfinished in the way that they are, and since when they are so.
    let mut last_grace_period = Duration::ZERO;
    let mut waiting_since = began;
    let mut read = None;
    loop {
        let before = FilesVersion::of(&paths);
        world.sleep(DEBOUNCE).await;
        let version = FilesVersion::of(&paths);
        if version != before && world.mono().since(began) < RESTLESS_FOR {
            continue;
        }
        let node = node.upgrade()?;
        if read.replace(version.clone()).as_ref() != Some(&version) {
            node.resources.clear();
        }

        let loses_guard = |applied: &Applied| {
            let loaded = node.resources.read(&applied.sidecar.settings().resources);
            // Files that are refused change nothing.
            let is_applicable = loaded.check().is_ok() && refuse_losses(applied, &loaded).is_ok();
            is_applicable && !vanished_guards(&applied.loaded, &loaded).is_empty()
        };

        let grace_period = if has_emptied_file(apps, world) {
            EMPTIED_FOR
        } else if apps.iter().any(loses_guard) {
            GUARD_MISSING_FOR
        } else {
            Duration::ZERO
        };

        if grace_period != last_grace_period {
            last_grace_period = grace_period;
            waiting_since = world.mono();
        }
        if world.mono().since(waiting_since) >= grace_period {
            return Some((node, version));
        }
    }
}

fn snapshot(node: &Node, sidecar: &Arc<Sidecar>) -> Applied {
    let settings = sidecar.settings();
    let loaded = node.resources.read(&settings.resources);
    Applied {
        sidecar: Arc::clone(sidecar),
        endings: endings(&loaded, &settings.configuration),
        loaded,
        configuration: Configuration::clone(&sidecar.host().configuration.load()),
        referred: FilesVersion::of(&referred_files(&sidecar.host().components.load())),
        declared: BTreeSet::new(),
        sockets: sockets(node, sidecar),
        last_error: None,
    }
}

/// The sockets of pluggable components whose types are in the files of `sidecar` and are not served, or only until such a
/// component takes over.
fn sockets(node: &Node, sidecar: &Sidecar) -> BTreeMap<String, (PathBuf, u64)> {
    let components = sidecar.host().components.load();
    let left_out = components.left_out.keys().map(|(kind, _)| kind.as_str());
    let replaceable = components.registered.iter().filter(|built| {
        let link = components.of::<Plugged>().get(&built.name);
        built.external
            && is_late_addition(&built.type_name)
            && link.is_none_or(|plugged| plugged.0.is_to_companion())
    });
    let found =
        node.sockets.named(left_out.chain(replaceable.map(|built| built.type_name.as_str())));
    found.into_iter().map(|(kind, socket)| (kind.to_owned(), socket)).collect()
}

/// Returns when a component that is left out can be served.
async fn component_appeared(node: &Weak<Node>, apps: &[Applied], world: &dyn World) {
    tokio::select! {
        () = socket_appeared(node, apps, world) => {}
        () = companion_recovered(apps, world) => {}
    }
}

/// Returns when the companion can initialise a component that is left out.
async fn companion_recovered(apps: &[Applied], world: &dyn World) {
    let mut backoff = REOPEN_BACKOFF;
    loop {
        backoff.wait(world).await;
        for applied in apps {
            if applied.sidecar.secrets().has_opened().await {
                return;
            }
        }
    }
}

/// Returns when a pluggable component appears, or reappears, for a configured type that is not served.
async fn socket_appeared(node: &Weak<Node>, apps: &[Applied], world: &dyn World) {
    let missed = |applied: &Applied| {
        let components = applied.sidecar.host().components.load();
        components.left_out.keys().any(|(kind, _)| type_catalog::find(kind).is_none())
    };
    if !apps.iter().any(missed) {
        return std::future::pending().await;
    }

    loop {
        world.sleep(COMPONENT_POLL_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        if apps.iter().any(|applied| sockets(&node, &applied.sidecar) != applied.sockets) {
            return;
        }
    }
}

/// The contracts and `.proto` files of a gateway, with all that they import.
fn referred_files(components: &Components) -> Vec<PathBuf> {
    Gateway::among(components).map(|gateway| gateway.table().files()).unwrap_or_default()
}

/// The paths of the resources and configurations, and the files that those refer to.
fn paths(apps: &[Applied]) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    for Applied { sidecar, .. } in apps {
        let settings = sidecar.settings();
        paths.extend(settings.resources.iter().chain(&settings.configuration).cloned());
        paths.extend(referred_files(&sidecar.host().components.load()));
    }
    paths
}

/// The folders to watch. An editor replaces a file by renaming another over it, so watching the file would not do.
fn folders(apps: &[Applied]) -> BTreeSet<PathBuf> {
    let folder_of = |path: PathBuf| {
        let folder = if path.is_dir() { path.as_path() } else { path.parent()? };
        Some(if folder.as_os_str().is_empty() { PathBuf::from(".") } else { folder.into() })
    };
    paths(apps).into_iter().filter_map(folder_of).collect()
}

/// Without a watcher (no inotify, no watches left), only the interval triggers reloads.
fn watch(folders: &BTreeSet<PathBuf>, trigger: &Arc<Notify>) -> Option<RecommendedWatcher> {
    if folders.is_empty() {
        return None;
    }

    let trigger = Arc::clone(trigger);
    let on_event = move |event: notify::Result<notify::Event>| {
        if event.is_ok_and(|event| !event.kind.is_access()) {
            trigger.notify_one();
        }
    };
    let mut watcher = notify::recommended_watcher(on_event)
        .inspect_err(|error| tracing::debug!(%error, "cannot watch files; polling instead"))
        .ok()?;
    for folder in folders {
        if let Err(error) = watcher.watch(folder, RecursiveMode::NonRecursive) {
            tracing::debug!(%error, folder = %folder.display(), "cannot watch a folder; polling instead");
        }
    }
    Some(watcher)
}

/// Returns whether a change was refused that may succeed later.
async fn refresh_all(node: &Arc<Node>, apps: &mut [Applied], version: &FilesVersion) -> bool {
    let mut is_postponed = false;
    let errors_of_check = node.check_before_reload();
    // Merge the identical notices of apps that share a folder.
    let mut notices: BTreeMap<Notice, Vec<String>> = BTreeMap::new();
    for applied in apps {
        let notice = match refresh(node, applied, version, &errors_of_check).await {
            Ok(None) => continue,
            // The error may come from a mix of two versions. The next round tells.
            Err(_) if !version.is_current() => continue,
            Ok(Some(changes)) => Notice::plain(format!("resources reloaded: {changes}")),
            Err(failure) => {
                is_postponed |= failure.code() == POSTPONED;
                let last_error = failure.to_string();
                if applied.last_error.as_ref().is_some_and(|(logged, _)| *logged == last_error) {
                    continue;
                }
                let problem = list_failure(node, applied.sidecar.host(), failure.code());
                applied.last_error = Some((last_error.clone(), problem));
                Notice {
                    code: Some(failure.code()),
                    text: format!("{NOT_RELOADED}:\n{last_error}"),
                }
            }
        };
        notices.entry(notice).or_default().push(applied.sidecar.app_id().to_owned());
    }

    let several = node.sidecars().len() > 1;
    for (Notice { code, text }, apps) in notices {
        let text = if several { format!("{}: {text}", apps.join(", ")) } else { text };
        Notice { code, text }.log();
    }
    finish(node);
    is_postponed
}

/// Lists a refused reload as a problem. The error may quote a line with a password, so only the log has it.
fn list_failure(node: &Node, host: &Host, code: &str) -> Reported {
    let problem =
        ListedProblem::new(Severity::Error, "reload-failed", &host.storage_name(), NOT_RELOADED)
            .since(node.world.wall())
            .cause(format!("{code}; the runtime's log names the file or the component"))
            .next(format!("outrigger explain {code}"));
    problems::report(host, problem)
}

/// Updates what the apps of the node share.
fn finish(node: &Arc<Node>) {
    node.merge_endpoints();
    if let Err(failure) = node.resolve_names().and_then(|()| node.register_with_consul()) {
        let text = "name resolution not reloaded, the old one stays in force";
        Notice { code: Some(failure.code()), text: format!("{text}:\n{failure}") }.log();
    }
    node.print_notices();
}

/// Reloads one app from this `version` of the files; returns a description of the changes, if any were applied.
async fn refresh(
    node: &Node,
    applied: &mut Applied,
    version: &FilesVersion,
    errors_of_check: &[Issue],
) -> Result<Option<String>, Failure> {
    let settings = applied.sidecar.settings();
    let loaded = node.resources.read(&settings.resources);
    loaded.check()?;
    applied.declared.extend(applied.loaded.component_names(false).map(str::to_owned));
    refuse_losses(applied, &loaded)?;
    let (configuration, issues) = crate::resources::configuration(node, settings)?;
    refuse_cut_files(applied, &loaded, &configuration)?;

    let is_own = |issue: &&Issue| {
        settings
            .resources
            .iter()
            .chain(&settings.configuration)
            .any(|path| issue.origin.file.starts_with(path))
    };
    refuse_errors(&errors_of_check.iter().filter(is_own).cloned().collect::<Vec<_>>())?;

    let mut changes = difference(&applied.loaded.resources, &loaded.resources);
    if configuration != applied.configuration {
        let later = after_restart(&applied.configuration, &configuration);
        let later = if later.is_empty() { later } else { format!(" ({later} after a restart)") };
        changes.push(format!("configuration changed{later}"));
    }

    if changes.is_empty() && !applied.referred.is_current() {
        changes.push("a file that a route refers to changed".to_owned());
    }

    let sockets = sockets(node, &applied.sidecar);
    let offered =
        sockets.iter().filter(|(kind, socket)| applied.sockets.get(*kind) != Some(socket));
    changes.extend(offered.map(|(kind, _)| format!("a pluggable component offers {kind}")));

    let sockets_before = std::mem::replace(&mut applied.sockets, sockets);
    let previous = applied.sidecar.host().components.load_full();
    let secrets = applied.sidecar.secrets();
    if changes.is_empty() && secrets.has_recovered(&*node.world, &previous).await {
        changes.push("a component or a secret store answers again".to_owned());
    }

    if changes.is_empty() {
        applied.last_error = None;
        return Ok(None);
    }
    if !version.is_current() {
        applied.sockets = sockets_before;
        return Ok(None);
    }
    node.check_resolution(&applied.sidecar, &configuration)?;

    let prepared = Box::pin(prepare(node, applied, loaded, configuration, issues)).await?;
    // Building has read the files that routes refer to, and waiting for queues takes a while.
    let may_be_outdated =
        !referred_files(&prepared.built.components).is_empty() || !prepared.queues.is_empty();
    if may_be_outdated && !version.is_current() {
        applied.sockets = sockets_before;
        return Ok(None);
    }
    Box::pin(commit(node, applied, prepared)).await;
    applied.endings = endings(&applied.loaded, &applied.sidecar.settings().configuration);
    applied.last_error = None;
    Ok(Some(changes.join(", ")))
}

/// A reload that can no longer fail. Dropping it changes nothing.
struct Prepared {
    loaded: Arc<Loaded>,
    configuration: Configuration,
    built: components::Built,
    referred: FilesVersion,
    queues: Vec<OpenQueue>,
}

/// Builds the new resources, and makes sure that they can take over. `issues` are the warnings about `configuration`.
async fn prepare(
    node: &Node,
    applied: &Applied,
    loaded: Arc<Loaded>,
    configuration: Configuration,
    issues: Vec<Issue>,
) -> Result<Prepared, Failure> {
    let previous = applied.sidecar.host().components.load_full();
    let app = applied.sidecar.settings();
    let change = Change { node, host: applied.sidecar.host(), loaded: &loaded };
    change.admit_documents(&applied.declared)?;

    let secrets = applied.sidecar.secrets();
    let building =
        components::build(node, app, &configuration, &loaded, Some((&*previous, &*secrets)));
    let mut built = Box::pin(building).await?;
    let referred = FilesVersion::of(&referred_files(&built.components));
    let queues = Box::pin(change.admit_components(&built.components)).await?;
    let new = &built.components;
    Proposal { node, app, loaded: &loaded, new, old: Some(&*previous) }.admit().await?;
    components::moves::record_external(node, &built.unrecorded, node.occasion_of_reload()).await?;
    built.issues.extend(issues);
    Ok(Prepared { loaded, configuration, built, referred, queues })
}

async fn commit(node: &Node, applied: &mut Applied, prepared: Prepared) {
    let Prepared { loaded, configuration, built, referred, queues } = prepared;
    handover::linger(applied.sidecar.host(), queues);
    applied.sidecar.refresh(node, built, configuration.clone(), &loaded).await;
    leftovers::note_reload(applied.sidecar.host());
    applied.referred = referred;
    applied.loaded = loaded;
    applied.configuration = configuration;
}

/// The changed parts of a configuration that take effect only after a restart.
fn after_restart(old: &Configuration, new: &Configuration) -> String {
    let collector = |configuration: &Configuration| {
        let zipkin = &configuration.tracing.zipkin_address;
        let otel = &configuration.tracing.otel;
        (zipkin.clone(), otel.clone())
    };
    let parts = [
        ("features", old.features != new.features),
        ("metrics.enabled", old.metrics.enabled != new.metrics.enabled),
        ("mtls", old.mtls != new.mtls),
        ("where traces go", collector(old) != collector(new)),
    ];
    let changed = parts.into_iter().filter(|(_, changed)| *changed).map(|(part, _)| part);
    changed.collect::<Vec<_>>().join(", ")
}

/// The added, removed and changed resources, by kind and name.
fn difference(old: &[Resource], new: &[Resource]) -> Vec<String> {
    let named = |resources: &[Resource]| {
        let mut all: BTreeMap<String, Vec<Body>> = BTreeMap::new();
        for Resource { body, .. } in resources {
            let name = format!("{} {}", kind(body), body.head().name);
            all.entry(name).or_default().push(body.clone());
        }
        all
    };

    let old = named(old);
    let new = named(new);
    let changed = new.iter().filter_map(|(name, bodies)| match old.get(name) {
        None => Some(format!("{name} added")),
        Some(before) => (before != bodies).then(|| format!("{name} changed")),
    });
    let removed = old.keys().filter(|name| !new.contains_key(*name));
    changed.chain(removed.map(|name| format!("{name} removed"))).collect()
}

fn kind(body: &Body) -> &'static str {
    match body {
        Body::Component(_) => "component",
        Body::Configuration(_) => "configuration",
        Body::Subscription(_) => "subscription",
        Body::Resiliency(_) => "resiliency",
        Body::HttpEndpoint(_) => "HTTP endpoint",
        Body::WorkflowAccessPolicy(_) => "workflow access policy",
        Body::Workflow(workflow) if workflow.saga.is_some() => "saga",
        Body::Workflow(_) => "workflow",
        Body::Gateway(gateway) => gateway.kind,
        Body::Other(_) => "resource",
    }
}

#[cfg(test)]
mod tests {
    use super::{after_restart, difference};
    use outrigger_resources::Configuration;
    use std::path::Path;

    fn read(text: &str) -> Vec<outrigger_resources::Resource> {
        let (found, issues) = outrigger_resources::parse(Path::new("f.yaml"), text.as_bytes());
        assert!(issues.is_empty(), "{issues:?}");
        found
    }

    fn component(name: &str, kind: &str) -> String {
        format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\nspec:\n  type: {kind}\n  version: v1\n---\n"
        )
    }

    #[test]
    fn changes_that_need_a_restart_are_listed() {
        let old = Configuration::default();
        let mut new = Configuration::default();
        new.tracing.sampling_rate = Some(1.0);
        new.api_logging.obfuscate_urls = Some(true);
        assert_eq!(after_restart(&old, &new), "");
        new.mtls.enabled = Some(true);
        new.tracing.zipkin_address = Some("http://z".into());
        assert_eq!(after_restart(&old, &new), "mtls, where traces go");
    }

    #[test]
    fn differences_by_kind_and_name() {
        let old = read(&(component("a", "state.in-memory") + &component("b", "state.in-memory")));
        let new = read(&(component("a", "state.sqlite") + &component("c", "state.in-memory")));
        assert_eq!(
            difference(&old, &new),
            ["component a changed", "component c added", "component b removed"]
        );
        assert!(difference(&new, &new).is_empty());
    }
}
