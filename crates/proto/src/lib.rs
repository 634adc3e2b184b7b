//! # Proto: generated gRPC messages and services
//!
//! Messages, clients and servers generated from the `.proto` files beside this one. The field numbers are those that
//! the Dapr SDKs speak; comments and wording are ours.
//!
//! The generated code is committed, so that a build needs no compiler for `.proto` files. After a change to one, run
//! `WRITE_GENERATED=1 cargo test -p outrigger-proto`.
//!
//! The invariant: a number, once used, keeps its meaning. Adding a message or a method here changes no byte that
//! existed before.
//!
//! This crate has no logic: the server and the blocks decide what the messages mean.
#![forbid(unsafe_code)]

/// Messages that requests and callbacks share.
pub mod common {
    /// Package `dapr.proto.common.v1`.
    pub mod v1 {
        include!("generated/dapr.proto.common.v1.rs");
    }
}

/// The API towards applications, and the callbacks into them.
pub mod runtime {
    /// Package `dapr.proto.runtime.v1`.
    #[expect(
        clippy::allow_attributes,
        clippy::allow_attributes_without_reason,
        clippy::large_enum_variant,
        clippy::too_many_lines,
        reason = "generated code"
    )]
    pub mod v1 {
        include!("generated/dapr.proto.runtime.v1.rs");
    }
}

/// The services that pluggable components implement.
pub mod components {
    /// Package `dapr.proto.components.v1`.
    #[expect(
        clippy::allow_attributes,
        clippy::allow_attributes_without_reason,
        clippy::too_many_lines,
        reason = "generated code"
    )]
    pub mod v1 {
        include!("generated/dapr.proto.components.v1.rs");
    }
}

/// Workflows: the durabletask protocol, whose package has no name.
#[expect(
    missing_docs,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated code, whose field names are self-explanatory"
)]
pub mod workflows {
    include!("generated/_.rs");
}

/// Package `google.rpc`: rich statuses and their error details.
pub mod rpc {
    include!("generated/google.rpc.rs");
}

/// The files of our own API as an encoded `FileDescriptorSet`, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// The files of [`components`] in the same form, for programs that are such components.
pub const COMPONENT_DESCRIPTORS: &[u8] = include_bytes!("generated/components.bin");
