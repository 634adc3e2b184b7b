//! What the tests need beyond Rust, installed from package registries or asked for by name.
//!
//! Everything goes into `.tools/` (ignored by git), pinned by the lock files beside the test apps. System packages are
//! installed only when a program is missing and only by root. Another user is told the one command to run, and the tests
//! that need those programs are skipped. A tool that is there already costs a file comparison.

mod catalogue;
pub(crate) mod cluster;
pub(crate) mod generators;
mod maven;
pub(crate) mod systems;

pub(crate) use catalogue::{Tool, install};

use crate::{go::Build, shell};
use anyhow::{Context, Result, bail, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
};

const TOOLS: &str = ".tools";
const PYTHON_PINS: &str = "tests/apps/python/requirements.txt";
const RESTATE: &str = "benches/restate";

const NODE_MAJOR_MIN: u32 = 26;

/// NATS from its makers' module: what Debian has is too old for JetStream's clients.
const NATS: &str = "github.com/nats-io/nats-server/v2@v2.15.4";

const PIP_OPTIONS: &[&str] = &["--quiet", "--disable-pip-version-check"];

/// For x86-64.
const MICROMAMBA: &str =
    "https://conda.anaconda.org/conda-forge/linux-64/micromamba-2.0.5-0.tar.bz2";

/// The Python tools of the client libraries, and their wheels for the tutorial, which is typed without a network.
pub(crate) fn clients() -> Result<()> {
    const PINS: &str = "clients/python/requirements-dev.txt";
    ruff()?;
    python()?;
    node()?;
    python_environment("clients", PINS)?;
    let pins = fs::read_to_string(PINS)?;
    if installed("wheels", &pins) {
        return Ok(());
    }

    let wheels = format!("{TOOLS}/wheels");
    let arguments = [&["download"], PIP_OPTIONS, &["-r", PINS, "--dest", &wheels]].concat();
    shell::run(&mut shell::command(&format!("{TOOLS}/clients/bin/pip"), &arguments))?;
    record("wheels", &pins)
}

/// Installs the NATS server. Benchmarks compare with it, so they need it optimised.
pub(crate) fn nats(build: Build) -> Result<()> {
    go_install(if build == Build::Quick { "nats-quick" } else { "nats" }, NATS, build)
}

/// Installs cargo-deny, and answers where it is.
pub(crate) fn cargo_deny() -> Result<String> {
    conda("deny", &["cargo-deny=0.19.0"])?;
    Ok(format!("{TOOLS}/deny/bin/cargo-deny"))
}

/// Installs the linter for Python, and answers where it is.
pub(crate) fn ruff() -> Result<String> {
    python_environment("ruff", "xtask/ruff-requirements.txt")?;
    Ok(format!("{TOOLS}/ruff/bin/ruff"))
}

/// Installs mdBook, and returns the program.
pub(crate) fn mdbook() -> Result<String> {
    conda("mdbook", &["mdbook=0.5.2"])?;
    Ok(format!("{TOOLS}/mdbook/bin/mdbook"))
}

/// Installs the library that draws the manual's diagrams, by the lock file in `folder`, and returns its script.
pub(crate) fn mermaid(folder: &str) -> Result<PathBuf> {
    javascript("mermaid", folder)?;
    Ok(format!("{TOOLS}/mermaid/node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js").into())
}

/// Installs the `llvm-profdata` of rustc's LLVM version, and answers where it is.
pub(crate) fn llvm_profdata() -> Result<String> {
    // Another version refuses the profiles, and conda-forge can be months behind Rust.
    if shell::exists("rustup") {
        shell::run(&mut shell::command("rustup", &["component", "add", "llvm-tools"]))?;
        let libraries = shell::output(&mut shell::command("rustc", &["--print", "target-libdir"]))?;
        return Ok(format!("{}/../bin/llvm-profdata", libraries.trim()));
    }

    let compiler = shell::output(&mut shell::command("rustc", &["-vV"]))?;
    let version =
        compiler.lines().find_map(|line| line.strip_prefix("LLVM version: ")?.split('.').next());
    conda("llvm", &[&format!("llvm-tools={}", version.context("rustc names no LLVM version")?)])?;
    Ok(format!("{TOOLS}/llvm/bin/llvm-profdata"))
}

/// Installs a Rust toolchain that has the standard libraries of `targets`, and returns the folder of its programs.
pub(crate) fn cross_toolchain(version: &str, targets: &[&str]) -> Result<PathBuf> {
    let mut packages = vec![format!("rust={version}")];
    packages.extend(targets.iter().map(|target| format!("rust-std-{target}={version}")));
    conda("cross", &packages.iter().map(String::as_str).collect::<Vec<_>>())?;
    Ok(fs::canonicalize(format!("{TOOLS}/cross/bin"))?)
}

/// Answers where `promtool` is. Debian's package is only unpacked, since installing it would start a server.
pub(crate) fn promtool() -> Result<String> {
    let home = format!("{TOOLS}/prometheus");
    let program = format!("{TOOLS}/prometheus/usr/bin/promtool");
    if shell::exists("promtool") {
        return Ok("promtool".to_owned());
    }
    if !Path::new(&program).is_file() {
        fs::create_dir_all(&home)?;
        let unpack = "(apt-get download -qq promtool || apt-get download -qq prometheus) && dpkg-deb -x prom*.deb .";
        shell::run(shell::command("sh", &["-c", unpack]).current_dir(home))
            .context("the tests need promtool")?;
    }
    Ok(program)
}

/// Of pairs of a program and its Debian package, the packages whose program is not on the path.
pub(crate) fn absent<'a>(programs: &[(&str, &'a str)]) -> Vec<&'a str> {
    let absent = programs.iter().filter(|(program, _)| !shell::exists(program));
    absent.map(|(_, package)| *package).collect()
}

/// Installs Debian packages that only some tests need. A user other than root is told how, and goes on without them.
pub(crate) fn debian_if_root(missing: &[&str]) -> Result<()> {
    if shell::is_root() || missing.is_empty() {
        return debian(missing);
    }
    shell::say(&format!("    some tests will be skipped; for them, run: {}", sudo_line(missing)));
    Ok(())
}

/// Installs Debian packages, or says what to run where that is not possible.
pub(crate) fn debian(missing: &[&str]) -> Result<()> {
    if missing.is_empty() {
        return Ok(());
    }
    let wanted = missing.join(" ");
    if !shell::exists("apt-get") {
        bail!("the tests need {wanted}, and this machine has no apt-get to install them with");
    }
    if !shell::is_root() {
        bail!("the tests need {wanted}; run: {}", sudo_line(missing));
    }

    let apt = |arguments: &[&str]| {
        shell::run(shell::command("apt-get", arguments).env("DEBIAN_FRONTEND", "noninteractive"))
    };
    apt(&["update", "-qq"])?;
    let mut arguments = vec!["install", "-y", "-qq", "--no-install-recommends"];
    arguments.extend(missing);
    apt(&arguments).with_context(|| format!("the tests need the Debian packages {wanted}"))
}

fn sudo_line(packages: &[&str]) -> String {
    format!("sudo apt-get install --no-install-recommends {}", packages.join(" "))
}

fn has_venv() -> bool {
    shell::output(&mut shell::command("python3", &["-c", "import venv, ensurepip"])).is_ok()
}

fn python() -> Result<()> {
    python_environment("python", PYTHON_PINS)
}

/// A Python environment that holds exactly the packages in the file `requirements`.
fn python_environment(tool: &str, requirements: &str) -> Result<()> {
    let pins = fs::read_to_string(requirements)?;
    if installed(tool, &pins) {
        return Ok(());
    }
    let is_recent = ["-c", "import sys, ensurepip; sys.exit(sys.version_info < (3, 15))"];
    shell::output(&mut shell::command("python3", &is_recent))
        .context("the tests need Python 3.15 or later, with venv, as python3")?;
    fs::create_dir_all(TOOLS)?;

    let home = format!("{TOOLS}/{tool}");
    shell::run(&mut shell::command("python3", &["-m", "venv", "--clear", &home]))?;
    shell::run(&mut shell::command(
        &format!("{home}/bin/python"),
        &[&["-m", "pip", "install"], PIP_OPTIONS, &["-r", requirements]].concat(),
    ))
    .with_context(|| format!("{requirements} could not be installed from the package registry"))?;
    record(tool, &pins)
}

/// Fails unless npm and a Node that is new enough are on the path.
fn node() -> Result<()> {
    let version = shell::output(&mut shell::command("node", &["--version"])).unwrap_or_default();
    ensure!(
        shell::exists("npm") && major(&version) >= NODE_MAJOR_MIN,
        "the tests need Node {NODE_MAJOR_MIN} or later with npm; see https://nodejs.org/en/download"
    );
    Ok(())
}

/// Fails unless Java and Maven are on the path. Debian's are too old, so they are not installed from there.
pub(crate) fn java() -> Result<()> {
    ensure!(has_java(), "the tests need JDK 25 and Maven 3.10, or later ones");
    Ok(())
}

fn has_java() -> bool {
    shell::exists("java") && shell::exists("mvn")
}

fn major(version: &str) -> u32 {
    let digits = version.trim().trim_start_matches('v').split('.').next().unwrap_or_default();
    digits.parse().unwrap_or(0)
}

/// Restate with its SDK, and our programs for it; answers where they are.
pub(crate) fn restate() -> Result<PathBuf> {
    javascript("restate", RESTATE)?;
    for program in ["service.mjs", "load.mjs"] {
        fs::copy(format!("{RESTATE}/{program}"), format!("{TOOLS}/restate/{program}"))?;
    }
    Ok(fs::canonicalize(format!("{TOOLS}/restate"))?)
}

/// The packages that build and test the console's page in `folder`; answers where they are.
pub(crate) fn console(folder: &str) -> Result<PathBuf> {
    javascript("console", folder)?;
    Ok(fs::canonicalize(format!("{TOOLS}/console/node_modules"))?)
}

/// Temporal's SDK for Python, and what our library needs beside it.
pub(crate) fn temporal_for_python() -> Result<()> {
    python_environment("temporal-python", "benches/functions/requirements.txt")
}

/// Temporal's dev server, and our program for it.
pub(crate) fn temporal() -> Result<()> {
    conda("temporal", &["temporalio-cli=1.7.0"])?;
    go_program("temporal-load", "benches/temporal", "load", Build::Optimised)
}

/// Traefik, for the benchmark of the gateway.
pub(crate) fn traefik() -> Result<()> {
    conda("traefik", &["traefik=3.7.1"])
}

/// Caddy, for the benchmark of slow readers.
pub(crate) fn caddy() -> Result<()> {
    conda("caddy", &["caddy=2.11.2"])
}

/// The npm packages of the lock file in `folder`, under `name`.
fn javascript(name: &str, folder: &str) -> Result<()> {
    node()?;
    let pins = fs::read_to_string(format!("{folder}/package-lock.json"))?;
    if installed(name, &pins) {
        return Ok(());
    }
    let home = format!("{TOOLS}/{name}");
    fs::create_dir_all(&home)?;
    for file in ["package.json", "package-lock.json"] {
        fs::copy(format!("{folder}/{file}"), format!("{home}/{file}"))?;
    }

    let arguments = ["ci", "--no-audit", "--no-fund", "--ignore-scripts", "--loglevel=error"];
    shell::run(shell::command("npm", &arguments).current_dir(&home))
        .with_context(|| format!("{folder} could not be installed from the package registry"))?;
    record(name, &pins)
}

/// A Go program, built from the source of `package`.
fn go_install(tool: &str, package: &str, build: Build) -> Result<()> {
    if installed(tool, package) {
        return Ok(());
    }
    if !shell::exists("go") {
        bail!("the tests need Go 1.27 or later to build {tool}; see https://go.dev/doc/install");
    }
    let home = format!("{TOOLS}/{tool}");
    fs::create_dir_all(&home)?;
    let mut go = shell::command("go", &["install", package]);
    shell::run(build.apply(&mut go).env("GOBIN", fs::canonicalize(&home)?))
        .with_context(|| format!("{tool} could not be built from the Go module proxy"))?;
    record(tool, package)
}

/// The installer for packages of conda-forge, which is one of them itself.
fn micromamba() -> Result<String> {
    if shell::exists("micromamba") {
        return Ok("micromamba".to_owned());
    }

    let home = format!("{TOOLS}/micromamba");
    let packed = format!("{TOOLS}/micromamba.tar.bz2");
    let program = format!("{home}/bin/micromamba");
    if !Path::new(&program).is_file() {
        debian(&absent(&[("curl", "curl"), ("python3", "python3")]))?;
        shell::run(&mut shell::command("curl", &["-fsSL", "-o", &packed, MICROMAMBA]))
            .context("micromamba could not be fetched from conda-forge")?;
        shell::run(&mut shell::command("python3", &["-m", "tarfile", "-e", &packed, &home]))?;
    }
    Ok(program)
}

/// Programs from conda-forge, in an environment of their own.
fn conda(tool: &str, packages: &[&str]) -> Result<()> {
    let pins = packages.join(" ");
    if installed(tool, &pins) {
        return Ok(());
    }
    fs::create_dir_all(TOOLS)?;

    let micromamba = micromamba()?;
    let home = format!("{TOOLS}/{tool}");
    let root = format!("{TOOLS}/conda");
    let place = ["create", "--yes", "--quiet", "--root-prefix", &root, "--prefix", &home];
    let channel = ["--override-channels", "--channel", "conda-forge"];
    shell::run(&mut shell::command(&micromamba, &[&place[..], &channel, packages].concat()))
        .with_context(|| format!("{pins} could not be installed from conda-forge"))?;
    record(tool, &pins)
}

/// Builds a program of ours around Dapr's own Go modules, from the folder `module`.
fn go_program(tool: &str, module: &str, program: &str, build: Build) -> Result<()> {
    let source = fs::read_to_string(format!("{module}/go.sum"))?
        + &fs::read_to_string(format!("{module}/{program}/main.go"))?;
    if installed(tool, &source) {
        return Ok(());
    }
    if !shell::exists("go") {
        bail!("the tests need Go 1.27 or later; see https://go.dev/doc/install");
    }

    let folder = format!("{TOOLS}/{tool}");
    fs::create_dir_all(&folder)?;
    let folder = fs::canonicalize(&folder)?;
    let mut go = shell::command("go", &["build", "-ldflags=-w", "-o"]);
    build.apply(&mut go);
    shell::run(go.arg(folder.join(program)).arg(format!("./{program}")).current_dir(module))
        .with_context(|| format!("{module} could not be built from the Go module proxy"))?;
    record(tool, &source)
}

/// Whether the tool folder was filled from these very pins.
fn installed(tool: &str, pins: &str) -> bool {
    fs::read_to_string(marker(tool)).is_ok_and(|recorded| recorded == pins)
}

fn record(tool: &str, pins: &str) -> Result<()> {
    fs::write(marker(tool), pins)?;
    Ok(())
}

fn marker(tool: &str) -> String {
    format!("{TOOLS}/{tool}/.filled-from")
}

/// Whether Chromium is on the path, or `CHROMIUM` names a browser.
pub(crate) fn has_browser() -> bool {
    std::env::var_os("CHROMIUM").is_some() || shell::exists("chromium")
}

/// The Debian packages that are missing for the console's journeys.
pub(crate) fn browser_packages() -> &'static [&'static str] {
    if has_browser() { &[] } else { &["chromium", "fonts-inter"] }
}

#[cfg(test)]
mod tests {
    #[test]
    fn reads_versions() {
        assert_eq!(super::major("v26.1.0\n"), 26);
        assert_eq!(super::major("nonsense"), 0);
    }
}
