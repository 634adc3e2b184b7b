//! A copy in memory of a store that can be unavailable, from which reads and new subscriptions are served during an outage.
//!
//! Reads go to the store as long as it answers, so they stay linearizable. The copy follows the store like any subscriber.

use crate::{
    Follower, GetError, Store, Version,
    copy::{LastKnown, SharedValues, Values},
    limits::{ANSWER_BYTES_MAX, KEYS_MAX},
};
use outrigger_keyspace::{ReadError, StoreFault};
use outrigger_work::until_done;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long a read waits for the store before the copy answers: longer than most elections take.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a read waits when there is no copy.
pub(crate) const READ_TIMEOUT_WITHOUT_COPY: Duration = Duration::from_secs(5);

impl Store {
    /// This store with a copy of its values in memory, if it can be unavailable. During an outage, [`crate::AnyStore`] answers
    /// reads and opens subscriptions from the copy.
    #[must_use]
    pub fn with_last_known(self) -> Self {
        if !self.space().can_be_unavailable() {
            return self;
        }
        let values = SharedValues::default();
        let copying = Box::pin(copy(self.clone(), Arc::clone(&values)));
        let task = Some(self.space().world().spawn("last known configuration", copying));
        let mut store = self;
        store.last_known = Some(Arc::new(LastKnown { values, task }));
        store
    }

    /// As [`Store::get`], but from the copy if the store is unavailable.
    pub(crate) async fn get_or_last_known(
        &self,
        keys: &[String],
    ) -> Result<BTreeMap<String, Version>, GetError> {
        let from_copy = |values: &Values| {
            values.of(keys).map(|(key, (_, version))| (key.clone(), version.clone())).collect()
        };
        self.or_from_copy(keys, self.get(keys), from_copy).await
    }

    /// As [`Store::follow`], but starting from the copy if the store is unavailable. Without a copy, the values are reported as the
    /// first change when the store is back: SDKs do not subscribe again, and most do not even tell the app of a refusal.
    pub(crate) async fn follow_or_last_known(&self, keys: &[String]) -> Result<Follower, GetError> {
        let from_copy = |values: &Values| {
            let mut follower = self.follow_from_nothing(keys);
            let seen = values.of(keys).map(|(key, (revision, _))| (key.clone(), *revision));
            follower.seen = seen.collect();
            follower
        };
        match self.or_from_copy(keys, self.follow(keys), from_copy).await {
            Err(GetError::Store(StoreFault::Unavailable(_))) => Ok(self.follow_from_nothing(keys)),
            followed => followed,
        }
    }

    async fn or_from_copy<T>(
        &self,
        keys: &[String],
        read: impl Future<Output = Result<T, GetError>>,
        from_copy: impl FnOnce(&Values) -> T,
    ) -> Result<T, GetError> {
        let Some(LastKnown { values, .. }) = self.last_known.as_deref() else { return read.await };
        if keys.len() > KEYS_MAX {
            return Err(GetError::TooManyKeys { count: keys.len() });
        }
        keys.iter().try_for_each(|key| self.current_key(key).map(drop))?;

        let timeout =
            if values.lock().is_some() { READ_TIMEOUT } else { READ_TIMEOUT_WITHOUT_COPY };
        let why = match self.space().unless_unavailable(timeout, read).await {
            Ok(Err(GetError::Store(StoreFault::Unavailable(why)))) => ReadError::Unavailable(why),
            Ok(read) => return read,
            Err(why) => why,
        };
        values.lock().as_ref().map(from_copy).ok_or_else(|| why.into())
    }
}

/// Keeps `shared` current, until the store is too large.
async fn copy(store: Store, shared: SharedValues) {
    let read_all = || async {
        let mut follower = store.follow_from_nothing(&[]);
        let mut values = Values::default();
        while follower.has_unread() {
            if !values.apply(follower.read_changes().await?, &follower.seen) {
                return Ok(None);
            }
        }
        Ok::<_, GetError>(Some((follower, values)))
    };

    let world = &**store.space().world();
    if let Some((mut follower, values)) = until_done(world, "configuration", read_all).await {
        *shared.lock() = Some(values);
        loop {
            let changed = follower.changed().await;
            if !shared.lock().as_mut().is_some_and(|values| values.apply(changed, &follower.seen)) {
                break;
            }
        }
    }

    *shared.lock() = None;
    tracing::warn!(
        store = store.name(),
        "the configuration is larger than {ANSWER_BYTES_MAX} bytes, so it cannot be read while the store is away"
    );
}

#[cfg(test)]
mod tests;
