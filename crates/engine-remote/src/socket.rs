//! Framed reading and writing on a Unix socket connection.
//!
//! Each direction is registered with the runtime separately, the outgoing one only while the socket is full. A socket
//! registered for both is also woken when the peer has *read*: two needless wake-ups in the middle of each exchange.

use crate::wire;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use std::{
    io::{self, Write},
    net::Shutdown,
    os::{fd::OwnedFd, unix::net},
};
use tokio::{
    io::AsyncReadExt,
    net::{UnixStream, unix::pipe},
    sync::Notify,
};

/// Size of one read.
const READ_BYTES: usize = 64 * 1024;
/// The capacity to which a larger output buffer shrinks.
const KEPT_BYTES: usize = 256 * 1024;

/// The receiving half of a connection.
pub(crate) struct FrameReceiver {
    /// Wrapped as a pipe, which is registered for reading only.
    socket: pipe::Receiver,
    inbox: BytesMut,
}

/// The sending half. Callers write directly; the connection's task writes the bytes that do not fit into the socket.
pub(crate) struct FrameSender {
    socket: net::UnixStream,
    output: Mutex<Output>,
    /// Tells the connection's task that the socket is full.
    full: Notify,
}

#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    /// How many of `bytes` have been written.
    written: usize,
    is_full: bool,
}

/// Splits a connection into its two halves.
pub(crate) fn split(stream: UnixStream) -> io::Result<(FrameReceiver, FrameSender)> {
    // The socket stays non-blocking.
    let socket = stream.into_std()?;
    let incoming = pipe::Receiver::from_owned_fd_unchecked(OwnedFd::from(socket.try_clone()?))?;
    let receiver = FrameReceiver { socket: incoming, inbox: BytesMut::new() };
    Ok((receiver, FrameSender { socket, output: Mutex::default(), full: Notify::new() }))
}

impl FrameReceiver {
    /// The next complete frame, if any.
    pub(crate) fn take(&mut self) -> io::Result<Option<Bytes>> {
        wire::take_frame(&mut self.inbox).map_err(io::Error::other)
    }

    /// Waits for more bytes; `false` at the end of the stream. Cancel-safe.
    pub(crate) async fn read(&mut self) -> io::Result<bool> {
        self.inbox.reserve(READ_BYTES);
        Ok(self.socket.read_buf(&mut self.inbox).await? > 0)
    }
}

impl FrameSender {
    /// Adds a frame that goes out with the next [`FrameSender::flush`].
    pub(crate) fn push(&self, fill: impl FnOnce(&mut Vec<u8>)) {
        wire::frame(&mut self.output.lock().bytes, fill);
    }

    /// Writes as much as the socket accepts without blocking.
    pub(crate) fn flush(&self) {
        let mut output = self.output.lock();
        // An error is treated like a full socket: the connection's task gets the error again, and ends.
        if !output.is_full && !output.write(&self.socket).unwrap_or(false) {
            output.is_full = true;
            self.full.notify_one();
        }
    }

    /// Writes everything, however long the socket takes.
    pub(crate) async fn flush_all(&self) -> io::Result<()> {
        self.flush();
        while self.unsent() > 0 {
            self.resume().await?;
        }
        Ok(())
    }

    /// Whether the socket's buffer is full.
    pub(crate) fn is_full(&self) -> bool {
        self.output.lock().is_full
    }

    /// How many bytes wait to be written.
    pub(crate) fn unsent(&self) -> usize {
        let output = self.output.lock();
        output.bytes.len() - output.written
    }

    /// Waits until the socket was full and has room again, and writes. For the connection's task; cancel-safe.
    pub(crate) async fn resume(&self) -> io::Result<()> {
        while !self.output.lock().is_full {
            self.full.notified().await;
        }
        let socket = OwnedFd::from(self.socket.try_clone()?);
        pipe::Sender::from_owned_fd_unchecked(socket)?.writable().await?;
        let mut output = self.output.lock();
        output.is_full = !output.write(&self.socket)?;
        Ok(())
    }

    /// Shuts the connection down in both directions, even while other references to it exist.
    pub(crate) fn shut_down(&self) {
        // Fails if the connection has already ended.
        let _ended: io::Result<()> = self.socket.shutdown(Shutdown::Both);
    }
}

impl Output {
    /// Writes without blocking; `true` if everything is written, `false` if the socket is full.
    fn write(&mut self, mut socket: &net::UnixStream) -> io::Result<bool> {
        while self.written < self.bytes.len() {
            match socket.write(&self.bytes[self.written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => self.written += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES);
        self.written = 0;
        Ok(true)
    }
}
