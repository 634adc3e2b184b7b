//! State reads: one key, or many keys from one snapshot.

use crate::{
    error::GetError,
    item::Item,
    limits::{ANSWER_BYTES_MAX, KEYS_PER_READ_MAX},
    store::Store,
};
use bytes::Bytes;
use outrigger_keyspace::Level;

/// Keys fetched from the engine at once, so that a result over the limit is noticed before all of it is in memory.
const KEYS_PER_FETCH: usize = 16;

impl Store {
    /// The value at `key`, by a linearizable read.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn get(&self, key: &str) -> Result<Option<Item>, GetError> {
        self.get_at(key, Level::Linearizable).await
    }

    /// The value at `key`, at the consistency `level`.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn get_at(&self, key: &str, level: Level) -> Result<Option<Item>, GetError> {
        Ok(self.read_one_at(key, level).await?.0)
    }

    /// [`Store::read`] for one key, without its lists.
    pub(crate) async fn read_one(
        &self,
        key: &str,
        oldest: Option<u64>,
    ) -> Result<(Option<Item>, u64), GetError> {
        if let Some(oldest) = oldest {
            let (item, revision) = self.read_one_at(key, Level::Local).await?;
            if revision >= oldest {
                return Ok((item, revision));
            }
        }
        self.read_one_at(key, Level::Linearizable).await
    }

    async fn read_one_at(&self, key: &str, level: Level) -> Result<(Option<Item>, u64), GetError> {
        let stored = self.stored_key(key).map_err(GetError::Key)?;
        let snapshot = self.space().snapshot(level).await?;
        let item = match snapshot.get(&stored).await? {
            Some(value) => self.item(value)?,
            None => None,
        };
        Ok((item, snapshot.revision()))
    }

    /// The values at `keys`, in their order, from one linearizable snapshot.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn get_many(&self, keys: &[String]) -> Result<Vec<Option<Item>>, GetError> {
        Ok(self.read_at(keys, Level::Linearizable).await?.0)
    }

    /// The values at `keys`, and the revision of the read. Reads the local copy if it has reached the revision
    /// `oldest`; otherwise, and without `oldest`, the read is linearizable.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn read(
        &self,
        keys: &[String],
        oldest: Option<u64>,
    ) -> Result<(Vec<Option<Item>>, u64), GetError> {
        if let Some(oldest) = oldest {
            let (items, revision) = self.read_at(keys, Level::Local).await?;
            if revision >= oldest {
                return Ok((items, revision));
            }
        }
        self.read_at(keys, Level::Linearizable).await
    }

    async fn read_at(
        &self,
        keys: &[String],
        level: Level,
    ) -> Result<(Vec<Option<Item>>, u64), GetError> {
        if keys.len() > KEYS_PER_READ_MAX {
            return Err(GetError::TooManyKeys { count: keys.len() });
        }

        let stored_key = |key: &String| self.stored_key(key).map_err(GetError::Key);
        let stored: &[Bytes] = match keys {
            // The usual read needs no list on the heap.
            [key] => &[stored_key(key)?],
            _ => &keys.iter().map(stored_key).collect::<Result<Vec<_>, _>>()?,
        };
        let snapshot = self.space().snapshot(level).await?;
        let mut items = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for chunk in stored.chunks(KEYS_PER_FETCH) {
            for value in snapshot.get_many(chunk).await? {
                bytes += value.as_ref().map_or(0, |value| value.bytes.len());
                items.push(value.map(|value| self.item(value)).transpose()?.flatten());
            }
            if bytes > ANSWER_BYTES_MAX && items.iter().flatten().count() > 1 {
                return Err(GetError::AnswerTooLarge);
            }
        }
        Ok((items, snapshot.revision()))
    }
}
