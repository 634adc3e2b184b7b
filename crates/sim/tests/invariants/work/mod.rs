//! The model test of background work, in which time is an input: handlers and waits take from nothing to days, while
//! processes and apps come and go, and clients interfere at any moment.
//!
//! ```text
//!   plan (from the seed) --> processes, faults --> the block under test --> its adapter --> ledger: the checks
//! ```
//!
//! | file | what |
//! |---|---|
//! | `plan.rs` | what a seed decides: horizon, lease, faults, and all times |
//! | `ledger.rs` | the executions, what is expected to happen, and the checks |
//! | `model.rs` | the context of an adapter; requests to processes |
//! | `run.rs` | one run: processes that start and stop, faults, the end |
//! | `store.rs` | the key space as one process sees it: with latency and faults |
//! | `workflows/`, `jobs/`, `events.rs`, `sagas/`, `transactions.rs`, `streams.rs`, `cache.rs`, `actors.rs` | the adapters, each with its planted bugs |
//!
//! **A new adapter** implements [`Block`]. Its app reports each execution with [`Ledger::start`](ledger::Ledger::start).
//! Its clients tell the ledger what must happen next, and what has ended.

mod actors;
mod cache;
mod events;
mod jobs;
mod ledger;
mod model;
mod plan;
mod run;
mod sagas;
mod store;
mod streams;
mod transactions;
mod workflows;

use crate::{cluster::Findings, seeds::Series};
use model::{Host, Model};
use outrigger_work::planted::{Bug, PLANTED};
use run::run;
use std::sync::Arc;

/// The adapter of a block that calls an app.
trait Block: Send + Sync + Sized + 'static {
    /// The path of its module.
    const NAME: &'static str;
    /// The default number of seeds.
    const SEEDS: u64;
    /// The situations that must have been [`seen`](ledger::Ledger::seen) after these.
    const SOMETIMES: &'static [&'static str];
    /// Whether work is claimed before it starts, so that it outlasts an outage of the store.
    const CLAIMS_WORK: bool = true;
    /// Whether half of all faults are to be outages of the store, beyond their usual share.
    const FAVOURS_OUTAGES: bool = false;

    /// Draws the workload of a run, and [spawns](Model::spawn) its clients.
    fn begin(model: &Arc<Model>) -> Arc<Self>;

    /// Runs the block and its app in a process. When the process is to stop, it shuts down gracefully and returns.
    fn serve(self: Arc<Self>, host: Host) -> impl Future<Output = ()> + Send;

    /// Checks what is stored, once nothing runs and nothing more is expected.
    fn conclude(self: Arc<Self>) -> impl Future<Output = ()> + Send;
}

/// Checks `B` with the requested seeds, or the default ones.
fn hold<B: Block>() {
    Series { name: B::NAME, seeds: B::SEEDS, sometimes: B::SOMETIMES, run: run::<B> }.hold();
}

/// Expects that one of the first seeds finds `bug` for the reason `why`. Others may find it for other reasons.
fn finds<B: Block>(bug: Bug, why: &str) {
    if std::env::var_os("OUTRIGGER_SEEDS").is_some() {
        return;
    }
    PLANTED.set(Some(bug));
    let verdicts = (0..crate::seeds::SEEDS_TO_FIND)
        .map(|seed| run::<B>(seed, &Findings::default(), false).verdict);
    let mut all = Vec::new();
    let mut violations = verdicts.filter_map(Result::err).inspect(|one| all.push(one.clone()));
    let is_found = violations.any(|violation| violation.contains(why));
    PLANTED.set(None);
    assert!(is_found, "no seed finds {bug:?} as {why:?}; found are {all:#?}");
}
