//! A *guest* is a host that is bound to another namespace than the process that it calls. The store gives it no plain connection to that
//! process: it first names the guest's namespace there, and the process then serves only granted calls.

use super::sockets::connect;
use crate::Node;
use outrigger_calls::Relay;
use outrigger_events::Connection;
use outrigger_kernel::BoxFuture;
use outrigger_server::serve_guest;
use std::{
    io,
    path::Path,
    sync::{Arc, Weak},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

/// The upgrade protocol: the namespace with its length in front, and then HTTP.
pub(super) const PROTOCOL: &str = "outrigger-guest-1";

/// A connection to the process at `socket`, for a host of `namespace`.
pub(super) async fn introduce(
    socket: &Path,
    namespace: &str,
) -> io::Result<impl Connection + use<>> {
    let mut connection = connect(socket, PROTOCOL).await?;
    connection.write_u8(u8::try_from(namespace.len()).map_err(io::Error::other)?).await?;
    connection.write_all(namespace.as_bytes()).await?;
    Ok(connection)
}

pub(super) fn serve(node: Weak<Node>, mut stream: UnixStream) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Ok(namespace) = read_namespace(&mut stream).await else { return };
        let serving = node.upgrade().map(|node| {
            let relay = Relay::new(Arc::clone(&node.directory), Arc::clone(&node.invoker));
            serve_guest(relay.into(), &namespace, &node.world, stream)
        });
        if let Some(serving) = serving {
            serving.await;
        }
    })
}

async fn read_namespace(stream: &mut UnixStream) -> io::Result<String> {
    let mut namespace = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut namespace).await?;
    String::from_utf8(namespace).map_err(io::Error::other)
}
