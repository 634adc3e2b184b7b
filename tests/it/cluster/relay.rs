//! A network between nodes that can be cut: each listens on 127.0.0.1, and is reached through a relay on 127.0.0.2.
//!
//! A cut must not slow down the connections that it leaves alone, or the other nodes cannot elect a leader.

use super::sockets::{has_open, inode_of};
use anyhow::{Context, Result};
use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

/// How often a connection that is cut looks whether it still is.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// The node that is cut off, if any. Its connections stay open, and nothing passes.
#[derive(Clone, Default)]
pub(super) struct Cut(Arc<Mutex<Option<Isolated>>>);

#[derive(Clone, PartialEq)]
struct Isolated {
    address: String,
    pid: u32,
}

impl Cut {
    /// Cuts off the node with this address and process, or none.
    pub(super) fn set(&self, node: Option<(String, u32)>) {
        *self.0.lock().expect("no panic") = node.map(|(address, pid)| Isolated { address, pid });
    }

    fn isolated(&self) -> Option<Isolated> {
        self.0.lock().expect("no panic").clone()
    }
}

/// A connection through a relay.
#[derive(Clone)]
struct Link {
    cut: Cut,
    /// The address of the relay.
    target: String,
    /// The inode of the client's socket.
    source: u32,
    /// The last node that was isolated and is at neither end.
    unrelated: Option<Isolated>,
}

impl Link {
    fn wait_while_cut(&mut self) {
        while let Some(node) = self.cut.isolated()
            && self.unrelated.as_ref() != Some(&node)
        {
            if node.address == self.target || has_open(node.pid, self.source) {
                while self.cut.isolated().as_ref() == Some(&node) {
                    thread::sleep(POLL_PAUSE);
                }
            } else {
                self.unrelated = Some(node);
            }
        }
    }

    fn copy(mut self, mut from: TcpStream, mut to: TcpStream) {
        let mut bytes = [0; 16 * 1024];
        while let Ok(length @ 1..) = from.read(&mut bytes) {
            self.wait_while_cut();
            if to.write_all(&bytes[..length]).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    }
}

/// Relays to the node at `behind` for as long as the tests run; returns the relay's address.
pub(super) fn start(behind: String, cut: Cut) -> Result<String> {
    let address = behind.replace("127.0.0.1", "127.0.0.2");
    let listener = TcpListener::bind(&address)?;
    // Otherwise the relay would refuse every connection without a word.
    let trial = TcpStream::connect(&address)?;
    inode_of(trial.local_addr()?, trial.peer_addr()?).context("the kernel lacks sock_diag")?;
    drop(listener.accept()?);
    thread::Builder::new().spawn(move || {
        listener.incoming().flatten().for_each(|client| drop(connect(client, &behind, &cut)));
    })?;
    Ok(address)
}

fn connect(client: TcpStream, behind: &str, cut: &Cut) -> Result<()> {
    let relay = client.local_addr()?;
    let source = inode_of(client.peer_addr()?, relay)?;
    let link = Link { cut: cut.clone(), target: relay.to_string(), source, unrelated: None };
    let server = TcpStream::connect(behind)?;
    for (from, to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        to.set_nodelay(true)?;
        let link = link.clone();
        thread::Builder::new().spawn(move || link.copy(from, to))?;
    }
    Ok(())
}
