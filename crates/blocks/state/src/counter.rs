//! Counters that many write at once.
//!
//! In the embedded store an addition is a write that conflicts with no other. In another store a counter is the sum of its
//! *stripes*: a runtime sums the additions that wait, and adds that to one stripe by its etag.
//!
//! A counter with a lifetime has all of its value in the first stripe, and one more key, the *window*. Stores take lifetimes and not
//! times, so each write of the stripe makes it expire a little later. The window is written once, and tells when the counter ends.

use crate::{
    IllegalKey,
    any_store::AnyStore,
    change::{Change, Concurrency, Delete, Set, Ttl},
    encryption::Encryption,
    error::{ApplyError, GetError, StoreStatus},
    item::Item,
    store::Store,
    stored_key::{STRIPES, StoredKey, WINDOW},
    tables::{COUNTERS, ENTRIES, Tail},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Wall, World, within};
use outrigger_keyspace::{Direction, KeyRange, Level, StoreFault, Write};
use outrigger_work::{Limit, Scan};
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// A lifetime of zero would mean none.
const LIFETIME_MIN: Duration = Duration::from_millis(1);

/// The physical keys of the stripes of the counter `key`, and then of its window. No app can name them.
fn parts(key: &str) -> impl Iterator<Item = String> {
    (0..=WINDOW).map(move |number| part(key, number))
}

fn part(counter: &str, number: u32) -> String {
    StoredKey::CounterPart { counter, number }.to_string()
}

/// The counter of which `key` is a part.
#[must_use]
pub fn counter_of(key: &str) -> Option<&str> {
    let StoredKey::CounterPart { counter, .. } = StoredKey::parse(key) else { return None };
    Some(counter)
}

/// The number in a stripe.
fn subtotal(item: Option<Item>, encryption: &Encryption) -> Result<i64, GetError> {
    let Some(item) = item else { return Ok(0) };
    let item = encryption.decrypt(item).map_err(|why| {
        GetError::Status(StoreStatus {
            grpc: 13,
            http: 500,
            message: why.to_string(),
            may_retry: false,
        })
    })?;

    serde_json::from_slice(&item.data).map_err(|_| {
        StoreFault::Damaged(
            "a stripe of the counter is no number; if it is encrypted, the component lacks the key"
                .to_owned(),
        )
        .into()
    })
}

/// The change that sets the part `key` to `number`, if it still has this etag or is still absent.
fn replacement(key: String, etag: Option<String>, number: i64, ttl: Ttl) -> Change {
    let concurrency = if etag.is_some() { Concurrency::LastWrite } else { Concurrency::IfAbsent };
    let content_type = Some("application/json".to_owned());
    Change::Set(Set { etag, concurrency, content_type, ttl, ..Set::new(key, number.to_string()) })
}

/// A counter as it was read.
#[derive(Debug)]
pub struct Tally {
    /// `None` if it has no addition.
    pub value: Option<i64>,
    key: String,
    /// The etag of each stripe that exists.
    etags: Vec<Option<String>>,
    /// How much of the value is in the first stripe, and how much in the row of the embedded store.
    in_first_stripe: i64,
    pub(crate) in_row: i64,
    ends_at: Option<Wall>,
}

impl Tally {
    /// Reads the counter with the physical `key` of the component `name`.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn read(
        (store, name): (&AnyStore, &str),
        encryption: &Encryption,
        key: &str,
    ) -> Result<Self, GetError> {
        let (row, mut items) = match store {
            AnyStore::Embedded(store) => store.read_counter(name, key).await?,
            AnyStore::External(store) => (None, store.get_many(&Vec::from_iter(parts(key))).await?),
        };
        let ends_at = items.pop().flatten().and_then(|window| window.expires_at);
        let etags = items.iter().map(|item| item.as_ref().map(|item| item.etag.clone())).collect();
        let mut tally = Self {
            value: row,
            key: key.to_owned(),
            etags,
            in_first_stripe: 0,
            in_row: row.unwrap_or(0),
            ends_at,
        };

        let has_ended = ends_at.is_none() && store.has_counter_lifetimes();
        for (at, item) in items.into_iter().enumerate() {
            let Some(item) = item else { continue };
            // A stripe can outlast its window by a moment.
            if at == 0 && item.expires_at.is_some() && has_ended {
                continue;
            }
            let number = subtotal(Some(item), encryption)?;
            tally.value = Some(tally.value.unwrap_or(0).wrapping_add(number));
            if at == 0 {
                tally.in_first_stripe = number;
            }
        }
        Ok(tally)
    }

    /// When it begins anew, if it has a lifetime.
    #[must_use]
    pub fn ends_at(&self) -> Option<Wall> {
        self.ends_at
    }

    /// The change that gives it this value. Additions since the read count on top, or make it fail for its etag.
    #[must_use]
    pub fn set(self, value: i64) -> Change {
        let elsewhere = self.value.unwrap_or(0).wrapping_sub(self.in_first_stripe);
        replacement(
            part(&self.key, 0),
            self.etags[0].clone(),
            value.wrapping_sub(elsewhere),
            Ttl::Never,
        )
    }

    /// The transaction that replaces all stripes by one with `value`. It keeps a window, or else opens one for `lifetime`.
    pub(crate) fn gather(&self, value: i64, lifetime: Option<Duration>, now: Wall) -> Vec<Change> {
        let left = self.ends_at.map(|at| at.since(now)).or(lifetime);
        let ttl = left.map_or(Ttl::Never, |left| Ttl::After(left.max(LIFETIME_MIN)));
        let mut changes = vec![replacement(part(&self.key, 0), self.etags[0].clone(), value, ttl)];
        for (key, etag) in parts(&self.key).zip(&self.etags).skip(1) {
            if let Some(etag) = etag {
                changes.push(Change::Delete(Delete::new(key).if_match(etag)));
            }
        }
        if self.ends_at.is_none() && lifetime.is_some() {
            changes.push(replacement(part(&self.key, WINDOW), None, 0, ttl));
        }
        changes
    }

    /// The transaction that moves the number in its row of `store`, which cannot be encrypted, into a stripe. `None` if that is 0.
    #[must_use]
    pub fn out_of_row(&self, store: &Store, name: &str) -> Option<(Vec<Change>, Write)> {
        if self.in_row == 0 {
            return None;
        }
        let key = store.counter_row(name, &self.key).ok()?;
        let number = self.in_first_stripe.wrapping_add(self.in_row);
        let mut changes = self.gather(number, None, store.space().now());
        // The other stripes stay, so that additions to them are no conflict.
        changes.truncate(1);
        Some((changes, Write::Add { key, delta: self.in_row.wrapping_neg() }))
    }

    /// The changes, and the write in the embedded `store`, that delete the counter with the physical `key` of the component `name`.
    ///
    /// # Errors
    /// If the key is too long.
    pub fn deletion(
        (store, name): (&AnyStore, &str),
        key: &str,
    ) -> Result<(Vec<Change>, Vec<Write>), IllegalKey> {
        let changes = parts(key).map(|key| Change::Delete(Delete::new(key))).collect();
        let AnyStore::Embedded(store) = store else { return Ok((changes, Vec::new())) };
        Ok((changes, vec![Write::Delete { key: store.counter_row(name, key)? }]))
    }

    /// The transaction that gives it the value and the end of `source`.
    #[must_use]
    pub fn copy_from(self, source: &Self, now: Wall) -> Vec<Change> {
        let window = part(&self.key, WINDOW);
        let value = source.value.unwrap_or(0).wrapping_sub(self.in_row);
        let had_window = self.ends_at.is_some();
        let mut changes = Self { ends_at: source.ends_at, ..self }.gather(value, None, now);
        match source.ends_at {
            Some(at) => changes.push(Change::Set(
                Set::new(window, "0").expiring(Ttl::After(at.since(now).max(LIFETIME_MIN))),
            )),
            None if had_window => changes.push(Change::Delete(Delete::new(window))),
            None => {}
        }
        changes
    }
}

impl Store {
    /// The physical keys of the next counters of the component `name` that were added to in this store.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn counters(
        &self,
        name: &str,
        after: Option<&str>,
    ) -> Result<Vec<String>, StoreFault> {
        let mut range = COUNTERS.range(&(name.to_owned(),));
        if let Some(after) = after {
            range = range.after(&COUNTERS.key(&(name.to_owned(), Tail(after.to_owned()))));
        }
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &COUNTERS, range)
            .limit(Limit { rows: 250, ..Limit::NONE })
            .rows()
            .await?;
        Ok(rows.into_iter().map(|row| row.key.1.0).collect())
    }

    /// Whether a counter whose key begins with `prefix` was added to in this store.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn has_counters(&self, prefix: &str) -> Result<bool, StoreFault> {
        let (name, _) = ENTRIES.decode_key(&self.region().key(""))?;
        let range = KeyRange::prefix(COUNTERS.key(&(name, Tail(prefix.to_owned()))));
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        Ok(!snapshot.scan(&range, 1, Direction::Forward).await?.entries.is_empty())
    }

    /// The row and the parts of a counter, from one snapshot: an addition may move value from the row to a stripe.
    async fn read_counter(
        &self,
        name: &str,
        key: &str,
    ) -> Result<(Option<i64>, Vec<Option<Item>>), GetError> {
        let row = self.counter_row(name, key).map_err(GetError::Key)?;
        let keys = Vec::from_iter(parts(key).map(|part| self.region().key(&part)).chain([row]));
        let mut found = self.space().snapshot(Level::Linearizable).await?.get_many(&keys).await?;
        let sum = found.pop().flatten().map(|value| COUNTERS.decode(value.bytes)).transpose()?;
        let items = found.into_iter().map(|value| value.map_or(Ok(None), |value| self.item(value)));
        Ok((sum.map(|sum| sum.0), items.collect::<Result<_, _>>()?))
    }

    /// The row of a counter, if its stripes would fit into the store too.
    pub(crate) fn counter_row(&self, name: &str, key: &str) -> Result<Bytes, IllegalKey> {
        self.stored_key(&part(key, WINDOW))?;
        Ok(COUNTERS.key(&(name.to_owned(), Tail(key.to_owned()))))
    }
}

/// A counter in another system's store, or in an encrypted one.
#[derive(Clone)]
pub(crate) struct Striped {
    pub(crate) world: Arc<dyn World>,
    pub(crate) store: AnyStore,
    pub(crate) encryption: Encryption,
    /// Its physical key.
    pub(crate) key: String,
}

impl Striped {
    /// Adds `delta`, in one transaction with `also`, which is in its stored form.
    pub(crate) async fn add(
        &self,
        delta: i64,
        also: Option<&Change>,
        deadline: Deadline,
    ) -> Result<(), ApplyError> {
        loop {
            let at = self.world.random() as u32 % STRIPES;
            let key = part(&self.key, at);
            let found = within(&*self.world, deadline, self.store.get(&key)).await;
            let found = found.map_err(|_| ApplyError::TooLate)?.map_err(GetError::before_write)?;
            if at == 0 && found.as_ref().is_some_and(|item| item.expires_at.is_some()) {
                // Writing this stripe would take its lifetime away.
                continue;
            }

            let etag = found.as_ref().map(|item| item.etag.clone());
            let number = subtotal(found, &self.encryption).map_err(GetError::before_write)?;
            let mut changes =
                vec![replacement(key.clone(), etag, number.wrapping_add(delta), Ttl::Never)];
            self.encryption
                .encrypt(&mut changes)
                .map_err(|why| StoreFault::Unavailable(why.to_string()))?;
            changes.extend(also.cloned());
            match self.store.apply(changes, Vec::new(), deadline).await {
                Err(ApplyError::EtagMismatch { key: failed }) if failed == key => {}
                Err(ApplyError::SomeEtagMismatch) if !self.store.may_have(also).await => {}
                result => return result,
            }
        }
    }
}

impl AnyStore {
    /// Whether the key of `change` exists, or that is not known.
    pub(crate) async fn may_have(&self, change: Option<&Change>) -> bool {
        let Some(change) = change else { return false };
        !matches!(self.get(change.key()).await, Ok(None))
    }
}

/// An addition that waits for the one before it.
struct Addition {
    counter: Striped,
    delta: i64,
    deadline: Deadline,
    answer: oneshot::Sender<Result<(), ApplyError>>,
}

/// The name of a store, and the key of a counter.
type Name = (Arc<str>, String);

/// The additions that wait. A counter has an entry while a task writes it.
#[derive(Default)]
pub(crate) struct Additions(Mutex<HashMap<Name, Vec<Addition>>>);

impl Additions {
    /// Adds `delta` together with the other additions that wait.
    pub(crate) async fn add(
        self: &Arc<Self>,
        (store, counter): (&Arc<str>, &Striped),
        delta: i64,
        deadline: Deadline,
    ) -> Result<(), ApplyError> {
        let (answer, result) = oneshot::channel();
        let name = (Arc::clone(store), counter.key.clone());
        let is_first = {
            let mut waiting = self.0.lock();
            let is_first = !waiting.contains_key(&name);
            waiting.entry(name.clone()).or_default().push(Addition {
                counter: counter.clone(),
                delta,
                deadline,
                answer,
            });
            is_first
        };
        if is_first {
            drop(counter.world.spawn("counter", Box::pin(Arc::clone(self).write(name))));
        }
        let answer = within(&*counter.world, deadline, result).await;
        answer.ok().and_then(Result::ok).unwrap_or(Err(StoreFault::Elapsed.into()))
    }

    async fn write(self: Arc<Self>, name: Name) {
        loop {
            let batch = {
                let mut waiting = self.0.lock();
                let mut batch = waiting.get_mut(&name).map(std::mem::take).unwrap_or_default();
                batch.retain(|addition| !addition.answer.is_closed());
                if batch.is_empty() {
                    waiting.remove(&name);
                }
                batch
            };
            let Some(last) = batch.iter().max_by_key(|addition| addition.deadline) else { return };

            let sum = batch.iter().fold(0, |sum: i64, addition| sum.wrapping_add(addition.delta));
            let result = last.counter.add(sum, None, last.deadline).await;
            batch.into_iter().for_each(|addition| drop(addition.answer.send(result.clone())));
        }
    }
}
