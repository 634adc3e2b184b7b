//! The files that a gateway's pods get: one for each document, and folders with what documents refer to.

use crate::api::Kind;
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use outrigger_gateway::resolved::{ANNOTATION, Resolved};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The folder with a folder for each certificate.
pub(super) const TLS_FOLDER: &str = "tls";
/// The folder with a folder for each `ConfigMap` that policies refer to.
pub(super) const FILES_FOLDER: &str = "files";

/// The bytes of a SHA-256 hash that are kept: too many for one namespace to reproduce the names of another's files.
const DIGEST_BYTES: usize = 16;
/// How much of an object's name goes into that of a file, which has at most 255 bytes.
const NAME_CHARS_MAX: usize = 100;

/// Contents by their relative paths.
pub(super) type Files = BTreeMap<String, Bytes>;

pub(super) fn is_document(path: &str) -> bool {
    !path.contains('/')
}

pub(super) fn path_of(kind: Kind, name: &str) -> String {
    format!("{}-{name:.NAME_CHARS_MAX$}-{}.yaml", kind.name, digest([name.as_bytes()]))
}

/// A document with its path.
pub(super) fn annotated(kind: Kind, name: &str, annotations: &Value, spec: &Value) -> Files {
    let document = json!({
        "apiVersion": kind.api_version(),
        "kind": kind.name,
        "metadata": {"name": name, "annotations": annotations},
        "spec": spec,
    });
    Files::from([(path_of(kind, name), format!("{document}\n").into())])
}

pub(super) fn document(kind: Kind, name: &str, resolved: &Resolved, spec: &Value) -> Files {
    annotated(kind, name, &json!({ANNOTATION: json!(resolved).to_string()}), spec)
}

/// Puts `content` into a folder below `parent`, and returns that folder's name. The name follows from the content, so a change of a
/// file is a change of each document that refers to it, and pods apply both at once.
pub(super) fn add_folder(files: &mut Files, parent: &str, name: &str, content: Files) -> String {
    let folder = format!("{name:.NAME_CHARS_MAX$}-{}", digest_of(content.iter()));
    files.extend(
        content.into_iter().map(|(file, bytes)| (format!("{parent}/{folder}/{file}"), bytes)),
    );
    folder
}

pub(super) fn digest_of<'a>(files: impl Iterator<Item = (&'a String, &'a Bytes)>) -> String {
    digest(files.flat_map(|(path, content)| [path.as_bytes(), &content[..]]))
}

pub(super) fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut hash = Context::new(&SHA256);
    for part in parts {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finish().as_ref()[..DIGEST_BYTES].iter().map(|byte| format!("{byte:02x}")).collect()
}
