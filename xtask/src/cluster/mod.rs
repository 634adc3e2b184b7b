//! `cargo xtask cluster`: a Kubernetes cluster of three nodes that runs real pods, without Docker or an image registry.
//!
//! ```text
//!   this machine                          root: starts the cluster, loads images, runs tests in its network
//!    `-- user namespace                   its root is an unprivileged user outside: see `confinement`
//!         `-- control plane               etcd, API server, controllers, scheduler, DNS, and a bridge
//!              `-- node1, node2, node3    containerd, kubelet and kube-proxy, each node in namespaces of its own
//! ```
//!
//! A copy of this program is the first process of the control plane and of each node. Pods get no cgroups, so their limits
//! are not enforced.

mod confinement;
mod control_plane;
mod home;
mod image;
mod network;
mod node;
mod process;

use crate::{shell, tools};
use anyhow::{Result, bail, ensure};
use node::Node;
use std::{ffi::OsStr, os::unix::process::CommandExt, path::Path, process::Command};

const USAGE: &str = "\
usage, as root: cargo xtask cluster VERB

  up                      install the programs, and start an empty cluster
  image NAME:TAG PROGRAM  give all nodes the image localhost/NAME:TAG, with the program and busybox
  deploy BINARY           install the chart with this binary, and with the companion if it is beside it
  run COMMAND..           run a command in the cluster's network, with kubectl and helm
  stop PART               cut the power of node1, node2 or node3, or kill the api-server
  start PART              start it again
  down                    end all processes; the logs stay";

const API_SERVER: &str = "api-server";
const IMAGE: &str = "outrigger:test";

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        [confinement::INSIDE, ref stage @ ..] => run_inside(stage),
        _ if !shell::is_root() => bail!(USAGE),
        ["up"] => up(),
        ["image", name, program] => load_image(name, Path::new(program)),
        ["deploy", binary] => deploy(Path::new(binary)),
        ["run", program, ref rest @ ..] => Err(command(program)?.args(rest).exec().into()),
        ["stop" | "start", _] => confinement::run_inside(&arguments),
        ["down"] => down(),
        _ => bail!(USAGE),
    }
}

/// What the copy of this program does in the cluster's user namespace.
fn run_inside(stage: &[&str]) -> Result<()> {
    confinement::ensure_confined()?;
    match *stage {
        [confinement::FIRST_STAGE] => confinement::become_machine(control_plane::STAGE),
        [control_plane::STAGE] => control_plane::boot(),
        [node::STAGE, name] => Node::named(name)?.boot(),
        ["stop", API_SERVER] => control_plane::stop_api_server(),
        ["start", API_SERVER] => control_plane::start_api_server(),
        ["stop", name] => Node::named(name)?.power_off(),
        ["start", name] => Node::named(name)?.power_on(),
        _ => bail!("there is no stage {stage:?}"),
    }
}

/// Starts an empty cluster, and returns when it can run pods.
pub(crate) fn up() -> Result<()> {
    ensure!(!confinement::is_up(), "the cluster is up already; `cargo xtask cluster down` ends it");
    shell::enter_root()?;
    home::prepare(&tools::cluster::install()?)?;
    let started = start();
    if started.is_err() {
        down()?;
    }
    started
}

fn start() -> Result<()> {
    control_plane::write_kubeconfig()?;
    confinement::create(control_plane::is_ready)?;
    for node in Node::ALL {
        confinement::run_inside(&["start", &node.name()])?;
    }

    image::load(node::SANDBOX_IMAGE, &home::program("busybox"), &["sleep", "inf"])?;
    for node in Node::ALL {
        let ready = ["wait", "--for=condition=Ready", "node", &node.name()];
        process::retry(|| shell::output(command("kubectl")?.args(ready)))?;
    }
    process::retry(|| shell::output(command("kubectl")?.args(["get", "serviceaccount/default"])))?;
    shell::say(&format!("    the cluster is up; its logs are in {}", home::state().display()));
    Ok(())
}

/// Ends all processes of the cluster, if it is up.
pub(crate) fn down() -> Result<()> {
    confinement::destroy()
}

/// Gives all nodes the image `localhost/NAME`, which runs `program`.
pub(crate) fn load_image(name: &str, program: &Path) -> Result<()> {
    image::load(name, program, &[])
}

/// Installs the release that the tests share.
pub(crate) fn deploy(binary: &Path) -> Result<()> {
    load_image(IMAGE, binary)?;
    let mut helm = command("helm")?;
    helm.args(["install", "outrigger"]).arg(shell::root()?.join("deploy/helm/outrigger"));
    helm.args(["--namespace=outrigger-system", "--create-namespace", "--wait"]);
    shell::run(helm.arg(format!("--set=privateBacklog=true,image=localhost/{IMAGE}")))
}

/// A command that runs in the cluster's network, as the cluster's administrator.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Result<Command> {
    let mut command = confinement::in_network(program.as_ref())?;
    command.env("PATH", format!("{}:{}", home::programs().display(), std::env::var("PATH")?));
    command.env("KUBECONFIG", home::kubeconfig());
    // No proxy can be reached from that network.
    command.env("no_proxy", "*").env("NO_PROXY", "*");
    // Tells tests that they are in that network, and which program stops and starts the cluster's parts.
    command.env("OUTRIGGER_TEST_CLUSTER", home::xtask());
    Ok(command)
}
