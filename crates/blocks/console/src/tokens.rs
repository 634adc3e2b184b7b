//! Tokens. Only their hashes are stored.

use crate::tables::{TOKENS, Token};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use outrigger_kernel::{Deadline, TaskHandle, Wall, within};
use outrigger_keyspace::{Direction, Level, Space, StoreFault, TransactError};
use outrigger_work::{Scan, until_done};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

/// The most tokens of a store.
pub(crate) const TOKENS_MAX: usize = 1_000;
/// What every token begins with, so that scanners for leaked secrets can find it.
const PREFIX: &str = "outrigger_";
/// How long the check of a token waits for the store.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The tokens of a store.
#[derive(Debug)]
pub(crate) struct Tokens {
    pub(crate) space: Space,
    /// The tokens that were accepted and not revoked since. They stay valid while the store is unavailable, when a console is needed most.
    last_known: Arc<Mutex<KnownTokens>>,
}

/// By hash.
type KnownTokens = BTreeMap<Bytes, KnownToken>;

#[derive(Debug)]
struct KnownToken {
    token: Token,
    /// Runs [`forget_when_revoked`].
    watcher: Option<TaskHandle>,
}

/// A new secret; `None` if the system has no random bytes.
pub(crate) fn new_secret() -> Option<String> {
    let mut random = [0; 20];
    aws_lc_rs::rand::fill(&mut random).ok()?;
    Some(random.iter().fold(PREFIX.to_owned(), |text, byte| format!("{text}{byte:02x}")))
}

pub(crate) fn hash(secret: &str) -> Bytes {
    Bytes::copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref())
}

impl Tokens {
    pub(crate) fn new(space: Space) -> Self {
        Self { space, last_known: Arc::default() }
    }

    /// Stores `token` for `secret`. Returns false if there are too many.
    pub(crate) async fn add(
        &self,
        secret: &str,
        token: &Token,
        deadline: Deadline,
    ) -> Result<bool, StoreFault> {
        let key = &(hash(secret),);
        let adding = self.space.transact(deadline, |tx| async move {
            let has_room =
                tx.scan(&TOKENS.range(&()), TOKENS_MAX, Direction::Forward).await?.entries.len()
                    < TOKENS_MAX;
            if has_room {
                tx.put(&TOKENS, key, token, Some(Wall(token.expires_ms)));
                // An operator must be able to look at a store that is full.
                tx.making_room();
            }
            Ok::<_, TransactError<StoreFault>>(has_room)
        });
        Ok(adding.await.map_err(TransactError::into_error)?.0)
    }

    /// The tokens that have not expired, by name.
    pub(crate) async fn list(&self) -> Result<Vec<Token>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &TOKENS, TOKENS.range(&())).rows().await?;
        let mut tokens: Vec<_> =
            rows.into_iter().map(|row| row.value).filter(|token| self.is_current(token)).collect();
        tokens.sort_by(|a, b| (&a.name, a.created_ms).cmp(&(&b.name, b.created_ms)));
        Ok(tokens)
    }

    /// Removes all tokens called `name`, and returns their number.
    pub(crate) async fn revoke(&self, name: &str, deadline: Deadline) -> Result<usize, StoreFault> {
        let revoking = self.space.transact(deadline, |tx| async move {
            let mut count = 0;
            for entry in tx.scan(&TOKENS.range(&()), TOKENS_MAX, Direction::Forward).await?.entries
            {
                if TOKENS.decode(entry.value.bytes)?.name == name {
                    tx.delete(&TOKENS, &TOKENS.decode_key(&entry.key)?);
                    count += 1;
                }
            }
            Ok::<_, TransactError<StoreFault>>(count)
        });
        Ok(revoking.await.map_err(TransactError::into_error)?.0)
    }

    /// The token of `secret`, if it is valid. Fails only if the store is unavailable and the token has not been seen before.
    pub(crate) async fn check(
        &self,
        secret: &str,
        is_store_unavailable: bool,
    ) -> Result<Option<Token>, StoreFault> {
        if !secret.starts_with(PREFIX) {
            return Ok(None);
        }

        let hash = hash(secret);
        let world = &**self.space.world();
        let deadline = Deadline::after(
            world,
            if is_store_unavailable { Duration::ZERO } else { CHECK_TIMEOUT },
        );
        let read = within(world, deadline, stored(&self.space, &hash)).await;
        let read =
            read.unwrap_or_else(|_| Err(StoreFault::Unavailable("it does not answer".to_owned())));
        match read {
            Ok(Some(token)) if self.is_current(&token) => {
                self.remember(hash, &token);
                Ok(Some(token))
            }
            Ok(_) => Ok(self.last_known.lock().remove(&hash).and(None)),
            Err(error) => self.valid_in_outage(&hash).map(Some).ok_or(error),
        }
    }

    fn remember(&self, hash: Bytes, token: &Token) {
        let mut last_known = self.last_known.lock();
        last_known.retain(|_, entry| self.is_current(&entry.token));
        last_known.entry(hash).or_insert_with_key(|hash| {
            let last_known = Arc::downgrade(&self.last_known);
            let watching = forget_when_revoked(self.space.clone(), hash.clone(), last_known);
            let watcher = self.space.world().spawn("console token", Box::pin(watching));
            KnownToken { token: token.clone(), watcher: Some(watcher) }
        });
    }

    /// The token with this hash, if it is accepted while the store is unavailable.
    pub(crate) fn valid_in_outage(&self, hash: &Bytes) -> Option<Token> {
        let token = self.last_known.lock().get(hash)?.token.clone();
        self.is_current(&token).then_some(token)
    }

    fn is_current(&self, token: &Token) -> bool {
        self.space.now().0 < token.expires_ms
    }
}

impl Drop for KnownToken {
    fn drop(&mut self) {
        if let Some(watcher) = self.watcher.take() {
            watcher.abort();
        }
    }
}

async fn stored(space: &Space, hash: &Bytes) -> Result<Option<Token>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let value = snapshot.get(&TOKENS.key(&(hash.clone(),))).await?;
    Ok(value.map(|value| TOKENS.decode(value.bytes)).transpose()?)
}

/// Any runtime can revoke a token, and its next check here may come only in an outage.
async fn forget_when_revoked(space: Space, hash: Bytes, last_known: Weak<Mutex<KnownTokens>>) {
    let mut changes = space.watch(TOKENS.range(&()));
    while until_done(&**space.world(), "console tokens", || stored(&space, &hash)).await.is_some() {
        changes.changed().await;
    }
    if let Some(tokens) = last_known.upgrade() {
        tokens.lock().remove(&hash);
    }
}
