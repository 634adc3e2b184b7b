//! Counters that many write at once.
//!
//! In the embedded store an addition is a write that conflicts with no other. In another store a counter is the sum of its
//! *stripes*: a runtime sums the additions that wait, and adds that to one stripe by its etag.

use crate::{
    AnyStore, ApplyError, Change, Concurrency, Encryption, GetError, IllegalKey, Item,
    KEY_SEPARATOR, Set, Store, StoreStatus,
    tables::{COUNTERS, ENTRIES, Tail},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Direction, KeyRange, Level, StoreFault};
use outrigger_work::{Limit, Scan};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::sync::oneshot;

const STRIPES: u64 = 16;

/// The physical keys of the stripes of the counter `key`. No app can name them.
pub(crate) fn stripes(key: &str) -> impl Iterator<Item = String> {
    (0..STRIPES).map(move |number| stripe(key, number))
}

fn stripe(key: &str, number: u64) -> String {
    format!("{key}{KEY_SEPARATOR}counter{KEY_SEPARATOR}{}", number % STRIPES)
}

/// The counter of which `key` is a stripe.
#[must_use]
pub fn counter_of(key: &str) -> Option<&str> {
    // Without a number it is a key of an actor with the id `counter`.
    let (start, _) = key.rsplit_once(KEY_SEPARATOR).filter(|(_, it)| it.parse::<u32>().is_ok())?;
    start.strip_suffix("counter")?.strip_suffix(KEY_SEPARATOR)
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

/// The change that adds `delta` to the stripe `key`, if that still has this number and etag.
fn addition(key: String, (number, etag): (i64, Option<String>), delta: i64) -> Change {
    let concurrency = if etag.is_some() { Concurrency::LastWrite } else { Concurrency::IfAbsent };
    let content_type = Some("application/json".to_owned());
    let set = Set::new(key, number.wrapping_add(delta).to_string());
    Change::Set(Set { etag, concurrency, content_type, ..set })
}

/// A counter as it was read.
#[derive(Debug)]
pub struct Tally {
    /// `None` if it has no addition.
    pub value: Option<i64>,
    first_stripe: (String, (i64, Option<String>)),
}

impl Tally {
    /// Reads the counter with the physical `key` of the component `name`. An embedded store has stripes if they were copied there.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn read(
        (store, name): (&AnyStore, &str),
        encryption: &Encryption,
        key: &str,
    ) -> Result<Self, GetError> {
        let mut tally = Self { value: None, first_stripe: (stripe(key, 0), (0, None)) };
        if let AnyStore::Embedded(store) = store {
            let row = store.counter_row(name, key).map_err(GetError::Key)?;
            let found = store.space().snapshot(Level::Linearizable).await?.get(&row).await?;
            tally.value = found.map(|it| COUNTERS.decode(it.bytes)).transpose()?.map(|sum| sum.0);
        }
        let items = store.get_many(&stripes(key).collect::<Vec<_>>()).await?;
        for (at, item) in items.into_iter().enumerate() {
            let Some(item) = item else { continue };
            let (etag, number) = (item.etag.clone(), subtotal(Some(item), encryption)?);
            tally.value = Some(tally.value.unwrap_or(0).wrapping_add(number));
            if at == 0 {
                tally.first_stripe.1 = (number, Some(etag));
            }
        }
        Ok(tally)
    }

    /// The change that gives it this value. Additions since the read count on top, or make it fail for its etag.
    #[must_use]
    pub fn set(self, value: i64) -> Change {
        let (key, found) = self.first_stripe;
        addition(key, found, value.wrapping_sub(self.value.unwrap_or(0)))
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

    /// The row of a counter, if its stripes would fit into the store too.
    pub(crate) fn counter_row(&self, name: &str, key: &str) -> Result<Bytes, IllegalKey> {
        self.stored_key(&stripe(key, STRIPES - 1))?;
        Ok(COUNTERS.key(&(name.to_owned(), Tail(key.to_owned()))))
    }
}

/// A counter in another system's store.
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
            let key = stripe(&self.key, self.world.random());
            let found = within(&*self.world, deadline, self.store.get(&key)).await;
            let found = found.map_err(|_| ApplyError::TooLate)?.map_err(GetError::before_write)?;
            let etag = found.as_ref().map(|item| item.etag.clone());
            let number = subtotal(found, &self.encryption).map_err(GetError::before_write)?;
            let mut changes = vec![addition(key.clone(), (number, etag), delta)];
            self.encryption
                .encrypt(&mut changes)
                .map_err(|why| StoreFault::Unavailable(why.to_string()))?;
            changes.extend(also.cloned());
            match self.store.apply(changes, Vec::new(), deadline).await {
                Err(ApplyError::EtagMismatch { key: failed }) if failed == key => {}
                Err(ApplyError::SomeEtagMismatch) if !self.has(also).await => {}
                result => return result,
            }
        }
    }

    async fn has(&self, change: Option<&Change>) -> bool {
        let Some(change) = change else { return false };
        !matches!(self.store.get(change.key()).await, Ok(None))
    }
}

/// An addition that waits for the one before it.
struct Waiting {
    counter: Striped,
    delta: i64,
    deadline: Deadline,
    answer: oneshot::Sender<Result<(), ApplyError>>,
}

/// The name of a store, and the key of a counter.
type Name = (Arc<str>, String);

/// The additions that wait. A counter has an entry while a task writes it.
#[derive(Default)]
pub(crate) struct Additions(Mutex<HashMap<Name, Vec<Waiting>>>);

impl Additions {
    /// Adds `delta` together with the other additions that wait.
    pub(crate) async fn add(
        self: &Arc<Self>,
        (store, counter): (&Arc<str>, &Striped),
        delta: i64,
        deadline: Deadline,
    ) -> Result<(), ApplyError> {
        let ((answer, result), name) =
            (oneshot::channel(), (Arc::clone(store), counter.key.clone()));
        let is_first = {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let is_first = !all.contains_key(&name);
            all.entry(name.clone()).or_default().push(Waiting {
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
                let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                let mut batch = all.get_mut(&name).map(std::mem::take).unwrap_or_default();
                batch.retain(|it| !it.answer.is_closed());
                if batch.is_empty() {
                    all.remove(&name);
                }
                batch
            };
            let Some(last) = batch.iter().max_by_key(|it| it.deadline) else { return };
            let sum = batch.iter().fold(0, |sum: i64, it| sum.wrapping_add(it.delta));
            let result = last.counter.add(sum, None, last.deadline).await;
            batch.into_iter().for_each(|it| drop(it.answer.send(result.clone())));
        }
    }
}
