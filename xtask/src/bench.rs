//! Benchmarks: builds the package `benches`, installs the peers it measures, runs it, and with `--save` puts the rows into the
//! table of `benches/results.md`.

use crate::{checked, clients, components, go::Build, shell, tools};
use anyhow::{Context, Result};
use std::{ffi::OsStr, fs, path::Path, process::Command};

const PAGE: &str = "benches/results.md";
const NGINX_STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";
const OPENING: &str = "<!-- results -->\n";
const CLOSING: &str = "<!-- /results -->";

/// The measurement that is a program of its own.
const POLICIES: &str = "policies";

/// The measurement of instructions and allocations, which has its own arguments.
const COUNTS: &str = "counts";

/// The measurement that needs Restate and Temporal.
const WORKFLOWS: &str = "workflows";
const FUNCTIONS: &str = "functions";
/// The measurements that start a NATS server.
const WITH_NATS: [&str; 2] = ["connectors", "events"];

/// Measures what is named, or everything.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    if let [name, rest @ ..] = arguments
        && name == COUNTS
    {
        return counts(rest);
    }
    if arguments.iter().any(|argument| argument == "--check") {
        return check();
    }

    let needed = [
        ("redis-server", "redis-server"),
        ("etcd", "etcd-server"),
        ("nginx", "nginx"),
        ("haproxy", "haproxy"),
    ];
    let mut missing = tools::absent(&needed);
    if !Path::new(NGINX_STREAM_MODULE).exists() {
        missing.push("libnginx-mod-stream");
    }
    tools::debian(&missing)?;
    shell::run(&mut build())?;

    let (flags, names): (Vec<String>, Vec<String>) =
        arguments.iter().cloned().partition(|argument| argument == "--save");
    let others: Vec<String> = names.iter().filter(|name| *name != POLICIES).cloned().collect();
    let mut said = Vec::new();
    if names.is_empty() || !others.is_empty() {
        let mut command = bench_command(&others)?;
        if others.is_empty() || others.iter().any(|name| name == "companion") {
            components::prepare_benchmark(&mut command)?;
        }
        if others.is_empty() || others.iter().any(|name| WITH_NATS.contains(&name.as_str())) {
            tools::nats(Build::Optimised)?;
        }
        if others.is_empty() || others.iter().any(|name| name == "gateway") {
            tools::traefik()?;
        }

        if others.is_empty() || others.iter().any(|name| name == "slow-readers") {
            tools::caddy()?;
        }
        if others.is_empty() || others.iter().any(|name| name == WORKFLOWS || name == FUNCTIONS) {
            clients::check(clients::Language::TypeScript)?;
            tools::temporal_for_python()?;
            tools::temporal()?;
            command.env("RESTATE_PACKAGES", tools::restate()?);
        }
        said.extend(shell::lines(&mut command)?);
    }

    if names.is_empty() || others.len() < names.len() {
        said.extend(policies()?);
    }
    if !flags.is_empty() {
        save(&said)?;
    }
    Ok(())
}

fn save(said: &[String]) -> Result<()> {
    let page = fs::read_to_string(PAGE)?;
    let (before, rest) = page.split_once(OPENING).context("the page has no results")?;
    let (table, after) = rest.split_once(CLOSING).context("the results have no end")?;
    let today = shell::output(&mut shell::command("date", &["-u", "+%F"]))?;
    let table = merged(table, said, today.trim());
    fs::write(PAGE, format!("{before}{OPENING}{table}{CLOSING}{after}"))?;
    shell::say(&format!("    wrote {PAGE}"));
    Ok(())
}

/// The table with the rows that were measured in place of earlier ones of the same benchmarks.
fn merged(table: &str, said: &[String], today: &str) -> String {
    let name = |line: &str| line.split('|').nth(1).unwrap_or_default().trim().to_owned();
    let is_row = |line: &&String| line.starts_with("| ") && !line.starts_with("| name |");
    let mut rows: Vec<(String, String)> =
        said.iter().filter(is_row).map(|line| (name(line), format!("{line} {today} |"))).collect();
    let measured: Vec<String> = rows.iter().map(|(name, _)| name.clone()).collect();
    let mut lines = Vec::new();
    for line in table.lines() {
        let old = name(line);
        if measured.contains(&old) {
            lines.extend(rows.extract_if(.., |(name, _)| *name == old).map(|(_, row)| row));
        } else {
            lines.push(line.to_owned());
        }
    }
    lines.extend(rows.into_iter().map(|(_, row)| row));
    lines.join("\n") + "\n"
}

/// What each policy costs beside the crates that people use: allocations first, counted by an allocator that would be in the
/// way of the time.
fn policies() -> Result<Vec<String>> {
    let build = ["build", "--release", "--locked", "--package", "policy-benches"];
    shell::run(&mut shell::cargo(&build))?;
    let release = shell::target()?.join("release");
    let counted = shell::target()?.join("bench").join("allocations");
    let program =
        |name: &str| shell::command(&release.join(name).to_string_lossy(), &[] as &[&str]);
    fs::create_dir_all(counted.parent().unwrap_or(&counted))?;
    fs::write(&counted, shell::output(&mut program("policy_allocations"))?)?;
    shell::lines(program(POLICIES).env("OUTRIGGER_ALLOCATIONS", &counted))
}

/// Compares the figures that do not depend on the machine's mood with `benches/ranges.json`.
pub(crate) fn check() -> Result<()> {
    shell::run(&mut build())?;
    shell::run(&mut bench_command(&["--check"])?)
}

/// Counts the instructions and allocations of each kind of request.
pub(crate) fn counts<S: AsRef<OsStr>>(arguments: &[S]) -> Result<()> {
    tools::debian(&tools::absent(&[("valgrind", "valgrind")]))?;
    // No connector is on the counted paths. Allocations are found by the names of functions.
    let mut binary = shell::cargo(&["build", "--release", "--locked", "--no-default-features"]);
    shell::run(binary.args(["--config", "profile.release.package.outrigger.strip='none'"]))?;

    // Under Callgrind the runtime is so slow that its clients need not be optimised.
    let mut clients = checked::cargo(&["build", "--bin", "outrigger-benches"]);
    shell::run(clients.args(checked::TESTED))?;
    let mut command = Command::new(checked::program("outrigger-benches")?);
    shell::run(command.arg(COUNTS).args(arguments).env("OUTRIGGER_BIN", shell::release_binary()?))
}

/// The command that builds the binary and the benchmarks as they are released.
pub(crate) fn build() -> Command {
    let arguments = [
        "build",
        "--release",
        "--locked",
        "--package",
        "outrigger",
        "--package",
        "outrigger-benches",
    ];
    shell::cargo(&arguments)
}

pub(crate) fn bench_command<S: AsRef<OsStr>>(arguments: &[S]) -> Result<Command> {
    let release = shell::target()?.join("release");
    let program = release.join("outrigger-benches");
    let mut command = shell::command(&program.to_string_lossy(), arguments);
    command.env("OUTRIGGER_BIN", release.join("outrigger"));
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::merged;

    #[test]
    fn measured_rows_replace_those_of_the_same_benchmark() {
        let table = "| name |\n|---|\n| a | 1 |\n| b | 2 |\n| b | 3 |\n";
        let said = ["x", "| name | question |", "|---|---|", "| b | 4 |", "| c | 5 |"];
        let said = said.map(ToOwned::to_owned);
        assert_eq!(
            merged(table, &said, "today"),
            "| name |\n|---|\n| a | 1 |\n| b | 4 | today |\n| c | 5 | today |\n"
        );
    }
}
