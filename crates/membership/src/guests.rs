//! A *guest* is a host that is bound to another namespace than the process that it calls. The store gives it no plain connection to that
//! process: it first names the guest's namespace there, and the process then serves only granted calls.

use crate::sockets::connect;
use outrigger_calls::Relay;
use outrigger_events::Connection;
use outrigger_kernel::World;
use outrigger_server::serve_guest;
use std::{io, path::Path, sync::Arc};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

/// The upgrade protocol: the namespace with its length in front, and then HTTP.
pub(crate) const PROTOCOL: &str = "outrigger-guest-1";

/// A connection to the process at `socket`, for a host of `namespace`.
pub(crate) async fn introduce(
    socket: &Path,
    namespace: &str,
) -> io::Result<impl Connection + use<>> {
    let mut connection = connect(socket, PROTOCOL).await?;
    connection.write_u8(u8::try_from(namespace.len()).map_err(io::Error::other)?).await?;
    connection.write_all(namespace.as_bytes()).await?;
    Ok(connection)
}

/// Serves the calls of the guest that is introduced on `stream`.
pub(crate) async fn serve(relay: Arc<Relay>, world: Arc<dyn World>, mut stream: UnixStream) {
    if let Ok(namespace) = read_namespace(&mut stream).await {
        serve_guest(relay, &namespace, &world, stream).await;
    }
}

async fn read_namespace(stream: &mut UnixStream) -> io::Result<String> {
    let mut namespace = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut namespace).await?;
    String::from_utf8(namespace).map_err(io::Error::other)
}
