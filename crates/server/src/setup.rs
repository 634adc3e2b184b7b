//! Builds a [`Host`] and gives it new components. This joins the host with the features that stand on top of it.

use crate::{Host, HostParts, callbacks::FoldedPath, components::Components, health, idempotency};
use outrigger_calls::RequestFilter;
use std::sync::Arc;

impl Host {
    /// A host without components, not ready yet.
    #[must_use]
    pub fn new(parts: HostParts) -> Arc<Self> {
        let host = Arc::new(Self::bare(parts));
        idempotency::guard_app(&host);
        hide_callbacks(&host);
        host
    }

    /// Replaces the components, and counts the new ones in the metrics.
    pub fn use_components(self: &Arc<Self>, components: Arc<Components>) {
        self.blocks.lifecycle().for_each(|block| block.use_components(self, &components));
        if let Some(app) = &self.app {
            app.set_request_filter(
                components.app_pipeline.clone().map(|pipeline| pipeline as Arc<dyn RequestFilter>),
            );
        }

        let before = self.components.swap(Arc::clone(&components));
        health::use_components(self, &components);
        for component in &components.registered {
            if !before.registered.contains(component) {
                self.metrics.component_ready(&component.type_name);
            }
        }

        for key @ (type_name, name) in components.left_out.keys() {
            if !before.left_out.contains_key(key) {
                self.metrics.component_failed(type_name, name);
            }
        }
        for name in &components.resiliencies {
            if !before.resiliencies.contains(name) {
                self.metrics.policy_loaded(name);
            }
        }
    }
}

/// Has the channel to the app refuse outside calls of the paths at which the runtime calls it.
fn hide_callbacks(host: &Arc<Host>) {
    let Some(app) = &host.app else { return };
    let host = Arc::downgrade(host);
    app.hide_requests(move |head| {
        let host = host.upgrade()?;
        for path in FoldedPath::all(head.uri.path()) {
            if path.has_form_of_callback(&head.method) {
                return Some(true);
            }
            for block in host.blocks.callbacks() {
                if block.is_callback(&host, &path)? {
                    return Some(true);
                }
            }
        }
        Some(false)
    });
}
