//! A stream of bytes that outlasts the connections that carry it: each end keeps what it has sent until the other confirms
//! it, and sends the rest again on the next connection.
//!
//! ```text
//!   record = bytes received so far (8 bytes) ++ length (4 bytes) ++ data
//! ```
//!
//! A record without data is a confirmation and a keep-alive. The length [`END`] ends the stream.
//! Missing keep-alives mean that a connection is broken. Whether the other process is down is for `liveness.rs` to say.

use bytes::{Buf, Bytes, BytesMut};
use outrigger_kernel::{Deadline, Mono, World, within};
use std::{io, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, DuplexStream, split},
    io::{ReadHalf, WriteHalf},
    sync::watch,
};

const END: u32 = u32::MAX;
/// The most data in one record.
const RECORD_BYTES_MAX: usize = 64 * 1024;
/// The user's writes wait while this much is unconfirmed.
const UNCONFIRMED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// This much is confirmed without waiting for the next record.
const CONFIRM_BYTES: u64 = 256 * 1024;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// After this much silence a connection counts as broken.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// One end of the stream.
pub(super) struct Resumable {
    outgoing: Outgoing,
    incoming: Incoming,
    progress: watch::Sender<Progress>,
}

/// Positions in the stream, in bytes.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// What this end has received.
    received: u64,
    /// What the other end has.
    confirmed: u64,
}

struct Outgoing {
    user: ReadHalf<DuplexStream>,
    unconfirmed: BytesMut,
    /// The position of the first unconfirmed byte.
    start: u64,
}

struct Incoming {
    user: WriteHalf<DuplexStream>,
    /// Received, and not yet taken by the user.
    waiting: Bytes,
    /// When the last record arrived.
    heard_at: Option<Mono>,
}

impl Resumable {
    /// A new end, and the stream that its user reads and writes.
    pub(super) fn new() -> (Self, DuplexStream) {
        let (stream, inner) = tokio::io::duplex(RECORD_BYTES_MAX);
        let (from_user, to_user) = split(inner);
        let outgoing = Outgoing { user: from_user, unconfirmed: BytesMut::new(), start: 0 };
        let incoming = Incoming { user: to_user, waiting: Bytes::new(), heard_at: None };
        (Self { outgoing, incoming, progress: watch::Sender::default() }, stream)
    }

    /// Whether keep-alives have stayed out. A process that ends closes its connection at once.
    pub(super) fn is_silent(&self, now: Mono) -> bool {
        self.incoming.heard_at.is_some_and(|at| now.since(at) > 2 * KEEP_ALIVE_INTERVAL)
    }

    /// Carries the stream over `connection`, until either user has ended it. Cancel-safe.
    ///
    /// # Errors
    /// When the connection breaks; the stream can go on over another one.
    pub(super) async fn carry(
        &mut self,
        connection: impl AsyncRead + AsyncWrite,
        world: &dyn World,
    ) -> io::Result<()> {
        let (from, mut to) = split(connection);
        let mut from = BufReader::new(from);
        let received = self.progress.borrow().received;
        let greeting = async {
            to.write_u64(received).await?;
            from.read_u64().await
        };
        let confirmed = promptly(world, greeting).await?;
        self.progress.send_modify(|progress| progress.confirmed = confirmed);

        // What a user wrote before it gave up on a broken stream is outdated: its events have gone to others.
        if self.incoming.heard_at.is_some() && self.incoming.user.write(&[]).await.is_err() {
            to.write_all(&[&received.to_be_bytes()[..], &END.to_be_bytes()].concat()).await?;
            return to.shutdown().await;
        }
        tokio::select! {
            biased;
            ended = self.incoming.receive(from, &self.progress, world) => ended,
            ended = self.outgoing.send(to, self.progress.subscribe(), world) => ended,
        }
    }
}

impl Incoming {
    async fn receive(
        &mut self,
        mut from: impl AsyncRead + Unpin,
        progress: &watch::Sender<Progress>,
        world: &dyn World,
    ) -> io::Result<()> {
        loop {
            if self.user.write_all_buf(&mut self.waiting).await.is_err() {
                // The user is gone, which the sending half tells the other end.
                return std::future::pending().await;
            }

            let record = async {
                let confirmed = from.read_u64().await?;
                let length = from.read_u32().await?;
                let mut data = match length as usize {
                    _ if length == END => return Ok(None),
                    length @ ..=RECORD_BYTES_MAX => vec![0; length],
                    _ => return Err(io::ErrorKind::InvalidData.into()),
                };
                from.read_exact(&mut data).await?;
                Ok(Some((confirmed, data)))
            };
            let Some((confirmed, data)) = promptly(world, record).await? else { return Ok(()) };
            progress.send_modify(|progress| {
                *progress = Progress { received: progress.received + data.len() as u64, confirmed };
            });
            self.waiting = data.into();
            self.heard_at = Some(world.mono());
        }
    }
}

impl Outgoing {
    async fn send(
        &mut self,
        mut to: impl AsyncWrite + Unpin,
        mut progress: watch::Receiver<Progress>,
        world: &dyn World,
    ) -> io::Result<()> {
        // How many of the unconfirmed bytes this connection has carried.
        let mut sent = 0_usize;
        let mut has_ended = false;
        loop {
            let Progress { received, confirmed } = *progress.borrow();
            sent = sent.saturating_sub(self.confirm(confirmed)?);
            let data = &self.unconfirmed[sent..self.unconfirmed.len().min(sent + RECORD_BYTES_MAX)];
            let length = if has_ended { END } else { u32::try_from(data.len()).unwrap_or(END) };
            to.write_all(&[&received.to_be_bytes()[..], &length.to_be_bytes(), data].concat())
                .await?;
            sent += data.len();
            if has_ended {
                return to.shutdown().await;
            }
            if sent < self.unconfirmed.len() {
                continue;
            }

            let is_full = sent >= UNCONFIRMED_BYTES_MAX;
            let is_due = |latest: &Progress| {
                latest.received - received >= CONFIRM_BYTES
                    || is_full && latest.confirmed > confirmed
            };
            self.unconfirmed.reserve(RECORD_BYTES_MAX / 4);
            tokio::select! {
                biased;
                read = self.user.read_buf(&mut self.unconfirmed), if !is_full => has_ended = read? == 0,
                _ = progress.wait_for(is_due) => {}
                () = world.sleep(KEEP_ALIVE_INTERVAL) => {}
            }
        }
    }

    /// Discards the bytes before `position`, and returns their number.
    fn confirm(&mut self, position: u64) -> io::Result<usize> {
        let count = position.checked_sub(self.start).and_then(|count| usize::try_from(count).ok());
        let count = count.filter(|count| *count <= self.unconfirmed.len());
        let count = count.ok_or(io::ErrorKind::InvalidData)?;
        self.unconfirmed.advance(count);
        self.start = position;
        Ok(count)
    }
}

/// Fails if `read` takes longer than a working connection is silent.
pub(super) async fn promptly<T>(
    world: &dyn World,
    read: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    within(world, Deadline::after(world, SILENCE_MAX), read).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::{Resumable, UNCONFIRMED_BYTES_MAX};
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy, duplex, split};

    /// Sends `bytes`, and expects the same.
    async fn exchange(stream: &mut DuplexStream, bytes: &[u8]) {
        let (mut from, mut to) = split(stream);
        let mut received = vec![0; bytes.len()];
        tokio::try_join!(to.write_all(bytes), from.read_exact(&mut received)).unwrap();
        assert!(received == bytes);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_was_given_up_while_it_was_broken_delivers_no_more() {
        let world = SimWorld::new(7);
        let (mut north, mut one) = Resumable::new();
        let (mut south, mut other) = Resumable::new();
        let mut connect = async || {
            let (near, far) = duplex(5_000);
            tokio::join!(north.carry(near, &*world), south.carry(far, &*world))
        };
        tokio::select! {
            biased;
            _ = connect() => unreachable!(),
            () = world.sleep(Duration::from_secs(1)) => {}
        }
        one.write_all(b"outdated").await.unwrap();
        drop(one);
        assert!(matches!(connect().await, (Ok(()), Ok(()))));
        drop(south);
        assert_eq!(other.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn every_byte_arrives_once_over_connections_that_break_or_fall_silent() {
        let world = SimWorld::new(7);
        let bytes: Vec<u8> = (0..=250).cycle().take(UNCONFIRMED_BYTES_MAX * 3 / 2).collect();
        let (mut north, mut one) = Resumable::new();
        let (mut south, mut other) = Resumable::new();
        let users = async {
            tokio::join!(exchange(&mut one, &bytes), exchange(&mut other, &bytes));
            world.sleep(Duration::from_secs(60)).await;
            one.write_all(b"last").await.unwrap();
            drop(one);
            let mut rest = Vec::new();
            other.read_to_end(&mut rest).await.unwrap();
            assert_eq!(rest, b"last");
        };

        let network = async {
            for connection in 0.. {
                let (near, left) = duplex(5_000);
                let (far, right) = duplex(5_000);
                let relay = async {
                    let (left_in, mut left_out) = split(left);
                    let (mut right_in, mut right_out) = split(right);
                    let limit = if connection < 40 { world.random() % 200_000 } else { u64::MAX };
                    let mut left_in = left_in.take(limit);
                    tokio::select! {
                        biased;
                        _ = copy(&mut left_in, &mut right_out) => {}
                        _ = copy(&mut right_in, &mut left_out) => {}
                    }
                    world.sleep(Duration::from_secs(connection % 2 * 10)).await;
                };

                let ends =
                    tokio::join!(north.carry(near, &*world), south.carry(far, &*world), relay);
                if let (Ok(()), Ok(()), ()) = ends {
                    drop(south);
                    return assert_eq!(connection, 40, "an idle connection does not break");
                }
            }
        };
        tokio::join!(users, network);
    }
}
