//! # Benches: one question each, side by side with a rival, in one run
//!
//! `cargo xtask bench [NAME..]` builds this and the binary in release mode and runs it. A figure is never compared across
//! runs or machines: every round measures us and the rival one after the other, rounds alternate, and what is reported
//! is the median of the rounds and, where there is a rival, the ratio within the run.
//!
//! ```text
//!   outrigger-benches --- load (blocking connections, closed or open loop) ---> outrigger | rival
//!                    \--- serve constant  (a child process: the app, or the bare server)
//! ```
//!
//! Servers run as processes of their own, pinned to nothing; the generator shares the machine with them, which costs
//! both sides the same. What limits a figure is said beside it.
#![forbid(unsafe_code)]
#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark reads the real clock and runs real threads"
)]
#![expect(clippy::print_stdout, reason = "a benchmark reports on its standard output")]

mod bare;
mod check;
mod counts;
mod etcd;
mod etcd_locks;
mod field;
mod floor;
mod inside;
mod load;
mod machine;
mod measure;
mod pipe;
mod process;
mod report;
mod saga_app;
mod servers;
mod store;
mod stores_app;
mod swarm;
mod topics;
mod wire;
mod workflow_app;

use anyhow::{Context, Result, bail};
use report::Figure;

// The same allocator as the binary, with its default settings.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Measure = fn() -> Result<Vec<Figure>>;

const MEASURES: [(&str, Measure); 63] = [
    ("size", measure::size::run),
    ("start", measure::start::run),
    ("namespaces", measure::namespaces::run),
    ("testkit", measure::testkit::run),
    ("check", measure::check::run),
    ("idle", measure::idle::run),
    ("watchdog", measure::watchdog::run),
    ("reads", measure::reads::run),
    ("recording", measure::recording::run),
    ("writes", measure::writes::run),
    ("idempotency", measure::idempotency::run),
    ("data", measure::data::run),
    ("listing", measure::data::listing),
    ("indexes", measure::indexes::run),
    ("shards", measure::spread::shards),
    ("sites", measure::spread::sites),
    ("cassandra", measure::connectors::cassandra::run),
    ("rabbitmq", measure::connectors::rabbitmq::run),
    ("companion", measure::connectors::companion::run),
    ("invoke", measure::invoke::run),
    ("gateway", measure::gateway::run),
    ("tcp", measure::tcp::run),
    ("slow-readers", measure::slow_readers::run),
    ("actors", measure::actors::run),
    ("hosts", measure::invoke::between_runtimes),
    ("bodies", measure::bodies::run),
    ("delivery", measure::delivery::run),
    ("drain", measure::drain::run),
    ("commits", measure::commits::run),
    ("http", measure::http::run),
    ("locks", measure::locks::run),
    ("tail", measure::tail::run),
    ("queue", measure::queue::run),
    ("clear", measure::clear::run),
    ("large", measure::large::run),
    ("share", measure::share::run),
    ("cluster", measure::cluster::run),
    ("metastable", measure::metastable::run),
    ("overload", measure::overload::run),
    ("chain", measure::chain::run),
    ("replicas", measure::replicas::run),
    ("neighbour", measure::neighbour::run),
    ("herd", measure::herd::run),
    ("events", measure::events::run),
    ("topic-limits", measure::topic_limits::run),
    ("failing-key", measure::failing_key::run),
    ("redrive", measure::redrive::run),
    ("many", measure::many::run),
    ("connectors", measure::connectors::run),
    ("workflows", measure::workflows::run),
    ("functions", measure::functions::run),
    ("instances", measure::instances::run),
    ("workflow-stores", measure::workflow_stores::capped),
    ("workflow-store-down", measure::workflow_stores::one_down),
    ("workflow-store-cost", measure::workflow_stores::cost),
    ("search", measure::search::run),
    ("repair", measure::repair::run),
    ("backlog", measure::backlog::run),
    ("large-backlog", measure::backlog::large),
    ("tenants", measure::tenants::run),
    ("backups", measure::backups::cost),
    ("large-backup", measure::backups::memory),
    ("soak", measure::soak::run),
];

/// These take so long that they run only when they are named.
const LONG: [&str; 3] = ["large-backup", "search", "soak"];

/// The benchmarks that the name `resilience` selects.
const RESILIENCE: [&str; 6] = ["metastable", "overload", "chain", "replicas", "neighbour", "herd"];

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.first().map(String::as_str) {
        Some("serve") => servers::serve(&arguments[1..]),
        Some("inside") => inside::run(&arguments[1..]),
        Some("ask") => measure::http::alone(&arguments[1..]),
        Some("call") => measure::invoke::alone(&arguments[1..]),
        Some("emit") => measure::events::alone(&arguments[1..]),
        Some("builds") => measure::builds::alone(&arguments[1..]),
        Some("flows") => measure::builds::workflows(&arguments[1..]),
        Some("load") => measure::commits::alone(&arguments[1..]),
        Some("pool") => measure::connectors::alone(&arguments[1..]),
        Some("flow" | "saga") => measure::workflows::alone(&arguments),
        Some("counts") => counts::run(&arguments[1..]),
        Some("--check") => check::run(),
        Some("--list") => {
            for (name, _) in MEASURES {
                println!("{name}");
            }
            Ok(())
        }
        _ => all(&arguments),
    }
}

fn all(names: &[String]) -> Result<()> {
    let each = |name: &String| match name.as_str() {
        "resilience" => RESILIENCE.map(ToOwned::to_owned).to_vec(),
        _ => vec![name.clone()],
    };
    let names: Vec<String> = names.iter().flat_map(each).collect();
    for name in &names {
        if !MEASURES.iter().any(|(known, _)| known == name) {
            bail!("there is no benchmark '{name}'; `--list` shows them");
        }
    }
    process::sweep()?;
    println!(
        "{}, load average {} before the first\n",
        machine::describe(),
        machine::load_average()
    );
    if process::part(1_000_000) != 1_000_000 {
        println!(
            "only a part of `queue`, `large`, `instances`, `soak`, the backups and the backlogs: to try them out, not to measure\n"
        );
    }
    report::heading();
    let mut failed = Vec::new();
    for (name, measure) in MEASURES {
        let is_default = names.is_empty() && !LONG.contains(&name);
        if !is_default && !names.iter().any(|wanted| wanted == name) {
            continue;
        }
        let begun = std::time::Instant::now();
        match measure().with_context(|| format!("benchmark {name}")) {
            Ok(figures) => figures.iter().for_each(|figure| report::line(name, figure)),
            Err(error) => {
                println!("| {name} | failed: {error:#} | | | | |");
                failed.push(name);
            }
        }
        eprintln!(
            "{name}: {:.0} s, load average {}",
            begun.elapsed().as_secs_f64(),
            machine::load_average()
        );
    }
    if !failed.is_empty() {
        bail!("no figure for {}", failed.join(", "));
    }
    Ok(())
}
