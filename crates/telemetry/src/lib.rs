//! # Telemetry: logs, and the export of traces
//!
//! This crate takes what the runtime has recorded out of the process. Spans and metrics are recorded by `outrigger-server`,
//! and log events by the macros of `tracing`, so code that only records needs nothing from here.
//!
//! | module | job |
//! |---|---|
//! | [`logging`] | which events are logged, under which scope, and in which format |
//! | [`traces`] | sampling, and sending finished spans to OTLP collectors, Zipkin or the log |
//!
//! The invariant: a request never waits for a collector.
#![forbid(unsafe_code)]

pub mod logging;
pub mod traces;
