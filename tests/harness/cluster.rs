//! Nodes of a cluster, each with a folder and ports of its own.
//!
//! With `OUTRIGGER_TEST_CLUSTER=1`, the data folder of every runtime that a test starts is a follower in a cluster of three.

use crate::{Folder, Node, Start, eventually, node::Ports, ports, tools};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError},
};

/// The secret of all clusters that are formed from a list.
pub const SECRET: &str = "a secret of the tests, long enough to be one";

/// The folder and addresses of a node, which outlive its process.
#[derive(Debug)]
pub struct Member {
    /// Its data.
    pub data: Folder,
    /// The address at which the other nodes reach it.
    pub address: String,
    /// Its API ports.
    pub ports: Ports,
}

impl Member {
    /// A member with free ports.
    ///
    /// # Errors
    /// When no folder can be made.
    pub fn new() -> Result<Self> {
        let ports = Ports { http: ports::free(), grpc: ports::free(), metrics: ports::free() };
        Ok(Self {
            data: Folder::new("member")?,
            address: format!("127.0.0.1:{}", ports::free()),
            ports,
        })
    }

    /// Configures `start` to run as this node.
    #[must_use]
    pub fn place(&self, start: Start) -> Start {
        start.data(self.data.path()).ports(self.ports).flag("--cluster", &self.address)
    }

    /// The output of `outrigger ARGUMENTS` for this node's folder.
    ///
    /// # Errors
    /// If the command fails, with its output.
    pub fn command(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(tools::binary()?);
        command.env_clear().env("HOME", self.data.path());
        let output = command.args(arguments).arg("--data-dir").arg(self.data.path()).output()?;
        let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        ensure!(output.status.success(), "{printed}\n{}", String::from_utf8_lossy(&output.stderr));
        Ok(printed)
    }
}

/// The addresses of `members`, with commas.
#[must_use]
pub fn addresses(members: &[Member]) -> String {
    members.iter().map(|member| member.address.as_str()).collect::<Vec<_>>().join(",")
}

/// Configures `start` for a cluster that forms itself from these addresses.
#[must_use]
pub fn listed(start: Start, addresses: &str) -> Start {
    start.flag("--join", addresses).environment("OUTRIGGER_CLUSTER_SECRET", SECRET)
}

/// Waits until `members` are all the voters and follow one leader; returns the leader's index.
#[must_use]
pub fn formed(members: &[Member]) -> usize {
    eventually("a cluster in which all are voters", || {
        let status = members[0].command(&["cluster", "status", "-o", "json"]).ok()?;
        let rows: Vec<Value> = serde_json::from_str(&status).ok()?;
        let leader = rows.iter().find(|row| row["role"] == "leader")?;
        let follows = |row: &Value| {
            row["role"] != "learner"
                && row["term"] == leader["term"]
                && !row["problem"].to_string().contains("no leader")
        };
        (rows.len() == members.len() && rows.iter().all(follows)).then_some(())?;
        members.iter().position(|member| leader["address"] == member.address.as_str())
    })
}

/// The two other nodes for a test's data folder, and that folder's own address.
struct Companions {
    of: PathBuf,
    _nodes: Vec<Node>,
    members: [Member; 3],
}

/// Makes `command` start `data` as the third node of a cluster, whose other nodes run as long as that folder exists.
pub(crate) fn join_test_cluster(data: &Path, command: &mut Command) -> Result<()> {
    static RUNNING: Mutex<Vec<Companions>> = Mutex::new(Vec::new());
    let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    std::fs::create_dir_all(data)?;
    running.retain(|companions| companions.of.exists());
    if !running.iter().any(|companions| companions.of == data) {
        let members = [Member::new()?, Member::new()?, Member::new()?];
        let until_the_tests_end = format!("--pid={}", std::process::id());
        let app = ["tail", "-f", &until_the_tests_end, "/dev/null"].map(AsRef::as_ref);
        let start = |member: &Member| {
            listed(member.place(Start::run("node", &app)), &addresses(&members)).launch()
        };
        let nodes = members[..2].iter().map(start).collect::<Result<_>>()?;
        running.push(Companions { of: data.to_owned(), _nodes: nodes, members });
    }
    for Companions { members, .. } in running.iter().filter(|companions| companions.of == data) {
        command
            .env("OUTRIGGER_CLUSTER", &members[2].address)
            .env("OUTRIGGER_JOIN", addresses(members));
        command.env("OUTRIGGER_CLUSTER_SECRET", SECRET);
    }
    Ok(())
}
