//! The types of `outrigger-components` on real servers and emulators: `cargo xtask test --long components`.

mod bindings;
mod brokers;
mod conformance;
mod kills;
mod limits;
mod mqtt;
mod mqtt_patterns;
mod stores;

use anyhow::{Result, ensure};
use outrigger_tests::{Node, Start, http::Response, tools};
use serde_json::Value;

/// A sidecar with these component files.
fn sidecar(files: &[String]) -> Result<Start> {
    Ok(Start::sidecar("shop")
        .environment("OUTRIGGER_COMPONENTS_PROGRAM", tools::companion()?)
        .environment("AWS_EC2_METADATA_DISABLED", "true")
        .resource("components.yaml", &files.join("\n---\n")))
}

/// Posts a request that must succeed.
fn post(node: &Node, path: &str, body: &Value) -> Result<Response> {
    let response = node.post(path, body)?;
    ensure!(
        response.status < 300,
        "{path}: {} {}\n{}",
        response.status,
        response.text(),
        node.log()
    );
    Ok(response)
}
