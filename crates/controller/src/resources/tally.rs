//! The sidecars that are connected to this replica, and how many of them have loaded each resource.

use super::view::{Audience, ListedEntry, Subscriber, Views};
use outrigger_kubernetes::feed::Report;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio_util::sync::CancellationToken;

/// How much of a sidecar's message is shown.
const MESSAGE_CHARACTERS_MAX: usize = 600;

/// By namespace and key. A resource without sidecars has none.
pub(super) type Tallies = BTreeMap<String, BTreeMap<String, Tally>>;

/// What the sidecars that get a resource have made of its newest offered version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Tally {
    /// The id of that version.
    pub(super) id: String,
    pub(super) total: u32,
    pub(super) loaded: u32,
    /// Those that cannot start because of another resource.
    pub(super) waiting: u32,
    /// The reason of the first pod that waits.
    pub(super) wait: Option<String>,
    /// The reason of the first pod that has refused the version.
    pub(super) refusal: Option<String>,
}

impl Tally {
    /// Adds the sidecars of a replica, which may not have the same version yet.
    pub(super) fn add(&mut self, other: &Self) {
        self.total += other.total;
        if other.id == self.id {
            self.loaded += other.loaded;
            self.waiting += other.waiting;
            self.wait = self.wait.iter().chain(&other.wait).min().cloned();
            self.refusal = self.refusal.iter().chain(&other.refusal).min().cloned();
        }
    }

    fn count(&mut self, listed: &ListedEntry, sidecar: &Sidecar) {
        let Sidecar { subscriber, report, .. } = sidecar;
        self.total += 1;
        let has_version =
            listed.entry.versions.first().is_some_and(|version| version.is_for(subscriber));
        if !has_version || report.revision < listed.since {
            return;
        }

        let message = |verb: &str, why: &str| {
            let why = String::from_iter(
                why.chars()
                    .filter(|character| !character.is_control())
                    .take(MESSAGE_CHARACTERS_MAX),
            );
            format!("pod {}{verb}: {why}", subscriber.pod)
        };
        if let Some(why) = report.refusals.get(&listed.entry.key) {
            self.refusal.get_or_insert_with(|| message("", why));
        } else if let Some(why) = &report.waits {
            self.waiting += 1;
            self.wait.get_or_insert_with(|| message(" cannot start", why));
        } else {
            self.loaded += 1;
        }
    }
}

#[derive(Clone)]
struct Sidecar {
    subscriber: Arc<Subscriber>,
    report: Arc<Report>,
    dismissed: CancellationToken,
}

#[derive(Default)]
pub(super) struct Sidecars(Mutex<State>);

#[derive(Default)]
struct State {
    /// By namespace and pod.
    connected: BTreeMap<(String, String), Sidecar>,
    /// How often `connected` has changed.
    changes: u64,
    counted: Arc<Tallies>,
    counted_at: Moment,
}

/// The state of the sidecars and of the views that a count is for.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Moment {
    changes: u64,
    views_revision: u64,
}

impl Sidecars {
    /// Adds a sidecar. A pod has one feed, so the result is cancelled when it opens another.
    pub(super) fn join(&self, subscriber: &Arc<Subscriber>) -> CancellationToken {
        let dismissed = CancellationToken::new();
        let sidecar = Sidecar {
            subscriber: Arc::clone(subscriber),
            report: Arc::default(),
            dismissed: dismissed.clone(),
        };
        if let Some(former) = self.change().connected.insert(place(subscriber), sidecar) {
            former.dismissed.cancel();
        }
        dismissed
    }

    pub(super) fn report(&self, subscriber: &Arc<Subscriber>, report: Report) {
        if let Some(sidecar) = self.change().sidecar_of(subscriber) {
            sidecar.report = Arc::new(report);
        }
    }

    pub(super) fn leave(&self, subscriber: &Arc<Subscriber>) {
        let mut state = self.change();
        if state.sidecar_of(subscriber).is_some() {
            state.connected.remove(&place(subscriber));
        }
    }

    pub(super) fn dismiss_all(&self) {
        self.state().connected.values().for_each(|sidecar| sidecar.dismissed.cancel());
    }

    pub(super) fn tallies(&self, views: &Views) -> Arc<Tallies> {
        let state = self.state();
        let now = Moment { changes: state.changes, views_revision: views.revision };
        if state.counted_at == now {
            return Arc::clone(&state.counted);
        }

        let sidecars = Vec::from_iter(state.connected.values().cloned());
        drop(state);
        let by_namespace =
            sidecars.chunk_by(|one, next| one.subscriber.namespace == next.subscriber.namespace);
        let counted = Arc::new(Tallies::from_iter(by_namespace.filter_map(|sidecars| {
            let namespace = &sidecars.first()?.subscriber.namespace;
            let view = views.of(namespace)?;
            Some((namespace.clone(), count(&view.entries, sidecars)))
        })));
        let mut state = self.state();
        state.counted = Arc::clone(&counted);
        state.counted_at = now;
        counted
    }

    fn change(&self) -> MutexGuard<'_, State> {
        let mut state = self.state();
        state.changes += 1;
        state
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    /// The entry of this very stream, and not of a later one of its pod.
    fn sidecar_of(&mut self, subscriber: &Arc<Subscriber>) -> Option<&mut Sidecar> {
        self.connected
            .get_mut(&place(subscriber))
            .filter(|sidecar| Arc::ptr_eq(&sidecar.subscriber, subscriber))
    }
}

fn place(subscriber: &Subscriber) -> (String, String) {
    (subscriber.namespace.clone(), subscriber.pod.clone())
}

/// The tallies of one namespace.
fn count(entries: &BTreeMap<String, ListedEntry>, sidecars: &[Sidecar]) -> BTreeMap<String, Tally> {
    let mut by_app = BTreeMap::<_, Vec<_>>::new();
    for sidecar in sidecars {
        by_app.entry(&sidecar.subscriber.app_id).or_default().push(sidecar);
    }

    let mut tallies = BTreeMap::new();
    for (key, listed) in entries {
        let audience: Vec<&Sidecar> = match &listed.entry.audience {
            Audience::Scoped(app_ids) => BTreeSet::from_iter(app_ids)
                .into_iter()
                .filter_map(|app_id| by_app.get(app_id))
                .flatten()
                .copied()
                .collect(),
            audience => {
                sidecars.iter().filter(|sidecar| audience.includes(&sidecar.subscriber)).collect()
            }
        };
        if !audience.is_empty() {
            let mut tally = Tally { id: listed.entry.id().to_owned(), ..Tally::default() };
            audience.into_iter().for_each(|sidecar| tally.count(listed, sidecar));
            tallies.insert(key.clone(), tally);
        }
    }
    tallies
}
