//! Retry storms and metastable failures in simulated time, with and without the policies that prevent them.
//!
//! The servers are queues (`server.rs`): workers, a queue before them, service times. Like third-party servers, they
//! ignore deadlines, cancellation and priorities, and keep working for callers that have left. So the tests show what
//! the client alone can do. Calls arrive at instants fixed in advance (open loop), not when the previous call has
//! ended. Each scenario has its ablation, which must fail.

mod chain;
mod hedging;
mod load;
mod metastable;
mod server;
