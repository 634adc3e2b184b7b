//! The namespaces that keep the cluster from changing this machine.
//!
//! A kubelet sets kernel parameters, moves processes between cgroups and mounts file systems. So the whole cluster runs in a
//! user namespace that an unprivileged user has created, and whose root is that user. **Never map it to the real root.**
//! Its network namespace has no interface to this machine's network, so there is no route out.

use super::{
    home::{self, FIRST_ID},
    process,
};
use crate::shell;
use anyhow::{Context, Result, bail, ensure};
use rustix::process::Pid;
use std::{ffi::OsStr, fs, os::unix::process::CommandExt, path::PathBuf, process::Command};

const ID_COUNT: u32 = 65_536;

/// The verb of all stages that run in the user namespace.
pub(super) const INSIDE: &str = "inside";
pub(super) const FIRST_STAGE: &str = "unshare";

/// The namespaces of one simulated machine, as options of `unshare` and `nsenter`.
///
/// A node stays in the cgroup of whoever has started it. runc fails unless that is the root of the node's cgroup namespace.
const MACHINE: [&str; 6] = ["--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup"];
const ID_MAPS: [&str; 2] = ["gid_map", "uid_map"];

/// Creates the namespaces, and returns when the control plane in them `is_ready`.
pub(super) fn create(is_ready: fn() -> bool) -> Result<()> {
    let id = FIRST_ID.to_string();
    // Each of these programs replaces itself with the next, so the process keeps its id.
    let mut command = without_environment("setsid");
    command.args(["setpriv", "--clear-groups", "--reuid", &id, "--regid", &id]);
    command.args(["unshare", "--user"]);
    add_stage(&mut command, &[FIRST_STAGE]).current_dir(home::state());
    let log = home::state().join("cluster.log");
    let mut child = process::spawn(&mut command, &log)?;
    fs::write(pid_file(), child.id().to_string())?;

    let folder = PathBuf::from(format!("/proc/{}", child.id()));
    let ours = fs::read_link("/proc/self/ns/user")?;
    let mut wait_for = |condition: &dyn Fn() -> bool| {
        let ended = process::retry(|| {
            let ended = child.try_wait()?.is_some();
            ensure!(ended || condition(), "the control plane has not started");
            Ok(ended)
        })?;
        if ended {
            bail!("the control plane has ended:\n{}", fs::read_to_string(&log)?);
        }
        Ok(())
    };
    wait_for(&|| fs::read_link(folder.join("ns/user")).is_ok_and(|theirs| theirs != ours))?;
    for map in ID_MAPS {
        fs::write(folder.join(map), id_map())?;
    }
    wait_for(&is_ready)
}

/// Fails unless this process is in the cluster's user namespace.
pub(super) fn ensure_confined() -> Result<()> {
    for name in ID_MAPS {
        // The first stage starts before `create` has written the maps.
        let map = process::retry(|| {
            let map = fs::read_to_string(format!("/proc/self/{name}"))?;
            ensure!(!map.is_empty(), "no ids are mapped");
            Ok(map)
        })?;
        ensure!(is_confining(&map), "this verb is only for the cluster's own namespaces");
    }
    Ok(())
}

fn id_map() -> String {
    format!("0 {FIRST_ID} {ID_COUNT}")
}

fn is_confining(map: &str) -> bool {
    map.split_whitespace().eq(id_map().split(' '))
}

/// Creates the other namespaces, and runs `stage` in them. Only a program that starts after the ids were mapped has the capabilities for it.
pub(super) fn become_machine(stage: &str) -> Result<()> {
    let mut unshare = Command::new("unshare");
    Err(add_machine(&mut unshare, &[stage]).exec().into())
}

/// Completes a command line that ends in `unshare`, so that `stage` is the first process of a simulated machine.
pub(super) fn add_machine<'a>(unshare: &'a mut Command, stage: &[&str]) -> &'a mut Command {
    add_stage(unshare.args(MACHINE).args(["--mount-proc", "--kill-child"]), stage)
}

fn add_stage<'a>(command: &'a mut Command, stage: &[&str]) -> &'a mut Command {
    command.arg(home::xtask()).args(["cluster", INSIDE]).args(stage)
}

/// Runs `stage` in all namespaces of the control plane.
pub(super) fn run_inside(stage: &[&str]) -> Result<()> {
    let mut nsenter = without_environment("nsenter");
    nsenter.arg(target()?).arg("--user").args(MACHINE);
    shell::run(add_stage(&mut nsenter, stage))
}

/// A command that shares only the network with the control plane.
pub(super) fn in_network(program: &OsStr) -> Result<Command> {
    let mut nsenter = Command::new("nsenter");
    nsenter.arg(target()?).args(["--net", "--"]).arg(program);
    Ok(nsenter)
}

/// A command that passes none of the caller's variables on to the cluster.
fn without_environment(program: &str) -> Command {
    let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", home::programs().display());
    let mut command = shell::command::<&str>(program, &[]);
    command.env_clear().env("PATH", path).env("HOME", home::state());
    // Fewer garbage collections leave more processor time for the pods.
    command.env("KUBECONFIG", home::kubeconfig()).env("GOGC", "200");
    command
}

fn target() -> Result<String> {
    let init = init().context("the cluster is not up; run `cargo xtask cluster up`")?;
    Ok(format!("--target={}", init.as_raw_nonzero()))
}

pub(super) fn is_up() -> bool {
    init().is_some()
}

/// Kills the first process, upon which the kernel ends all others.
pub(super) fn destroy() -> Result<()> {
    init().map_or(Ok(()), process::kill)
}

fn init() -> Option<Pid> {
    process::init_of(&pid_file())
}

fn pid_file() -> PathBuf {
    home::path("pid")
}

#[cfg(test)]
mod tests {
    use super::is_confining;

    #[test]
    fn a_map_that_includes_the_real_root_is_refused() {
        assert!(is_confining("         0    1000000      65536\n"));
        assert!(!is_confining("         0          0 4294967295\n"));
        assert!(!is_confining("0 1000000 65536\n65536 0 1\n"));
    }
}
