//! How `outrigger stop` ends one app of several: over the runtime's socket for commands, which only its own user can reach.
//! So it needs neither the API token nor a port.
//!
//! On the upgraded connection the app's id is one line, and so is the answer.

use crate::node::{Node, peers::connect};
use outrigger_kernel::BoxFuture;
use std::{io, path::Path, sync::Weak};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::UnixStream,
};

/// What the connection is upgraded to.
pub(crate) const PROTOCOL: &str = "outrigger-stop-1";
/// What an app's id may be long.
const ID_BYTES_MAX: u64 = 4 * 1024;
const ENDING: &str = "ending\n";

/// Asks the runtime behind `socket` to end its apps called `app_id`; returns once it has begun.
///
/// # Errors
/// When it does not answer, or is of a version that knows no such request.
pub(crate) async fn send(socket: &Path, app_id: &str) -> io::Result<()> {
    let mut stream = connect(socket, PROTOCOL).await?;
    stream.write_all(format!("{app_id}\n").as_bytes()).await?;
    let mut answer = String::new();
    stream.take(ID_BYTES_MAX).read_to_string(&mut answer).await?;
    if answer == ENDING { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
}

/// Answers the request that comes over `stream`.
pub(crate) fn serve(node: Weak<Node>, stream: UnixStream) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (read, mut write) = stream.into_split();
        let mut app_id = String::new();
        let read = BufReader::new(read.take(ID_BYTES_MAX)).read_line(&mut app_id).await;
        let Some(node) = node.upgrade().filter(|_| read.is_ok()) else { return };
        if node.end_apps(app_id.trim_end_matches('\n')) {
            // The client may be gone.
            drop(write.write_all(ENDING.as_bytes()).await);
        }
    })
}
