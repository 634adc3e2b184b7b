//! A namespace that ends with its test, and the objects in it.

use super::{Endpoint, Pod, TIMEOUT_FLAG, app, commands, kubectl, until};
use anyhow::{Context, Result, ensure};
use outrigger_tests::Folder;
use serde_json::{Value, json};
use std::{collections::BTreeMap, fmt::Display, net::SocketAddr};

pub(crate) struct Namespace {
    pub(crate) name: String,
    is_temporary: bool,
}

impl Namespace {
    pub(crate) fn create(prefix: &str) -> Result<Self> {
        Self::labelled(prefix, &[])
    }

    pub(crate) fn with_default_components(prefix: &str) -> Result<Self> {
        Self::labelled(prefix, &[("outrigger.dev/default-components", "true")])
    }

    /// The name has a random end, since the store keeps the data of a deleted namespace.
    pub(crate) fn labelled(prefix: &str, labels: &[(&str, &str)]) -> Result<Self> {
        let labels: BTreeMap<&str, &str> = labels.iter().copied().collect();
        let metadata = json!({ "generateName": format!("{prefix}-"), "labels": labels });
        let object = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
        let name = with_file(object, |file| {
            kubectl(&["create", file, "--output=jsonpath={.metadata.name}"])
        })?;
        let namespace = Self { name, is_temporary: true };
        // Pods are refused until it exists.
        namespace.wait("serviceaccount/default", |_| true)?;
        Ok(namespace)
    }

    /// A namespace that outlives the test.
    pub(crate) fn existing(name: &str) -> Self {
        Self { name: name.to_owned(), is_temporary: false }
    }

    pub(crate) fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        kubectl(&[&["--namespace", &self.name], arguments].concat())
    }

    /// Applies YAML or JSON, and returns the warnings.
    pub(crate) fn apply(&self, manifests: impl Display) -> Result<String> {
        with_file(manifests, |file| {
            let output = commands::succeed("kubectl", &["--namespace", &self.name, "apply", file])?;
            Ok(String::from_utf8(output.stderr)?)
        })
    }

    /// Deletes `KIND/NAME`, and waits until it is gone.
    pub(crate) fn delete(&self, object: &str) -> Result<()> {
        self.kubectl(&["delete", object, TIMEOUT_FLAG]).map(drop)
    }

    /// The object `KIND/NAME`, or the list `KIND`.
    pub(crate) fn get(&self, object: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&["get", object, "--output=json"])?)?)
    }

    pub(crate) fn wait(&self, object: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        until(object, || {
            let found = self.get(object)?;
            ensure!(holds(&found), "it is {found}");
            Ok(found)
        })
    }

    /// Waits until all pods of a workload are up to date and ready.
    pub(crate) fn rollout(&self, object: &str) -> Result<()> {
        self.kubectl(&["rollout", "status", object, TIMEOUT_FLAG])
            .map(drop)
            .with_context(|| self.diagnosis())
    }

    /// The pods that have an address and are not terminating, ordered by name.
    pub(crate) fn pods(&self, selector: &str) -> Result<Vec<Pod>> {
        let list = self.kubectl(&["get", "pods", "--selector", selector, "--output=json"])?;
        let list: Value = serde_json::from_str(&list)?;
        let all = list["items"].as_array().context("no list of pods")?.iter();
        let staying = all.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        Ok(staying.filter_map(Pod::of).collect())
    }

    pub(crate) fn ready_pod(&self, selector: &str) -> Result<Pod> {
        let find =
            || self.pods(selector)?.into_iter().find(Pod::is_ready).context("no pod is ready");
        until(selector, find).with_context(|| self.diagnosis())
    }

    pub(crate) fn service(&self, name: &str, port: u16) -> Result<Endpoint> {
        let service = self.wait(&format!("service/{name}"), |_| true)?;
        let ip = service["spec"]["clusterIP"].as_str().unwrap_or_default().parse();
        Ok(Endpoint::at(SocketAddr::new(ip.context("the Service has no address")?, port)))
    }

    /// Deploys [`app`], and returns its pod when it is ready.
    pub(crate) fn start_app(&self, id: &str, annotations: &[(&str, &str)]) -> Result<Pod> {
        self.apply(app(id, annotations))?;
        self.rollout(&format!("deployment/{id}"))?;
        self.ready_pod(&format!("app={id}"))
    }

    /// The pods, warnings and last log lines, for the message of a failure.
    fn diagnosis(&self) -> String {
        let show =
            |arguments: &[&str]| self.kubectl(arguments).unwrap_or_else(|error| error.to_string());
        let mut text = show(&["get", "pods", "--output=wide"]);
        text.push_str(&show(&["events", "--types=Warning"]));
        for pod in self.kubectl(&["get", "pods", "--output=name"]).unwrap_or_default().lines() {
            text.push_str(&show(&[
                "logs",
                pod,
                "--all-containers",
                "--ignore-errors",
                "--prefix",
                "--tail=15",
            ]));
        }
        text
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if self.is_temporary && std::env::var_os("KEEP_NAMESPACES").is_none() {
            drop(kubectl(&["delete", "namespace", &self.name, "--wait=false"]));
        }
    }
}

/// Calls `run` with the flag of `kubectl` that names a file with `manifests`.
fn with_file(manifests: impl Display, run: impl FnOnce(&str) -> Result<String>) -> Result<String> {
    let folder = Folder::new("manifests")?;
    // Without the marker, kubectl takes YAML that starts with a brace for JSON.
    let file = folder.write("all.yaml", &format!("---\n{manifests}"))?;
    run(&format!("--filename={}", file.display()))
}
