//! Counters that many write at once.
//!
//! In the embedded store an addition is a write that conflicts with no other. In another store a counter is the sum of its
//! *stripes*: a runtime sums the additions that wait, and adds that to one stripe by its etag.

use crate::{
    AnyStore, ApplyError, Change, Concurrency, Encryption, GetError, Item, KEY_SEPARATOR, Set,
    Store,
    tables::{COUNTERS, Tail},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Level, StoreFault};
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

/// The number in a stripe.
pub(crate) fn subtotal(item: Option<Item>, encryption: &Encryption) -> Result<i64, StoreFault> {
    let Some(item) = item else { return Ok(0) };
    let item = encryption.decrypt(item).map_err(|why| StoreFault::Damaged(why.to_string()))?;
    serde_json::from_slice(&item.data)
        .map_err(|_| StoreFault::Damaged("a stripe of the counter is no number".to_owned()))
}

impl Store {
    /// The keys of the first stripes of the next counters of the component `name`, whether those stripes exist or not.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn counters(
        &self,
        name: &str,
        after: Option<&str>,
    ) -> Result<Vec<String>, StoreFault> {
        let mut range = COUNTERS.range(&(name.to_owned(),));
        if let Some(after) = after.and_then(|stripe| row_of(name, stripe)) {
            range = range.after(&after);
        }
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &COUNTERS, range)
            .limit(Limit { rows: 250, ..Limit::NONE })
            .rows()
            .await?;
        Ok(rows.iter().map(|row| stripe(&row.key.1.0, 0)).collect())
    }

    /// What was added to a counter in this store, beside its stripes; `None` unless `key` is that of its first stripe.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn added(&self, name: &str, key: &str) -> Result<Option<i64>, StoreFault> {
        let Some(row) = row_of(name, key) else { return Ok(None) };
        let found = self.space().snapshot(Level::Linearizable).await?.get(&row).await?;
        Ok(found.map(|it| COUNTERS.decode(it.bytes)).transpose()?.map(|sum| sum.0))
    }
}

fn row_of(name: &str, first_stripe: &str) -> Option<Bytes> {
    let key = first_stripe.strip_suffix(&stripe("", 0))?;
    Some(COUNTERS.key(&(name.to_owned(), Tail(key.to_owned()))))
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
            let found = match within(&*self.world, deadline, self.store.get(&key)).await {
                Ok(Ok(found)) => found,
                Ok(Err(GetError::Key(key))) => return Err(ApplyError::Key(key)),
                Ok(Err(error)) => return Err(StoreFault::Unavailable(error.to_string()).into()),
                Err(_) => return Err(ApplyError::TooLate),
            };
            let etag = found.as_ref().map(|item| item.etag.clone());
            let concurrency =
                if etag.is_some() { Concurrency::LastWrite } else { Concurrency::IfAbsent };
            let sum = subtotal(found, &self.encryption)?.wrapping_add(delta).to_string();
            let content_type = Some("application/json".to_owned());
            let mut changes =
                vec![Change::Set(Set { etag, concurrency, content_type, ..Set::new(&key, sum) })];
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
