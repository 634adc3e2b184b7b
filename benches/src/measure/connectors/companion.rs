//! What does the companion cost beside the same component, called directly in Go?
//!
//! The component is `state.mysql` on MariaDB. As for the connectors, the runtime's side runs in this process, without the app's API.

use super::{CLIENTS, KEYS, ROUND, ROUNDS, VALUE, component, reads, round, writes};
use crate::{
    report::{Figure, median, rate, ratio},
    store::runtime,
};
use anyhow::{Error, Result, bail, ensure};
use outrigger_connectors::{
    ConnectorContext,
    pluggable::{Sockets, companion::Launch},
    state,
};
use outrigger_kernel::TokioWorld;
use outrigger_resources::Body;
use outrigger_tests::{servers::System, tools, wait::SOON};
use std::{path::Path, process::Command, sync::Arc};

const KIND: &str = "state.mysql";

pub(crate) fn run() -> Result<Vec<Figure>> {
    let runtime = runtime()?;
    let _inside = runtime.enter();
    let world = TokioWorld::new();
    let server = System::mariadb()?;
    let file = server.component("measured", KIND, &[]);
    let (mut found, _) = outrigger_resources::parse(Path::new("measured.yaml"), file.as_bytes());
    let Body::Component(declared) = found.remove(0).body else { bail!("no component: {file}") };
    let sockets = Sockets::new(None, Arc::<TokioWorld>::clone(&world));
    let launch = Launch::new(Some(tools::companion()?), [], Path::new("."));
    let values = server.entries.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
    let link = sockets.companion_link(&launch, &declared, values.collect());
    runtime.block_on(link.open()).map_err(Error::msg)?;
    let store = component(&world, KIND, &[], |settings, context| {
        state::open(KIND, settings, &ConnectorContext { plugged: Some(link), ..context.clone() })
    })?;

    let mut figures = Vec::new();
    for (what, verb, work) in
        [("writes", "set", writes(&world, &store)), ("reads", "get", reads(&store))]
    {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..ROUNDS {
            ours.push(runtime.block_on(round(CLIENTS, &work))?.rate());
            theirs.push(direct(&server, verb)?);
        }
        let ratio = ratio(&ours, &theirs);
        figures.push(
            Figure::new(
                &format!("{KIND} through the companion, {what}, {CLIENTS} clients"),
                rate(median(ours)),
            )
            .beside(format!(
                "the component, called in Go: {}; ratio {ratio:.2}",
                rate(median(theirs))
            ))
            .goal("0.5 or more", ratio >= 0.5),
        );
    }
    runtime.block_on(sockets.close(SOON));
    Ok(figures)
}

/// The rate of one round of `components/direct`.
fn direct(server: &System, verb: &str) -> Result<f64> {
    let mut command = Command::new(tools::companion()?.with_file_name("direct"));
    command.args(server.entries.iter().map(|(_, address)| format!("-connection={address}")));
    command.args([
        format!("-clients={CLIENTS}"),
        format!("-keys={KEYS}"),
        format!("-time={ROUND:?}"),
    ]);
    // The companion sets the same for its garbage collector.
    command.env("GOGC", "400");
    let output = command.args(["-value", std::str::from_utf8(VALUE)?, verb]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().parse()?)
}
