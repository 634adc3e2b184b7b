//! One multiplexed connection to the process that holds the folder, shared by all callers of this process.
//!
//! A caller writes its request to the socket itself. The connection's task hands each answer to the caller that waits for it and
//! sends heartbeats: once a second while there are calls, and more seldom while there are none.
//!
//! These heartbeats carry the store's time and status, and never replace a holder. Only its exit does, which releases the folder's lock.

use super::FollowerState;
use crate::{
    limits::{HEARTBEAT_EVERY, IDLE_HEARTBEAT_EVERY, REQUEST_BYTES_MAX, REQUESTS_MAX},
    socket::{self, FrameReceiver, FrameSender},
    wire::{Request, Response},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono, World};
use parking_lot::{Mutex, MutexGuard};
use std::{collections::{HashMap, VecDeque}, io, sync::{Arc, atomic::{AtomicBool, AtomicU64, Ordering}}, time::Duration};
use tokio::{
    net::UnixStream,
    sync::{Semaphore, SetOnce, oneshot},
};

/// The request budget is counted in units of this many bytes.
const BUDGET_UNIT_BYTES: usize = 1_024;
const BUDGET_UNITS: usize = REQUEST_BYTES_MAX / 2 / BUDGET_UNIT_BYTES;
/// The minimum cost of a request, so that no more requests are in flight than a server reads.
const BUDGET_UNITS_MIN: usize = BUDGET_UNITS / REQUESTS_MAX;
/// Deferred requests are flushed when this many have accumulated, unless another write flushes them first.
const DEFERRED_MAX: u64 = 64;
/// Every n-th heartbeat requests the status, which may cost the holder a disk query.
const STATUS_EVERY: u64 = 5;

pub(crate) struct Connection {
    sender: FrameSender,
    /// The id of the peer process, if the system reports it.
    holder: Option<u32>,
    /// The waiting callers by request id; `None` once no more responses can arrive.
    callers: Mutex<Option<HashMap<u64, Caller>>>,
    /// Limits the requests in flight. Closed when no more requests are accepted.
    budget: Semaphore,
    ids: AtomicU64,
    deferred: AtomicU64,
    /// Whether there was a call since the last heartbeat.
    used: AtomicBool,
    /// Set when the connection is only to finish the calls and snapshots that it has.
    pub(crate) retired: SetOnce<()>,
}

struct Caller {
    response: oneshot::Sender<Result<Bytes, NoResponse>>,
    until: Option<Deadline>,
}

/// Why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoResponse {
    /// The connection ended before the request was read.
    Unsent,
    /// The connection ended after the request was sent; the holder may have read it.
    Sent,
    /// The caller's deadline passed.
    TimedOut,
}

impl Connection {
    /// Wraps a stream on which the handshake is complete.
    pub(super) fn new(stream: UnixStream) -> io::Result<(Arc<Self>, FrameReceiver)> {
        let holder = stream.peer_cred().ok().and_then(|peer| u32::try_from(peer.pid()?).ok());
        let (receiver, sender) = socket::split(stream)?;
        let connection = Self {
            sender,
            holder,
            callers: Mutex::new(Some(HashMap::new())),
            budget: Semaphore::new(BUDGET_UNITS),
            ids: AtomicU64::new(1),
            deferred: AtomicU64::new(0),
            used: AtomicBool::new(true),
            retired: SetOnce::new(),
        };
        Ok((Arc::new(connection), receiver))
    }

    pub(crate) fn holder(&self) -> Option<u32> {
        self.holder
    }

    /// Whether requests are accepted.
    pub(crate) fn is_open(&self) -> bool {
        !self.budget.is_closed()
    }

    fn callers(&self) -> MutexGuard<'_, Option<HashMap<u64, Caller>>> {
        self.callers.lock()
    }

    /// Assigns an id to a request of about `bytes`, sends it, and waits for the response. Dropping the future cancels a
    /// read on the holder.
    pub(crate) async fn call(
        &self,
        bytes: usize,
        until: Option<Deadline>,
        request: impl FnOnce(u64) -> Request,
    ) -> Result<Bytes, NoResponse> {
        let units = (bytes / BUDGET_UNIT_BYTES).clamp(BUDGET_UNITS_MIN, BUDGET_UNITS);
        let units = u32::try_from(units).unwrap_or(u32::MAX);
        let _permit = self.budget.acquire_many(units).await.map_err(|_| NoResponse::Unsent)?;
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        self.used.store(true, Ordering::Relaxed);
        let (response, receiver) = oneshot::channel();
        self.callers().as_mut().ok_or(NoResponse::Unsent)?.insert(id, Caller { response, until });
        let request = request(id);
        let is_read = matches!(request, Request::Read { .. });
        let _waiting = Waiting { connection: self, id, is_read };
        self.send(&request);
        receiver.await.unwrap_or(Err(NoResponse::Sent))
    }

    pub(super) fn send(&self, request: &Request) {
        self.sender.push(|out| request.put(out));
        self.sender.flush();
    }

    /// Queues a request that is not urgent; it is sent with the next request or heartbeat.
    pub(super) fn send_later(&self, request: &Request) {
        self.sender.push(|out| request.put(out));
        if self.deferred.fetch_add(1, Ordering::Relaxed) % DEFERRED_MAX == DEFERRED_MAX - 1 {
            self.sender.flush();
        }
    }

    /// Stops accepting requests, and fails all waiting callers with `why`.
    fn close(&self, why: NoResponse) {
        self.budget.close();
        for (_, caller) in self.callers().take().into_iter().flatten() {
            let _gone: Result<(), _> = caller.response.send(Err(why));
        }
    }

    /// Receives until the connection ends.
    pub(crate) async fn run(
        &self,
        mut receiver: FrameReceiver,
        state: &FollowerState,
        world: &dyn World,
    ) -> io::Result<()> {
        // Callers are notified even if this future is dropped.
        let _closing = Closing(self);
        let mut heartbeat = world.sleep(HEARTBEAT_EVERY);
        let mut heartbeats = 0;
        // When the heartbeats were sent that have no response yet.
        let mut asked = VecDeque::new();
        loop {
            while let Some(frame) = receiver.take()? {
                self.receive(frame, &mut asked, state, world)?;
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
                    asked.push_back(world.uptime());
                    heartbeat = world.sleep(self.heartbeat(heartbeats, state, world));
                }
            }
        }
    }

    fn receive(
        &self,
        frame: Bytes,
        asked: &mut VecDeque<Mono>,
        state: &FollowerState,
        world: &dyn World,
    ) -> io::Result<()> {
        if let Some(id) = Response::id_of(&frame).map_err(io::Error::other)? {
            if let Some(caller) = self.callers().as_mut().and_then(|callers| callers.remove(&id)) {
                let _gone: Result<(), _> = caller.response.send(Ok(frame));
            }
            return Ok(());
        }
        match Response::take(&frame).map_err(io::Error::other)? {
            Response::Leaving {} => self.close(NoResponse::Unsent),
            // A watch must not report a change before the holder that is read now has it.
            _ if self.retired.initialized() => {}
            Response::Changed { watch, revision } => state.observe_change(watch, revision),
            Response::Heartbeat { heartbeat } => {
                state.observe_heartbeat(heartbeat, asked.pop_front(), world)
            }
            _ => {}
        }
        Ok(())
    }

    /// Sends a heartbeat, which also flushes deferred requests, and fails the calls that have timed out. Returns the
    /// delay until the next heartbeat.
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
            let _gone: Result<(), _> = caller.response.send(Err(NoResponse::TimedOut));
        }
        let in_use =
            self.used.swap(false, Ordering::Relaxed) || waits || state.has_unregistered_watches();
        self.send(&Request::Heartbeat { status: !in_use || number.is_multiple_of(STATUS_EVERY) });
        if in_use { HEARTBEAT_EVERY } else { IDLE_HEARTBEAT_EVERY }
    }
}

/// Removes a waiting caller on drop, and cancels its read.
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
        // Snapshots and watches may keep the connection alive for a while, so shut it down to notify the peer.
        self.0.sender.shut_down();
        self.0.close(NoResponse::Sent);
    }
}
