//! A network between nodes that can be cut: each listens on 127.0.0.1, and is reached through a relay on 127.0.0.2.

use anyhow::Result;
use std::{
    fs,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

/// The node that is cut off, if any: its address and its process. Its connections stay open, and nothing passes.
pub(super) type Cut = Arc<Mutex<Option<(String, u32)>>>;

/// Relays to the node at `behind` for as long as the tests run; answers the relay's address.
pub(super) fn start(behind: String, cut: Cut) -> Result<String> {
    let address = behind.replace("127.0.0.1", "127.0.0.2");
    let listener = TcpListener::bind(&address)?;
    thread::Builder::new().spawn(move || {
        listener.incoming().flatten().for_each(|client| drop(connect(client, &behind, &cut)));
    })?;
    Ok(address)
}

fn connect(client: TcpStream, behind: &str, cut: &Cut) -> Result<()> {
    let (target, source) = (client.local_addr()?.to_string(), client.peer_addr()?.port());
    let server = TcpStream::connect(behind)?;
    for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        to.set_nodelay(true)?;
        let (cut, target) = (Arc::clone(cut), target.clone());
        thread::Builder::new().spawn(move || {
            let (mut bytes, mut harmless) = ([0; 16 * 1024], None);
            while let Ok(length @ 1..) = from.read(&mut bytes) {
                let now = cut.lock().expect("no panic").clone();
                if now != harmless
                    && now
                        .as_ref()
                        .is_some_and(|(address, pid)| *address == target || has_port(*pid, source))
                {
                    while *cut.lock().expect("no panic") == now {
                        thread::sleep(Duration::from_millis(20));
                    }
                } else {
                    harmless = now;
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

/// Whether the process has a TCP socket with this local port.
fn has_port(pid: u32, port: u16) -> bool {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let files: Vec<_> = files.filter_map(|file| fs::read_link(file.path()).ok()).collect();
    let (sockets, port) =
        (fs::read_to_string("/proc/net/tcp").unwrap_or_default(), format!(":{port:04X}"));
    sockets.lines().filter(|line| line.contains(&port)).any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields[1].ends_with(&port) && files.contains(&format!("socket:[{}]", fields[9]).into())
    })
}
