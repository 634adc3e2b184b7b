//! Generates Rust from the `.proto` files, with a compiler written in Rust: nothing needs `protoc`.
//!
//! The descriptor set is written beside the code, because gRPC reflection serves it.

use prost::Message;
use std::{env, error::Error, fs, path::Path};
use tonic_prost_build::FileDescriptorSet;

const FILES: &[&str] = &[
    "dapr/proto/common/v1/common.proto",
    "dapr/proto/runtime/v1/actors.proto",
    "dapr/proto/runtime/v1/appcallback.proto",
    "dapr/proto/runtime/v1/binding.proto",
    "dapr/proto/runtime/v1/configuration.proto",
    "dapr/proto/runtime/v1/crypto.proto",
    "dapr/proto/runtime/v1/dapr.proto",
    "dapr/proto/runtime/v1/invoke.proto",
    "dapr/proto/runtime/v1/jobs.proto",
    "dapr/proto/runtime/v1/lock.proto",
    "dapr/proto/runtime/v1/metadata.proto",
    "dapr/proto/runtime/v1/pubsub.proto",
    "dapr/proto/runtime/v1/secret.proto",
    "dapr/proto/runtime/v1/state.proto",
    "dapr/proto/runtime/v1/workflow.proto",
    "durabletask/workflows.proto",
    "google/rpc/error_details.proto",
    "google/rpc/status.proto",
];

/// The services of pluggable components. They are not part of our API, so reflection does not list them.
const COMPONENTS: &[&str] = &[
    "dapr/proto/components/v1/bindings.proto",
    "dapr/proto/components/v1/common.proto",
    "dapr/proto/components/v1/pubsub.proto",
    "dapr/proto/components/v1/secretstore.proto",
    "dapr/proto/components/v1/state.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    println!("cargo:rerun-if-changed=build.rs");
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = env::var("OUT_DIR")?;
    fs::write(Path::new(&out).join("descriptors.bin"), descriptors.encode_to_vec())?;
    let components = protox::compile(COMPONENTS, ["proto"])?;
    fs::write(Path::new(&out).join("components.bin"), components.encode_to_vec())?;
    generate(descriptors)?;
    Ok(generate(components)?)
}

fn generate(descriptors: FileDescriptorSet) -> std::io::Result<()> {
    tonic_prost_build::configure()
        // Payloads share the receive buffer instead of being copied.
        .bytes(".")
        // Maps are ordered, so that responses and tests are deterministic.
        .btree_map(".")
        // The transport is hyper, driven by the crate `server`.
        .build_transport(false)
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)
}
