//! The binary: an allocator and a command line.

use std::{ffi::c_long, process::ExitCode};

// mimalloc suits the workload: many small allocations of various sizes, often freed by another thread.
// Built without transparent huge pages: with them an idle runtime holds 19 MB instead of 3.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// mimalloc returns unused memory to the system at four times this interval. With its default of a second, the peak during a burst of
/// writes is a sixth higher.
const PURGE_DELAY_MS: c_long = 10;

// Here and not in the library, so that a new commit has only this file compiled again.
const COMMIT: Option<&str> = outrigger_commit::commit!();

fn main() -> ExitCode {
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, PURGE_DELAY_MS);
    }
    outrigger::cli::main_with_commit(std::env::args_os().collect(), COMMIT)
}
