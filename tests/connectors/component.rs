//! Components as users write them, for the connectors that are tested.

use outrigger_connectors::ConnectorContext;
use outrigger_kernel::{Deadline, TokioWorld};
use outrigger_resources::{Body, Settings};
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::runtime::{Builder, Runtime};

/// Passes a component of type `kind` to `open`: `state.postgresql`, or `state.postgresql/v2` for a later version.
pub(crate) fn component<T>(
    kind: &str,
    entries: &[(&str, &str)],
    open: impl FnOnce(&Settings<'_>, &ConnectorContext) -> T,
) -> T {
    let (kind, version) = kind.split_once('/').unwrap_or((kind, "v1"));
    let mut text = format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: tried}}\nspec:\n  type: {kind}\n  metadata:\n"
    );
    for (name, value) in entries {
        text.push_str(&format!("  - {{name: {name}, value: {}}}\n", serde_json::json!(value)));
    }
    let (mut found, _) = outrigger_resources::parse(Path::new("tried.yaml"), text.as_bytes());
    let Body::Component(component) = found.remove(0).body else { panic!("{text}") };
    let values: BTreeMap<String, String> =
        entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let means = ConnectorContext {
        world: world(),
        component: "tried".into(),
        version: version.into(),
        declared: "tried.yaml:1:1".into(),
        app_id: "app".into(),
        plugged: None,
        ping: std::sync::Weak::new(),
    };
    open(&Settings::new(&component, &values), &means)
}

/// One world for all tests. Its timers run on a separate runtime, since a test's runtime ends with the test.
pub(crate) fn world() -> Arc<TokioWorld> {
    static WORLD: LazyLock<(Runtime, Arc<TokioWorld>)> = LazyLock::new(|| {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let inside = runtime.enter();
        let world = TokioWorld::new();
        drop(inside);
        (runtime, world)
    });
    Arc::clone(&WORLD.1)
}

/// A host that does not exist. No label may have more than 63 letters, so no name server is asked.
pub(crate) fn unknown_host() -> String {
    "a".repeat(64)
}

/// Ten seconds from now.
pub(crate) fn due() -> Deadline {
    Deadline::after(&*world(), Duration::from_secs(10))
}
