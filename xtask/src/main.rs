//! # xtask: the project's development commands
//!
//! `cargo xtask VERB` runs this program. There are no shell scripts beside it, so that a task is read, reviewed and
//! type-checked like the rest. A verb either checks and never writes to the tree (`tidy`, `deny`, `ci`, `test`, `bench
//! --check`, `examples`) or writes files and lists them (`docs`, `book`, `console`, `dist`, `bench --save`).

mod bench;
mod book;
mod checked;
mod clients;
mod cluster;
mod components;
mod console;
mod deny;
mod dist;
mod docs;
mod examples;
mod go;
mod markdown;
mod shell;
mod sim;
mod tally;
mod test;
mod tidy;
mod tools;
mod torture;
mod tree;
mod workspace;

use anyhow::{Result, bail};
use std::{path::PathBuf, process::ExitCode};

const USAGE: &str = "\
usage: cargo xtask VERB

  tidy            rules that need no compiler: layers, circles of modules, names, file heads, sizes, links
  deny            licences, sources and duplicate versions of the dependencies
  advisories      known vulnerabilities of the dependencies; needs the network
  test            everything a change must pass; installs what the tests need
  test --changed [BASE]  only what the changes since BASE can affect; by default, those that are not committed
  test --fast     only the tests of the crates
  test --long     also the slow checks, which are listed below
  test --long PART..  only those parts
  ci              another name for `test`
  docs            write the generated reference pages
  docs --check    fail when a generated page is not what the code says
  book            build the manual as a site with search, in target/book/site, and check its links
  console         build the page of the web console; --check only checks it
  console --journeys  use the console in Chromium, and write docs/console.png
  clients         lint, type-check and test the client libraries
  components [FOLDER]  build outrigger-components, and put it beside the binary or into FOLDER; needs Go
  cluster         a Kubernetes cluster with real pods, for tests; lists its own verbs
  examples        run every example and compare what it says with what it promises
  bench [NAME..]  measure, side by side with other programs; --save puts the rows into benches/results.md
  bench counts [NAME..]  count the instructions and allocations of requests; --save puts them into benches/counts.json
  bench --check   compare the stable figures (memory, threads, flushes) with benches/ranges.json
  torture         crash the store: simulated disks (--seeds N), kill -9 (--rounds N), power cuts (--cuts N), three nodes (--cluster N)
  torture --seed S  play one seed of the simulation again
  sim             a simulated cluster under faults: --seeds N of each invariant, --from S, --only NAME
  sim --seed S    play one seed again, written out step by step
  dist            a tarball, a Debian package, wheels and npm packages, optimised with a profile of the benchmarks; --binary FILE packs that
  tools           install what the tests need, and say what cannot be installed";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match dispatch(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            shell::say(&format!("\nerror: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn dispatch(arguments: &[String]) -> Result<()> {
    let verb = arguments.first().map_or("", String::as_str);
    let rest = arguments.get(1..).unwrap_or_default();
    let flag = |name: &str| rest.iter().any(|argument| argument == name);
    if verb == "cluster" {
        // It also runs as a user who cannot enter the tree.
        return cluster::run(rest);
    }

    shell::enter_root()?;
    match verb {
        "tidy" => tidy::run(),
        "deny" => deny::run(),
        "advisories" => deny::advisories(),
        "test" | "ci" => test::run(rest),
        "book" => book::run(),
        "clients" => clients::run(),
        "components" => components::run(rest),
        "console" => console::run(rest),
        "dist" => dist::run(rest),
        "docs" => docs::run(&binary()?, flag("--check")),
        "examples" => examples::run(&binary()?, rest),
        "bench" => bench::run(rest),
        "torture" => torture::run(rest),
        "sim" => sim::run(rest),
        "tools" => tools::install(&tools::Tool::all()),
        "" | "help" | "--help" | "-h" => {
            shell::say(&format!("{USAGE}\n\nthe parts of test --long:\n\n{}", test::long::list()));
            Ok(())
        }
        other => bail!("there is no verb '{other}'\n\n{USAGE}"),
    }
}

/// The binary that `OUTRIGGER_BIN` names, or else an unoptimised one, which is built.
fn binary() -> Result<PathBuf> {
    if let Some(named) = std::env::var_os("OUTRIGGER_BIN") {
        return Ok(std::fs::canonicalize(named)?);
    }
    shell::run(&mut shell::cargo(&["build", "--locked", "--package", "outrigger"]))?;
    Ok(shell::target()?.join("debug/outrigger"))
}
