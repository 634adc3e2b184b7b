//! Recognises a protection in a document that is not read as a resource.
//!
//! A folder may hold the documents of other systems, some with the same kinds and keys as ours. So a document counts only if
//! both its kind and its content are those of a protection.

use crate::{
    protection::keys::held_by,
    protective::{RUN_FILE, Setting, declared},
    spellings::nearest,
    yaml::Node,
};

/// The kinds whose documents are recognised here. Those of the gateway are recognised by its own reader.
const KINDS: [&str; 6] =
    ["Component", "Configuration", "Subscription", "Resiliency", "HTTPEndpoint", ACCESS_POLICY];
/// It denies by its mere presence.
const ACCESS_POLICY: &str = "WorkflowAccessPolicy";

/// The name of a protection that is lost if the document `root` is skipped.
pub(crate) fn protection_in(root: &Node) -> Option<&'static str> {
    // A dash before a document, or the `List` that `kubectl get` prints.
    let listed = root.get("items").unwrap_or(root).items();
    if !listed.is_empty() {
        return listed.iter().find_map(|document| protection_in(document));
    }
    if crate::gateway::is_guarded_route(root) {
        return Some("extensionRef");
    }
    if crate::gateway::is_guarded_tcp_route(root) {
        return Some(crate::gateway::TcpRoute::POLICY_ANNOTATION);
    }
    if crate::gateway::is_guarded_gateway(root) {
        return Some("caCertificateRefs");
    }

    let kinds = match root.get("kind").and_then(Node::text) {
        Some(kind) => vec![nearest(kind, KINDS)?],
        None => KINDS.to_vec(),
    };
    if kinds == [ACCESS_POLICY] {
        return Some(ACCESS_POLICY);
    }

    let spec = root.get("spec")?;
    let fields = kinds.into_iter().flat_map(declared::fields_of);
    let mut present = fields.filter(|setting| {
        let is_common = matches!(setting.path, "spec" | "metadata.namespace");
        !is_common && has_path(root, &Vec::from_iter(setting.path.split('.')))
    });
    let type_name = spec.get("type").and_then(Node::text).unwrap_or_default();
    let entries: Vec<_> = declared::entries_of(type_name).collect();
    present.next().or_else(|| held_by(spec, &entries)).map(Setting::key)
}

/// Whether `node` has something at `path`, in which `*` stands for any key.
fn has_path(node: &Node, path: &[&str]) -> bool {
    match path {
        [] => true,
        ["*", rest @ ..] => node.entries().iter().any(|entry| has_path(&entry.node, rest)),
        [key, rest @ ..] => node.get(key).is_some_and(|below| has_path(below, rest)),
    }
}

/// Like [`protection_in`], for what a stray `---` has cut off from the end of a resource.
pub(crate) fn protection_in_fragment(root: &Node) -> Option<&'static str> {
    if root.get("apiVersion").is_some() {
        return None;
    }
    let groups =
        declared::FIELDS.iter().chain(declared::ENTRIES).filter(|group| group.owners != [RUN_FILE]);
    let settings: Vec<_> = groups.flat_map(|group| group.settings).collect();
    held_by(root, &settings).map(Setting::key)
}

/// The same for a further document in a run file.
pub(crate) fn protection_in_rest_of_run_file(root: &Node) -> Option<&'static str> {
    let settings: Vec<_> = declared::fields_of(RUN_FILE).collect();
    held_by(root, &settings)
        .map(Setting::key)
        .or_else(|| root.has_key_below("DAPR_API_TOKEN").then_some("DAPR_API_TOKEN"))
}
