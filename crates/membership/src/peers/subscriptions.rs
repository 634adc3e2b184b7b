//! The connections by which a process subscribes to a group that another one dispatches to.
//!
//! When one ends, the events in flight go to another consumer. Between hosts it passes through a host of the store, whose
//! restart must not have that effect, so there it is [resumable](super::resumable). Each such connection begins with:
//!
//! ```text
//!   the subscriber's process (16 characters) ++ number of the stream (8 bytes) ++ 1 if the stream is new, else 0
//! ```

use super::{
    liveness::Liveness,
    process::OwnRange,
    resumable::{Resumable, promptly},
    routes::Routes,
};
use crate::sockets::{connect, is_process};
use outrigger_events::{Connection, Peers};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::Space;
use outrigger_platform::has_no_listener;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    net::UnixStream,
    sync::mpsc,
};

/// The upgrade protocols. Increase their numbers for every incompatible change.
pub(super) const EVENTS: &str = "outrigger-events-2";
pub(super) const RESUMABLE_EVENTS: &str = "outrigger-events-2-resumable-1";

/// How long a broken stream waits for its next connection, while the store answers.
const RESUME_WITHIN: Duration = Duration::from_secs(10);
/// How long a process must seem gone to be so. It seems so while it moves from one host of the store to the next.
const GONE_FOR: Duration = Duration::from_secs(2);
/// The same after an outage of the store, or the silent loss of one of its hosts: the processes return one by one.
const GONE_AFTER_OUTAGE_FOR: Duration = Duration::from_secs(5);
/// A store that takes longer to answer counts as unreachable. That is known before [`GONE_FOR`] has passed.
const PING_TIMEOUT: Duration = Duration::from_millis(1_500);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Whether a connection begins a stream, or carries on one whose connection broke.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Opening {
    New,
    Resumed,
}

#[derive(Clone)]
pub(super) struct Subscriptions {
    routes: Arc<Routes>,
    liveness: Arc<Liveness>,
    /// Only the processes of this range are connected to.
    range: OwnRange,
    /// By number: the streams that this process serves, each with the way to give it a new connection.
    served: Arc<Mutex<HashMap<u64, mpsc::Sender<UnixStream>>>>,
    serves_hosts: Arc<AtomicBool>,
    store: Arc<OnceLock<Space>>,
    world: Arc<dyn World>,
}

impl Subscriptions {
    pub(super) fn new(
        routes: Arc<Routes>,
        liveness: Arc<Liveness>,
        range: OwnRange,
        world: Arc<dyn World>,
    ) -> Self {
        Self {
            routes,
            liveness,
            range,
            served: Arc::default(),
            serves_hosts: Arc::default(),
            store: Arc::default(),
            world,
        }
    }

    async fn open(&self, process: &str) -> io::Result<Box<dyn Connection>> {
        if self.routes.remote().is_some() {
            let number = self.world.random();
            match self.dial(process, number, Opening::New).await {
                Ok(first) => return Ok(Box::new(self.keep_dialling(process, number, first))),
                // 0.2 cannot resume.
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Box::new(connect(&self.routes.http_of(process)?, EVENTS).await?))
    }

    /// A connection for the stream `number`; `NotFound` if `process` no longer has that stream.
    async fn dial(
        &self,
        process: &str,
        number: u64,
        opening: Opening,
    ) -> io::Result<Box<dyn Connection>> {
        let mut connection = connect(&self.routes.http_of(process)?, RESUMABLE_EVENTS).await?;
        let is_new = opening == Opening::New;
        let head = [self.own().as_bytes(), &number.to_be_bytes(), &[u8::from(is_new)]].concat();
        connection.write_all(&head).await?;
        match connection.read_u8().await? {
            0 => Err(io::ErrorKind::NotFound.into()),
            _ => Ok(Box::new(connection)),
        }
    }

    fn keep_dialling(
        &self,
        process: &str,
        number: u64,
        first: Box<dyn Connection>,
    ) -> DuplexStream {
        let (mut end, stream) = Resumable::new();
        let this = self.clone();
        let process = process.to_owned();
        let carrying = async move {
            let mut next = Some(first);
            while let Some(connection) = next
                && end.carry(connection, &*this.world).await.is_err()
            {
                let dialling = async {
                    loop {
                        this.world.sleep(RETRY_DELAY).await;
                        match promptly(&*this.world, this.dial(&process, number, Opening::Resumed))
                            .await
                        {
                            Err(error) if error.kind() != io::ErrorKind::NotFound => {}
                            dialled => return dialled.ok(),
                        }
                    }
                };
                next = this.unless_given_up(&process, &end, dialling).await;
            }
        };
        drop(self.world.spawn("subscription at another host", Box::pin(carrying)));
        stream
    }

    /// Takes a connection of the protocol [`RESUMABLE_EVENTS`]. A new stream is given to `serve`, and carried until it ends.
    pub(super) async fn accept<F: Future<Output = ()>>(
        &self,
        mut connection: UnixStream,
        serve: impl FnOnce(DuplexStream) -> F,
    ) -> io::Result<()> {
        let mut process = [0; 16];
        let head = async {
            connection.read_exact(&mut process).await?;
            Ok((connection.read_u64().await?, connection.read_u8().await? == 1))
        };
        let (number, is_new) = promptly(&*self.world, head).await?;
        let process = str::from_utf8(&process).ok().filter(|name| is_process(name));
        let process = process.ok_or(io::ErrorKind::InvalidData)?;
        let handover = self.served.lock().get(&number).cloned();
        connection.write_u8(u8::from(is_new || handover.is_some())).await?;
        if let Some(handover) = handover {
            return handover.send(connection).await.map_err(io::Error::other);
        }

        if is_new {
            let (end, stream) = Resumable::new();
            let (give, take) = mpsc::channel(1);
            self.served.lock().insert(number, give);
            tokio::join!(serve(stream), self.keep_serving(process, end, connection, take));
            self.served.lock().remove(&number);
        }
        Ok(())
    }

    async fn keep_serving(
        &self,
        process: &str,
        mut end: Resumable,
        first: UnixStream,
        mut later: mpsc::Receiver<UnixStream>,
    ) {
        let mut next = Some(first);
        while let Some(connection) = next {
            next = tokio::select! {
                biased;
                // The other end has noticed a break first.
                connection = later.recv() => connection,
                ended = end.carry(connection, &*self.world) => match ended {
                    Ok(()) => None,
                    Err(_) => self.unless_given_up(process, &end, later.recv()).await,
                },
            };
        }
    }

    /// Waits for the `next` connection with `process`, unless that is gone or takes too long. While the store is unreachable there can be
    /// no connection, so that time does not count.
    async fn unless_given_up<T>(
        &self,
        process: &str,
        end: &Resumable,
        next: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        let world = &*self.world;
        let given_up = async {
            let mut certain_after =
                if end.is_silent(world.mono()) { GONE_AFTER_OUTAGE_FOR } else { GONE_FOR };
            loop {
                let gone = Box::pin(self.liveness.until_gone_for(process, certain_after));
                tokio::select! {
                    biased;
                    () = Box::pin(self.until_store_is_unreachable()) => certain_after = GONE_AFTER_OUTAGE_FOR,
                    _ = within(world, Deadline::after(world, RESUME_WITHIN), gone) => return,
                }
            }
        };

        tokio::select! {
            biased;
            next = Box::pin(next) => next,
            () = given_up => None,
        }
    }

    async fn until_store_is_unreachable(&self) {
        let world = &*self.world;
        loop {
            world.sleep(RETRY_DELAY).await;
            if let Some(store) = self.store.get()
                && !matches!(
                    within(world, Deadline::after(world, PING_TIMEOUT), store.ping()).await,
                    Ok(Ok(()))
                )
            {
                return;
            }
        }
    }

    pub(super) fn set_store(&self, store: Space) {
        self.store.get_or_init(|| store);
    }

    /// Says that processes of other hosts may attach to this one.
    pub(super) fn expect_hosts(&self) {
        self.serves_hosts.store(true, Relaxed);
    }

    fn has_hosts(&self) -> bool {
        self.routes.remote().is_some() || self.serves_hosts.load(Relaxed)
    }
}

impl Peers for Subscriptions {
    fn own(&self) -> &str {
        self.routes.own()
    }

    fn until_silent<'a>(&'a self, name: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(self.liveness.until_given_up(name))
    }

    fn until_gone<'a>(&'a self, name: &'a str, may_move: bool) -> BoxFuture<'a, ()> {
        if !self.range.may_have(name) {
            return Box::pin(async {});
        }
        let time = if may_move && self.has_hosts() { GONE_FOR } else { Duration::ZERO };
        Box::pin(self.liveness.until_gone_for(name, time))
    }

    fn connect<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            if !self.range.may_have(name) {
                return Err(io::ErrorKind::NotFound.into());
            }
            match self.open(name).await {
                // One of another host is also missing while it attaches, or when only the way to it is cut.
                Err(error)
                    if self.has_hosts()
                        && (has_no_listener(&error) || self.liveness.is_gone(name).await) =>
                {
                    Err(io::ErrorKind::HostUnreachable.into())
                }
                opened => opened,
            }
        })
    }
}
