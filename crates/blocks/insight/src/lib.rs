//! # Insight: counts, recent traces, SLOs and the review of an architecture
//!
//! ```text
//!   Observation --> recorder --+-- counts in memory --every 2 s--> history in the store --> edges, series, SLOs --+
//!                              '-- recent spans in memory ---------- asked of every process --> traces, flow ------+-- review
//! ```
//!
//! | file | what |
//! |---|---|
//! | `counts.rs` | what is counted for an edge, and its percentiles |
//! | `objective.rs`, `naming.rs` | what an SLO watches; which edges keep their names |
//! | `recorder.rs` | takes observations, and writes their counts in the background |
//! | `absent_callees.rs` | finds the namespace of a callee that is not running |
//! | `history.rs` | the counts in the store: adding, reading, retention |
//! | `failing.rs` | the edges that keep failing, as problems |
//! | `quotes.rs` | erases the error messages and paths in the counts |
//! | `spans.rs` | the recent spans of a process |
//! | `traces.rs` | nests spans into traces |
//! | `flow.rs`, `review.rs` | pure functions of counts and traces |
//! | `slo/` | burn rates, and alerts to webhooks |
//! | `insight.rs` | joins the recorder and the SLOs of a process |
//! | [`messages`], [`api`] | what is asked and shown; the routes, which also gather the spans of all processes |
//!
//! **Guarantees.** All runtimes of a store show the same counts. Counts survive restarts, and nothing counts twice. Recording
//! never blocks or fails a request, and an idle runtime writes nothing unless there are SLOs to evaluate.
#![forbid(unsafe_code)]

mod absent_callees;
pub mod api;
mod block;
mod busy;
mod command;
mod counts;
mod failing;
mod flow;
mod history;
mod insight;
pub mod messages;
mod metrics;
mod naming;
mod objective;
mod ownership;
mod quotes;
mod recorder;
mod review;
mod slo;
mod spans;
mod tables;
#[cfg(test)]
mod tests;
mod traces;

pub use block::{HistorySize, InsightBlock};
