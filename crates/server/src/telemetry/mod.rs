//! Telemetry: metrics, traces, and the access log.

pub(crate) mod access_log;
pub mod metrics;
pub mod observation;
pub(crate) mod open_spans;
pub mod trace;
