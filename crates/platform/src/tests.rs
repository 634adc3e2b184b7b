//! What both implementations must do. On Linux, the feature `portable` runs these tests against the other one.

use crate::{
    ProcessTree, SocketFolder, arguments, holder, is_running, name, own_usage, started, tree_ports,
    zombie_children,
};
use std::{
    fs,
    net::TcpListener,
    os::{
        fd::OwnedFd,
        unix::{
            net::{UnixListener, UnixStream},
            process::CommandExt,
        },
    },
    process::{Child, Command},
};

fn pid(child: &Child) -> i32 {
    i32::try_from(child.id()).unwrap()
}

#[tokio::test]
async fn a_process_is_found_by_its_port_and_the_port_by_the_process() {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = socket.local_addr().unwrap().port();
    assert!(holder(port).is_some());
    // The child gets the only copy of the socket, as its input.
    let mut sleep = Command::new("sleep");
    let mut child = sleep.arg("600").stdin(OwnedFd::from(socket)).process_group(0).spawn().unwrap();
    drop(sleep);

    // Children that other tests are starting hold a copy for a moment.
    while holder(port).unwrap().pid != pid(&child) {
        std::thread::yield_now();
    }
    assert_eq!(Vec::from_iter(tree_ports(pid(&child)).await), [port]);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(tree_ports(pid(&child)).await.is_empty());
}

#[test]
fn a_tree_uses_memory_until_it_ends() {
    let mut child = Command::new("sleep").arg("600").process_group(0).spawn().unwrap();
    let groups = [pid(&child)].into();
    while arguments(pid(&child)) != ["sleep", "600"] {
        std::thread::yield_now();
    }
    let tree = ProcessTree::find(&groups);
    assert_eq!(tree.pids, groups);
    assert!(tree.memory_above(0).is_some());
    assert_eq!(tree.memory_above(1 << 30), None);

    child.kill().unwrap();
    while !zombie_children().contains(&pid(&child)) {
        std::thread::yield_now();
    }
    assert_eq!(ProcessTree::find(&groups), ProcessTree::default(), "a zombie");
    child.wait().unwrap();
}

#[test]
fn a_process_is_known_until_it_ends() {
    let mut child = Command::new("sleep").arg("600").spawn().unwrap();
    let pid = pid(&child);
    while arguments(pid) != ["sleep", "600"] {
        std::thread::yield_now();
    }
    assert_eq!(name(pid), "sleep");
    let start = started(pid).unwrap();
    assert!(start > 0);
    assert!(is_running(pid, start) && !is_running(pid, start + 1));

    child.kill().unwrap();
    while !zombie_children().contains(&pid) {
        std::thread::yield_now();
    }
    assert_eq!(started(pid), None, "a zombie");
    child.wait().unwrap();
    assert_eq!(started(pid), None);
    assert_eq!(name(pid), "");
}

#[test]
fn a_socket_in_a_deep_folder_has_a_short_path() {
    let base = tempfile::tempdir().unwrap();
    let deep = base.path().join("a-long-name-".repeat(20));
    fs::create_dir(&deep).unwrap();
    let server = SocketFolder::new(deep.clone());
    let _listener = UnixListener::bind(server.short_path("socket").unwrap()).unwrap();
    assert!(deep.join("socket").exists());
    let client = SocketFolder::new(deep);
    UnixStream::connect(client.short_path("socket").unwrap()).unwrap();
}

#[test]
fn usage_has_memory_processor_time_and_open_files() {
    let usage = own_usage();
    assert!(usage.resident_bytes.unwrap() > 0.0);
    assert!(usage.cpu_seconds.is_some());
    assert!(usage.open_files.unwrap() >= 3.0);
}
