//! One multiplexed connection to the process that holds the folder, shared by all callers of this process.
//!
//! A caller writes its request to the socket itself. The task in `responses.rs` hands each answer to the caller that waits for it.

use crate::{
    limits::{REQUEST_BYTES_MAX, REQUESTS_MAX},
    socket::{self, FrameReceiver, FrameSender},
    wire::Request,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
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

pub(crate) struct Connection {
    pub(super) sender: FrameSender,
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
        self.callers
            .lock()
            .as_mut()
            .ok_or(NoResponse::Unsent)?
            .insert(id, Caller { response, until });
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

    /// Hands `frame` to the caller of the request `id`, if that still waits.
    pub(super) fn deliver(&self, id: u64, frame: Bytes) {
        if let Some(caller) = self.callers.lock().as_mut().and_then(|callers| callers.remove(&id)) {
            let _gone: Result<(), _> = caller.response.send(Ok(frame));
        }
    }

    /// Fails the calls that have timed out. Returns whether others still wait.
    pub(super) fn fail_late_calls(&self, now: Mono) -> bool {
        let is_late = |caller: &Caller| caller.until.is_some_and(|until| until.expired(now));
        let mut callers = self.callers.lock();
        let late: Vec<_> = callers
            .iter_mut()
            .flat_map(|callers| callers.extract_if(|_, caller| is_late(caller)))
            .collect();
        let has_callers = callers.as_ref().is_some_and(|callers| !callers.is_empty());
        drop(callers);
        for (_, caller) in late {
            let _gone: Result<(), _> = caller.response.send(Err(NoResponse::TimedOut));
        }
        has_callers
    }

    /// Whether there was a call since this was last asked.
    pub(super) fn take_used(&self) -> bool {
        self.used.swap(false, Ordering::Relaxed)
    }

    /// Stops accepting requests, and fails all waiting callers with `why`.
    pub(super) fn close(&self, why: NoResponse) {
        self.budget.close();
        for (_, caller) in self.callers.lock().take().into_iter().flatten() {
            let _gone: Result<(), _> = caller.response.send(Err(why));
        }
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
        let waited =
            connection.callers.lock().as_mut().and_then(|callers| callers.remove(&self.id));
        if waited.is_some() && self.is_read {
            connection.send_later(&Request::Cancel { id: self.id });
        }
    }
}
