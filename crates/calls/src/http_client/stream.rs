//! A plain or TLS socket stream that counts its bytes and can check whether an idle connection is still open.
//!
//! A socket alone does not report two things: how many bytes went each way (was any of this request sent? is there
//! progress?), and whether an idle connection is still open *now*. The async runtime notices a close only when it next
//! polls the kernel's events; a request written in between would be lost. So a connection that was idle is checked
//! once, directly.
//!
//! A server may respond before it has read the request, and close the connection. The write that fails then must not end the
//! exchange, or the response would be lost: the rest of the request is discarded, and the reader finds the response or the end.

use super::tls::Security;
use outrigger_kernel::BoxFuture;
use std::{
    io,
    mem::MaybeUninit,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream},
};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// The byte counters of a connection, or of one of its streams.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    read: AtomicU64,
    written: AtomicU64,
    check: AtomicBool,
}

impl Traffic {
    /// Bytes read so far.
    pub(crate) fn read(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }

    /// Bytes written so far.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Bytes moved either way so far.
    pub(crate) fn total(&self) -> u64 {
        self.read().wrapping_add(self.written())
    }

    /// Makes the next read check with the kernel that the connection is still open.
    pub(crate) fn check_alive(&self) {
        self.check.store(true, Ordering::Relaxed);
    }

    pub(crate) fn count_read(&self, bytes: usize) {
        self.read.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn count_written(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

pub(crate) type Socket = Either<TcpStream, UnixStream>;

/// What leads to the server: a socket, or TLS with a proxy.
pub(crate) type Transport = Either<Socket, Box<TlsStream<Socket>>>;

type Stream = Either<Transport, Box<TlsStream<Transport>>>;

/// A connection.
#[derive(Debug)]
pub(crate) struct CountedStream {
    stream: Stream,
    security: Security,
    traffic: Arc<Traffic>,
    /// The error with which a write found the connection closed.
    closed: Option<io::ErrorKind>,
    /// Whether such a write, and those after it, are discarded instead of failing.
    discards_writes: bool,
}

impl CountedStream {
    pub(crate) fn plain(socket: Transport) -> Self {
        let stream = Either::Left(socket);
        let security = Security::Plain;
        Self { stream, security, traffic: Arc::default(), closed: None, discards_writes: true }
    }

    pub(crate) fn tls(stream: TlsStream<Transport>, security: Security) -> Self {
        let stream = Either::Right(Box::new(stream));
        Self { stream, security, traffic: Arc::default(), closed: None, discards_writes: true }
    }

    /// Waits until the peer is no longer trusted, and says why.
    pub(crate) fn distrusted(&self) -> BoxFuture<'static, String> {
        let chain = match &self.stream {
            Either::Left(_) => None,
            Either::Right(stream) => stream.get_ref().1.peer_certificates(),
        };
        let distrusted = chain.and_then(|chain| self.security.distrusted(chain));
        distrusted.unwrap_or_else(|| Box::pin(std::future::pending()))
    }

    pub(crate) fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// Lets a write to a closed connection fail. That is for a writer in another task than the reader: to wait for the response,
    /// it would take the reader's place at the socket.
    pub(crate) fn report_closed_writes(&mut self) {
        self.discards_writes = false;
    }

    /// Whether a write has found the connection closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_some()
    }

    /// Fails if the peer has closed the connection, or has sent data on an idle plain connection: such data (a 408, for
    /// instance) is not the response to the request about to be sent. Under TLS, data may be session tickets.
    fn still_idle(&self) -> io::Result<()> {
        let plain = matches!(self.stream, Either::Left(Either::Left(_)));
        let mut byte = [MaybeUninit::uninit()];
        let seen = match self.socket() {
            Either::Left(tcp) => socket2::SockRef::from(tcp).peek(&mut byte),
            Either::Right(unix) => socket2::SockRef::from(unix).peek(&mut byte),
        };
        match seen {
            Ok(0) => Err(io::ErrorKind::ConnectionReset.into()),
            Ok(_) if plain => Err(io::ErrorKind::InvalidData.into()),
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn socket(&self) -> &Socket {
        let transport = match &self.stream {
            Either::Left(transport) => transport,
            Either::Right(stream) => stream.get_ref().0,
        };
        match transport {
            Either::Left(socket) => socket,
            Either::Right(stream) => stream.get_ref().0,
        }
    }

    /// Runs `write` and counts its bytes. Once the peer has closed the connection, `length` bytes are discarded instead.
    fn write(
        &mut self,
        cx: &mut Context<'_>,
        length: usize,
        write: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        if self.closed.is_none() {
            match ready!(write(Pin::new(&mut self.stream), cx)) {
                Err(error)
                    if self.discards_writes
                        && matches!(error.kind(), BrokenPipe | ConnectionReset) =>
                {
                    self.closed = Some(error.kind());
                }
                written => {
                    return Poll::Ready(written.inspect(|sent| self.traffic.count_written(*sent)));
                }
            }
        }

        // The response comes first, since it may say that the body is needed elsewhere.
        ready!(match self.socket() {
            Either::Left(tcp) => tcp.poll_read_ready(cx),
            Either::Right(unix) => unix.poll_read_ready(cx),
        })?;
        Poll::Ready(Ok(length))
    }
}

impl AsyncRead for CountedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.traffic.check.load(Ordering::Relaxed) {
            self.traffic.check.store(false, Ordering::Relaxed);
            self.still_idle()?;
        }

        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        let read = buf.filled().len().saturating_sub(before);
        self.traffic.count_read(read);
        match self.closed {
            // The kernel reports a reset only once, and a response that it has cut short must not look complete.
            Some(reset @ io::ErrorKind::ConnectionReset) if read == 0 => {
                Poll::Ready(Err(reset.into()))
            }
            _ => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.write(cx, buf.len(), |stream, cx| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // A plain write is cheaper in the kernel.
        if let [only] = bufs {
            return self.poll_write(cx, only);
        }
        let length = bufs.iter().map(|buf| buf.len()).sum();
        self.write(cx, length, |stream, cx| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(cx, 0, |stream, cx| stream.poll_flush(cx).map_ok(|()| 0)).map_ok(drop)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
