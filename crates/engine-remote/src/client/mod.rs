//! The client, used by a follower: a key space whose engine is in another process.
//!
//! A call takes the connection that there is, waits for the next one while there is none, and is sent again when its connection
//! breaks, until it times out. `crate::shared::failover` ensures that there is a connection, or that the engine is in this
//! process after all.

mod commit;
mod connect;
mod connection;
mod snapshot;
mod state;
mod watch;

pub(crate) use connect::{Connected, connect};
pub(crate) use connection::{Connection, NoAnswer};
pub(crate) use snapshot::RemoteSnapshot;
pub(crate) use state::FollowerState;

use crate::wire::{Answer, Request};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{KeySpace, ReadError};
use std::{
    os::unix::ffi::OsStrExt,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::watch::{Receiver, Sender, channel};

const SILENT: &str = "the process that holds the data folder does not answer";
const UNEXPECTED: &str = "the answer is one to another question";

/// What all calls of a follower share.
pub(crate) struct Follower {
    pub(crate) world: Arc<dyn World>,
    pub(crate) state: FollowerState,
    engine: Sender<Engine>,
    /// The engine, once it is in this process. It stays here until the process ends.
    own: OnceLock<Arc<dyn KeySpace>>,
    /// Numbers snapshots and watches.
    numbers: AtomicU64,
    /// How many connections have ended that were served here.
    pub(crate) departures: Arc<Sender<u64>>,
    /// Why the engine of this process has stopped for good, or could not be opened.
    failure: Sender<Option<String>>,
}

/// Where the engine is.
#[derive(Clone)]
pub(crate) enum Engine {
    /// No process has it, and perhaps why.
    Missing(Option<Arc<str>>),
    At(Route),
    /// This process has closed the folder, or given it up.
    Closed(Arc<str>),
}

/// Where a call goes.
#[derive(Clone)]
pub(crate) enum Route {
    Remote(Arc<Connection>),
    Own(Arc<dyn KeySpace>),
}

impl Follower {
    pub(crate) fn new(world: Arc<dyn World>) -> Arc<Self> {
        Arc::new(Self {
            world,
            state: FollowerState::default(),
            engine: channel(Engine::Missing(None)).0,
            own: OnceLock::new(),
            numbers: AtomicU64::new(1),
            departures: Arc::new(channel(0).0),
            failure: channel(None).0,
        })
    }

    pub(crate) fn own(&self) -> Option<&Arc<dyn KeySpace>> {
        self.own.get()
    }

    /// The process that has the engine, as far as is known.
    pub(crate) fn holder(&self) -> Option<u32> {
        match &*self.engine.borrow() {
            Engine::At(Route::Own(_)) => Some(std::process::id()),
            Engine::At(Route::Remote(connection)) => connection.holder(),
            Engine::Missing(_) | Engine::Closed(_) => None,
        }
    }

    /// Tells where the engine is.
    pub(crate) fn engine(&self) -> Receiver<Engine> {
        self.engine.subscribe()
    }

    /// Calls go to `engine` from now on.
    pub(crate) fn hold(&self, engine: Arc<dyn KeySpace>) {
        let engine = self.own.get_or_init(|| engine).clone();
        self.state.detach();
        self.engine.send_replace(Engine::At(Route::Own(engine)));
    }

    /// Calls go over `connection` from now on. Standing watches go first: nothing that is committed over it may come before them.
    pub(crate) fn follow(&self, connection: Arc<Connection>) {
        self.state.attach(&connection);
        self.engine.send_replace(Engine::At(Route::Remote(connection)));
    }

    pub(crate) fn miss(&self, why: Option<&str>) {
        self.engine.send_replace(Engine::Missing(why.map(Arc::from)));
    }

    /// Calls are refused from now on. An engine in this process says for itself what has become of it.
    pub(crate) fn close(&self, why: &str) {
        if self.own().is_none() {
            // With the last reference to the connection it ends, which tells the holder that this process has gone.
            self.state.detach();
            self.engine.send_replace(Engine::Closed(Arc::from(why)));
        }
    }

    /// Takes note of why this process can no longer hold the folder. The first reason counts.
    pub(crate) fn fail(&self, why: String) {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            failure.get_or_insert(why);
            is_first
        });
    }

    pub(crate) fn failure(&self) -> Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// The number of the next snapshot or watch.
    fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    fn timeout(&self) -> Deadline {
        Deadline::after(&*self.world, crate::limits::REQUEST_TIMEOUT)
    }

    /// The way to the engine, once there is one; the reason why there is none when the time is over.
    async fn route(&self, until: Deadline) -> Result<Route, String> {
        let mut engine = self.engine();
        let found = engine.wait_for(|engine| engine.route().is_some());
        if !until.expired(self.world.mono())
            && let Ok(Ok(engine)) = within(&*self.world, until, found).await
            && let Some(route) = engine.route()
        {
            return route;
        }
        Err(match &*self.engine.borrow() {
            Engine::Missing(Some(why)) => format!("no process serves the data folder: {why}"),
            _ => SILENT.to_owned(),
        })
    }

    /// Has the holder write a copy into `target`.
    pub(crate) async fn copy(&self, target: &Path) -> Result<u64, ReadError> {
        let unavailable = |why: &str| ReadError::Unavailable(why.to_owned());
        // The other process stands elsewhere.
        let target =
            std::path::absolute(target).map_err(|error| unavailable(&error.to_string()))?;
        let connection = match self.route(self.timeout()).await.map_err(ReadError::Unavailable)? {
            Route::Remote(connection) => connection,
            Route::Own(engine) => return engine.checkpoint(&target).await,
        };
        let path = target.as_os_str().as_bytes().to_vec();
        // However long it takes: as long as the connection stands, it goes on.
        let answer = connection.call(0, None, |id| Request::Checkpoint { id, path }).await;
        let left = "the process that holds the data folder has left before the copy was complete";
        match Answer::take(&answer.map_err(|_| unavailable(left))?) {
            Ok(Answer::Copied { revision, .. }) => Ok(revision),
            Ok(Answer::ReadFailed { error, .. }) => Err(error),
            _ => Err(unavailable(UNEXPECTED)),
        }
    }
}

impl Engine {
    fn route(&self) -> Option<Result<Route, String>> {
        match self {
            // Its end is about to be noticed.
            Self::At(Route::Remote(connection)) if !connection.is_open() => None,
            Self::At(route) => Some(Ok(route.clone())),
            Self::Missing(_) => None,
            Self::Closed(why) => Some(Err(why.as_ref().to_owned())),
        }
    }
}
