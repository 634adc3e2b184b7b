//! The resources of a sidecar that gets them from the Kubernetes controller.
//!
//! `receive.rs` keeps the newest set that the controller offers. `pod_resources/`, and later `plan.rs` with `reload/fed.rs`, choose a
//! version of each resource. That choice is *staged*: written into a folder in memory, where the loader and the checks read it like
//! any other. Only the task that reads the folder writes it, so no file is ever seen half written.

mod folder;
pub(crate) mod plan;
pub(crate) mod receive;
mod redact;
#[cfg(test)]
mod tests;

use crate::resources::{self, Loaded};
use outrigger_changes::{LEFT_BEHIND, POSTPONED, Unchecked};
use outrigger_command::failure::{Exit, Failure};
use outrigger_connectors::pluggable::companion::HOW_TO_INSTALL;
use outrigger_kubernetes::feed::{self, Report, SECRET_STORE, Set, Version};
use outrigger_resources::{Body, Component, NamedValue, Origin, ValueSource};
use outrigger_settings::feed::FeedSettings;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::Path,
    sync::{Arc, atomic::AtomicBool},
};
use tokio::sync::watch;

/// The kind in the key of a default component, which has no files.
const DEFAULT: &str = "Default";
pub(crate) const COMPONENT: &str = "Component";
pub(crate) const GATEWAY: &str = "Gateway";
pub(crate) const SAGA: &str = "Saga";
/// The codes of a change that would work, but must not replace what is running.
const OBJECTIONS: [&str; 2] = [POSTPONED, LEFT_BEHIND];
/// Where Kubernetes mounts the pod's own credentials, unless the pod does without.
const ACCOUNT_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";
/// How many refusals are reported with their reasons.
const REASONS_MAX: usize = 100;

/// One version of each resource, by key.
pub(crate) type Selection = BTreeMap<String, Arc<Version>>;

/// A set, with the default components among its offers.
#[derive(Default)]
pub(crate) struct Received {
    /// The number of its connection. Revisions mean nothing on another.
    connection: u64,
    pub(crate) set: Set,
}

/// Why a selection cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    /// The resource at fault, if that is known.
    pub(crate) key: Option<String>,
    /// One line, without secret values.
    pub(crate) reason: String,
    pub(crate) cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// It does not work.
    Failure,
    /// It would work, but must not replace what the app runs.
    Objection,
    /// The change applies after a fixed time.
    Delay,
}

impl Rejection {
    pub(crate) fn of(key: &str, reason: impl Into<String>) -> Self {
        Self { key: Some(key.to_owned()), reason: reason.into(), cause: Cause::Failure }
    }
}

impl From<Unchecked> for Rejection {
    fn from(error: Unchecked) -> Self {
        Self { key: None, reason: error.to_string(), cause: Cause::Failure }
    }
}

pub(crate) struct Feed {
    pub(crate) settings: FeedSettings,
    /// `None` until the first set is complete.
    pub(crate) received: watch::Sender<Option<Arc<Received>>>,
    /// What the controller has last said about the pod's readiness; `true` until it has said anything.
    pub(crate) is_pod_ready: watch::Sender<bool>,
    /// The last report, and the connection that it is for.
    report: watch::Sender<Option<(u64, Report)>>,
    state: Mutex<State>,
    /// What the sidecar runs. The staged resources may be those of a trial.
    in_force: watch::Sender<Selection>,
    /// Whether hot reload is off.
    pub(crate) ignores_changes: AtomicBool,
}

#[derive(Default)]
struct State {
    /// At first the copy of an earlier process, so that a command in the pod finds the resources too.
    staged: Option<Selection>,
    /// What the folder has, if that is known.
    written: Option<Selection>,
    /// The secret values that the staged resources have used, from any store.
    used_secrets: BTreeSet<String>,
}

impl Feed {
    pub(crate) fn new(settings: &FeedSettings) -> Self {
        Self {
            settings: settings.clone(),
            received: watch::Sender::new(None),
            is_pod_ready: watch::Sender::new(true),
            report: watch::Sender::new(None),
            in_force: watch::Sender::default(),
            ignores_changes: AtomicBool::new(false),
            state: Mutex::new(State {
                staged: folder::read_copy(&settings.folder),
                ..State::default()
            }),
        }
    }

    pub(crate) fn staged(&self) -> Option<Selection> {
        self.state().staged.clone()
    }

    /// Makes `selection` what the folder has.
    pub(crate) fn stage(&self, selection: &Selection) -> Result<(), Failure> {
        let folder = &self.settings.folder;
        let written = self.state().written.take();
        folder::write(folder, written.as_ref(), selection).map_err(|error| {
            Failure::new("OUTR-0016", Exit::Failed, "the resources cannot be stored")
                .at(folder.display())
                .why(error)
        })?;
        let staged = Some(selection.clone());
        *self.state() = State { written: staged.clone(), staged, used_secrets: BTreeSet::new() };
        Ok(())
    }

    /// The keys of the resources that this pod had to start with in an older version; `None` at its first start.
    pub(crate) fn passed_over(&self) -> Option<BTreeSet<String>> {
        folder::read_passed_over(&self.settings.folder)
    }

    /// Keeps those keys for a restart of the container.
    pub(crate) fn keep_passed_over(&self, keys: &BTreeSet<String>) {
        if let Err(error) = folder::write_passed_over(&self.settings.folder, keys) {
            tracing::warn!(%error, "cannot note which resources have yet to change");
        }
    }

    pub(crate) fn in_force(&self, key: &str) -> Option<Arc<Version>> {
        self.in_force.borrow().get(key).cloned()
    }

    /// Keeps `selection`, which is in force, for other pods' questions and for a restart of the container.
    pub(crate) fn keep_copy(&self, selection: &Selection) {
        self.in_force.send_replace(selection.clone());
        if let Err(error) = folder::write_copy(&self.settings.folder, selection) {
            tracing::warn!(%error, "cannot keep a copy of the resources; a restart will wait for the controller");
        }
    }

    /// Adds to the staged files what they do not say themselves.
    pub(crate) fn complete(&self, mut loaded: Loaded) -> Loaded {
        // A shared Configuration may restrict a secret store that only other apps get. Beside built-in stores alone, that is no typo.
        loaded.defaults = true;
        for resource in &mut loaded.resources {
            if let Body::Component(component) = &mut resource.body {
                keep_names_of_dapr(component);
                loaded.defaults &= component.block() != "secretstores";
            }
        }

        let staged = self.staged().unwrap_or_default();
        let is_staged = |kind, name: &str| staged.contains_key(&feed::key(kind, name));
        let mut built_in = Vec::from_iter(
            resources::DEFAULTS.into_iter().filter(|(name, _)| is_staged(DEFAULT, name)),
        );
        if self.settings.has_secret_store
            && cfg!(feature = "kubernetes")
            && Path::new(ACCOUNT_TOKEN).exists()
        {
            built_in.push((SECRET_STORE, "secretstores.kubernetes"));
        }

        built_in.retain(|(name, _)| !is_staged(COMPONENT, name));
        loaded.resources.extend(resources::built_in(&built_in));
        loaded
    }

    /// A value that the controller has sent with the resource at `origin`. A version that stays in force keeps its own values.
    pub(crate) fn secret(&self, origin: &Origin, name: &str, key: &str) -> Option<String> {
        let (_, version) = self.owner(&origin.file)?;
        Some(String::from_utf8_lossy(&version.secrets.get(name)?.get(key)?.0).into_owned())
    }

    /// Keeps `value` out of the reasons that are logged and reported.
    pub(crate) fn hide(&self, value: &str) {
        self.state().used_secrets.insert(value.to_owned());
    }

    pub(crate) fn redact(&self, text: &str) -> String {
        redact::redact(text, &self.state().used_secrets)
    }

    /// `failure` of the staged resources.
    pub(crate) fn rejection(&self, failure: Failure) -> Rejection {
        let file = failure.location().and_then(|location| location.split(':').next());
        let key = file.and_then(|file| self.owner(Path::new(file))).map(|(key, _)| key);
        let issue = failure.into_issue(&Origin::file(&self.settings.folder));
        let cause =
            if OBJECTIONS.contains(&issue.code) { Cause::Objection } else { Cause::Failure };

        // The remedies of other failures speak of files.
        let applies_here = issue.code == LEFT_BEHIND || issue.remedy == HOW_TO_INSTALL;
        let text = if applies_here && !issue.remedy.is_empty() {
            format!("{}; {}", issue.message, issue.remedy)
        } else {
            issue.message
        };
        Rejection { key, cause, reason: format!("{} ({})", self.redact(&text), issue.code) }
    }

    /// Tells the controller what has become of `received`.
    pub(crate) fn report(
        &self,
        received: &Received,
        refusals: BTreeMap<String, Rejection>,
        waits: Option<String>,
    ) {
        let mut report = Report { revision: received.set.revision, waits, ..Report::default() };
        for (key, Rejection { reason, .. }) in refusals {
            let has_room = report.refusals.len() < REASONS_MAX;
            report.refusals.insert(key, if has_room { reason } else { "see its log".to_owned() });
        }
        let report = Some((received.connection, report));
        if *self.report.borrow() != report {
            self.report.send_replace(report);
        }
    }

    /// The staged resource that has `file`.
    fn owner(&self, file: &Path) -> Option<(String, Arc<Version>)> {
        let path = file.strip_prefix(&self.settings.folder).ok()?.to_str()?;
        let state = self.state();
        let (key, version) =
            state.staged.as_ref()?.iter().find(|(_, version)| version.files.contains_key(path))?;
        Some((key.clone(), Arc::clone(version)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Feed({})", self.settings.host)
    }
}

pub(crate) fn is_of_kind(key: &str, kind: &str) -> bool {
    key.split('/').next() == Some(kind)
}

/// The name of the default component with this key.
pub(crate) fn default_name(key: &str) -> Option<&str> {
    name_in(key, DEFAULT)
}

/// The name of the resource with this `key`, if it is of this `kind`.
pub(crate) fn name_in<'a>(key: &'a str, kind: &str) -> Option<&'a str> {
    key.strip_prefix(kind)?.strip_prefix('/')
}

pub(crate) fn component_key(name: &str) -> String {
    feed::key(COMPONENT, name)
}

/// The controller isolates each namespace, which by itself would change the names of actors and locks in external systems. An app that
/// comes from Dapr must find its data, so there only topics have the namespace, and only if a setting has `{namespace}`.
fn keep_names_of_dapr(component: &mut Component) {
    const SETTING: &str = "namespaceScoped";
    let has_placeholder = |entry: &NamedValue| matches!(&entry.value, ValueSource::Literal(text) if text.contains("{namespace}"));
    let is_scoped = match component.block() {
        "state" | "lock" if component.entry("keyPrefix").is_some() => false,
        "pubsub" if component.metadata.iter().any(has_placeholder) => true,
        _ => return,
    };
    if component.entry(SETTING).is_none() {
        let value = ValueSource::Literal(is_scoped.to_string());
        component.metadata.push(NamedValue {
            name: SETTING.to_owned(),
            value,
            origin: component.origin.clone(),
        });
    }
}
