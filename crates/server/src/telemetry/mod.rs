//! Telemetry: metrics, traces, and the access log.

pub(crate) mod access_log;
pub mod metrics;
pub mod observation;
pub mod trace;
