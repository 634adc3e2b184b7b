//! # Kernel: the basic types that every other crate shares
//!
//! Time, randomness and task spawning come only from [`World`]; errors reach clients only as a [`Problem`]; a request's
//! time budget is a [`Deadline`]; its position in a distributed trace is a [`TraceContext`].
//!
//! [`disk`] has the traits through which stores access a disk. [`logical`] has the logical clocks, which order events
//! where no clock is shared.
//!
//! The invariant: nothing here does I/O, and only `TokioWorld`, behind the feature `tokio`, knows an async runtime. A
//! crate that depends only on `kernel` can run under a simulated clock, because it has no other clock to read.
//!
//! This crate is not a collection of helpers. A type belongs here only when crates of three layers need it.
#![forbid(unsafe_code)]

mod app_name;
mod deadline;
mod deprecated;
pub mod disk;
pub mod logical;
pub mod markers;
mod multiplexing;
mod problem;
mod retimed;
pub mod sandbox;
mod stamping;
mod storage_name;
mod time;
#[cfg(feature = "tokio")]
mod tokio_world;
mod trace;
mod world;

pub use app_name::{AppName, DEFAULT_NAMESPACE, namespace_or_default, non_default_namespace};
pub use deadline::{Deadline, Elapsed, within};
pub use multiplexing::{is_multiplexed, multiplexed};
pub use problem::{Kind, Problem};
pub use retimed::{Retimed, TimeSource};
pub use storage_name::StorageName;
pub use time::{Mono, Wall, whole_micros, whole_millis, whole_nanos};
#[cfg(feature = "tokio")]
pub use tokio_world::TokioWorld;
pub use trace::TraceContext;
pub use world::{BoxFuture, TaskHandle, World};
