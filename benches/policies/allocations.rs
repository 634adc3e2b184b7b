//! How many allocations a call pays for each policy: one number a line, in the order of the cases, for `policies`.
#![expect(clippy::print_stdout, reason = "a benchmark reports on its standard output")]

mod cases;

use cases::{Case, Runner};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const CALLS: u64 = 10_000;

struct Counter;

impl Runner for Counter {
    fn case(&mut self, _: Case, mut work: Box<dyn FnMut(u64) + '_>) {
        // Warm up: the first calls allocate state that is kept.
        (0..CALLS).for_each(&mut work);
        let region = Region::new(ALLOCATOR);
        (CALLS..2 * CALLS).for_each(&mut work);
        let count = region.change().allocations as f64 / CALLS as f64;
        // Round away the rare allocations of a growing table.
        println!("{}", (count * 100.0).round() / 100.0);
    }
}

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime for timers");
    let _inside = runtime.enter();
    let world = outrigger_kernel::TokioWorld::new();
    cases::all(&mut Counter, &(world as _));
}
