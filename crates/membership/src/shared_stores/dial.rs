//! [`Dialler`]: connects to the announced holder of a store, and cuts the connection when another is announced.
//!
//! ```text
//!   request = app ++ name, each with its length (2 bytes) in front;  response = 1 byte;  then the protocol of `engine-remote`
//! ```
//!
//! A process that does not hold the store closes the stream instead of responding.

use super::board::{Board, Holder};
use crate::peers::{Location, PeerTunnels};
use futures_util::FutureExt;
use outrigger_engine_remote::{Server, ShareError};
use outrigger_kernel::{Deadline, Mono, StorageName, within};
use parking_lot::Mutex;
use std::{io, net::Shutdown, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    sync::watch,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The time between two attempts, unless the board changes.
const DIAL_INTERVAL: Duration = Duration::from_millis(500);
/// Enough to try the direct way and then the socket.
const DIAL_TIMEOUT: Duration = Duration::from_secs(6);
/// How long requests wait for a holder. The claim of one that was killed lasts five seconds.
const TAKEOVER_MAX: Duration = Duration::from_secs(7);

/// All that decides where a connection leads.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Route {
    term: Option<u64>,
    is_direct: bool,
}

#[derive(Default)]
struct Attempts {
    last: Option<(Route, Mono)>,
    /// Since when they fail.
    failing_since: Option<Mono>,
    /// Ends the task that would cut the last connection.
    cutter: Option<DropGuard>,
}

pub(super) struct Dialler {
    pub(super) board: Arc<Board>,
    pub(super) name: String,
    /// Where this process is.
    pub(super) own: watch::Receiver<Location>,
    tunnels: Option<Arc<PeerTunnels>>,
    /// Set while this process holds the store.
    server: Mutex<Option<Arc<Server>>>,
    attempts: Mutex<Attempts>,
}

impl Dialler {
    pub(super) fn new(
        board: Arc<Board>,
        name: &str,
        tunnels: Option<Arc<PeerTunnels>>,
    ) -> Arc<Self> {
        let own = match &tunnels {
            Some(tunnels) => tunnels.own(),
            None => watch::channel(Location::default()).1,
        };
        let name = name.to_owned();
        Arc::new(Self {
            board,
            name,
            own,
            tunnels,
            server: Mutex::default(),
            attempts: Mutex::default(),
        })
    }

    pub(super) fn server(&self) -> Option<Arc<Server>> {
        self.server.lock().clone()
    }

    pub(super) fn set_server(&self, server: Option<Arc<Server>>) {
        *self.server.lock() = server;
    }

    /// Whether the last attempt has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.attempts.lock().failing_since.is_some()
    }

    /// One attempt, for [`Shared::dialling`](outrigger_engine_remote::Shared::dialling).
    pub(super) async fn dial(self: Arc<Self>) -> Result<UnixStream, ShareError> {
        let world = self.board.world();
        let last = self.attempts.lock().last;
        if let Some((route, at)) = last {
            let pause = DIAL_INTERVAL.saturating_sub(world.mono().since(at));
            let deadline = Deadline::after(world, pause);
            within(world, deadline, self.until_other_than(route)).await.unwrap_or_default();
        }

        let (holder, route) = self.announced();
        self.attempts.lock().last = Some((route, world.mono()));
        let connecting = within(world, Deadline::after(world, DIAL_TIMEOUT), self.connect(holder));
        let connected = tokio::select! {
            biased;
            connected = Box::pin(connecting) => connected.map_err(io::Error::other).flatten(),
            () = self.until_other_than(route) => Err(io::Error::other("its holder has changed")),
        };

        let stream = connected.and_then(|stream| self.cut_when_outdated(stream, route));
        let stream = stream.map_err(|error| self.refusal(error))?;
        self.attempts.lock().failing_since = None;
        Ok(stream)
    }

    /// Decides whether requests go on waiting after an attempt has failed with `error`.
    fn refusal(&self, error: io::Error) -> ShareError {
        let now = self.board.world().mono();
        let since = *self.attempts.lock().failing_since.get_or_insert(now);
        let row = self.board.rows().borrow().of(&self.name);
        match row.failure(self.board.main.now()) {
            Some(failure) => ShareError::Denied(failure.into()),
            None if now.since(since) < TAKEOVER_MAX => ShareError::NotServed(error),
            None if row.holder.is_none() => ShareError::Denied(error.into()),
            None => {
                let why = format!("the runtime that holds its database cannot be reached: {error}");
                ShareError::Denied(why.into())
            }
        }
    }

    fn announced(&self) -> (Option<Holder>, Route) {
        let holder = self.board.rows().borrow().of(&self.name).holder;
        let is_direct = match (&holder, &self.tunnels) {
            (Some(holder), Some(tunnels)) => tunnels.is_direct(&holder.location),
            _ => false,
        };
        let term = holder.as_ref().map(|holder| holder.term);
        (holder, Route { term, is_direct })
    }

    async fn until_other_than(&self, route: Route) {
        let mut rows = self.board.rows();
        let mut own = self.own.clone();
        own.mark_unchanged();
        while self.announced().1 == route {
            tokio::select! {
                _ = rows.changed() => {}
                Ok(()) = own.changed() => {}
            }
        }
    }

    async fn connect(&self, holder: Option<Holder>) -> io::Result<UnixStream> {
        let unheld = || io::Error::other("no runtime that has its address holds its database");
        let location = holder.ok_or_else(unheld)?.location;
        let is_own = location.process == self.own.borrow().process;
        if is_own {
            // For the requests that began before this process held the store.
            let (near, far) = UnixStream::pair()?;
            self.server().ok_or_else(unheld)?.serve(far);
            return Ok(near);
        }

        let mut stream = self.tunnels.as_ref().ok_or_else(unheld)?.open(&location).await?;
        for text in [self.board.app.as_str(), self.name.as_str()] {
            stream.write_u16(u16::try_from(text.len()).map_err(io::Error::other)?).await?;
            stream.write_all(text.as_bytes()).await?;
        }
        stream.read_u8().await?;
        Ok(stream)
    }

    /// A holder that is paused or cut off does not end its connections, and requests on them would wait although it has been replaced.
    fn cut_when_outdated(
        self: &Arc<Self>,
        stream: UnixStream,
        route: Route,
    ) -> io::Result<UnixStream> {
        let stream = stream.into_std()?;
        let socket = stream.try_clone()?;
        let dialler = Arc::clone(self);
        let cutting = async move {
            dialler.until_other_than(route).await;
            drop(socket.shutdown(Shutdown::Both));
        };

        let replaced = CancellationToken::new();
        let cutting = replaced.clone().run_until_cancelled_owned(Box::pin(cutting));
        drop(self.board.world().spawn("store connection", Box::pin(cutting.map(drop))));
        self.attempts.lock().cutter = Some(replaced.drop_guard());
        UnixStream::from_std(stream)
    }

    /// Ends the task of the last connection, which keeps this dialler alive.
    pub(super) fn hang_up(&self) {
        self.attempts.lock().cutter = None;
    }
}

/// Reads which store another process wants: its app and its name.
pub(super) async fn read_request(stream: &mut UnixStream) -> io::Result<(StorageName, String)> {
    let app = StorageName::from_text(read_text(stream).await?);
    Ok((app, read_text(stream).await?))
}

/// Says that this process holds it.
pub(super) async fn confirm(stream: &mut UnixStream) -> io::Result<()> {
    stream.write_u8(0).await
}

async fn read_text(stream: &mut UnixStream) -> io::Result<String> {
    let mut text = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut text).await?;
    String::from_utf8(text).map_err(io::Error::other)
}
