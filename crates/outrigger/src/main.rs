//! The binary: an allocator and a command line.

use std::process::ExitCode;

// mimalloc suits the workload: many small allocations of various sizes, often freed by another thread.
// Built without transparent huge pages: with them an idle runtime holds 19 MB instead of 3.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    outrigger::cli::main(std::env::args_os().collect())
}
