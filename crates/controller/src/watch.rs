//! A copy of some objects of the API server, kept up to date by a watch.
//!
//! The copy is always complete: it keeps its objects while the API server is down, and a new list replaces it in one step.
//! A kind that is not installed has no objects, and is picked up when it appears.

use crate::{
    api::{self, Api, Kind},
    definitions,
    object::Object,
};
use futures_util::{StreamExt, future::select_all, stream::BoxStream};
use kube::{
    api::{ApiResource, GroupVersionKind},
    runtime::watcher::{self, Event},
};
use outrigger_kernel::BoxFuture;
use serde_json::{Value, json};
use std::{collections::BTreeMap, future::pending, mem, sync::Arc, time::Duration};
use tokio::sync::watch;

const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// A watch is renewed after this time, which is also how long a dead connection goes unnoticed.
const WATCH_SECONDS: u32 = 60;
/// A page is in memory whole before its objects are trimmed, and a parsed pod takes some 100 KB.
const PAGE_SIZE: u32 = 32;
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Objects by namespace and name.
type Objects = BTreeMap<(String, String), Arc<Value>>;

#[derive(Default)]
struct State {
    objects: Objects,
    /// `None` until the API server has responded.
    is_installed: Option<bool>,
}

/// Which objects of a kind to watch; by default all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    pub(crate) namespace: Option<String>,
    pub(crate) name: Option<String>,
    /// A label selector.
    pub(crate) labels: Option<String>,
    /// Removes what the reader does not need. A change that it hides wakes nobody.
    pub(crate) trim: Option<fn(&mut Value)>,
}

impl Selection {
    pub(crate) fn named(name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..Self::default() }
    }
}

/// The watched objects. The watch ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Watched(watch::Receiver<State>);

impl Watched {
    /// Whether the first list has arrived. Until then there seem to be no objects.
    pub(crate) fn is_synced(&self) -> bool {
        self.0.borrow().is_installed.is_some()
    }

    pub(crate) fn is_installed(&self) -> bool {
        self.0.borrow().is_installed == Some(true)
    }

    pub(crate) async fn synced(&self) {
        let mut receiver = self.clone();
        while !receiver.is_synced() {
            receiver.changed().await;
        }
    }

    /// Returns when anything has changed since it last returned. Cancel-safe.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            pending::<()>().await;
        }
    }

    /// Makes [`Watched::changed`] wait for a change after this call.
    pub(crate) fn mark_seen(&mut self) {
        self.0.mark_unchanged();
    }

    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.0.borrow().objects.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Value>> {
        self.0.borrow().objects.values().cloned().collect()
    }
}

/// Objects that others refer to, such as Secrets. Each has its own watch, so no other object of its kind reaches the controller.
#[derive(Default)]
pub(crate) struct ReferredObjects(BTreeMap<(Kind, String, String), Watched>);

impl ReferredObjects {
    /// The watch of one object. The first call starts it.
    pub(crate) fn watch(&mut self, api: &Api, kind: Kind, namespace: &str, name: &str) -> &Watched {
        self.0.entry((kind, namespace.to_owned(), name.to_owned())).or_insert_with(|| {
            api.watch(
                kind,
                Selection { namespace: Some(namespace.to_owned()), ..Selection::named(name) },
            )
        })
    }

    /// Ends the other watches. `is_needed` gets the kind, namespace and name.
    pub(crate) fn retain(&mut self, mut is_needed: impl FnMut(Kind, &str, &str) -> bool) {
        self.0.retain(|(kind, namespace, name), _| is_needed(*kind, namespace, name));
    }

    pub(crate) fn watches(&self) -> Vec<(Kind, &Watched)> {
        self.0.iter().map(|((kind, ..), watched)| (*kind, watched)).collect()
    }

    pub(crate) fn watches_mut(&mut self) -> impl Iterator<Item = &mut Watched> {
        self.0.values_mut()
    }
}

/// Returns when one of `watches` has changed. Cancel-safe.
pub(crate) fn any_changed<'a>(
    watches: impl IntoIterator<Item = &'a mut Watched>,
) -> BoxFuture<'a, ()> {
    let changes: Vec<_> = watches.into_iter().map(|watched| Box::pin(watched.changed())).collect();
    Box::pin(async move {
        if changes.is_empty() {
            pending::<()>().await;
        }
        select_all(changes).await;
    })
}

impl Api {
    pub(crate) fn watch(&self, kind: Kind, selection: Selection) -> Watched {
        let (state, receiver) = watch::channel(State::default());
        let readers = state.clone();
        let cache = Cache { kind, selection, state, listed: Objects::new() };
        let api = self.clone();
        let task = async move {
            tokio::select! {
                () = cache.follow(&api) => {}
                () = readers.closed() => {}
            }
        };
        drop(self.world.spawn("kubernetes-watch", Box::pin(task)));
        Watched(receiver)
    }
}

struct Cache {
    kind: Kind,
    selection: Selection,
    state: watch::Sender<State>,
    /// The pages of a list that is still being read.
    listed: Objects,
}

impl Cache {
    async fn follow(mut self, api: &Api) {
        let mut events = self.events(api);
        let mut is_reported = false;
        while let Some(event) = events.next().await {
            let error = match event {
                Ok(event) => {
                    // `Init` comes before any request, so it is no sign of recovery.
                    is_reported &= matches!(event, Event::Init);
                    self.apply(event);
                    continue;
                }
                Err(error) => error,
            };

            let code = status_code(&error);
            match code {
                Some(404) => self.clear_if_uninstalled(api).await,
                // The history since our version has been compacted, or the server's cache is warming up. Both are routine.
                Some(410 | 429) => {}
                _ if is_reported => {}
                _ => {
                    tracing::warn!("cannot watch {}: {error}", self.kind.plural);
                    is_reported = true;
                }
            }

            // A broken connection is resumed. A refusal may be about our version, as after a restore of etcd.
            if code.is_some() {
                events = self.events(api);
            }
            let pause = if code == Some(410) { RETRY_PAUSE / 10 } else { RETRY_PAUSE };
            api.world.sleep(pause).await;
        }
    }

    fn events(&self, api: &Api) -> BoxStream<'static, watcher::Result<Event<Object>>> {
        let Kind { group, version, name, plural } = self.kind;
        let resource =
            ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, name), plural);
        let objects = match &self.selection.namespace {
            Some(namespace) => kube::Api::namespaced_with(api.client.clone(), namespace, &resource),
            None => kube::Api::all_with(api.client.clone(), &resource),
        };
        let mut config = watcher::Config::default().timeout(WATCH_SECONDS).page_size(PAGE_SIZE);
        config.label_selector.clone_from(&self.selection.labels);
        config.field_selector = self.selection.name.as_ref().map(|name| {
            let escaped = name.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
            format!("metadata.name={escaped}")
        });
        watcher::watcher(objects, config).boxed()
    }

    /// An API server that is starting can respond with 404 for a kind that exists, so the definition decides.
    async fn clear_if_uninstalled(&self, api: &Api) {
        if self.state.borrow().is_installed == Some(false) {
            return;
        }
        let name = definitions::name(self.kind);
        let Ok(definition) = api.get(definitions::DEFINITION, "", &name).await else { return };
        if !definition.is_some_and(|definition| definitions::serves(&definition, self.kind)) {
            self.state.send_replace(State { objects: Objects::new(), is_installed: Some(false) });
        }
    }

    fn apply(&mut self, event: Event<Object>) {
        match event {
            Event::Init => self.listed.clear(),
            Event::InitApply(object) => {
                let (key, object) = self.entry(object);
                self.listed.insert(key, object);
            }
            Event::InitDone => {
                self.state.send_replace(State {
                    objects: mem::take(&mut self.listed),
                    is_installed: Some(true),
                });
            }
            Event::Apply(object) => {
                let (key, object) = self.entry(object);
                self.state.send_if_modified(|state| {
                    state.objects.insert(key, Arc::clone(&object)) != Some(object)
                });
            }
            Event::Delete(object) => {
                let (key, _) = self.entry(object);
                self.state.send_if_modified(|state| state.objects.remove(&key).is_some());
            }
        }
    }

    fn entry(&self, Object(mut object): Object) -> ((String, String), Arc<Value>) {
        object.metadata.managed_fields = None;
        if let Some(annotations) = &mut object.metadata.annotations {
            annotations.remove(LAST_APPLIED);
        }
        let mut object = json!(object);
        self.kind.mark(&mut object);
        let key = (api::namespace(&object).to_owned(), api::name(&object).to_owned());
        if let Some(trim) = self.selection.trim {
            trim(&mut object);
        }
        (key, Arc::new(object))
    }
}

fn status_code(error: &watcher::Error) -> Option<u16> {
    match error {
        watcher::Error::InitialListFailed(kube::Error::Api(status))
        | watcher::Error::WatchStartFailed(kube::Error::Api(status))
        | watcher::Error::WatchFailed(kube::Error::Api(status))
        | watcher::Error::WatchError(status) => Some(status.code),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{Cache, Event, Object, Objects, Selection, State, Watched, api, json, watch};

    fn object(name: &str) -> Object {
        serde_json::from_value(json!({ "metadata": { "namespace": "shop", "name": name } }))
            .unwrap()
    }

    #[test]
    fn readers_never_see_a_part_of_a_list() {
        let (state, receiver) = watch::channel(State::default());
        let watched = Watched(receiver);
        let names =
            || Vec::from_iter(watched.all().iter().map(|object| api::name(object).to_owned()));
        let mut cache = Cache {
            kind: api::SECRET,
            selection: Selection::default(),
            state,
            listed: Objects::new(),
        };
        cache.apply(Event::InitApply(object("first")));
        assert!(!watched.is_synced());

        cache.apply(Event::InitDone);
        for name in ["of-a-broken-list", "second"] {
            cache.apply(Event::Init);
            cache.apply(Event::InitApply(object(name)));
            assert_eq!(names(), ["first"]);
        }
        cache.apply(Event::InitDone);
        assert_eq!(names(), ["second"]);
    }
}
