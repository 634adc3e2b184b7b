//! A network between nodes that can be cut: each listens on 127.0.0.1, and is reached through a relay on 127.0.0.2.

use anyhow::Result;
use std::{
    collections::{HashMap, HashSet},
    fs,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    path::PathBuf,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

/// The node that is cut off, if any. Its connections stay open, and nothing passes.
#[derive(Clone, Default)]
pub(super) struct Cut(Arc<Mutex<Option<Isolated>>>);

struct Isolated {
    address: String,
    pid: u32,
    /// Whether a connection comes from that process.
    ports: HashMap<Ports, bool>,
}

/// The client's port and the relay's.
type Ports = (u16, u16);

impl Cut {
    /// Cuts off the node with this address and process, or none.
    pub(super) fn set(&self, node: Option<(String, u32)>) {
        *self.0.lock().expect("no panic") =
            node.map(|(address, pid)| Isolated { address, pid, ports: HashMap::new() });
    }

    fn blocks(&self, source: Ports, target: &str) -> bool {
        let Some(node) = &mut *self.0.lock().expect("no panic") else { return false };
        if node.address != target && !node.ports.contains_key(&source) {
            let known = std::mem::replace(&mut node.ports, ports(node.pid));
            node.ports.extend(known);
        }
        // The kernel's list skips sockets while others open and close. One connection left open would keep a leader
        // elected.
        node.address == target || *node.ports.entry(source).or_insert(true)
    }
}

/// Relays to the node at `behind` for as long as the tests run; returns the relay's address.
pub(super) fn start(behind: String, cut: Cut) -> Result<String> {
    let address = behind.replace("127.0.0.1", "127.0.0.2");
    let listener = TcpListener::bind(&address)?;
    thread::Builder::new().spawn(move || {
        listener.incoming().flatten().for_each(|client| drop(connect(client, &behind, &cut)));
    })?;
    Ok(address)
}

fn connect(client: TcpStream, behind: &str, cut: &Cut) -> Result<()> {
    let relay = client.local_addr()?;
    let target = relay.to_string();
    let source = (client.peer_addr()?.port(), relay.port());
    let server = TcpStream::connect(behind)?;
    for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        to.set_nodelay(true)?;
        let cut = cut.clone();
        let target = target.clone();
        thread::Builder::new().spawn(move || {
            let mut bytes = [0; 16 * 1024];
            while let Ok(length @ 1..) = from.read(&mut bytes) {
                while cut.blocks(source, &target) {
                    thread::sleep(Duration::from_millis(50));
                }
                if to.write_all(&bytes[..length]).is_err() {
                    break;
                }
            }
            drop(to.shutdown(Shutdown::Both));
        })?;
    }
    Ok(())
}

/// All connections to relays, and whether each is of this process.
fn ports(pid: u32) -> HashMap<Ports, bool> {
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let files: HashSet<_> = files.filter_map(|file| fs::read_link(file.path()).ok()).collect();
    let socket = |line: &str| {
        // The local port, the remote address, and "established".
        let (port, rest) = line.split_once(": ")?.1.get(9..)?.split_at(4);
        (rest.starts_with(" 0200007F") && rest.get(15..17)? == "01").then_some(())?;
        let file = PathBuf::from(format!("socket:[{}]", line.split_whitespace().nth(9)?));
        let number = |digits| u16::from_str_radix(digits, 16).ok();
        Some(((number(port)?, number(rest.get(10..14)?)?), files.contains(&file)))
    };
    sockets.lines().filter_map(socket).collect()
}
