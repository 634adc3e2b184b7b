//! Failover: the task that keeps a connection to the holder of the folder, or takes over and opens the engine itself.
//!
//! One task per process. While it follows, it receives; when the connection ends, it tries again and again, some fifty times a
//! second: does a process serve the folder? May this one hold it? The engine's lock on the folder answers the second question, to
//! exactly one process, so there is nothing here to agree on.

use super::{Dial, Opened, Opener, holder::Holder};
use crate::{
    Refused, ShareError,
    client::{Connected, Connection, Follower, connect, receive_responses},
    limits::{HANDSHAKE_TIMEOUT, OPEN_TIMEOUT},
    socket::FrameReceiver,
    socket_path::SocketPath,
};
use outrigger_kernel::{Deadline, World};
use std::{future::ready, path::Path, sync::Arc, time::Duration};
use tokio::sync::watch;

/// How long opening the engine is retried before the takeover fails.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// After a connection shorter than this, reconnecting is delayed: the cause may persist.
const SHORT_CONNECTION: Duration = Duration::from_millis(100);
/// The number of attempts with a short delay: a holder that leaves is replaced within the first few.
const FAST_ATTEMPTS: u32 = 100;

/// The handle of the failover task. Dropping it ends the task.
pub(super) struct Failover {
    /// Set to close the folder: the grace period for requests in progress.
    closing: watch::Sender<Option<Duration>>,
    /// Its sender lives as long as the task.
    running: watch::Receiver<()>,
}

/// What a start does if the engine is in use, and its holder does not answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfInUse {
    /// It tries for a while, and then fails.
    Fail,
    /// It succeeds, and the task goes on trying.
    StandBy,
}

/// Where the holder is looked for.
enum Place {
    /// At the socket in a folder. With an opener, this process may become the holder.
    Folder { socket: Arc<SocketPath>, opener: Option<Arc<Opener>> },
    /// Wherever a function connects to.
    Dialled(Box<Dial>),
}

struct Task {
    follower: Arc<Follower>,
    world: Arc<dyn World>,
    place: Place,
    closing: watch::Receiver<Option<Duration>>,
    _running: watch::Sender<()>,
}

/// The result of a successful attempt.
enum Found {
    Holder(Connected),
    /// With the socket on which to serve it.
    Engine(Opened, Arc<SocketPath>),
}

/// The task's current role.
enum Role {
    Follows(Arc<Connection>, FrameReceiver),
    Holds(Holder),
    Searches,
}

impl Failover {
    /// Finds the engine, or opens it with `opener`; the task continues in the background.
    pub(super) async fn start(
        folder: &Path,
        world: Arc<dyn World>,
        opener: Option<Arc<Opener>>,
        if_in_use: IfInUse,
    ) -> Result<(Arc<Follower>, Self), ShareError> {
        let socket = Arc::new(SocketPath::of_folder(folder));
        let (task, failover) = Self::new(Place::Folder { socket, opener }, world.clone());
        let follower = Arc::clone(&task.follower);

        // Set the route before returning, so that the first call does not wait.
        let role = match task.find(if_in_use).await {
            Err(error @ ShareError::InUse(_)) if if_in_use == IfInUse::StandBy => {
                follower.set_missing(Some(&error.to_string()));
                Role::Searches
            }
            found => task.assume_role(found?),
        };
        drop(world.spawn("data folder failover", Box::pin(task.run(role))));
        Ok((follower, failover))
    }

    /// Looks for the holder with `dial`, in the background.
    pub(super) fn dialling(dial: Box<Dial>, world: &Arc<dyn World>) -> (Arc<Follower>, Self) {
        let (task, failover) = Self::new(Place::Dialled(dial), Arc::clone(world));
        let follower = Arc::clone(&task.follower);
        drop(world.spawn("store failover", Box::pin(task.run(Role::Searches))));
        (follower, failover)
    }

    fn new(place: Place, world: Arc<dyn World>) -> (Task, Self) {
        let follower = Follower::new(world.clone());
        let (closing, closes) = watch::channel(None);
        let (runs, running) = watch::channel(());
        let task = Task { follower, world, place, closing: closes, _running: runs };
        (task, Self { closing, running })
    }

    pub(super) async fn close(&self, grace: Duration) {
        self.closing.send_replace(Some(grace));
        // Nothing is ever sent: this ends with the task.
        let _ended = self.running.clone().changed().await;
    }
}

impl Drop for Failover {
    fn drop(&mut self) {
        self.closing.send_if_modified(|closing| {
            let is_open = closing.is_none();
            closing.get_or_insert(Duration::from_secs(1));
            is_open
        });
    }
}

impl Task {
    /// Retries until the engine is found, the error is permanent, or the time is up. A standby tries only once.
    async fn find(&self, if_in_use: IfInUse) -> Result<Found, ShareError> {
        let until = Deadline::after(&*self.world, OPEN_TIMEOUT);
        let mut attempt = 0;
        loop {
            let found = self.search(until).await;
            if if_in_use == IfInUse::StandBy
                || !matches!(found, Err(ShareError::InUse(_)))
                || until.expired(self.world.mono())
            {
                return found;
            }
            attempt += 1;
            self.pause(attempt).await;
        }
    }

    async fn search(&self, until: Deadline) -> Result<Found, ShareError> {
        let (socket, opener) = match &self.place {
            Place::Folder { socket, opener } => (socket, opener),
            Place::Dialled(dial) => {
                let stream = dial().await?;
                return connect(ready(Ok(stream)), &*self.world, until).await.map(Found::Holder);
            }
        };

        let not_served = match connect(socket.connect(), &*self.world, until).await {
            Ok(connected) => return Ok(Found::Holder(connected)),
            Err(error @ ShareError::NotServed(_)) => error,
            Err(error) => return Err(error),
        };
        let opener = opener.clone().ok_or(not_served)?;
        match tokio::task::spawn_blocking(move || opener()).await {
            Ok(Ok(opened)) => Ok(Found::Engine(opened, Arc::clone(socket))),
            Ok(Err(Refused::InUse(error))) => Err(ShareError::InUse(error)),
            Ok(Err(Refused::Denied(error))) => Err(ShareError::Denied(error)),
            Ok(Err(Refused::Failed(error))) => Err(ShareError::Failed(error)),
            Err(error) => Err(ShareError::Failed(Box::new(error))),
        }
    }

    /// Routes calls to the engine that was found.
    fn assume_role(&self, found: Found) -> Role {
        match found {
            Found::Holder((connection, receiver, heartbeat)) => {
                self.follower.state.observe_heartbeat(heartbeat, None, &*self.world);
                self.follower.follow(connection.clone());
                Role::Follows(connection, receiver)
            }
            Found::Engine(opened, socket) => {
                self.follower.hold(opened.engine.clone());
                Role::Holds(Holder::listen(opened, socket))
            }
        }
    }

    async fn run(mut self, mut role: Role) {
        let mut attempt = 0;
        let mut takeover_deadline: Option<Deadline> = None;
        loop {
            match role {
                Role::Holds(holder) => {
                    return holder.hold(&self.follower, self.closing.clone()).await;
                }
                Role::Follows(connection, receiver) => {
                    let begun = self.world.mono();
                    if self.receive(connection, receiver).await {
                        return self.follower.close("the data folder was closed");
                    }
                    self.follower.set_missing(None);
                    attempt = u32::from(self.world.mono().since(begun) < SHORT_CONNECTION);
                }
                Role::Searches => attempt += 1,
            }
            // Retry immediately after losing a holder, but not after a short connection or a failed attempt.
            if attempt > 0 && self.pause_or_close(attempt).await {
                return self.follower.close("the data folder was closed");
            }

            let error = match self.search(Deadline::after(&*self.world, HANDSHAKE_TIMEOUT)).await {
                Ok(found) => {
                    role = self.assume_role(found);
                    continue;
                }
                Err(error) => error,
            };
            role = Role::Searches;
            if matches!(error, ShareError::Failed(_)) {
                let timeout = || Deadline::after(&*self.world, TAKEOVER_TIMEOUT);
                if takeover_deadline.get_or_insert_with(timeout).expired(self.world.mono()) {
                    let why = error.to_string();
                    tracing::error!(reason = why, "the data folder cannot be taken over");
                    self.follower.fail(why.clone());
                    return self.follower.close(&why);
                }
            } else {
                takeover_deadline = None;
            }

            match error {
                ShareError::Denied(why) => self.follower.set_denied(&why.to_string()),
                error => self.follower.set_missing(Some(&error.to_string())),
            }
        }
    }

    /// Receives until the connection ends or is retired. Returns `true` if this process is closing the folder.
    async fn receive(&mut self, connection: Arc<Connection>, receiver: FrameReceiver) -> bool {
        let follower = Arc::clone(&self.follower);
        let owned = Arc::clone(&connection);
        let mut running = Box::pin(async move {
            receive_responses(&owned, receiver, &follower.state, &*follower.world).await
        });
        tokio::select! {
            biased;
            _closing = self.closing.wait_for(Option::is_some) => true,
            _ = connection.retired.wait() => {
                drop(self.world.spawn("retired connection", Box::pin(async { drop(running.await) })));
                false
            }
            ended = &mut running => {
                let reason = ended.err().map(|error| error.to_string());
                tracing::debug!(reason, "the process that held the data folder is gone");
                false
            }
        }
    }

    async fn pause_or_close(&mut self, attempt: u32) -> bool {
        let pause = self.pause(attempt);
        tokio::select! {
            biased;
            _closing = self.closing.wait_for(Option::is_some) => true,
            () = pause => false,
        }
    }

    /// The delay between attempts, with jitter so that waiting processes do not retry all at once.
    fn pause(&self, attempt: u32) -> impl Future<Output = ()> + use<> {
        let shortest_ms = if attempt < FAST_ATTEMPTS { 10 } else { 50 };
        let pause_ms = shortest_ms + self.world.random() % shortest_ms;
        self.world.sleep(Duration::from_millis(pause_ms))
    }
}
