//! The client, used by a follower: a key space whose engine is in another process.
//!
//! A call takes the connection that there is, waits for the next one while there is none, and is sent again when its connection
//! breaks, until it times out. `crate::shared::failover` ensures that there is a connection, or that the engine is in this
//! process after all.

mod commit;
mod connect;
mod connection;
mod responses;
mod snapshot;
mod state;
mod watch;

pub(crate) use connect::{Connected, connect};
pub(crate) use connection::{Connection, NoResponse};
pub(crate) use responses::receive_responses;
pub(crate) use snapshot::RemoteSnapshot;
pub(crate) use state::FollowerState;

use crate::wire::{Request, Response};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{KeySpace, ReadError};
use std::{
    os::unix::ffi::OsStrExt,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch::{Receiver, Sender, channel};

const NO_RESPONSE: &str =
    "the process that holds the data does not answer, or waits for its disk or database";
const UNEXPECTED_RESPONSE: &str = "the response does not match the request";
/// How often a retired connection is checked for remaining users.
const RETIRED_POLL: Duration = Duration::from_millis(10);

/// The state that all calls of a follower share.
pub(crate) struct Follower {
    pub(crate) world: Arc<dyn World>,
    pub(crate) state: FollowerState,
    engine: Sender<Engine>,
    /// The engine, once it is in this process. It stays here until the process ends.
    own: OnceLock<Arc<dyn KeySpace>>,
    /// The counter for snapshot and watch numbers.
    numbers: AtomicU64,
    /// Counts the connections served by this process that have ended.
    pub(crate) departures: Arc<Sender<u64>>,
    /// Why the engine of this process has failed permanently or could not be opened, or why another's cannot be used.
    failure: Sender<Option<String>>,
}

/// Where the engine is.
#[derive(Clone)]
pub(crate) enum Engine {
    /// No process has the engine; with the reason, if known.
    Missing(Option<Arc<str>>),
    At(Route),
    /// Its host does not admit this process, so waiting for it is pointless.
    Denied(Arc<str>),
    /// This process has closed the folder, or given it up.
    Closed(Arc<str>),
}

/// Where a call goes.
#[derive(Clone)]
pub(crate) enum Route {
    Remote(Arc<Connection>),
    Own(Arc<dyn KeySpace>),
}

/// Why a call has nowhere to go.
#[derive(Debug, thiserror::Error)]
enum NoRoute {
    /// See [`Follower::fail`].
    #[error("{0}")]
    Failed(String),
    /// See [`Engine::Denied`] and [`Engine::Closed`].
    #[error("{0}")]
    Refused(Arc<str>),
    #[error("nothing serves the store: {0}")]
    NotServed(Arc<str>),
    #[error("{NO_RESPONSE}")]
    NoResponse,
}

impl From<NoRoute> for ReadError {
    fn from(why: NoRoute) -> Self {
        Self::Unavailable(why.to_string())
    }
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

    /// The id of the process that has the engine, if known.
    pub(crate) fn holder(&self) -> Option<u32> {
        match &*self.engine.borrow() {
            Engine::At(Route::Own(_)) => Some(std::process::id()),
            Engine::At(Route::Remote(connection)) => connection.holder(),
            Engine::Missing(_) | Engine::Denied(_) | Engine::Closed(_) => None,
        }
    }

    /// Subscribes to changes of the engine's location.
    pub(crate) fn engine(&self) -> Receiver<Engine> {
        self.engine.subscribe()
    }

    /// Calls go to `engine` from now on.
    pub(crate) fn hold(&self, engine: Arc<dyn KeySpace>) {
        let engine = self.own.get_or_init(|| engine).clone();
        self.state.detach();
        self.engine.send_replace(Engine::At(Route::Own(engine)));
    }

    /// Calls go over `connection` from now on. Existing watches are registered first, so that no commit on the
    /// connection precedes them.
    pub(crate) fn follow(&self, connection: Arc<Connection>) {
        self.state.attach(&connection);
        self.engine.send_replace(Engine::At(Route::Remote(connection)));
    }

    /// See [`crate::Shared::reconnect`].
    pub(crate) async fn reconnect(&self, grace: Duration) {
        let old = match &*self.engine.borrow() {
            Engine::At(Route::Remote(connection)) if connection.retired.set(()).is_ok() => {
                Arc::downgrade(connection)
            }
            _ => return,
        };
        let until = Deadline::after(&*self.world, grace);
        // Each call and snapshot has a reference, and the last one is that of the task that receives.
        while old.strong_count() > 1 && !until.expired(self.world.mono()) {
            self.world.sleep(RETIRED_POLL).await;
        }
    }

    pub(crate) fn set_missing(&self, why: Option<&str>) {
        self.state.lose_holder();
        self.engine.send_replace(Engine::Missing(why.map(Arc::from)));
    }

    /// Calls fail at once, until a holder is outcome.
    pub(crate) fn set_denied(&self, why: &str) {
        self.engine.send_replace(Engine::Denied(Arc::from(why)));
    }

    /// Calls are refused from now on. An engine in this process reports its own errors.
    pub(crate) fn close(&self, why: &str) {
        if self.own().is_none() {
            // Dropping the last reference closes the connection, which tells the holder that this process has left.
            self.state.detach();
            self.engine.send_replace(Engine::Closed(Arc::from(why)));
        }
    }

    /// Records why this process can no longer use the folder. Only the first reason is kept.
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

    /// Waits for a route to the engine; if there is none by `until`, returns the reason.
    async fn route(&self, until: Deadline) -> Result<Route, NoRoute> {
        if let Some(why) = self.failure.borrow().clone() {
            return Err(NoRoute::Failed(why));
        }

        let mut engine = self.engine();
        let mut outcome = None;
        if !until.expired(self.world.mono()) {
            // The route is taken in the same look that finds it: its connection may end before a second one.
            let has_route = engine.wait_for(|engine| {
                outcome = engine.route();
                outcome.is_some()
            });
            drop(within(&*self.world, until, has_route).await);
        }

        if let Some(route) = outcome {
            return route;
        }
        Err(match &*self.engine.borrow() {
            Engine::Missing(Some(why)) => NoRoute::NotServed(why.clone()),
            _ => NoRoute::NoResponse,
        })
    }

    /// Has the holder write a checkpoint into `target`.
    pub(crate) async fn copy(&self, target: &Path) -> Result<u64, ReadError> {
        let unavailable = |why: &str| ReadError::Unavailable(why.to_owned());
        // The holder has another working directory.
        let target =
            std::path::absolute(target).map_err(|error| unavailable(&error.to_string()))?;
        let connection = match self.route(self.timeout()).await? {
            Route::Remote(connection) => connection,
            Route::Own(engine) => return engine.checkpoint(&target).await,
        };
        let path = target.as_os_str().as_bytes().to_vec();

        // No timeout: the checkpoint continues as long as the connection is open.
        let response = connection.call(0, None, |id| Request::Checkpoint { id, path }).await;
        let left = "the process that holds the data folder has left before the copy was complete";
        match Response::take(&response.map_err(|_| unavailable(left))?) {
            Ok(Response::Copied { revision, .. }) => Ok(revision),
            Ok(Response::ReadFailed { error, .. }) => Err(error),
            _ => Err(unavailable(UNEXPECTED_RESPONSE)),
        }
    }
}

impl Engine {
    fn route(&self) -> Option<Result<Route, NoRoute>> {
        match self {
            // The failover task is about to notice that the connection has ended.
            Self::At(Route::Remote(connection)) if !connection.is_open() => None,
            Self::At(route) => Some(Ok(route.clone())),
            Self::Missing(_) => None,
            Self::Denied(why) | Self::Closed(why) => Some(Err(NoRoute::Refused(why.clone()))),
        }
    }
}
