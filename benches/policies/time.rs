//! The cost of each policy for a successful call, in nanoseconds, compared with the crates commonly used for it.
//!
//! Batches of about 30 us, far below a slice of the scheduler, so that one that was interrupted is an outlier; every case gets a
//! quarter of a second in each of three rounds that alternate through all cases; reported is the median of the rounds' medians.
//! An argument names the only policies to measure, by a part of their name.
//! A service is made once; what is timed is `poll_ready`, `call` and the first poll, of a service that answers at once. The world
//! and the allocator are the binary's.
#![expect(clippy::print_stdout, reason = "a benchmark reports on its standard output")]
#![expect(clippy::disallowed_methods, reason = "this measures what the clock says")]

mod cases;

use cases::{Case, Runner};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

// The same allocator as the binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BATCH: Duration = Duration::from_micros(30);
const TURN: Duration = Duration::from_millis(250);
const ROUNDS: usize = 3;

#[derive(Default)]
struct Timer {
    /// Only groups whose name contains this are measured; empty for all.
    only: String,
    medians: BTreeMap<usize, (Case, Vec<f64>)>,
    next: usize,
}

impl Runner for Timer {
    fn case(&mut self, case: Case, mut work: Box<dyn FnMut(u64) + '_>) {
        let index = self.next;
        self.next += 1;
        if !case.group.contains(&self.only) {
            return;
        }
        let mut counter = 0_u64;
        let mut per_batch = 16_u64;
        let mut batch = |per_batch: u64| {
            let begun = Instant::now();
            for _ in 0..per_batch {
                counter += 1;
                work(counter);
            }
            begun.elapsed()
        };
        while batch(per_batch) < BATCH && per_batch < 1 << 20 {
            per_batch *= 2;
        }
        let begun = Instant::now();
        let mut batches = Vec::with_capacity(20_000);
        while begun.elapsed() < TURN && batches.len() < 20_000 {
            batches.push(batch(per_batch).as_nanos() as f64 / per_batch as f64);
        }
        batches.drain(..batches.len() / 10);
        self.medians.entry(index).or_insert((case, Vec::new())).1.push(median(batches));
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// The output of `policy_allocations`: the allocations of each case, in order.
fn allocations() -> Vec<String> {
    let path = std::env::var("OUTRIGGER_ALLOCATIONS").unwrap_or_default();
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().map(ToOwned::to_owned).collect()
}

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime for timers");
    let _inside = runtime.enter();
    let world = outrigger_kernel::TokioWorld::new();
    let only = std::env::args().nth(1).unwrap_or_default();
    let mut timer = Timer { only, ..Timer::default() };
    for _ in 0..ROUNDS {
        timer.next = 0;
        cases::all(&mut timer, &(world.clone() as _));
    }
    let counted = allocations();
    println!(
        "| name | question | Outrigger | beside it | goal | reached |\n|---|---|---|---|---|---|"
    );
    let all: Vec<(usize, Case, f64)> = timer
        .medians
        .into_iter()
        .map(|(index, (case, rounds))| (index, case, median(rounds)))
        .collect();
    let cost = |index: &usize, nanoseconds: &f64| {
        let allocations = counted.get(*index).map_or("unknown", String::as_str);
        format!("{nanoseconds:.0} ns, allocations: {allocations}")
    };
    for (index, case, nanoseconds) in all.iter().filter(|(_, case, _)| case.ours) {
        let others = all.iter().filter(|(_, other, _)| other.group == case.group && !other.ours);
        let best = others.clone().map(|(.., other)| *other).fold(f64::NAN, f64::min);
        let mut beside: Vec<String> = others
            .map(|(index, other, time)| format!("{}: {}", other.who, cost(index, time)))
            .collect();
        if best.is_finite() {
            beside.push(format!("ratio {:.2}", nanoseconds / best));
        }
        let ours = cost(index, nanoseconds);
        let beside = beside.join("; ");
        println!("| policies | {}: {} | {ours} | {beside} | | |", case.group, case.who);
    }
}
