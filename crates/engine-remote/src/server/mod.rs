//! The server, run by the holder of a folder: offers its engine to the other processes of this user.
//!
//! One task per connection reads requests, has the engine answer them and writes the answers. A client that is slow to read is
//! not read from: it costs what its limits allow.

mod connection;
mod engine_calls;
mod snapshots;
mod watches;

use crate::{
    limits::{CONNECTIONS_MAX, HANDSHAKE_TIMEOUT},
    socket_path,
    wire::{self, Response},
};
use connection::ServedConnection;
pub(crate) use engine_calls::{commit, revision_of};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::KeySpace;
use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    sync::watch,
};

/// Serves an engine on a listener. Dropping it ends its connections.
pub struct Server {
    engine: Arc<dyn KeySpace>,
    world: Arc<dyn World>,
    /// Whether connections only complete the requests in progress.
    draining: watch::Sender<bool>,
    /// The number of connections that have not been drained.
    busy: Arc<watch::Sender<usize>>,
    connections: Arc<AtomicUsize>,
    connections_max: usize,
    /// Counts the connections that have ended.
    departures: Arc<watch::Sender<u64>>,
}

/// Calls a function when dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl Server {
    /// Creates a server for `engine`; connections are accepted by [`Server::accept`].
    #[must_use]
    pub fn new(engine: Arc<dyn KeySpace>, world: Arc<dyn World>) -> Self {
        Self::with_departures(engine, world, Arc::new(watch::channel(0).0))
    }

    /// Like [`Server::new`], and counts the connections that have ended in `departures`.
    pub(crate) fn with_departures(
        engine: Arc<dyn KeySpace>,
        world: Arc<dyn World>,
        departures: Arc<watch::Sender<u64>>,
    ) -> Self {
        let draining = watch::channel(false).0;
        let busy = Arc::new(watch::channel(0).0);
        Self {
            engine,
            world,
            draining,
            busy,
            connections: Arc::default(),
            connections_max: CONNECTIONS_MAX,
            departures,
        }
    }

    /// The same server with another limit of connections.
    #[must_use]
    pub fn with_connections_max(self, connections_max: usize) -> Self {
        Self { connections_max, ..self }
    }

    /// Accepts connections until this future is dropped. Accepted connections stay open.
    pub async fn accept(&self, listener: &UnixListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => self.serve(stream),
                Err(error) => {
                    // Usually out of file descriptors. Queued connections are accepted once some are free again.
                    tracing::warn!(%error, "a connection to the data folder was not accepted");
                    self.world.sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// Serves one connection in the background.
    pub fn serve(&self, stream: UnixStream) {
        match socket_path::foreign_user(&stream) {
            Ok(None) => {}
            Ok(Some(uid)) => {
                return tracing::warn!(uid, "another user tried to reach the data folder");
            }
            Err(error) => return tracing::debug!(%error, "a connection ended at once"),
        }

        let other_connections = self.connections.fetch_add(1, Ordering::SeqCst);
        let reached_limit =
            (other_connections >= self.connections_max).then_some(self.connections_max);
        let connections = self.connections.clone();
        let departures = self.departures.clone();
        let ended = OnDrop(move || {
            connections.fetch_sub(1, Ordering::SeqCst);
            departures.send_modify(|departures| *departures += 1);
        });
        let engine = self.engine.clone();
        let world = self.world.clone();
        let draining = self.draining.subscribe();
        let busy = self.busy.clone();
        let connection = async move {
            let _ended = ended;
            if let Err(error) =
                serve_client(stream, engine, &*world, draining, busy, reached_limit).await
            {
                tracing::debug!(%error, "a connection to the data folder ended");
            }
        };
        drop(self.world.spawn("data folder connection", Box::pin(connection)));
    }

    /// Stops reading requests, and waits up to `timeout` for those in progress. Returns whether all were completed.
    pub async fn drain(&self, timeout: Duration) -> bool {
        self.draining.send_replace(true);
        let mut busy = self.busy.subscribe();
        let deadline = Deadline::after(&*self.world, timeout);
        within(&*self.world, deadline, busy.wait_for(|busy| *busy == 0)).await.is_ok()
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Server({} connections)", self.connections.load(Ordering::SeqCst))
    }
}

async fn serve_client(
    mut stream: UnixStream,
    engine: Arc<dyn KeySpace>,
    world: &dyn World,
    mut draining: watch::Receiver<bool>,
    busy: Arc<watch::Sender<usize>>,
    reached_limit: Option<usize>,
) -> io::Result<()> {
    let timeout = Deadline::after(world, HANDSHAKE_TIMEOUT);
    within(world, timeout, greet(&mut stream)).await.map_err(io::Error::other)??;
    if let Some(limit) = reached_limit {
        let why = format!("the data folder has {limit} connections, and more are refused");
        let mut refusal = Vec::new();
        wire::frame(&mut refusal, |out| Response::Refused { why }.put(out));
        return stream.write_all(&refusal).await;
    }

    // Counted before checking for a drain: either the server sees this connection, or the connection sees the drain.
    busy.send_modify(|busy| *busy += 1);
    let busy = OnDrop(move || busy.send_modify(|busy| *busy -= 1));
    let mut connection = ServedConnection::new(stream, engine)?;
    tokio::select! {
        biased;
        // An error means that the server was dropped, and the engine with it.
        drains = draining.wait_for(|draining| *draining) => drop(drains.map_err(io::Error::other)?),
        ended = connection.run(world) => return ended,
    }
    connection.drain().await?;
    drop(busy);

    // Stay connected until the server is dropped: the end of the connection tells the client to look for another
    // holder.
    draining.changed().await.map_err(io::Error::other)
}

/// Always sends this side's protocol version, and fails unless the client's is the same.
async fn greet(stream: &mut UnixStream) -> io::Result<()> {
    let mut theirs = [0; wire::GREETING_BYTES];
    stream.read_exact(&mut theirs).await?;
    stream.write_all(&wire::greeting(wire::VERSION)).await?;
    match wire::peer_version(theirs).map_err(io::Error::other)? {
        wire::VERSION => Ok(()),
        version => Err(io::Error::other(format!("it speaks version {version}"))),
    }
}
