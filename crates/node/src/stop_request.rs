//! How `outrigger stop` ends one app of several: over the runtime's socket for commands, which only its own user can reach.
//! So it needs neither the API token nor a port.
//!
//! On the upgraded connection, the request is one line with the app's id, and the response is one line.

use crate::Node;
use outrigger_kernel::BoxFuture;
use outrigger_membership::sockets::connect;
use std::{io, path::Path, sync::Weak};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::UnixStream,
};

/// The upgrade protocol of the connection.
pub const PROTOCOL: &str = "outrigger-stop-1";
/// Maximum length of an app id.
const ID_BYTES_MAX: u64 = 4 * 1024;
const ENDING: &str = "ending\n";

/// Asks the runtime at `socket` to stop its apps called `app_id`; returns once the shutdown has begun.
///
/// # Errors
/// When the runtime is unreachable, has no such app, or is of a version without this request.
pub async fn send(socket: &Path, app_id: &str) -> io::Result<()> {
    let mut stream = connect(socket, PROTOCOL).await?;
    stream.write_all(format!("{app_id}\n").as_bytes()).await?;
    let mut response = String::new();
    stream.take(ID_BYTES_MAX).read_to_string(&mut response).await?;
    if response == ENDING { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
}

/// Handles the request on `stream`.
pub fn serve(node: Weak<Node>, stream: UnixStream) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (read, mut write) = stream.into_split();
        let mut app_id = String::new();
        if BufReader::new(read.take(ID_BYTES_MAX)).read_line(&mut app_id).await.is_err() {
            return;
        }
        let Some(node) = node.upgrade() else { return };
        if node.end_apps(app_id.trim_end_matches('\n')) {
            // The client may be gone.
            drop(write.write_all(ENDING.as_bytes()).await);
        }
    })
}
