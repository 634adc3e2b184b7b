//! Which namespaces the controller serves.

use crate::{
    api::{Api, MUTATING_WEBHOOKS, NAMESPACE},
    watch::{Selection, Watched, any_changed},
};
use outrigger_kubernetes::{
    names::{DAPR_INJECTOR, DEFAULT_COMPONENTS_LABEL},
    review,
};
use serde_json::Value;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct Namespaces {
    objects: Watched,
    dapr_injector: Watched,
}

impl Namespaces {
    /// Returns when all namespaces are known.
    pub(crate) async fn watch(api: &Api) -> Self {
        let objects = api.watch(NAMESPACE, Selection::default());
        let dapr_injector = api.watch(MUTATING_WEBHOOKS, Selection::named(DAPR_INJECTOR));
        objects.synced().await;
        dapr_injector.synced().await;
        Self { objects, dapr_injector }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Value>> {
        self.objects.get("", name)
    }

    pub(crate) fn has_dapr(&self) -> bool {
        self.dapr_injector.get("", DAPR_INJECTOR).is_some()
    }

    pub(crate) fn is_served(&self, name: &str) -> bool {
        self.get(name).is_some_and(|namespace| review::is_served(&namespace, self.has_dapr()))
    }

    pub(crate) fn has_default_components(&self, name: &str) -> bool {
        self.get(name).is_some_and(|namespace| {
            namespace["metadata"]["labels"][DEFAULT_COMPONENTS_LABEL] == "true"
        })
    }

    /// Cancel-safe.
    pub(crate) async fn changed(&mut self) {
        any_changed([&mut self.objects, &mut self.dapr_injector]).await;
    }
}
