//! Locates the programs that tests run: the binary, and the interpreters with the official clients.
//!
//! A missing tool fails the test that needs it, with the command that installs it: see [`skip`].

use crate::skip;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::OnceLock,
};

/// The root of the tree.
#[must_use]
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_path_buf()
}

/// A program of this workspace that is built once per run.
type Built = OnceLock<std::result::Result<PathBuf, String>>;

/// The binary under test: `OUTRIGGER_BIN`, or the debug build.
///
/// # Errors
/// When it cannot be built.
pub fn binary() -> Result<PathBuf> {
    static BUILT: Built = OnceLock::new();
    program(&BUILT, "OUTRIGGER_BIN", "outrigger")
}

/// The app written against the official Rust client: `RUST_SDK_APP`, or the debug build.
///
/// # Errors
/// When it cannot be built.
pub fn rust_app() -> Result<PathBuf> {
    static BUILT: Built = OnceLock::new();
    program(&BUILT, "RUST_SDK_APP", "rust-sdk-app")
}

fn program(built: &Built, variable: &str, package: &str) -> Result<PathBuf> {
    let built =
        built.get_or_init(|| build(variable, package).map_err(|error| format!("{error:#}")));
    built.clone().map_err(anyhow::Error::msg)
}

fn build(variable: &str, package: &str) -> Result<PathBuf> {
    if let Some(path) = env::var_os(variable) {
        let path = PathBuf::from(path);
        ensure!(path.is_file(), "{variable}={} does not exist", path.display());
        return Ok(path);
    }
    let cargo = env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let built = Command::new(cargo)
        .current_dir(root())
        .args(["build", "--quiet", "--package", package, "--bins"])
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(built.status.success(), "{package} does not build");

    let messages = serde_json::Deserializer::from_slice(&built.stdout).into_iter::<Value>();
    let mut own = messages.flatten().filter(|message| message["target"]["name"] == package);
    let path = own.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    path.with_context(|| format!("cargo names no program {package}"))
}

/// The Python that has the official client.
///
/// # Errors
/// When it is not installed.
pub fn python() -> Result<PathBuf> {
    installed(".tools/python/bin/python")
}

/// Node, and the folder with the official client.
///
/// # Errors
/// When it is not installed.
pub fn node() -> Result<(PathBuf, PathBuf)> {
    let modules = installed(".tools/node/node_modules")?;
    Ok((PathBuf::from("node"), modules))
}

/// `outrigger-components`: `OUTRIGGER_COMPONENTS_PROGRAM`, or the one that `cargo xtask components` has built.
///
/// # Errors
/// When it is not built.
pub fn companion() -> Result<PathBuf> {
    let built = || root().join("target/components/outrigger-components");
    let program = env::var_os("OUTRIGGER_COMPONENTS_PROGRAM").map_or_else(built, PathBuf::from);
    ensure!(program.is_file(), "{} is missing; run `cargo xtask components`", program.display());
    Ok(program)
}

/// The NATS server: an optimised one for optimised programs, since those are benchmarks that compare with it.
///
/// # Errors
/// When it is not installed.
pub fn nats_server() -> Result<PathBuf> {
    let folder = if cfg!(debug_assertions) { "nats-quick" } else { "nats" };
    installed(&format!(".tools/{folder}/nats-server"))
}

/// The jars of Apache Avro.
///
/// # Errors
/// When they are not installed.
pub fn avro() -> Result<PathBuf> {
    installed(".tools/avro/lib")
}

/// The jars of the official Java client for workflows.
///
/// # Errors
/// When they are not installed.
pub fn java_workflows() -> Result<PathBuf> {
    installed(".tools/java-workflows/lib")
}

/// The Go program of `tests/apps/go/client/deploy`.
///
/// # Errors
/// When it is not built.
pub fn dapr_deploy() -> Result<PathBuf> {
    installed(".tools/dapr-deploy/deploy")
}

/// The Go program of `tests/apps/go/client/repair`.
///
/// # Errors
/// When it is not built.
pub fn dapr_repair() -> Result<PathBuf> {
    installed(".tools/dapr-repair/repair")
}

/// The jars of Kafka.
///
/// # Errors
/// When they are not installed.
pub fn kafka() -> Result<PathBuf> {
    installed(".tools/kafka/lib")
}

/// The jars of Cassandra.
///
/// # Errors
/// When they are not installed.
pub fn cassandra() -> Result<PathBuf> {
    installed(".tools/cassandra/lib")
}

/// HashiCorp Consul.
///
/// # Errors
/// When it is not installed.
pub fn consul() -> Result<PathBuf> {
    installed(".tools/consul/bin/consul")
}

/// HashiCorp Vault.
///
/// # Errors
/// When it is not installed.
pub fn vault() -> Result<PathBuf> {
    installed(".tools/vault/bin/vault")
}

/// oauth2-proxy, for logins in a browser.
///
/// # Errors
/// When it is not installed.
pub fn oauth2_proxy() -> Result<PathBuf> {
    installed(".tools/oauth2-proxy/bin/oauth2-proxy")
}

/// Pebble, a certificate authority for tests of ACME.
///
/// # Errors
/// When it is not installed.
pub fn pebble() -> Result<PathBuf> {
    installed("/usr/bin/pebble")
}

/// A program of Kubernetes' control plane.
///
/// # Errors
/// When it is not installed.
pub fn kubernetes(program: &str) -> Result<PathBuf> {
    installed(&format!(".tools/kubernetes/bin/{program}"))
}

/// Helm.
///
/// # Errors
/// When it is not installed.
pub fn helm() -> Result<PathBuf> {
    installed(".tools/helm/bin/helm")
}

/// The program around Dapr's own state component for Redis, see `tests/apps/go`.
///
/// # Errors
/// When it is not installed.
pub fn dapr_state() -> Result<PathBuf> {
    installed(".tools/dapr-state/state")
}

/// The usual clients of Redis, PostgreSQL and NATS, see `tests/apps/go/usual`.
///
/// # Errors
/// When it is not installed.
pub fn usual_client() -> Result<PathBuf> {
    installed(".tools/usual-client/usual")
}

/// Workflows on Dapr's own client for Go, see `tests/apps/go`.
///
/// # Errors
/// When it is not installed.
pub fn dapr_workflow() -> Result<PathBuf> {
    installed(".tools/dapr-workflow/workflow")
}

/// An actor, on the same client.
///
/// # Errors
/// When it is not installed.
pub fn dapr_actor() -> Result<PathBuf> {
    installed(".tools/dapr-actor/actor")
}

/// Handlers that record their starts, on the same client.
///
/// # Errors
/// When it is not installed.
pub fn dapr_once() -> Result<PathBuf> {
    installed(".tools/dapr-once/once")
}

pub(crate) fn installed(path: &str) -> Result<PathBuf> {
    let found = root().join(path);
    if found.exists() { Ok(found) } else { Err(skip::missing(path)) }
}

/// Whether the test runs as root; mounting a small or read-only file system needs it.
#[must_use]
pub fn is_root() -> bool {
    nix::unistd::Uid::effective().is_root()
}
