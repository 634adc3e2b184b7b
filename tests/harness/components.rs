//! The component files that most tests use: written for Dapr, served from the embedded store.

use serde_json::json;

/// Two state stores (`statestore` durable, `memory` not), a durable broker (`pubsub`), a lock store (`lockstore`)
/// and a configuration store (`configstore`).
pub const COMPONENTS: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: statestore
spec:
  type: state.sqlite
  version: v1
  metadata:
    - name: connectionString
      value: state.db
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: memory
spec:
  type: state.in-memory
  version: v1
  metadata: []
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: lockstore
spec:
  type: lock.redis
  version: v1
  metadata:
    - name: redisHost
      value: 127.0.0.1:1
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: configstore
spec:
  type: configuration.redis
  version: v1
  metadata:
    - name: redisHost
      value: 127.0.0.1:1
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: pubsub
spec:
  type: pubsub.redis
  version: v1
  metadata:
    - name: redisHost
      value: 127.0.0.1:1
";

/// A component file with these metadata entries.
#[must_use]
pub fn component(name: &str, kind: &str, version: &str, entries: &[(&str, &str)]) -> String {
    let entries: Vec<_> =
        entries.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
    let spec = json!({ "type": kind, "version": version, "metadata": entries });
    json!({ "apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": { "name": name }, "spec": spec }).to_string()
}
