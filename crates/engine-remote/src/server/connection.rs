//! Serves one client connection: requests start as they arrive, and are answered in order of completion.

use super::{
    engine_calls::{commit, revision_of},
    snapshots::{self, Snapshots},
    watches::ServedWatches,
};
use crate::{
    limits::{REQUEST_BYTES_MAX, REQUESTS_MAX, UNSENT_BYTES_MAX},
    socket::{self, FrameReceiver, FrameSender},
    wire::{EngineStatus, Heartbeat, Request, Response},
};
use futures_util::{
    FutureExt,
    future::{AbortHandle, Abortable, Aborted, abortable},
    stream::{FuturesUnordered, StreamExt},
};
use outrigger_kernel::{BoxFuture, World};
use outrigger_keyspace::{CommitError, KeySpace, ReadError, Status, StoreFault};
use std::{collections::HashMap, ffi::OsStr, io, os::unix::ffi::OsStrExt, path::Path, sync::Arc};
use tokio::net::UnixStream;

/// Changes are held back while more than this many bytes are unsent: they would be stale when read.
const UNSENT_BEFORE_CHANGES_MAX: usize = 4 * 1024;

/// A request that has been carried out.
struct Done {
    id: u64,
    /// What it has added to [`ServedConnection::request_bytes`].
    bytes: usize,
    response: Response,
}

pub(super) struct ServedConnection {
    receiver: FrameReceiver,
    sender: FrameSender,
    engine: Arc<dyn KeySpace>,
    /// The requests in progress.
    requests: FuturesUnordered<Abortable<BoxFuture<'static, Done>>>,
    /// Their total size. Reads count as 0, since a cancelled one does not report its size back.
    request_bytes: usize,
    /// The reads in progress, which the client can cancel. Commits cannot be cancelled.
    reads: HashMap<u64, AbortHandle>,
    snapshots: Snapshots,
    watches: ServedWatches,
    /// Why the client may no longer read or commit; see [`StoreFault::CLIENT_REFUSED`].
    refusal: Option<String>,
}

impl ServedConnection {
    pub(super) fn new(stream: UnixStream, engine: Arc<dyn KeySpace>) -> io::Result<Self> {
        let (receiver, sender) = socket::split(stream)?;
        let connection = Self {
            receiver,
            sender,
            engine,
            requests: FuturesUnordered::new(),
            request_bytes: 0,
            reads: HashMap::new(),
            snapshots: Snapshots::default(),
            watches: ServedWatches::default(),
            refusal: None,
        };
        connection.send_heartbeat(Some(connection.engine_status()));
        Ok(connection)
    }

    /// Serves the client until it disconnects.
    pub(super) async fn run(&mut self, world: &dyn World) -> io::Result<()> {
        loop {
            // Backpressure: nothing is taken from a client that has too much under way, or does not read its responses.
            let unsent = self.sender.unsent();
            let may_begin = unsent < UNSENT_BYTES_MAX
                && self.requests.len() < REQUESTS_MAX
                && self.request_bytes < REQUEST_BYTES_MAX;
            if may_begin && let Some(frame) = self.receiver.take()? {
                self.dispatch(&frame, world)?;
                continue;
            }

            tokio::select! {
                biased;
                Some(done) = self.requests.next(), if unsent < UNSENT_BYTES_MAX => {
                    self.finish(done);
                }
                (watch, revision) = self.watches.changed(), if unsent < UNSENT_BEFORE_CHANGES_MAX => {
                    self.queue_response(&Response::Changed { watch, revision });
                }
                resumed = self.sender.resume() => resumed?,
                // Flush only when nothing else is ready, so that responses are batched.
                () = async { self.sender.flush() }, if unsent > 0 && !self.sender.is_full() => {}
                more = self.receiver.read(), if may_begin => {
                    if !more? {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Completes the requests in progress. Reads are aborted: the client retries them on the next holder.
    pub(super) async fn drain(&mut self) -> io::Result<()> {
        self.reads.values().for_each(AbortHandle::abort);
        self.snapshots = Snapshots::default();
        self.watches = ServedWatches::default();

        loop {
            self.sender.flush_all().await?;
            let Some(done) = self.requests.next().await else { break };
            self.finish(done);
        }

        self.queue_response(&Response::Leaving {});
        self.sender.flush_all().await
    }

    fn dispatch(&mut self, frame: &[u8], world: &dyn World) -> io::Result<()> {
        let engine = self.engine.clone();
        let request = Request::take(frame).map_err(io::Error::other)?;
        if let Some(refusal) = self.refusal_of(&request) {
            self.queue_response(&refusal);
            return Ok(());
        }

        match request {
            Request::Read { id, snapshot, at, read } => {
                match self.snapshots.find(id, snapshot, at, world.mono()) {
                    Ok(pinned) => {
                        let reading = self.start(id, 0, async move {
                            let response = snapshots::read(&*engine, &pinned, id, at, read).await;
                            response.unwrap_or_else(|error| Response::ReadFailed { id, error })
                        });
                        self.reads.insert(id, reading);
                    }
                    Err(response) => self.queue_response(&response),
                }
            }
            Request::Commit { id, commit: request } => {
                self.start(id, frame.len(), async move {
                    match commit(&*engine, request).await {
                        Ok(committed) => Response::Committed { id, committed },
                        Err(error) => Response::CommitFailed { id, error },
                    }
                });
            }
            Request::Checkpoint { id, path } => {
                self.start(id, frame.len(), async move {
                    match engine.checkpoint(Path::new(OsStr::from_bytes(&path))).await {
                        Ok(revision) => Response::Copied { id, revision },
                        Err(error) => Response::ReadFailed { id, error },
                    }
                });
            }
            Request::Watch { watch, catch_up, range } => {
                self.watches.begin(engine, watch, catch_up, range).map_err(io::Error::other)?;
            }
            Request::Unwatch { watch } => self.watches.end(watch),
            Request::Release { snapshot } => self.snapshots.release(snapshot),
            Request::Cancel { id } => {
                if let Some(read) = self.reads.remove(&id) {
                    read.abort();
                }
            }
            Request::Heartbeat { status: wants_status } => {
                self.snapshots.forget_idle(world.mono());
                self.send_heartbeat(wants_status.then(|| self.engine_status()));
            }
        }
        Ok(())
    }

    fn refusal_of(&self, request: &Request) -> Option<Response> {
        let why = self.refusal.clone()?;
        match *request {
            Request::Read { id, .. } => {
                Some(Response::ReadFailed { id, error: ReadError::Unavailable(why) })
            }
            Request::Commit { id, .. } => {
                Some(Response::CommitFailed { id, error: CommitError::Unavailable(why) })
            }
            _ => None,
        }
    }

    fn start(
        &mut self,
        id: u64,
        bytes: usize,
        response: impl Future<Output = Response> + Send + 'static,
    ) -> AbortHandle {
        let done: BoxFuture<'static, Done> =
            Box::pin(async move { Done { id, bytes, response: response.await } });
        let (done, handle) = abortable(done);
        self.request_bytes += bytes;
        self.requests.push(done);
        handle
    }

    /// Queues the response of a finished request; a cancelled request has none.
    fn finish(&mut self, done: Result<Done, Aborted>) {
        let Ok(Done { id, bytes, response }) = done else { return };
        self.request_bytes -= bytes;
        self.reads.remove(&id);

        // The engine judges only commits. From here on, the reads of this client are refused too.
        if let Response::CommitFailed { error: CommitError::Unavailable(why), .. } = &response
            && why.starts_with(StoreFault::CLIENT_REFUSED)
        {
            self.refusal = Some(why.clone());
        }
        self.queue_response(&response);
    }

    fn queue_response(&self, response: &Response) {
        self.sender.push(|out| response.put(out));
    }

    /// May cost a disk query, so not every heartbeat has it.
    fn engine_status(&self) -> EngineStatus {
        let Status { durable, disk_bytes, failed, .. } = self.engine.status();
        EngineStatus { durable, disk_bytes, failed }
    }

    fn send_heartbeat(&self, status: Option<EngineStatus>) {
        // Engines return their latest local snapshot without waiting.
        let revision = revision_of(&*self.engine).now_or_never().and_then(Result::ok).unwrap_or(0);
        let now =
            if self.engine.knows_time() { self.engine.now() } else { Heartbeat::TIME_UNKNOWN };
        let heartbeat = Heartbeat { now, revision, status };
        self.queue_response(&Response::Heartbeat { heartbeat });
    }
}
