//! The socket on which commands such as `topic tail` and `stop` reach a runtime.
//!
//! It is a link to the HTTP socket for other processes, beside the file that announces the runtime. A runtime that shares no
//! data folder listens there itself.

use crate::Node;
use outrigger_membership::peers::serve_commands;
use std::{
    io,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::net::UnixListener;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The path of the command socket of process `pid`.
pub fn socket(folder: &Path, pid: i32) -> PathBuf {
    folder.join(format!("{pid}.sock"))
}

/// The command socket; its file is removed when dropped.
#[derive(Debug)]
pub struct Socket {
    path: PathBuf,
    _stop: DropGuard,
}

impl Drop for Socket {
    fn drop(&mut self) {
        drop(std::fs::remove_file(&self.path));
    }
}

/// Opens the command socket at `path`.
///
/// # Errors
/// When the socket cannot be created. Only commands are affected.
pub fn open(path: PathBuf, node: &Arc<Node>) -> io::Result<Socket> {
    drop(std::fs::remove_file(&path));
    let stop = CancellationToken::new();
    if let Some(socket) = node.peer_socket() {
        symlink(socket, &path)?;
    } else {
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
        let serving = serve_commands(node.as_process(), listener, stop.clone());
        drop(node.world.spawn("topic tail socket", serving));
    }
    Ok(Socket { path, _stop: stop.drop_guard() })
}
