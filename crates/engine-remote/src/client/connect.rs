//! Connecting to the process that holds the folder.

use super::Connection;
use crate::{
    ShareError,
    socket::FrameReceiver,
    socket_path,
    wire::{self, Heartbeat, Response},
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::wire::TEXT_BYTES_MAX;
use std::{io, sync::Arc};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

/// Maximum size of the first frame: a few numbers and a text.
const FIRST_BYTES_MAX: usize = TEXT_BYTES_MAX + 128;

/// A connection, its receiving half, and the holder's first heartbeat.
pub(crate) type Connected = (Arc<Connection>, FrameReceiver, Heartbeat);

/// Greets the holder on the stream that `opening` gives.
///
/// # Errors
/// [`ShareError::Version`], [`ShareError::ForeignUser`], [`ShareError::Refused`], or [`ShareError::NotServed`] with the reason.
pub(crate) async fn connect(
    opening: impl Future<Output = io::Result<UnixStream>>,
    world: &dyn World,
    until: Deadline,
) -> Result<Connected, ShareError> {
    let connecting = async {
        let mut stream = opening.await?;
        if let Some(uid) = socket_path::foreign_user(&stream)? {
            return Ok(Err(ShareError::ForeignUser { uid }));
        }
        stream.write_all(&wire::greeting(wire::VERSION)).await?;
        let mut greeting = [0; wire::GREETING_BYTES];
        stream.read_exact(&mut greeting).await?;
        let theirs = wire::peer_version(greeting).map_err(io::Error::other)?;
        if theirs != wire::VERSION {
            return Ok(Err(ShareError::Version { theirs }));
        }

        let heartbeat = match first_frame(&mut stream).await? {
            Ok(heartbeat) => heartbeat,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let (connection, receiver) = Connection::new(stream)?;
        Ok(Ok((connection, receiver, heartbeat)))
    };

    let connected: io::Result<_> =
        within(world, until, connecting).await.map_err(io::Error::other).flatten();
    connected.map_err(ShareError::NotServed).flatten()
}

/// The holder's first heartbeat, or its reason for refusing the connection.
async fn first_frame(stream: &mut UnixStream) -> io::Result<Result<Heartbeat, ShareError>> {
    let length = usize::try_from(stream.read_u32_le().await?).unwrap_or(usize::MAX);
    let mut frame = vec![0; length.min(FIRST_BYTES_MAX)];
    stream.read_exact(&mut frame).await?;
    match Response::take(&frame).map_err(io::Error::other)? {
        Response::Heartbeat { heartbeat } => Ok(Ok(heartbeat)),
        Response::Refused { why } => Ok(Err(ShareError::Refused(why))),
        _ => Err(io::Error::other("the connection begins with an unexpected response")),
    }
}
