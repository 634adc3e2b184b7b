//! What a store needs to be a shard: reads and writes that depend on one more key, the *guard*, which they do not change.

use crate::{
    apply::Guard,
    change::Change,
    error::{ApplyError, GetError},
    etag,
    item::Item,
    store::Store,
};
use outrigger_kernel::{BoxFuture, Deadline};

/// Values, and the etag of the guard if that exists.
pub type GuardedItems = (Vec<Option<Item>>, Option<String>);

/// A store with transactions that can depend on a guard.
pub trait Guarded: Send + Sync {
    /// False if the server is known to refuse a transaction that gives unrelated keys a lifetime, as the fence of an actor needs.
    /// It may try that once with the keys `unused(0)`, `unused(1)` and so on.
    fn takes_fences<'a>(
        &'a self,
        _unused: &'a (dyn Fn(u8) -> String + Sync),
    ) -> BoxFuture<'a, bool> {
        Box::pin(async { true })
    }

    /// The values at `keys`, and the etag that the key `guard` has at that moment or later.
    ///
    /// # Errors
    /// See [`GetError`].
    fn get_with_guard<'a>(
        &'a self,
        guard: &'a str,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<GuardedItems, GetError>>;

    /// Applies the changes atomically, if the guard has this etag until they are committed. The guard itself is changed this way too.
    ///
    /// # Errors
    /// [`ApplyError::EtagMismatch`] with the key of the guard if it has another etag; see [`ApplyError`].
    fn apply_with_guard<'a>(
        &'a self,
        guard: (&'a str, &'a str),
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<(), ApplyError>>;

    /// The setting by which it deletes keys when it is full, if it is known to.
    fn evicts(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async { None })
    }
}

impl Guarded for Store {
    fn get_with_guard<'a>(
        &'a self,
        guard: &'a str,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<GuardedItems, GetError>> {
        Box::pin(async {
            Ok((self.get_many(keys).await?, self.get(guard).await?.map(|item| item.etag)))
        })
    }

    fn apply_with_guard<'a>(
        &'a self,
        (key, etag): (&'a str, &'a str),
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<(), ApplyError>> {
        Box::pin(async move {
            let unchanged =
                Some((self.stored_key(key).map_err(ApplyError::Key)?, etag::parse(etag)));
            let guard = Guard { unchanged, ..Guard::default() };
            match self.apply_guarded(changes, (&[], &guard), Vec::new(), deadline).await {
                Err(ApplyError::SomeEtagMismatch) => {
                    Err(ApplyError::EtagMismatch { key: key.to_owned() })
                }
                result => result.map(drop),
            }
        })
    }
}
