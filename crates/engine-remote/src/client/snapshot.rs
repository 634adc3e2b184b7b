//! A lazy remote snapshot: it costs nothing until its first read.
//!
//! The first read carries the level along and pins the snapshot on the holder, so taking a snapshot and reading a key is one
//! round trip. It is taken later than it was asked for, which every level allows. A pinned snapshot dies with its holder: reads
//! answer that the store is unavailable, and the caller takes a new one.

use super::{Connection, Follower, NoAnswer, Route, SILENT};
use crate::{
    limits::{MANY_BYTES_MAX, MANY_KEYS_MAX},
    wire::{Answer, Read, ReadAt, Request},
};
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{
    Direction, KeyRange, Level, Page, ReadError, Snapshot, Value,
    limits::{KEY_BYTES_MAX, PAGE_ENTRIES_MAX},
};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

pub(crate) struct RemoteSnapshot {
    follower: Arc<Follower>,
    level: Level,
    number: u64,
    /// The revision this process knew of when the snapshot was taken; it will be pinned there or later.
    floor: u64,
    pinned: OnceLock<Pinned>,
    /// Where reads were sent to, pinned or not: it keeps something for us.
    sent_to: Mutex<Option<Arc<Connection>>>,
}

enum Pinned {
    Remote { connection: Arc<Connection>, revision: u64 },
    Own(Arc<dyn Snapshot>),
}

fn unavailable(why: &str) -> ReadError {
    ReadError::Unavailable(why.to_owned())
}

fn gone() -> ReadError {
    unavailable(
        "the process that holds the data folder has changed since the first read; read again",
    )
}

/// Keys that cannot be stored have no value.
fn is_possible(key: &[u8]) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
}

impl RemoteSnapshot {
    pub(crate) async fn take(
        follower: &Arc<Follower>,
        level: Level,
    ) -> Result<Arc<dyn Snapshot>, ReadError> {
        let (number, floor) = (follower.number(), follower.state.revision());
        let (pinned, sent_to) = (OnceLock::new(), Mutex::default());
        let snapshot = Self { follower: follower.clone(), level, number, floor, pinned, sent_to };
        if let Level::AtLeast(_) = level {
            // Waiting is what this one is about.
            snapshot.read(Read::Pin).await?;
        }
        Ok(Arc::new(snapshot))
    }

    async fn read(&self, read: Read) -> Result<Answer, ReadError> {
        let until = self.follower.timeout();
        loop {
            let (connection, at) = match self.pinned.get() {
                Some(Pinned::Own(snapshot)) => return read_own(&**snapshot, read).await,
                Some(Pinned::Remote { connection, .. }) => (connection.clone(), ReadAt::Pinned),
                None => match self.follower.route(until).await.map_err(ReadError::Unavailable)? {
                    Route::Own(engine) => {
                        let snapshot = engine.snapshot(self.level).await?;
                        self.pinned.get_or_init(|| Pinned::Own(snapshot));
                        continue;
                    }
                    Route::Remote(connection) => {
                        let mut sent_to =
                            self.sent_to.lock().unwrap_or_else(PoisonError::into_inner);
                        *sent_to = Some(connection.clone());
                        (connection, ReadAt::Fresh(self.level))
                    }
                },
            };
            let bytes = match &read {
                Read::Many(keys) => keys.iter().map(Bytes::len).sum(),
                _ => 0,
            };
            let (snapshot, read) = (self.number, read.clone());
            let request = |id| Request::Read { id, snapshot, at, read };
            match connection.call(bytes, Some(until), request).await {
                Ok(frame) => return self.check(connection, &frame),
                Err(NoAnswer::TimedOut) => return Err(unavailable(SILENT)),
                Err(_) if at == ReadAt::Pinned => return Err(gone()),
                // Nothing was read yet, so another holder's answer is as good.
                Err(_) => {}
            }
        }
    }

    /// What `frame` says, if it was read where everything else was.
    fn check(&self, connection: Arc<Connection>, frame: &Bytes) -> Result<Answer, ReadError> {
        let answer = Answer::take(frame).map_err(|error| unavailable(&error.to_string()))?;
        let revision = match &answer {
            Answer::Pinned { revision, .. }
            | Answer::Value { revision, .. }
            | Answer::Values { revision, .. }
            | Answer::Page { revision, .. } => *revision,
            Answer::ReadFailed { error, .. } => return Err(error.clone()),
            _ => return Err(gone()),
        };
        self.follower.state.saw_revision(revision);
        let here = connection.clone();
        match self.pinned.get_or_init(|| Pinned::Remote { connection, revision }) {
            Pinned::Remote { connection, revision: pinned }
                if Arc::ptr_eq(connection, &here) && *pinned == revision =>
            {
                Ok(answer)
            }
            // Two first reads, one of them before the holder changed and one after.
            _ => Err(gone()),
        }
    }

    async fn get_all(&self, keys: &[Bytes]) -> Result<Vec<Option<Value>>, ReadError> {
        let mut values = vec![None; keys.len()];
        let mut left: Vec<usize> = (0..keys.len()).filter(|at| is_possible(&keys[*at])).collect();
        // Large requests go in several pieces, and so do large answers.
        while !left.is_empty() {
            let mut bytes = 0;
            let fits = |at: &&usize| {
                bytes += keys[**at].len();
                bytes < MANY_BYTES_MAX
            };
            let asked = left.iter().take(MANY_KEYS_MAX).take_while(fits);
            let asked: Vec<Bytes> = asked.map(|at| keys[*at].clone()).collect();
            let count = asked.len();
            let Answer::Values { values: found, .. } = self.read(Read::Many(asked)).await? else {
                return Err(gone());
            };
            if found.is_empty() || found.len() > count {
                return Err(gone());
            }
            for (at, value) in left.drain(..found.len()).zip(found) {
                values[at] = value;
            }
        }
        Ok(values)
    }
}

/// The same from an engine in this process. The numbers of the answer are not looked at.
async fn read_own(snapshot: &dyn Snapshot, read: Read) -> Result<Answer, ReadError> {
    let (id, revision) = (0, 0);
    Ok(match read {
        Read::Pin => Answer::Pinned { id, revision },
        Read::Get(key) => Answer::Value { id, revision, value: snapshot.get(&key).await? },
        Read::Many(keys) => {
            Answer::Values { id, revision, values: snapshot.get_many(&keys).await? }
        }
        Read::Scan { range, limit, direction } => {
            Answer::Page { id, revision, page: snapshot.scan(&range, limit, direction).await? }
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
            if !is_possible(key) {
                return Ok(None);
            }
            match self.read(Read::Get(Bytes::copy_from_slice(key))).await? {
                Answer::Value { value, .. } => Ok(value),
                _ => Err(gone()),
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
                Answer::Page { page, .. } => Ok(page),
                _ => Err(gone()),
            }
        })
    }
}

impl Drop for RemoteSnapshot {
    fn drop(&mut self) {
        let sent_to = self.sent_to.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(connection) = sent_to {
            connection.send_later(&Request::Release { snapshot: self.number });
        }
    }
}
