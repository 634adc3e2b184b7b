//! Serves one client connection: requests start as they arrive, and are answered in order of completion.

use super::{
    snapshots::{self, Snapshots},
    watches::ServedWatches,
};
use crate::{
    limits::{REMEMBERED_COMMITS, REQUEST_BYTES_MAX, REQUESTS_MAX, UNSENT_BYTES_MAX},
    socket::{self, FrameReceiver, FrameSender},
    wire::{Answer, Commit, EngineStatus, Heartbeat, Request},
};
use futures_util::{
    FutureExt,
    future::{AbortHandle, Abortable, abortable},
    stream::{FuturesUnordered, StreamExt},
};
use outrigger_kernel::{BoxFuture, World};
use outrigger_keyspace::{CommitError, Committed, KeySpace, Level, ReadError, Status};
use std::{collections::HashMap, ffi::OsStr, io, os::unix::ffi::OsStrExt, path::Path, sync::Arc};
use tokio::net::UnixStream;

/// Changes are old by the time they are read if more than this waits before them.
const UNSENT_BEFORE_CHANGES_MAX: usize = 4 * 1024;

/// A request's id, its size and its answer.
type Done = (u64, usize, Answer);

pub(super) struct ServedConnection {
    receiver: FrameReceiver,
    sender: FrameSender,
    engine: Arc<dyn KeySpace>,
    /// What the engine works on, and the bytes of the requests.
    requests: FuturesUnordered<Abortable<BoxFuture<'static, Done>>>,
    request_bytes: usize,
    /// Those that are given up when the client asks. Commits happen anyway.
    reads: HashMap<u64, AbortHandle>,
    snapshots: Snapshots,
    watches: ServedWatches,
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
        };
        connection.heartbeat(true);
        Ok(connection)
    }

    /// Serves the client until it hangs up.
    pub(super) async fn run(&mut self, world: &dyn World) -> io::Result<()> {
        loop {
            let unsent = self.sender.unsent();
            let may_begin = unsent < UNSENT_BYTES_MAX
                && self.requests.len() < REQUESTS_MAX
                && self.request_bytes < REQUEST_BYTES_MAX;
            if may_begin && let Some(frame) = self.receiver.take()? {
                self.begin(&frame, world)?;
                continue;
            }
            tokio::select! {
                biased;
                Some(done) = self.requests.next(), if unsent < UNSENT_BYTES_MAX => {
                    self.finish(done.ok());
                }
                (watch, revision) = self.watches.changed(), if unsent < UNSENT_BEFORE_CHANGES_MAX => {
                    self.say(&Answer::Changed { watch, revision });
                }
                resumed = self.sender.resume() => resumed?,
                // Only now, so that what was answered together goes out together.
                () = async { self.sender.flush() }, if unsent > 0 && !self.sender.is_full() => {}
                more = self.receiver.read(), if may_begin => {
                    if !more? {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Answers what is under way. Reads are not: they are asked for again, elsewhere.
    pub(super) async fn drain(&mut self) -> io::Result<()> {
        self.reads.values().for_each(AbortHandle::abort);
        (self.snapshots, self.watches) = (Snapshots::default(), ServedWatches::default());
        loop {
            self.sender.flush_all().await?;
            let Some(done) = self.requests.next().await else { break };
            self.finish(done.ok());
        }
        self.say(&Answer::Leaving {});
        self.sender.flush_all().await
    }

    fn begin(&mut self, frame: &[u8], world: &dyn World) -> io::Result<()> {
        let engine = self.engine.clone();
        match Request::take(frame).map_err(io::Error::other)? {
            Request::Read { id, snapshot, at, read } => {
                match self.snapshots.find(id, snapshot, at, world.mono()) {
                    Ok(pinned) => {
                        let reading = self.wait(id, 0, async move {
                            let answer = snapshots::read(&*engine, &pinned, id, at, read).await;
                            answer.unwrap_or_else(|error| Answer::ReadFailed { id, error })
                        });
                        self.reads.insert(id, reading);
                    }
                    Err(answer) => self.say(&answer),
                }
            }
            Request::Commit { id, commit: request } => {
                self.wait(id, frame.len(), async move {
                    match commit(&*engine, request).await {
                        Ok(committed) => Answer::Committed { id, committed },
                        Err(error) => Answer::CommitFailed { id, error },
                    }
                });
            }
            Request::Checkpoint { id, path } => {
                self.wait(id, frame.len(), async move {
                    match engine.checkpoint(Path::new(OsStr::from_bytes(&path))).await {
                        Ok(revision) => Answer::Copied { id, revision },
                        Err(error) => Answer::ReadFailed { id, error },
                    }
                });
            }
            Request::Watch { watch, tell, range } => {
                self.watches.begin(engine, watch, tell, range).map_err(io::Error::other)?;
            }
            Request::Unwatch { watch } => self.watches.end(watch),
            Request::Release { snapshot } => self.snapshots.release(snapshot),
            Request::Cancel { id } => {
                self.reads.remove(&id).iter().for_each(AbortHandle::abort);
            }
            Request::Heartbeat { status } => {
                self.snapshots.forget_idle(world.mono());
                self.heartbeat(status);
            }
        }
        Ok(())
    }

    fn wait(
        &mut self,
        id: u64,
        bytes: usize,
        answer: impl Future<Output = Answer> + Send + 'static,
    ) -> AbortHandle {
        let done: BoxFuture<'static, Done> = Box::pin(async move { (id, bytes, answer.await) });
        let (done, handle) = abortable(done);
        self.request_bytes += bytes;
        self.requests.push(done);
        handle
    }

    /// Says what came of a request; nothing of one that was cancelled.
    fn finish(&mut self, done: Option<Done>) {
        if let Some((id, bytes, answer)) = done {
            self.request_bytes -= bytes;
            self.reads.remove(&id);
            self.say(&answer);
        }
    }

    fn say(&self, answer: &Answer) {
        self.sender.push(|out| answer.put(out));
    }

    /// Sends a heartbeat. The engine's status may take a look at a disk, so not every time.
    fn heartbeat(&self, status: bool) {
        let status = status.then(|| {
            let Status { durable, disk_bytes, failed, .. } = self.engine.status();
            EngineStatus { durable, disk_bytes, failed }
        });
        // Engines know their latest view at once.
        let revision = revision_of(&*self.engine).now_or_never().and_then(Result::ok).unwrap_or(0);
        let heartbeat = Heartbeat { now: self.engine.now(), revision, status };
        self.say(&Answer::Heartbeat { heartbeat });
    }
}

/// Commits; what was perhaps sent before only if its id is surely still remembered in case it was.
pub(crate) async fn commit(
    engine: &dyn KeySpace,
    Commit { resent, transaction }: Commit,
) -> Result<Committed, CommitError> {
    if let Some(known) = resent {
        // Not a local read: a node of a cluster may be far behind.
        let latest = engine.snapshot(Level::Linearizable).await.map(|snapshot| snapshot.revision());
        let latest = latest.map_err(|error| CommitError::Unknown(error.to_string()))?;
        if latest.saturating_sub(known) > REMEMBERED_COMMITS {
            let why =
                "the connection broke while it was under way, and too much was committed since";
            return Err(CommitError::Unknown(why.to_owned()));
        }
    }
    engine.commit(Arc::unwrap_or_clone(transaction)).await
}

/// The last revision that readers see.
pub(crate) async fn revision_of(engine: &dyn KeySpace) -> Result<u64, ReadError> {
    Ok(engine.snapshot(Level::Local).await?.revision())
}
