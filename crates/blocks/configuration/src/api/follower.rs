//! Follows keys of the store that a component's name refers to, also across reloads of the component.

use crate::{AnyFollower, AnyStore, Version};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// The current stores, by the names of their components.
pub(crate) type Stores = BTreeMap<String, AnyStore>;

/// A subscription to a component. While the app does not have the component, as after a change of its scopes, it is told of nothing.
pub(super) struct ComponentFollower {
    pub(super) name: Arc<str>,
    /// The store that `follower` follows.
    pub(super) store: AnyStore,
    pub(super) follower: AnyFollower,
    pub(super) stores: watch::Receiver<Stores>,
}

impl ComponentFollower {
    /// As [`AnyFollower::changed`]. Cancel-safe.
    pub(super) async fn changed(&mut self) -> BTreeMap<String, Version> {
        loop {
            let current = self.stores.borrow_and_update().get(&*self.name).cloned();
            let is_allowed = current.is_some();
            if let Some(store) = current.filter(|store| !store.is_same(&self.store)) {
                self.follower.move_to(&store);
                self.store = store;
            }
            tokio::select! {
                biased;
                Ok(()) = self.stores.changed() => {}
                changed = self.follower.changed(), if is_allowed => return changed,
                else => std::future::pending().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, ExternalStore, ExternalWatch, GetError, Signature, Store};
    use outrigger_kernel::{BoxFuture, Deadline, World, within};
    use outrigger_keyspace::{Space, memory::Memory};
    use outrigger_sim::SimWorld;
    use std::time::Duration;

    /// An external store whose values never change.
    #[derive(Clone, Copy)]
    struct Fixed(&'static [(&'static str, &'static str)]);

    impl ExternalStore for Fixed {
        fn get<'a>(
            &'a self,
            _: &'a [String],
        ) -> BoxFuture<'a, Result<BTreeMap<String, Version>, GetError>> {
            let version = |value: &str| Version { value: Some(value.into()), ..Version::default() };
            let all = self.0.iter().map(|(key, value)| ((*key).to_owned(), version(value)));
            Box::pin(std::future::ready(Ok(all.collect())))
        }

        fn watch<'a>(
            &'a self,
            _: &'a [String],
        ) -> BoxFuture<'a, Result<Box<dyn ExternalWatch>, GetError>> {
            Box::pin(async { Ok(Box::new(*self) as Box<dyn ExternalWatch>) })
        }

        fn capabilities(&self) -> &'static [&'static str] {
            &[]
        }
    }

    impl ExternalWatch for Fixed {
        fn changed(&mut self) -> BoxFuture<'_, Result<Vec<String>, GetError>> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn moves_to_the_reloaded_store_and_reports_the_difference() {
        let world: Arc<dyn World> = SimWorld::new(1);
        let soon = || Deadline::after(&*world, Duration::from_secs(5));
        let external =
            |values| AnyStore::External { store: Arc::new(Fixed(values)), world: world.clone() };
        let embedded = Store::new(Space::new(Memory::new(world.clone()), world.clone()), "store");
        embedded.apply(&[Change::set("a", "3")], &Signature::default(), soon()).await.unwrap();

        let store = external(&[("a", "1"), ("b", "1"), ("c", "1")]);
        let (reloads, stores) = watch::channel(Stores::new());
        let follower = store.follow(&[]).await.unwrap();
        let mut follower = ComponentFollower { name: "store".into(), store, follower, stores };
        for (store, expected) in [
            (external(&[("a", "2"), ("b", "1")]), "a=2 c="),
            (external(&[("a", "2"), ("b", "1")]), ""),
            (embedded.clone().into(), "a=3 b="),
            (embedded.into(), ""),
            (external(&[("d", "4")]), "a= d=4"),
        ] {
            let reload = async { reloads.send_replace([("store".to_owned(), store)].into()) };
            let waiting = within(&*world, soon(), follower.changed());
            let (changed, _) = tokio::join!(biased; waiting, reload);
            let changed = changed.unwrap_or_default().into_iter();
            let changed = changed
                .map(|(key, version)| format!("{key}={}", version.value.unwrap_or_default()));
            assert_eq!(changed.collect::<Vec<_>>().join(" "), expected);
        }
    }
}
