//! Copies bytes in both directions of a connection.
//!
//! Bytes are read into a buffer of the thread, and written at once. Only what the receiver does not take moves to memory of the
//! connection, and nothing more is read until that is gone.

use outrigger_kernel::{Mono, World};
use outrigger_server::metrics::AtomicCounter;
use std::{
    cell::RefCell,
    future::poll_fn,
    io::{self, ErrorKind},
    pin::{Pin, pin},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

const BUFFER_BYTES: usize = 64 << 10;
/// Nothing is read from a side that has closed its half, so nothing else would tell that it has gone altogether.
const HALF_CLOSED_IDLE_DEFAULT: Duration = Duration::from_secs(5 * 60);

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_BYTES]);
}

/// How copying has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Neither side has more to send to the other.
    Closed,
    /// One side has broken its stream off. The other must get a reset too.
    Reset,
}

/// What the two directions of a connection share.
pub(super) struct Activity<'a> {
    world: &'a dyn World,
    /// When a byte last passed, as a [`Mono`].
    last: AtomicU64,
    /// Whether a write has met a reset or a timeout. The system reports that only once, so the next read finds what looks like a regular end.
    is_broken: AtomicBool,
    /// Whether the first direction has ended, in whatever way.
    is_half_closed: AtomicBool,
    /// Whether a direction has read its stream to the end.
    has_read_an_end: AtomicBool,
}

impl<'a> Activity<'a> {
    pub(super) fn new(world: &'a dyn World) -> Self {
        Self {
            world,
            last: AtomicU64::new(world.mono().0),
            is_broken: AtomicBool::new(false),
            is_half_closed: AtomicBool::new(false),
            has_read_an_end: AtomicBool::new(false),
        }
    }

    fn note(&self) {
        self.last.store(self.world.mono().0, Relaxed);
    }

    /// Returns once no byte has passed for `limit`. Without one, only a half-closed connection can be idle.
    pub(super) async fn idle_for(&self, limit: Option<Duration>) {
        if limit.is_none() {
            // Looking now and then is cheaper than a wake-up at the end of every connection. It is never late, since closing a half
            // restarts the idle time.
            while !self.is_half_closed.load(Relaxed) {
                self.world.sleep(HALF_CLOSED_IDLE_DEFAULT).await;
            }
        }
        let limit = limit.unwrap_or(HALF_CLOSED_IDLE_DEFAULT);
        loop {
            let idle = self.world.mono().since(Mono(self.last.load(Relaxed)));
            if idle >= limit {
                return;
            }
            self.world.sleep(limit - idle).await;
        }
    }
}

/// One direction of a connection.
pub(super) struct Direction<R, W> {
    pub(super) from: R,
    pub(super) to: W,
    /// What is written before anything more is read.
    pub(super) unsent: Vec<u8>,
    pub(super) bytes: AtomicCounter,
}

/// Which side of a direction has failed.
enum Broken {
    Sender,
    Receiver(io::Error),
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Direction<R, W> {
    async fn run(&mut self, activity: &Activity<'_>) -> End {
        match self.pass_all(activity).await {
            Ok(()) => End::Closed,
            Err(Broken::Sender) => End::Reset,
            // The other direction goes on: a server that hangs up has often said why just before.
            Err(Broken::Receiver(error)) => {
                // These two follow a regular end of the receiver's own stream, or an error that a read has reported.
                if !matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::NotConnected) {
                    activity.is_broken.store(true, Relaxed);
                }
                End::Closed
            }
        }
    }

    async fn pass_all(&mut self, activity: &Activity<'_>) -> Result<(), Broken> {
        loop {
            self.flush(activity).await.map_err(Broken::Receiver)?;
            poll_fn(|context| self.poll_pass(context, activity)).await?;
            if self.unsent.is_empty() {
                break;
            }
        }

        if activity.is_broken.load(Relaxed) {
            return Err(Broken::Sender);
        }
        // After the second end, both sockets are closed at once. Neither has unread bytes, so that sends a regular end too.
        if activity.has_read_an_end.swap(true, Relaxed) {
            return Ok(());
        }
        self.to.shutdown().await.map_err(Broken::Receiver)
    }

    async fn flush(&mut self, activity: &Activity<'_>) -> io::Result<()> {
        let unsent = std::mem::take(&mut self.unsent);
        let mut rest = &unsent[..];
        while !rest.is_empty() {
            let written = self.to.write(rest).await?;
            if written == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            rest = &rest[written..];
            activity.note();
        }
        Ok(())
    }

    /// Ready at the end of the stream, or when bytes are left in `unsent`.
    fn poll_pass(
        &mut self,
        context: &mut Context<'_>,
        activity: &Activity<'_>,
    ) -> Poll<Result<(), Broken>> {
        BUFFER.with_borrow_mut(|buffer| {
            loop {
                let mut read = ReadBuf::new(buffer);
                ready!(Pin::new(&mut self.from).poll_read(context, &mut read))
                    .map_err(|_| Broken::Sender)?;
                let received = read.filled();
                if received.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                activity.note();
                self.bytes.add(received.len() as u64);

                let written = match Pin::new(&mut self.to).poll_write(context, received) {
                    Poll::Ready(written) => written.map_err(Broken::Receiver)?,
                    Poll::Pending => 0,
                };
                if written < received.len() {
                    self.unsent = received[written..].to_vec();
                    return Poll::Ready(Ok(()));
                }
            }
        })
    }
}

/// Copies until both directions have ended, or a sender has failed. The caller then closes both sides.
pub(super) async fn both_ways<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    one: &mut Direction<R, W>,
    other: &mut Direction<R, W>,
    activity: &Activity<'_>,
) -> End {
    let mut one = pin!(one.run(activity));
    let mut other = pin!(other.run(activity));
    // In random order, so that a large transfer does not use up each turn of the task.
    let (first, has_one_ended) = tokio::select! {
        end = &mut one => (end, true),
        end = &mut other => (end, false),
    };
    if first == End::Reset {
        return End::Reset;
    }

    // The end of a stream counts as activity: it may be what the other side has waited for.
    activity.note();
    activity.is_half_closed.store(true, Relaxed);
    if has_one_ended { other.await } else { one.await }
}

#[cfg(test)]
mod tests {
    use super::{Activity, Direction, End, HALF_CLOSED_IDLE_DEFAULT, both_ways};
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::{
        io::{self, ErrorKind},
        pin::Pin,
        task::{Context, Poll},
        time::Duration,
    };
    use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};

    /// A receiver whose writes fail.
    struct Failing(ErrorKind);

    impl AsyncWrite for Failing {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &[u8],
        ) -> Poll<io::Result<usize>> {
            Poll::Ready(Err(self.0.into()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_that_only_a_write_has_seen_is_no_regular_end() {
        for (error, expected) in [
            (ErrorKind::ConnectionReset, End::Reset),
            (ErrorKind::TimedOut, End::Reset),
            (ErrorKind::HostUnreachable, End::Reset),
            (ErrorKind::BrokenPipe, End::Closed),
        ] {
            let world = SimWorld::new(1);
            let activity = Activity::new(&*world);
            let direction = |from: &'static [u8]| Direction {
                from,
                to: Failing(error),
                unsent: Vec::new(),
                bytes: Default::default(),
            };
            direction(b"request").run(&activity).await;
            assert_eq!(direction(b"").run(&activity).await, expected, "{error}");
        }
    }

    /// Copies between the two, of which `backend` first gets `hello `.
    async fn relay(client: DuplexStream, backend: DuplexStream, activity: &Activity<'_>) -> End {
        let (from_client, to_client) = split(client);
        let (from_backend, to_backend) = split(backend);
        let direction = |from, to, unsent: &[u8]| Direction {
            from,
            to,
            unsent: unsent.to_vec(),
            bytes: Default::default(),
        };
        let mut up = direction(from_client, to_backend, b"hello ");
        let mut down = direction(from_backend, to_client, b"");
        both_ways(&mut up, &mut down, activity).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_backend_gets_every_byte_and_responds_after_the_client_has_closed_its_half() {
        let world = SimWorld::new(1);
        let activity = Activity::new(&*world);
        let (mut client, near) = duplex(100_000);
        let (far, mut backend) = duplex(777);
        let request = Vec::from_iter((0..300_000_u32).map(|number| (number % 251) as u8));

        let asking = async {
            client.write_all(&request).await.unwrap();
            client.shutdown().await.unwrap();
            let mut response = Vec::new();
            client.read_to_end(&mut response).await.unwrap();
            response
        };
        let echoing = async {
            let mut received = Vec::new();
            backend.read_to_end(&mut received).await.unwrap();
            world.sleep(HALF_CLOSED_IDLE_DEFAULT / 2).await;
            backend.write_all(&received).await.unwrap();
            backend.shutdown().await.unwrap();
        };
        let (end, response, ()) = tokio::join!(relay(near, far, &activity), asking, echoing);
        assert_eq!(end, End::Closed);
        assert!(response == [&b"hello "[..], &request].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_half_closed_connection_has_a_default_idle_time() {
        const DAY: Duration = Duration::from_secs(86_400);
        let world = SimWorld::new(1);
        let activity = Activity::new(&*world);
        let (mut client, near) = duplex(64);
        let (far, _backend) = duplex(64);

        let began = world.mono();
        let leaving = async {
            world.sleep(DAY).await;
            client.shutdown().await.unwrap();
        };
        let waiting = async {
            tokio::join!(leaving, activity.idle_for(None));
            let by_default = world.mono().since(began);
            activity.idle_for(Some(DAY)).await;
            [by_default, world.mono().since(began)].map(|time| time.as_secs())
        };
        let expected = [DAY + HALF_CLOSED_IDLE_DEFAULT, DAY * 2].map(|time| time.as_secs());
        tokio::select! {
            end = relay(near, far, &activity) => panic!("{end:?}"),
            times = waiting => assert_eq!(times, expected),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_byte_in_either_direction_restarts_the_idle_time() {
        let world = SimWorld::new(1);
        let activity = Activity::new(&*world);
        let (mut client, near) = duplex(64);
        let (far, mut backend) = duplex(64);

        let began = world.mono();
        let talking = async {
            for side in [&mut client, &mut backend] {
                world.sleep(Duration::from_secs(9)).await;
                side.write_all(b"x").await.unwrap();
            }
        };
        let waiting =
            async { tokio::join!(talking, activity.idle_for(Some(Duration::from_secs(10)))) };
        tokio::select! {
            end = relay(near, far, &activity) => panic!("{end:?}"),
            _ = waiting => assert_eq!(world.mono().since(began).as_secs(), 28),
        }
    }
}
