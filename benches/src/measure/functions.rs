//! What does a workflow of our own libraries cost beside one of Restate or Temporal in the same language, and does a step get slower
//! as its history grows? The programs are in `benches/functions`.

use super::workflow_peers::{ROUNDS, SECONDS, Side, node, tools};
use crate::{
    process::{Folder, Server, outrigger},
    report::{Figure, median, ratio},
};
use anyhow::{Context, Result};
use std::{
    path::PathBuf,
    process::{Command, Stdio},
};

const AT_ONCE: &str = "64";

pub(crate) fn run() -> Result<Vec<Figure>> {
    Ok(vec![in_typescript()?, in_python()?, long_history()?])
}

fn program(name: &str) -> PathBuf {
    outrigger_tests::tools::root().join("benches/functions").join(name)
}

fn python(name: &str) -> Command {
    let mut command = Command::new(tools().join("temporal-python/bin/python"));
    command.env("PYTHONPATH", outrigger_tests::tools::root().join("clients/python"));
    command.arg(program(name));
    command
}

/// Runs `measure` with the port of a new runtime.
fn on_outrigger<T>(measure: impl FnOnce(&Folder, String) -> Result<T>) -> Result<T> {
    let home = Folder::new()?;
    let runtime = outrigger(&home, &["--app-id", "flows"])?;
    measure(&home, runtime.port.to_string()).with_context(|| runtime.log())
}

/// On both sides, the worker and the load are processes of their own.
fn in_typescript() -> Result<Figure> {
    let [mut own, mut usual, mut one] = <[Side; 3]>::default();
    for _ in 0..ROUNDS {
        on_outrigger(|home, port| {
            let mut worker = node(program("steps.mjs"))?;
            worker.arg(&port);
            let _worker = Server::start(worker, 0, home.path())?;
            own.push(node(program("steps.mjs"))?.args([&port, AT_ONCE, SECONDS]))
        })?;
        usual.measure_restate("24", AT_ONCE)?;
        one.measure_restate("1", AT_ONCE)?;
    }

    let to_best = ratio(&own.rates, &usual.rates).min(ratio(&own.rates, &one.rates));
    let question =
        format!("TypeScript: workflows of three steps, each step flushed, {AT_ONCE} at a time");
    let beside = format!(
        "Restate: {}; with one partition: {}; ratio to the better {to_best:.2}",
        usual.summary(),
        one.summary()
    );
    Ok(Figure::new(&question, own.summary()).beside(beside).goal("2x or more", to_best >= 2.0))
}

/// On both sides, one process is the worker and the load.
fn in_python() -> Result<Figure> {
    let [mut own, mut temporal] = <[Side; 2]>::default();
    for _ in 0..ROUNDS {
        on_outrigger(|_, port| own.push(python("steps.py").args([&port, AT_ONCE, SECONDS])))?;
        temporal.measure_temporal(python("temporal_steps.py"), AT_ONCE)?;
    }

    let question =
        format!("Python: workflows of three steps, each step flushed, {AT_ONCE} at a time");
    let beside = format!(
        "Temporal's dev server, each step committed to a SQLite file: {}; ratio {:.2}",
        temporal.summary(),
        ratio(&own.rates, &temporal.rates)
    );
    Ok(Figure::new(&question, own.summary()).beside(beside))
}

fn long_history() -> Result<Figure> {
    let round = |_| {
        on_outrigger(|_, port| {
            let output = python("long_history.py").arg(port).stderr(Stdio::inherit()).output()?;
            Ok(String::from_utf8(output.stdout)?.trim().parse::<f64>()?)
        })
    };
    let growth = median((0..ROUNDS).map(round).collect::<Result<_>>()?);
    let question =
        "Python: the last hundred of 10,000 steps, as a multiple of the time of the first hundred";
    Ok(Figure::new(question, format!("{growth:.2}")).goal("1.2 or less", growth <= 1.2))
}
