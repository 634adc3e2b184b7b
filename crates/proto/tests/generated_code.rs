//! Checks that `src/generated` is what the `.proto` files give. With `WRITE_GENERATED=1` it writes the folder instead.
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

const GENERATED: &str = "src/generated";

#[test]
fn the_generated_code_is_current() -> Result<(), Box<dyn Error>> {
    if env::var_os("WRITE_GENERATED").is_some() {
        return generate_all(Path::new(GENERATED));
    }
    let fresh = tempfile::tempdir()?;
    generate_all(fresh.path())?;
    for file in fs::read_dir(fresh.path())? {
        let file = file?;
        let committed = Path::new(GENERATED).join(file.file_name());
        assert!(
            fs::read(&committed).ok() == Some(fs::read(file.path())?),
            "{} is out of date; run this test with WRITE_GENERATED=1",
            committed.display()
        );
    }
    Ok(())
}

fn generate_all(out: &Path) -> Result<(), Box<dyn Error>> {
    for (files, name) in [(FILES, "descriptors.bin"), (COMPONENTS, "components.bin")] {
        let descriptors = protox::compile(files, ["proto"])?;
        fs::write(out.join(name), descriptors.encode_to_vec())?;
        generate(descriptors, out)?;
    }
    Ok(())
}

fn generate(descriptors: FileDescriptorSet, out: &Path) -> std::io::Result<()> {
    tonic_prost_build::configure()
        // Payloads share the receive buffer instead of being copied.
        .bytes(".")
        // Maps are ordered, so that responses and tests are deterministic.
        .btree_map(".")
        // The transport is hyper, driven by the crate `server`.
        .build_transport(false)
        .emit_rerun_if_changed(false)
        .out_dir(out)
        .compile_fds(descriptors)
}
