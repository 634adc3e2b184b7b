//! Telemetry: metrics, traces, and the reports from which counts are made.

pub mod metrics;
pub mod observation;
pub mod trace;
