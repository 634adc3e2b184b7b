//! Streams between two hosts that share a store: tunnelled connections, and heartbeats as small records.
//!
//! ```text
//!   record = process (16 characters) ++ length (2 bytes, little endian) ++ heartbeat
//! ```
//!
//! A record without a heartbeat is a keep-alive of the host. It shows that the attachment works, also while no process has a heartbeat to
//! send. When keep-alives stay out, the host closes the sockets that it keeps for the process, which then counts as gone.

use crate::sockets::{NAME_BYTES, is_process};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use outrigger_calls::{Body, body};
use outrigger_coordination::nodes::HEARTBEAT_BYTES_MAX;
use outrigger_kernel::World;
use std::{borrow::BorrowMut, future::ready, io, time::Duration};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    net::{UnixDatagram, UnixStream, unix::OwnedReadHalf},
    sync::mpsc,
};
use tokio_util::{io::ReaderStream, sync::CancellationToken};

/// Size of the read buffer of a socket.
const READ_BYTES: usize = 64 * 1024;
const HEAD_BYTES: usize = NAME_BYTES + 2;
/// Interval between keep-alive records.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// After this much silence the other host counts as gone.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// After this much silence a runtime goes to another host, if it knows one: before it loses its claims on background work.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a tunnel stays open for the last bytes of a process that no longer reads.
pub(super) const LINGER: Duration = Duration::from_secs(5);

/// The bytes read from `socket`, until `stop`. A reset, which says that the peer has left data unread, is a plain end: an error
/// would overtake the peer's last bytes on their way to the other host.
pub(crate) fn read(
    socket: OwnedReadHalf,
    stop: &CancellationToken,
) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static + use<> {
    let stop = stop.clone().cancelled_owned();
    let is_reset = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionReset;
    let read = ReaderStream::with_capacity(socket, READ_BYTES);
    read.take_while(move |piece| ready(!piece.as_ref().is_err_and(is_reset))).take_until(stop)
}

/// A body that streams `pieces`.
pub(crate) fn body_of(pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Body {
    body::streamed(StreamBody::new(pieces.map_ok(Frame::data)))
}

/// A body that streams the records from a queue.
pub(super) fn queued(records: mpsc::Receiver<Bytes>) -> Body {
    body_of(stream::unfold(records, async |mut records| Some((Ok(records.recv().await?), records))))
}

/// Writes the body `from` to `to`, passing each piece through `admit`, and then shuts down the writer.
pub(crate) async fn write(
    mut from: impl BorrowMut<Body>,
    mut to: impl AsyncWrite + Unpin,
    mut admit: impl FnMut(Bytes) -> io::Result<Bytes>,
) -> io::Result<()> {
    while let Some(piece) = from.borrow_mut().frame().await {
        if let Ok(data) = piece.map_err(io::Error::other)?.into_data() {
            to.write_all(&admit(data)?).await?;
        }
    }
    to.shutdown().await
}

/// Splits `connection` into its halves; fails if the peer runs as another user.
pub(super) fn split_if_same_user(
    connection: UnixStream,
) -> io::Result<(OwnedReadHalf, tokio::net::unix::OwnedWriteHalf)> {
    if connection.peer_cred()?.uid() != nix::unistd::geteuid().as_raw() {
        return Err(io::Error::other("the other process belongs to another user"));
    }
    Ok(connection.into_split())
}

/// Encodes a heartbeat for `process` as a record.
pub(super) fn record(process: &str, heartbeat: &[u8]) -> Bytes {
    let mut record = BytesMut::with_capacity(HEAD_BYTES + heartbeat.len());
    record.put_slice(process.as_bytes());
    // The size limit of heartbeats fits in 16 bits.
    record.put_u16_le(u16::try_from(heartbeat.len()).unwrap_or(0));
    record.put_slice(heartbeat);
    record.freeze()
}

/// Reassembles records from a byte stream.
#[derive(Default)]
pub(super) struct Records(BytesMut);

impl Records {
    /// Appends `piece`, and returns the heartbeats that are now complete, each with its process.
    pub(super) fn take(&mut self, piece: &[u8]) -> io::Result<Vec<(String, Bytes)>> {
        self.0.extend_from_slice(piece);
        let mut complete = Vec::new();
        while let Some(head) = self.0.first_chunk::<HEAD_BYTES>() {
            let length = usize::from(u16::from_le_bytes([head[NAME_BYTES], head[NAME_BYTES + 1]]));
            let process = String::from_utf8_lossy(&head[..NAME_BYTES]).into_owned();
            if length > HEARTBEAT_BYTES_MAX || !is_process(&process) {
                return Err(io::Error::other("the other host does not send heartbeats"));
            }
            if self.0.len() < HEAD_BYTES + length {
                break;
            }
            self.0.advance(HEAD_BYTES);

            let heartbeat = self.0.split_to(length).freeze();
            if !heartbeat.is_empty() {
                complete.push((process, heartbeat));
            }
        }
        Ok(complete)
    }
}

/// Passes heartbeats from the other host to `on_heartbeat`, and sends keep-alives through `outgoing`, until the
/// connection ends or is idle for `timeout`, or until `stop`.
/// Returns for how long the other side has been silent by then.
pub(super) async fn exchange_heartbeats(
    mut from: Body,
    outgoing: &mpsc::Sender<Bytes>,
    mut on_heartbeat: impl FnMut(&str, &[u8]) + Send,
    timeout: Duration,
    world: &dyn World,
    stop: &CancellationToken,
) -> Duration {
    let mut heard_at = world.mono();
    let mut records = Records::default();
    let keep_alive = record(&"0".repeat(NAME_BYTES), b"");
    let mut silent = world.sleep(timeout);
    let mut due = world.sleep(Duration::ZERO);
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            () = outgoing.closed() => break,
            () = &mut silent => break,
            () = &mut due => {
                // If the queue is full, the queued heartbeats serve as keep-alives.
                drop(outgoing.try_send(keep_alive.clone()));
                due = world.sleep(KEEP_ALIVE_INTERVAL);
            }
            piece = from.frame() => {
                let Some(Ok(piece)) = piece else { break };
                silent = world.sleep(timeout);
                heard_at = world.mono();
                let Ok(received) = records.take(piece.data_ref().map_or(&[], |data| data)) else { break };
                received.iter().for_each(|(process, heartbeat)| on_heartbeat(process, heartbeat));
            }
        }
    }
    world.mono().since(heard_at)
}

/// Forwards the heartbeats that arrive at the proxy socket of `process` to the queue that `outgoing` returns.
pub(super) async fn forward_heartbeats(
    heartbeats: UnixDatagram,
    process: String,
    outgoing: impl Fn() -> Option<mpsc::Sender<Bytes>> + Send,
) {
    let mut message = [0; HEARTBEAT_BYTES_MAX];
    while let Ok(length) = heartbeats.recv(&mut message).await {
        if let Some(outgoing) = outgoing() {
            // If the queue is full, the heartbeat would be late anyway.
            drop(outgoing.try_send(record(&process, &message[..length])));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HEARTBEAT_BYTES_MAX, Records, record};

    #[test]
    fn records_are_reassembled_from_any_split() {
        let sent = [
            ("0123456789abcdef", &b"one"[..]),
            ("fedcba9876543210", b""),
            ("0000000000000001", &[7; 200]),
        ];
        let bytes: Vec<u8> =
            sent.iter().flat_map(|(process, message)| record(process, message)).collect();
        for cut in [1, 7, 18, 100, bytes.len()] {
            let mut records = Records::default();
            let received: Vec<_> =
                bytes.chunks(cut).flat_map(|piece| records.take(piece).unwrap()).collect();
            let received: Vec<_> = received
                .iter()
                .map(|(process, message)| (process.as_str(), &message[..]))
                .collect();
            assert_eq!(received, [sent[0], sent[2]], "in pieces of {cut}");
        }
        assert!(Records::default().take(&[b'x'; 40]).is_err());
        let long = record("0123456789abcdef", &vec![0; HEARTBEAT_BYTES_MAX + 1]);
        assert!(Records::default().take(&long).is_err());
    }
}
