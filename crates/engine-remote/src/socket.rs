//! Framed reading and writing on a Unix socket connection.
//!
//! Each is registered with the runtime by itself, the outgoing one only while the socket is full. A socket that is registered for
//! both is also woken when the other side has *read*: twice per exchange, for nothing, in the middle of it.

use crate::wire;
use bytes::{Bytes, BytesMut};
use std::{
    io::{self, Write},
    net::Shutdown,
    os::{fd::OwnedFd, unix::net},
    sync::{Mutex, MutexGuard, PoisonError},
};
use tokio::{
    io::AsyncReadExt,
    net::{UnixStream, unix::pipe},
    sync::Notify,
};

/// Read at once, where there is as much.
const READ_BYTES: usize = 64 * 1024;
/// What is kept of an output buffer that has been larger.
const KEPT_BYTES: usize = 256 * 1024;

/// What comes in.
pub(crate) struct FrameReceiver {
    /// Read like a pipe, which is only ever read from.
    socket: pipe::Receiver,
    inbox: BytesMut,
}

/// What goes out. Callers write for themselves; what the socket does not take is left to the task of the connection.
pub(crate) struct FrameSender {
    socket: net::UnixStream,
    output: Mutex<Output>,
    /// Tells the connection's task that the socket is full.
    full: Notify,
}

#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    /// How much of them is written.
    written: usize,
    is_full: bool,
}

/// Takes a connection apart.
pub(crate) fn split(stream: UnixStream) -> io::Result<(FrameReceiver, FrameSender)> {
    // Stays one that never blocks.
    let socket = stream.into_std()?;
    let incoming = pipe::Receiver::from_owned_fd_unchecked(OwnedFd::from(socket.try_clone()?))?;
    let receiver = FrameReceiver { socket: incoming, inbox: BytesMut::new() };
    Ok((receiver, FrameSender { socket, output: Mutex::default(), full: Notify::new() }))
}

impl FrameReceiver {
    /// The next frame that has arrived whole.
    pub(crate) fn take(&mut self) -> io::Result<Option<Bytes>> {
        wire::take_frame(&mut self.inbox).map_err(io::Error::other)
    }

    /// Waits for more bytes; `false` when there will be none. Cancel-safe.
    pub(crate) async fn read(&mut self) -> io::Result<bool> {
        self.inbox.reserve(READ_BYTES);
        Ok(self.socket.read_buf(&mut self.inbox).await? > 0)
    }
}

impl FrameSender {
    fn output(&self) -> MutexGuard<'_, Output> {
        self.output.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a frame that goes out with the next [`FrameSender::flush`].
    pub(crate) fn push(&self, fill: impl FnOnce(&mut Vec<u8>)) {
        wire::frame(&mut self.output().bytes, fill);
    }

    /// Writes what the socket takes.
    pub(crate) fn flush(&self) {
        let mut output = self.output();
        // After an error there is no more room either: the connection's task meets the error again, and ends.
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

    /// Whether the socket takes nothing at the moment.
    pub(crate) fn is_full(&self) -> bool {
        self.output().is_full
    }

    /// How many bytes wait to be written.
    pub(crate) fn unsent(&self) -> usize {
        let output = self.output();
        output.bytes.len() - output.written
    }

    /// Waits until the socket was full and has room again, and writes. For the connection's task; cancel-safe.
    pub(crate) async fn resume(&self) -> io::Result<()> {
        while !self.output().is_full {
            self.full.notified().await;
        }
        let socket = OwnedFd::from(self.socket.try_clone()?);
        pipe::Sender::from_owned_fd_unchecked(socket)?.writable().await?;
        let mut output = self.output();
        output.is_full = !output.write(&self.socket)?;
        Ok(())
    }

    /// Ends the connection for both sides, even while others still hold this.
    pub(crate) fn hang_up(&self) {
        // One that has ended already needs no end.
        let _ended: io::Result<()> = self.socket.shutdown(Shutdown::Both);
    }
}

impl Output {
    /// Whether everything is written; otherwise the socket is full.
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
