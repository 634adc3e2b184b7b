//! One multiplexed connection to the process that holds the folder, shared by all callers of this process.
//!
//! A caller writes its request to the socket itself. The connection's task hands each answer to the caller that waits for it and
//! sends heartbeats: once a second while there are calls, and more seldom while there are none.

use super::FollowerState;
use crate::{
    limits::{HEARTBEAT_EVERY, IDLE_HEARTBEAT_EVERY, REQUEST_BYTES_MAX, REQUESTS_MAX},
    socket::{self, FrameReceiver, FrameSender},
    wire::{Answer, Request},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, World};
use std::{
    collections::HashMap,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    net::UnixStream,
    sync::{Semaphore, oneshot},
};

/// Room for requests is counted in units of this many bytes.
const ROOM_UNIT_BYTES: usize = 1_024;
const ROOM_UNITS: usize = REQUEST_BYTES_MAX / 2 / ROOM_UNIT_BYTES;
/// What the smallest request takes, so that there are never more than a server reads.
const ROOM_UNITS_MIN: usize = ROOM_UNITS / REQUESTS_MAX;
/// Requests without an answer are written when so many have gathered, if nothing else is written before.
const GATHERED_MAX: u64 = 64;
/// With every so many-th heartbeat the status is asked for, which may cost the other side a look at its disk.
const STATUS_EVERY: u64 = 5;

pub(crate) struct Connection {
    sender: FrameSender,
    /// The process at the other end, as far as the system knows.
    holder: Option<u32>,
    /// By the ids of their requests; `None` once there will be no more answers.
    callers: Mutex<Option<HashMap<u64, Caller>>>,
    /// Closed when no more requests are taken.
    room: Semaphore,
    ids: AtomicU64,
    gathered: AtomicU64,
    /// Whether there was a call since the last heartbeat.
    used: AtomicBool,
}

struct Caller {
    answer: oneshot::Sender<Result<Bytes, NoAnswer>>,
    until: Option<Deadline>,
}

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    /// The connection ended before the request was read.
    Unsent,
    /// The connection ended after it; perhaps it was read.
    Sent,
    /// The holder took longer than the caller would wait.
    TimedOut,
}

impl Connection {
    /// A connection on which both sides have greeted each other.
    pub(super) fn new(stream: UnixStream) -> io::Result<(Arc<Self>, FrameReceiver)> {
        let holder = stream.peer_cred().ok().and_then(|peer| u32::try_from(peer.pid()?).ok());
        let (receiver, sender) = socket::split(stream)?;
        let connection = Self {
            sender,
            holder,
            callers: Mutex::new(Some(HashMap::new())),
            room: Semaphore::new(ROOM_UNITS),
            ids: AtomicU64::new(1),
            gathered: AtomicU64::new(0),
            used: AtomicBool::new(true),
        };
        Ok((Arc::new(connection), receiver))
    }

    pub(crate) fn holder(&self) -> Option<u32> {
        self.holder
    }

    /// Whether requests are taken.
    pub(crate) fn is_open(&self) -> bool {
        !self.room.is_closed()
    }

    fn callers(&self) -> MutexGuard<'_, Option<HashMap<u64, Caller>>> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request of about `bytes`, to which it gives the id, and waits for its answer. A caller that gives up a read says so.
    pub(crate) async fn call(
        &self,
        bytes: usize,
        until: Option<Deadline>,
        request: impl FnOnce(u64) -> Request,
    ) -> Result<Bytes, NoAnswer> {
        let units = (bytes / ROOM_UNIT_BYTES).clamp(ROOM_UNITS_MIN, ROOM_UNITS);
        let units = u32::try_from(units).unwrap_or(u32::MAX);
        let _room = self.room.acquire_many(units).await.map_err(|_| NoAnswer::Unsent)?;
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        self.used.store(true, Ordering::Relaxed);
        let (answer, answered) = oneshot::channel();
        self.callers().as_mut().ok_or(NoAnswer::Unsent)?.insert(id, Caller { answer, until });
        let request = request(id);
        let is_read = matches!(request, Request::Read { .. });
        let _waiting = Waiting { connection: self, id, is_read };
        self.send(&request);
        answered.await.unwrap_or(Err(NoAnswer::Sent))
    }

    pub(super) fn send(&self, request: &Request) {
        self.sender.push(|out| request.put(out));
        self.sender.flush();
    }

    /// Sends a request that is in no hurry: with the next one, or the next heartbeat.
    pub(super) fn send_later(&self, request: &Request) {
        self.sender.push(|out| request.put(out));
        if self.gathered.fetch_add(1, Ordering::Relaxed) % GATHERED_MAX == GATHERED_MAX - 1 {
            self.sender.flush();
        }
    }

    /// Takes no more requests, and tells all callers that there will be no answer.
    fn close(&self, why: NoAnswer) {
        self.room.close();
        for (_, caller) in self.callers().take().into_iter().flatten() {
            let _gone: Result<(), _> = caller.answer.send(Err(why));
        }
    }

    /// Receives until the connection ends.
    pub(crate) async fn run(
        &self,
        mut receiver: FrameReceiver,
        state: &FollowerState,
        world: &dyn World,
    ) -> io::Result<()> {
        // Callers are notified even if this is dropped half-way.
        let _closing = Closing(self);
        let mut heartbeat = world.sleep(HEARTBEAT_EVERY);
        let mut heartbeats = 0;
        loop {
            while let Some(frame) = receiver.take()? {
                self.receive(frame, state, world)?;
            }
            tokio::select! {
                more = receiver.read() => {
                    if !more? {
                        return Ok(());
                    }
                }
                resumed = self.sender.resume() => resumed?,
                () = &mut heartbeat => {
                    heartbeats += 1;
                    heartbeat = world.sleep(self.heartbeat(heartbeats, state, world));
                }
            }
        }
    }

    fn receive(&self, frame: Bytes, state: &FollowerState, world: &dyn World) -> io::Result<()> {
        if let Some(id) = Answer::id_of(&frame).map_err(io::Error::other)? {
            if let Some(caller) = self.callers().as_mut().and_then(|callers| callers.remove(&id)) {
                let _gone: Result<(), _> = caller.answer.send(Ok(frame));
            }
            return Ok(());
        }
        match Answer::take(&frame).map_err(io::Error::other)? {
            Answer::Changed { watch, revision } => state.saw_change(watch, revision),
            Answer::Heartbeat { heartbeat } => state.saw_heartbeat(heartbeat, world.mono()),
            Answer::Leaving {} => self.close(NoAnswer::Unsent),
            _ => {}
        }
        Ok(())
    }

    /// Asks for the engine's status, which also takes along what was in no hurry, and gives up what took too long. Answers
    /// when to do so again.
    fn heartbeat(&self, number: u64, state: &FollowerState, world: &dyn World) -> Duration {
        let now = world.mono();
        let is_late = |caller: &Caller| caller.until.is_some_and(|until| until.expired(now));
        let mut callers = self.callers();
        let late: Vec<_> = callers
            .iter_mut()
            .flat_map(|callers| callers.extract_if(|_, caller| is_late(caller)))
            .collect();
        let waits = callers.as_ref().is_some_and(|callers| !callers.is_empty());
        drop(callers);
        for (_, caller) in late {
            let _gone: Result<(), _> = caller.answer.send(Err(NoAnswer::TimedOut));
        }
        let in_use = self.used.swap(false, Ordering::Relaxed) || waits || state.is_guessing();
        self.send(&Request::Heartbeat { status: !in_use || number.is_multiple_of(STATUS_EVERY) });
        if in_use { HEARTBEAT_EVERY } else { IDLE_HEARTBEAT_EVERY }
    }
}

/// A caller that waits, or has given up.
struct Waiting<'a> {
    connection: &'a Connection,
    id: u64,
    is_read: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let connection = self.connection;
        let waited = connection.callers().as_mut().and_then(|callers| callers.remove(&self.id));
        if waited.is_some() && self.is_read {
            connection.send_later(&Request::Cancel { id: self.id });
        }
    }
}

struct Closing<'a>(&'a Connection);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        // Snapshots and watches may hold the connection for a while yet; the other side is to know that it has ended.
        self.0.sender.hang_up();
        self.0.close(NoAnswer::Sent);
    }
}
