//! [`EncryptionMark`]: a store's own record that it is encrypted, which keeps a runtime without the keys from writing to it.
//!
//! ```text
//!   key = prefix of the app ++ "||encrypted:" ++ name of the component        shop||||encrypted:statestore
//! ```
//!
//! Only the presence of the key counts. No app can name it, and listings, queries and moves between shards pass it by, because
//! it has the separator after the prefix. It begins with the prefix because a database user may be limited to such keys.
//!
//! A renamed component would not find its mark. So an external store also has a [`Roster`], with `@` and the app's id for a name.

use crate::{
    AnyStore, ApplyError, Change, Delete, Encryption, GetError, Item, KEY_SEPARATOR, Listed,
    Refusal, Set, StoredKey, codes,
};
use futures_util::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use http::StatusCode;
use outrigger_kernel::{BoxFuture, Deadline, World, markers::Marker, within};
use outrigger_keyspace::StoreFault;
use outrigger_server::Component;
use serde_json::json;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// JSON, since some stores hold nothing else.
const VALUE: &str = "true";
/// How many values are examined in a store that has no mark.
const SAMPLE_ENTRIES: usize = 16;
/// How long the other shards are waited for after one has responded.
const OTHER_SHARDS_WAIT: Duration = Duration::from_millis(500);
/// For how long a runtime goes by what it has seen. Another one may set or remove the mark meanwhile.
const VALID_FOR: Duration = Duration::from_secs(10);
/// The most that looking again may add to a write.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The value of `valid_until` while the store has never responded.
const NEVER_SEEN: u64 = 0;

/// The mark of one component and key prefix, and what this runtime knows of it.
pub struct EncryptionMark {
    world: Arc<dyn World>,
    store: AnyStore,
    encryption: Encryption,
    prefix: String,
    key: String,
    /// What this runtime's files have, if it follows renames.
    roster: Option<Roster>,
    is_refused: AtomicBool,
    /// Whether encrypted writes have gone ahead, and no attempt to set the mark has succeeded.
    is_unset: AtomicBool,
    /// The monotonic time until which a write costs no extra request.
    valid_until: AtomicU64,
}

/// The names of an app's components. The store has those of the runtime that last set a mark.
pub(crate) struct Roster {
    pub(crate) app_id: String,
    /// The component that this roster belongs to.
    pub(crate) own: String,
    pub(crate) components: Vec<String>,
}

impl Roster {
    /// The names that this component may have had in the `earlier` files: if it is new, those that are gone.
    fn former_names(&self, mut earlier: Vec<String>) -> Vec<String> {
        if earlier.contains(&self.own) {
            return Vec::new();
        }
        earlier.retain(|name| !self.components.contains(name));
        earlier
    }

    /// What its key has in place of a component's name.
    fn name(&self) -> String {
        format!("@{}", self.app_id)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Writes {
    Allowed,
    Refused,
}

impl EncryptionMark {
    /// The mark of the component `name` for the keys of `store` that begin with `prefix`. Nothing is read or written yet.
    #[must_use]
    pub fn new(
        world: Arc<dyn World>,
        store: AnyStore,
        encryption: Encryption,
        prefix: String,
        name: &str,
    ) -> Self {
        let key = StoredKey::EncryptionMark { prefix: &prefix, component: name }.to_string();
        Self {
            world,
            store,
            encryption,
            prefix,
            key,
            roster: None,
            is_refused: AtomicBool::new(false),
            is_unset: AtomicBool::new(false),
            valid_until: AtomicU64::new(NEVER_SEEN),
        }
    }

    /// Makes the mark follow a rename of its component. Other stores than external ones are recognised by their values.
    pub(crate) fn with_roster(mut self, roster: Roster) -> Self {
        self.roster = self.encryption.is_external.then_some(roster);
        self
    }

    /// Sets the mark for another app, whose values a copy to the component `name` is about to encrypt.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn set_for_other_app(self, name: &str, deadline: Deadline) -> Result<(), ApplyError> {
        // With a roster, that app finds the mark even if its component has another name.
        let roster = Roster {
            app_id: self.prefix.trim_end_matches(KEY_SEPARATOR).to_owned(),
            own: name.to_owned(),
            components: vec![name.to_owned()],
        };
        // The app's own roster also has its other components.
        let has_roster = read(&self.store, &self.key_of(&roster.name())).await?.is_some();
        let mark = if has_roster { self } else { self.with_roster(roster) };
        mark.set(deadline).await.map(drop).ok_or_else(no_response)
    }

    fn key_of(&self, component: &str) -> String {
        StoredKey::EncryptionMark { prefix: &self.prefix, component }.to_string()
    }

    /// Whether the physical `key` is a mark, of any app and component.
    #[must_use]
    pub fn owns(key: &str) -> bool {
        matches!(StoredKey::parse(key), StoredKey::EncryptionMark { .. })
    }

    /// Call this before values are written. With a primary key it sets the mark, and without any key it looks for the mark.
    ///
    /// # Errors
    /// Only without keys: if the store is encrypted, or cannot tell whether it is.
    pub fn before_write(&self, deadline: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(async move {
            if !self.has_been_seen() {
                self.visit(deadline).await?;
            } else if !self.is_valid() {
                // Only this write waits. If the store does not respond, what was seen last stays in force.
                self.extend_validity();
                drop(
                    self.visit(deadline.earliest(Deadline::after(&*self.world, RENEWAL_TIMEOUT)))
                        .await,
                );
            }
            self.check_known()
        })
    }

    /// Sets the mark or looks for it, and remembers the result.
    async fn visit(&self, deadline: Deadline) -> Result<(), ApplyError> {
        let writes = match (&self.encryption.primary, &self.encryption.secondary) {
            (Some(_), _) => self.set(self.halved(deadline)).await,
            // This is how encryption is switched on and off, while other runtimes may have a primary key.
            (None, Some(_)) => Some(Writes::Allowed),
            (None, None) => Some(self.look(deadline).await?),
        };

        if let Some(writes) = writes {
            let is_refused = writes == Writes::Refused;
            let was_refused = self.is_refused.swap(is_refused, Ordering::AcqRel);
            if is_refused && !was_refused {
                tracing::error!(
                    key = self.key,
                    "a state store is encrypted, and its component has no keys"
                );
            }
            self.extend_validity();
        }
        Ok(())
    }

    /// Leaves the write half of its time, in case setting the mark hangs.
    fn halved(&self, deadline: Deadline) -> Deadline {
        Deadline::after(&*self.world, deadline.remaining(self.world.mono()) / 2)
    }

    fn has_been_seen(&self) -> bool {
        self.valid_until.load(Ordering::Acquire) != NEVER_SEEN
    }

    fn is_valid(&self) -> bool {
        self.world.mono().0 < self.valid_until.load(Ordering::Acquire)
    }

    fn extend_validity(&self) {
        self.valid_until.store(self.world.mono().plus(VALID_FOR).0, Ordering::Release);
    }

    /// Whether the store has been found encrypted, and the component has no keys.
    #[must_use]
    pub fn refuses_writes(&self) -> bool {
        self.is_refused.load(Ordering::Acquire)
    }

    /// The key of the mark, if encrypted writes have gone ahead without it.
    pub(crate) fn unset_key(&self) -> Option<&str> {
        self.is_unset.load(Ordering::Acquire).then_some(self.key.as_str())
    }

    /// Removes the mark, once all values are decrypted.
    ///
    /// # Errors
    /// If the store fails, or one of its shards.
    pub fn remove(&self, deadline: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        let removals = self.places().into_iter().map(move |place| async move {
            let changes = vec![Change::Delete(Delete::new(&self.key))];
            place.apply(changes, Vec::new(), deadline).await
        });
        let all = try_join_all(removals);
        Box::pin(async move { all.await.map(drop) })
    }

    /// Whether [`Self::before_write`] has nothing left to do.
    pub(crate) fn allows_writes(&self) -> bool {
        self.is_valid() && !self.refuses_writes()
    }

    /// Fails if writes are known to be refused. It does not ask the store.
    pub(crate) fn check_known(&self) -> Result<(), ApplyError> {
        if self.refuses_writes() {
            let why = "the store is encrypted, and its component has no primaryEncryptionKey";
            return Err(ApplyError::Refused(Refusal(&codes::STATE_KEYS_MISSING, why.to_owned())));
        }
        Ok(())
    }

    /// Like [`Self::before_write`], for the pending writes of a cache. A runtime without keys may have accepted them while the
    /// store was down, so the unencrypted ones are encrypted now.
    pub(crate) async fn before_flush(
        &self,
        changes: &mut [Change],
        deadline: Deadline,
    ) -> Result<(), ApplyError> {
        self.before_write(deadline).await?;
        for change in changes {
            if let Change::Set(set) = change
                && !self.encryption.is_encrypted(&set.data, set.content_type.as_deref())
            {
                let encrypted = self.encryption.encrypt(std::slice::from_mut(change));
                encrypted.map_err(|error| StoreFault::Unavailable(error.to_string()))?;
            }
        }
        Ok(())
    }

    /// Returns `None` if the next write should try again. An encrypted write never fails for the sake of the mark.
    async fn set(&self, deadline: Deadline) -> Option<Writes> {
        let put = |place: AnyStore| async move {
            put_json(&place, &self.key, VALUE.to_owned(), deadline).await?;
            // In a request of its own, since not every store has transactions.
            match &self.roster {
                Some(roster) => {
                    put_json(
                        &place,
                        &self.key_of(&roster.name()),
                        json!(roster.components).to_string(),
                        deadline,
                    )
                    .await
                }
                None => Ok(()),
            }
        };

        let result = self.in_all_places(put, deadline).await;
        // A renewal that fails leaves the mark as it was.
        if result.is_ok() || !self.has_been_seen() {
            self.is_unset.store(result.is_err(), Ordering::Release);
        }

        match result {
            Ok(_) => Some(Writes::Allowed),
            Err(error) if rejects_the_key(&error) => {
                if !self.has_been_seen() {
                    tracing::warn!(key = self.key, %error, "the state store cannot record that it is encrypted");
                }
                Some(Writes::Allowed)
            }
            Err(_) => None,
        }
    }

    async fn look(&self, deadline: Deadline) -> Result<Writes, ApplyError> {
        let was_plain = self.has_been_seen() && !self.refuses_writes();
        let has_mark = |place: AnyStore| async move {
            let has_own = read(&place, &self.key).await?.is_some();
            Ok::<_, ApplyError>(has_own || !was_plain && self.has_former_mark(&place).await?)
        };
        let is_encrypted = self.in_all_places(has_mark, deadline).await?.contains(&true)
            || !was_plain && self.has_encrypted_values(deadline).await?;
        Ok(if is_encrypted { Writes::Refused } else { Writes::Allowed })
    }

    /// Whether this component replaces one of another name that has a mark in `place`.
    async fn has_former_mark(&self, place: &AnyStore) -> Result<bool, ApplyError> {
        let Some(roster) = &self.roster else { return Ok(false) };
        let Some(stored) = read(place, &self.key_of(&roster.name())).await? else {
            return Ok(false);
        };
        let Ok(earlier) = serde_json::from_slice(&stored.data) else { return Ok(false) };
        for name in roster.former_names(earlier) {
            if read(place, &self.key_of(&name)).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Finds the values of releases before 0.4, which set no mark, and those that another site has sent.
    async fn has_encrypted_values(&self, deadline: Deadline) -> Result<bool, ApplyError> {
        // There, what looks encrypted may be an app's own bytes, or the value of another component.
        if self.encryption.is_external {
            return Ok(false);
        }

        let listing = self.store.list(&self.prefix, None, SAMPLE_ENTRIES);
        let page = match within(&*self.world, deadline, listing).await.map_err(|_| no_response())? {
            Ok(page) => page,
            Err(GetError::Store(fault @ StoreFault::Unavailable(_))) => return Err(fault.into()),
            // A damaged value must not stop all writes for ever.
            Err(_) => return Ok(false),
        };
        Ok(page.entries.iter().any(|Listed { key, item }| {
            // Without a prefix, the page has the keys of other apps too.
            let is_own = !self.prefix.is_empty() || !key.contains(KEY_SEPARATOR);
            is_own && self.encryption.is_encrypted(&item.data, item.content_type.as_deref())
        }))
    }

    /// The responses of the places that are up. One is enough, so that a shard that is down does not stop writes to the others.
    async fn in_all_places<T, F: Future<Output = Result<T, ApplyError>>>(
        &self,
        request: impl Fn(AnyStore) -> F,
        mut deadline: Deadline,
    ) -> Result<Vec<T>, ApplyError> {
        let mut requests: FuturesUnordered<F> = self.places().into_iter().map(request).collect();
        let mut responses = Vec::new();
        let mut failure = None;
        while let Ok(Some(result)) = within(&*self.world, deadline, requests.next()).await {
            match result {
                Ok(response) => {
                    responses.push(response);
                    deadline = deadline.earliest(Deadline::after(&*self.world, OTHER_SHARDS_WAIT));
                }
                Err(error) => failure = Some(error),
            }
        }
        if responses.is_empty() { Err(failure.unwrap_or_else(no_response)) } else { Ok(responses) }
    }

    fn places(&self) -> Vec<AnyStore> {
        let others = match &self.store {
            AnyStore::External(store) => store.places_of_mark(),
            AnyStore::Embedded(_) => None,
        };
        others.unwrap_or_else(|| vec![self.store.clone()])
    }
}

impl Component for EncryptionMark {}

impl fmt::Debug for EncryptionMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptionMark({})", self.key)
    }
}

pub(crate) async fn put_json(
    place: &AnyStore,
    key: &str,
    json: String,
    deadline: Deadline,
) -> Result<(), ApplyError> {
    let content_type = Some("application/json".to_owned());
    let set = Set { content_type, ..Set::new(key, json) };
    place.apply(vec![Change::Set(set)], Vec::new(), deadline).await.map(drop)
}

pub(crate) async fn read(place: &AnyStore, key: &str) -> Result<Option<Item>, ApplyError> {
    match place.get(key).await.map_err(GetError::before_write) {
        Err(error) if rejects_the_key(&error) => Ok(None),
        found => found,
    }
}

/// Whether the store is up and does not take the key of a mark. Such a store goes without one.
pub(crate) fn rejects_the_key(error: &ApplyError) -> bool {
    match error {
        ApplyError::Key(_) => true,
        ApplyError::Status(status) => matches!(
            StatusCode::from_u16(status.http),
            Ok(StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND)
        ),
        other => Marker::Denied.is_in(&other.to_string()),
    }
}

fn no_response() -> ApplyError {
    StoreFault::Unavailable("it has not responded in time".to_owned()).into()
}
