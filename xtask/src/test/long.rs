//! `cargo xtask test --long`: the checks that are too slow for every change. Each part builds and installs what it needs, so
//! it can run alone: `cargo xtask test --long recovery seeds`.

use super::{
    builds::{FIRST_BUILD, release_and_tests},
    end_to_end::with_binary,
    generators, kubernetes,
    lanes::counted,
    platforms, slow,
};
use crate::{
    bench, checked, clients, components,
    go::Build,
    shell, sim,
    tally::{self, Tally},
    tools,
};
use anyhow::{Context, Result};

struct Part {
    name: &'static str,
    about: &'static str,
    run: fn() -> Result<Tally>,
}

const PARTS: &[Part] = &[
    Part {
        name: "first-run",
        about: "the README's first command, and its refusal of connectors that it leaves out",
        run: first_run,
    },
    Part { name: "features", about: "each connector's feature compiles alone", run: features },
    Part {
        name: "portable",
        about: "the platform code for macOS, run on Linux, with the demo",
        run: platforms::portable,
    },
    Part { name: "macos", about: "a type check for Apple silicon", run: platforms::macos },
    Part { name: "arm", about: "the demo for ARM Linux, under qemu", run: platforms::arm },
    Part { name: "slow", about: "the slow tests of the crates", run: slow::run },
    Part { name: "links", about: "links in the documentation of the code", run: links },
    Part { name: "alerts", about: "the alert rules, in Prometheus's own tool", run: alert_rules },
    Part {
        name: "generators",
        about: "four tools make complete clients of the OpenAPI document",
        run: generators::run,
    },
    Part {
        name: "figures",
        about: "memory, threads and flushes stay in their ranges",
        run: figures,
    },
    Part {
        name: "counts",
        about: "no kind of request needs over 3 % more instructions or allocations",
        run: counts,
    },
    Part {
        name: "functions",
        about: "10,000 workflows of each client library, while workers and runtimes are killed",
        run: functions,
    },
    Part {
        name: "release",
        about: "all end-to-end tests, the slow ones too, on the release build",
        run: release,
    },
    Part {
        name: "failover",
        about: "connectors while servers with several nodes fail",
        run: failover,
    },
    Part {
        name: "components",
        about: "outrigger-components on real servers and emulators, and killed under load",
        run: companion,
    },
    Part {
        name: "kubernetes",
        about: "the chart, the controller and the store on real pods",
        run: kubernetes::run,
    },
    Part {
        name: "recovery",
        about: "the store crashed at every step, with planted bugs",
        run: recovery,
    },
    Part {
        name: "whole",
        about: "100 seeds of orders through the whole product, and planted bugs",
        run: whole,
    },
    Part {
        name: "mistakes",
        about: "`simulate` on twelve apps with a mistake, and on their corrections",
        run: mistakes,
    },
    Part {
        name: "packages",
        about: "the packages of the clients and new projects, outside the checkout; the Java samples",
        run: packages,
    },
    Part { name: "seeds", about: "1,000 seeds of each simulation", run: seeds },
];

/// A line for each part.
pub(crate) fn list() -> String {
    let lines: Vec<String> =
        PARTS.iter().map(|part| format!("  {:<10}  {}", part.name, part.about)).collect();
    lines.join("\n")
}

pub(super) fn all() -> Result<Tally> {
    run(PARTS.iter())
}

pub(super) fn named(names: &[String]) -> Result<Tally> {
    let find = |name: &String| {
        let part = PARTS.iter().find(|part| part.name == name);
        part.with_context(|| format!("there is no part '{name}'; the parts are:\n\n{}", list()))
    };
    let parts: Vec<&Part> = names.iter().map(find).collect::<Result<_>>()?;
    run(parts.into_iter())
}

/// Runs all `parts`, also after one has failed: the next chance to hear of the others is an hour away.
fn run<'a>(parts: impl Iterator<Item = &'a Part>) -> Result<Tally> {
    let mut tally = Tally::default();
    for part in parts {
        tally.add(counted(part.name, part.run));
    }
    Ok(tally)
}

fn first_run() -> Result<Tally> {
    // The demo fails unless its audit is clean.
    shell::run(
        shell::cargo(&["run", "--locked"]).args(FIRST_BUILD).args(["--", "demo", "--chaos"]),
    )?;
    let mut refusals = shell::cargo(&["test", "--locked", "--test", "binary"]);
    refusals.args(FIRST_BUILD).arg("left_out::");
    let mut tally = tally::run(&mut refusals)?;
    tally.add(Tally::of_passed());
    Ok(tally)
}

fn features() -> Result<Tally> {
    let check = |package: &str, features: &str| {
        let arguments =
            ["check", "--package", package, "--no-default-features", "--features", features];
        checked::without_warnings(&mut checked::linted("quick", &arguments))
    };

    // Of the connectors' features, only `postgres` changes the crates above them.
    check("outrigger", "")?;
    check("outrigger", "controller")?;
    check("outrigger", "postgres")?;
    for feature in ["redis", "cassandra", "kafka", "nats", "rabbitmq", "vault", "kubernetes"] {
        check("outrigger-connectors", feature)?;
    }
    Ok(Tally::of_passed())
}

fn links() -> Result<Tally> {
    let mut doc = checked::cargo(&["doc", "--lib", "--no-deps"]);
    // Private items are documented too, so links to them lead somewhere.
    doc.args(checked::TESTED).args(["--document-private-items", "--keep-going"]);
    shell::run(doc.env("RUSTDOCFLAGS", "-Dwarnings -Arustdoc::private_intra_doc_links"))?;
    Ok(Tally::of_passed())
}

fn alert_rules() -> Result<Tally> {
    let program = tools::promtool()?;
    let promtool = |arguments| shell::run(&mut shell::command(&program, arguments));
    promtool(&["check", "rules", "deploy/prometheus/rules.yaml"])?;
    promtool(&[
        "test",
        "rules",
        "tests/prometheus/burn.json",
        "tests/prometheus/restart.yaml",
        "tests/prometheus/backups.yaml",
        "tests/prometheus/workflow_stores.yaml",
    ])?;
    Ok(Tally::of_passed())
}

fn figures() -> Result<Tally> {
    bench::check()?;
    checked::without_warnings(&mut checked::cargo(&["check", "--package", "policy-benches"]))?;
    Ok(Tally::of_passed())
}

fn counts() -> Result<Tally> {
    bench::counts(&["--check"])?;
    Ok(Tally::of_passed())
}

fn functions() -> Result<Tally> {
    let (binary, _) = release_and_tests()?;
    clients::kill_workflows(&binary)
}

fn release() -> Result<Tally> {
    let (binary, _) = release_and_tests()?;
    let mut sum = Tally::default();
    for program in &checked::binary_and_tests()? {
        sum.add(tally::run(&mut with_binary(program, &binary)?)?);
    }
    Ok(sum)
}

fn whole() -> Result<Tally> {
    ignored_tests("whole::")
}

fn packages() -> Result<Tally> {
    crate::clients::try_packages(&crate::binary()?)
}

fn mistakes() -> Result<Tally> {
    ignored_tests("testkit::")
}

/// Runs the ignored tests of a module of `it` on the release build.
fn ignored_tests(module: &str) -> Result<Tally> {
    let (binary, programs) = release_and_tests()?;
    let program = programs.iter().find(|program| program.name == "it");
    let mut command = with_binary(program.context("no test program `it`")?, &binary)?;
    tally::run(command.args(["--ignored", "--test-threads=1", module]))
}

fn failover() -> Result<Tally> {
    let (binary, programs) = release_and_tests()?;
    let program = programs.iter().find(|program| program.name == "connectors");
    let mut command = with_binary(program.context("no test program `connectors`")?, &binary)?;
    command.args([
        "--ignored",
        "--test-threads=1",
        "operations::",
        "kafka::",
        "kafka_start::",
        "cassandra::",
        "state_stacks::",
        "delivery::",
        "outbox::",
        "subscriber_wait::",
        "interrupted_streams::",
        "lost_consumers::",
    ]);
    tally::run(&mut command)
}

fn companion() -> Result<Tally> {
    let companion = components::build()?.join(components::PROGRAM);
    shell::run(&mut components::go(Build::Optimised, &["vet", "./..."]))?;
    shell::run(&mut components::go(Build::Optimised, &["test", "-vet=off", "-count=1", "./..."]))?;
    let (binary, programs) = release_and_tests()?;
    tools::systems::install()?;

    let mut sum = Tally::default();
    for (name, filter) in [("connectors", "companion_systems::"), ("it", "other_systems")] {
        let program = programs.iter().find(|program| program.name == name);
        let mut command = with_binary(program.context("a test program is missing")?, &binary)?;
        Build::Optimised.apply(&mut command).env("OUTRIGGER_COMPONENTS_PROGRAM", &companion);
        sum.add(tally::run(command.args([
            "--ignored",
            "--test-threads=1",
            "--nocapture",
            filter,
        ]))?);
    }
    Ok(sum)
}

fn recovery() -> Result<Tally> {
    // Optimised as for a release, because the store recovers half a million times.
    let arguments = [
        "test",
        "--package",
        "outrigger-engine-local",
        "--features",
        "planted",
        "--test",
        "recovery",
    ];
    let programs = checked::compile(checked::linted("release", &arguments))?;
    tally::run(&mut programs.first().context("no test program `recovery`")?.command())
}

fn seeds() -> Result<Tally> {
    sim::run(&[])?;
    Ok(Tally::of_passed())
}
