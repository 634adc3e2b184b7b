//! The last good content of Secrets and `ConfigMap`s, in Secrets of the controller's namespace. So all replicas agree on it, a restart
//! keeps it, and no user can forge it.

use super::{Change, Planner, content_of};
use crate::{
    api::{DEPLOYMENT, SECRET, owner_reference},
    gateways::{
        cluster::{COPY_LABEL, Key, members, text},
        documents::{Files, digest},
    },
};
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

/// The entry that lists the paths, which cannot be keys. Each file is in the entry with its index.
const PATHS: &str = "paths";
/// What a Secret takes.
const BYTES_MAX: usize = 1 << 20;

impl Planner<'_> {
    /// `good`, or else what was last good for this `purpose` of `object`.
    pub(super) fn good_or_kept(
        &mut self,
        object: &Value,
        purpose: &str,
        good: Option<Files>,
    ) -> Option<Files> {
        let uid = text(&object["metadata"]["uid"]);
        let name = format!("outrigger-last-good-{}", digest([uid, purpose].map(str::as_bytes)));
        let key = Key::new(SECRET, &self.cluster.own_namespace, &name);
        let files = good.or_else(|| decode(self.cluster.get(&key)?))?;
        // If they are too large, the copy is deleted, so that an outdated one cannot come back.
        if let Some(data) = encode(&files) {
            self.copies.insert(key, data);
        }
        Some(files)
    }

    pub(super) fn write_copies(&mut self) {
        let cluster = self.cluster;
        for (key, secret) in cluster.all(SECRET) {
            let is_copy = key.namespace == cluster.own_namespace
                && secret["metadata"]["labels"][COPY_LABEL].is_string();
            if is_copy && !self.copies.contains_key(key) {
                self.write(key, Change::Delete(secret.clone()));
            }
        }

        // So that they are uninstalled with it.
        let controller =
            cluster.get(&Key::new(DEPLOYMENT, &cluster.own_namespace, &cluster.own_name));
        for (key, mut data) in std::mem::take(&mut self.copies) {
            let Some(existing) = cluster.get(&key) else {
                let metadata = json!({
                    "namespace": key.namespace,
                    "name": key.name,
                    "labels": {COPY_LABEL: "true"},
                    "ownerReferences": Vec::from_iter(controller.map(owner_reference)),
                });
                let secret = json!({"apiVersion": SECRET.api_version(), "kind": SECRET.name, "metadata": metadata, "data": data});
                self.write(&key, Change::Create(secret));
                continue;
            };
            if existing["data"] != data {
                for (name, _) in members(&existing["data"]) {
                    if data.get(name).is_none() {
                        data[name] = Value::Null;
                    }
                }
                let version = &existing["metadata"]["resourceVersion"];
                self.write(
                    &key,
                    Change::Patch(json!({"metadata": {"resourceVersion": version}, "data": data})),
                );
            }
        }
    }
}

fn encode(files: &Files) -> Option<Value> {
    let paths = json!(Vec::from_iter(files.keys())).to_string();
    if paths.len() + files.values().map(bytes::Bytes::len).sum::<usize>() > BYTES_MAX {
        return None;
    }
    let contents = files
        .values()
        .enumerate()
        .map(|(index, content)| (index.to_string(), STANDARD.encode(content)));
    Some(contents.chain([(PATHS.to_owned(), STANDARD.encode(paths))]).collect())
}

fn decode(secret: &Value) -> Option<Files> {
    let mut entries = content_of(secret);
    let paths: Vec<String> = serde_json::from_slice(entries.get(PATHS)?).ok()?;
    paths
        .into_iter()
        .enumerate()
        .map(|(index, path)| Some((path, entries.remove(&index.to_string())?)))
        .collect()
}
