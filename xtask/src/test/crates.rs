//! Compiles and runs the tests that need no server: those of the crates, and their doc tests.

use super::{
    lanes::{at_low_priority, counted, join},
    selection::Selection,
    slow,
};
use crate::{
    checked::{self, TestProgram},
    shell,
    tally::{self, Tally},
    workspace::Workspace,
};
use anyhow::Result;
use std::{
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

/// How many test programs run at a time. Each has a thread for every core, but often waits, or ends with one long test.
const SIDE_BY_SIDE: usize = 3;

/// Until `others_ended` is set, only one program runs at a time. More would starve the tests with real processes.
pub(super) fn run(
    selection: &Selection,
    workspace: &Workspace,
    others_ended: &OnceLock<()>,
) -> Result<Tally> {
    if selection.packages.is_empty() {
        return Ok(Tally::default());
    }

    let root = shell::root()?;
    let packages =
        workspace.packages.iter().filter(|package| selection.packages.contains(&package.name));
    let folders: Vec<_> = packages.map(|package| root.join(&package.folder)).collect();
    Ok(counted("the crates", || {
        let compile = || shell::step("compiling the tests of the crates", checked::test_programs);
        let mut programs = at_low_priority(compile)?;
        programs.retain(|program| !program.is_end_to_end() && !program.needs_pods());
        programs.retain(|program| folders.contains(&program.package));
        run_programs(&programs, others_ended)
    }))
}

fn run_programs(programs: &[TestProgram], others_ended: &OnceLock<()>) -> Result<Tally> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut tally = Tally::default();
        while let Some(program) = programs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let mut command = program.command();
            command.arg("--exact").args(slow::of(program).flat_map(|test| ["--skip", test]));
            tally.add(tally::run_as(&program.name, &mut command)?);
        }
        Ok(tally)
    };

    thread::scope(|scope| {
        let work_later = move || {
            others_ended.wait();
            work()
        };
        let mut workers = vec![scope.spawn(work)];
        workers.extend((1..SIDE_BY_SIDE).map(|_| scope.spawn(work_later)));
        let mut tally = at_low_priority(|| tally::run_as("doc tests", &mut checked::doc_tests()))?;
        for worker in workers {
            tally.add(join(worker)?);
        }
        Ok(tally)
    })
}
