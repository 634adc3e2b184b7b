//! The component files that most tests use: written for Dapr, served from the embedded store.

use crate::tools;
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::{path::Path, process::Command};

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

/// Runs `outrigger check --plan` for `app`. Returns its exit code, and each step as `VERDICT: CHANGE`.
///
/// # Errors
/// If it prints no plan.
pub fn plan(app: &str, resources: &Path, data: &Path) -> Result<(i32, Vec<String>)> {
    let mut command = Command::new(tools::binary()?);
    command.env_clear().args(["check", "--plan", "-o", "json", "--app-id", app]);
    let output = command.arg(resources).arg("--data-dir").arg(data).output()?;
    let document = serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default();
    let steps = document["plan"].as_array().with_context(|| format!("no plan: {output:?}"))?;
    let line = |step: &Value| {
        let [verdict, change] =
            ["verdict", "change"].map(|it| step[it].as_str().unwrap_or_default());
        format!("{verdict}: {change}")
    };
    Ok((output.status.code().context("it was killed")?, steps.iter().map(line).collect()))
}
