//! A lazy remote snapshot: it costs nothing until its first read.
//!
//! The first read carries the level along and pins the snapshot on the holder, so taking a snapshot and reading a key is one
//! round trip. It is taken later than it was asked for, which every level allows. A pinned snapshot dies with its holder: reads
//! answer that the store is unavailable, and the caller takes a new one.

use super::{Connection, Follower, NO_RESPONSE, NoResponse, Route};
use crate::{
    limits::{MANY_BYTES_MAX, MANY_KEYS_MAX},
    wire::{Read, ReadAt, Request, Response},
};
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{
    Direction, KeyRange, Level, Page, ReadError, Snapshot, Value,
    limits::{KEY_BYTES_MAX, PAGE_ENTRIES_MAX},
};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};

pub(crate) struct RemoteSnapshot {
    follower: Arc<Follower>,
    level: Level,
    number: u64,
    /// The newest revision known when the snapshot was taken; it is pinned at this revision or later.
    floor: u64,
    /// The newest revision known by then to be on disk.
    durable: u64,
    pinned: OnceLock<Pinned>,
    /// The connection that reads were sent to, pinned or not. The holder keeps the snapshot until it is released.
    sent_to: Mutex<Option<Arc<Connection>>>,
}

enum Pinned {
    Remote { connection: Arc<Connection>, revision: u64 },
    Own(Arc<dyn Snapshot>),
}

fn unavailable(why: &str) -> ReadError {
    ReadError::Unavailable(why.to_owned())
}

fn holder_changed() -> ReadError {
    unavailable(
        "the process that holds the data folder has changed since the first read; read again",
    )
}

/// Whether `key` has a valid length. Other keys have no value.
fn is_valid_key(key: &[u8]) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
}

impl RemoteSnapshot {
    pub(crate) async fn take(
        follower: &Arc<Follower>,
        level: Level,
    ) -> Result<Arc<dyn Snapshot>, ReadError> {
        let number = follower.number();
        let floor = follower.state.revision();
        let pinned = OnceLock::new();
        let sent_to = Mutex::default();
        let durable = follower.state.durable_revision();
        let snapshot =
            Self { follower: follower.clone(), level, number, floor, durable, pinned, sent_to };
        if let Level::AtLeast(_) = level {
            // This level must wait for the revision, so pin the snapshot now.
            snapshot.read(Read::Pin).await?;
        }
        Ok(Arc::new(snapshot))
    }

    async fn read(&self, read: Read) -> Result<Response, ReadError> {
        let until = self.follower.timeout();
        loop {
            let (connection, at) = match self.pinned.get() {
                Some(Pinned::Own(snapshot)) => return read_own(&**snapshot, read).await,
                Some(Pinned::Remote { connection, .. }) => (connection.clone(), ReadAt::Pinned),
                None => match self.follower.route(until).await? {
                    Route::Own(engine) => {
                        let snapshot = engine.snapshot(self.level).await?;
                        self.pinned.get_or_init(|| Pinned::Own(snapshot));
                        continue;
                    }
                    Route::Remote(connection) => {
                        let mut sent_to = self.sent_to.lock();
                        *sent_to = Some(connection.clone());
                        (connection, ReadAt::Fresh(self.level))
                    }
                },
            };

            let bytes = match &read {
                Read::Many(keys) => keys.iter().map(Bytes::len).sum(),
                _ => 0,
            };
            let snapshot = self.number;
            let read = read.clone();
            let request = |id| Request::Read { id, snapshot, at, read };
            match connection.call(bytes, Some(until), request).await {
                Ok(frame) => return self.check(connection, &frame),
                Err(NoResponse::TimedOut) => return Err(unavailable(NO_RESPONSE)),
                Err(_) if at == ReadAt::Pinned => return Err(holder_changed()),
                // Nothing was read yet, so the read can be retried on another holder.
                Err(_) => {}
            }
        }
    }

    /// Decodes `frame`, and checks that it comes from the same holder and revision as all earlier reads.
    fn check(&self, connection: Arc<Connection>, frame: &Bytes) -> Result<Response, ReadError> {
        let response = Response::take(frame).map_err(|error| unavailable(&error.to_string()))?;
        let revision = match &response {
            Response::Pinned { revision, .. }
            | Response::Value { revision, .. }
            | Response::Values { revision, .. }
            | Response::Page { revision, .. } => *revision,
            Response::ReadFailed { error, .. } => return Err(error.clone()),
            _ => return Err(holder_changed()),
        };

        if self.level == Level::Linearizable && revision < self.durable {
            // All that this process remembers, such as its place in a topic, would be ahead of the store.
            let why = format!(
                "the store has gone back from revision {} to {revision}, as when its files are replaced with an older copy",
                self.durable
            );
            self.follower.fail(why.clone());
            return Err(unavailable(&why));
        }
        self.follower.state.observe_revision(revision);

        let answering = connection.clone();
        match self.pinned.get_or_init(|| Pinned::Remote { connection, revision }) {
            Pinned::Remote { connection, revision: pinned }
                if Arc::ptr_eq(connection, &answering) && *pinned == revision =>
            {
                Ok(response)
            }
            // Two concurrent first reads: one before the holder changed and one after.
            _ => Err(holder_changed()),
        }
    }

    async fn get_all(&self, keys: &[Bytes]) -> Result<Vec<Option<Value>>, ReadError> {
        let mut values = vec![None; keys.len()];
        let mut remaining: Vec<usize> =
            (0..keys.len()).filter(|at| is_valid_key(&keys[*at])).collect();

        // Large requests and large responses are split into several round trips.
        while !remaining.is_empty() {
            let mut bytes = 0;
            let fits = |at: &&usize| {
                bytes += keys[**at].len();
                bytes < MANY_BYTES_MAX
            };
            let chunk = remaining.iter().take(MANY_KEYS_MAX).take_while(fits);
            let chunk: Vec<Bytes> = chunk.map(|at| keys[*at].clone()).collect();
            let count = chunk.len();
            let Response::Values { values: chunk_values, .. } =
                self.read(Read::Many(chunk)).await?
            else {
                return Err(holder_changed());
            };
            if chunk_values.is_empty() || chunk_values.len() > count {
                return Err(holder_changed());
            }

            for (at, value) in remaining.drain(..chunk_values.len()).zip(chunk_values) {
                values[at] = value;
            }
        }
        Ok(values)
    }
}

/// Performs `read` on an engine in this process. The response's id and revision are unused.
async fn read_own(snapshot: &dyn Snapshot, read: Read) -> Result<Response, ReadError> {
    let id = 0;
    let revision = 0;
    Ok(match read {
        Read::Pin => Response::Pinned { id, revision },
        Read::Get(key) => Response::Value { id, revision, value: snapshot.get(&key).await? },
        Read::Many(keys) => {
            Response::Values { id, revision, values: snapshot.get_many(&keys).await? }
        }
        Read::Scan { range, limit, direction } => {
            Response::Page { id, revision, page: snapshot.scan(&range, limit, direction).await? }
        }
    })
}

impl Snapshot for RemoteSnapshot {
    fn revision(&self) -> u64 {
        match self.pinned.get() {
            Some(Pinned::Remote { revision, .. }) => *revision,
            Some(Pinned::Own(snapshot)) => snapshot.revision(),
            None => self.floor,
        }
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        Box::pin(async move {
            if !is_valid_key(key) {
                return Ok(None);
            }
            match self.read(Read::Get(Bytes::copy_from_slice(key))).await? {
                Response::Value { value, .. } => Ok(value),
                _ => Err(holder_changed()),
            }
        })
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        Box::pin(self.get_all(keys))
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        Box::pin(async move {
            let limit = limit.min(PAGE_ENTRIES_MAX);
            match self.read(Read::Scan { range: range.cut(), limit, direction }).await? {
                Response::Page { page, .. } => Ok(page),
                _ => Err(holder_changed()),
            }
        })
    }
}

impl Drop for RemoteSnapshot {
    fn drop(&mut self) {
        let sent_to = self.sent_to.get_mut().take();
        if let Some(connection) = sent_to {
            connection.send_later(&Request::Release { snapshot: self.number });
        }
    }
}
