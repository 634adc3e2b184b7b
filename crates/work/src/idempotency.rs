//! Idempotency keys: the first request with a key is handled, and the others get its response.
//!
//! ```text
//!   no entry --claim--> under way --response--> answered
//!       ^                 |    '--its holder is lost, or no response comes--> interrupted
//!       '---- not done ---'
//! ```
//!
//! A request whose effect is a commit of this key space needs no claim: it adds a [`Receipt`] to that commit. For any other,
//! [`Keys::run`] commits a claim before it, and the response after it. A crash between the two leaves the outcome unknown.

mod steps;

use crate::{AHEAD_MAX, RETRY_DELAY};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_keyspace::{
    Level, Record, Space, StoreFault, TransactError, Tx, Value, Write, limits::TRANSACTION_AGE_MAX,
};
use std::{
    convert::Infallible,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How long a claim lasts without being renewed.
const LEASE: Duration = Duration::from_secs(6);
/// The timeout of a transaction.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a response is kept in memory while the store does not take it.
const STORED_WITHIN: Duration = Duration::from_secs(600);

/// The idempotency keys in a key space. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Keys {
    space: Space,
    lease: Duration,
    details: Arc<Details>,
}

/// What else is known of a [`Request`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Details {
    /// A hash of what it means. A request with another fingerprint and the same meaning is a retry.
    pub meaning: Option<Bytes>,
    /// Where the step of a saga that it is has its record; see [`Keys::close_step`].
    pub step: Option<Bytes>,
    /// The same for the step that it undoes.
    pub undone_step: Option<Bytes>,
    /// When its first attempt was sent, if that has been interrupted.
    pub first_sent: Option<Wall>,
}

/// A request with a key.
#[derive(Clone, Debug)]
pub struct Request {
    /// Where its entry is stored.
    pub key: Bytes,
    /// A hash of what it asks for.
    pub fingerprint: Bytes,
    /// How long its entry is kept after the last change.
    pub lifetime: Duration,
    /// Whether it is handled again if the first attempt was interrupted.
    pub repeats_interrupted: bool,
    /// The entry of the request that it undoes. It waits while that is under way, and keeps it from being handled later.
    pub undoes: Option<Bytes>,
}

/// Why a request is not handled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Known {
    /// It was handled, with this response.
    Answered(Bytes),
    /// It is being handled, or the request that it undoes is.
    UnderWay,
    /// Its key belongs to another request.
    Different,
    /// It was begun, and its outcome is unknown.
    Interrupted,
    /// It was undone before it arrived.
    Undone,
}

/// How the handling of a request has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// With this response, which is kept.
    Answered(Bytes),
    /// Without an effect, so the key is free again.
    NotDone,
    /// With an unknown outcome.
    Interrupted,
}

/// What is stored for a key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Entry {
    #[prost(bytes = "bytes", tag = "1")]
    fingerprint: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    response: Option<Bytes>,
    /// The random number of the claim; 0 if there is none.
    #[prost(fixed64, tag = "3")]
    holder: u64,
    #[prost(uint64, tag = "4")]
    held_until_ms: u64,
    /// Whether the claim was found expired, and given more time: all claims expire while the store is unavailable.
    #[prost(bool, tag = "5")]
    is_suspected: bool,
    #[prost(bool, tag = "6")]
    is_undone: bool,
    #[prost(bytes = "bytes", optional, tag = "7")]
    meaning: Option<Bytes>,
    /// Only in the record of a step: the entries that its attempts have claimed.
    #[prost(bytes = "bytes", repeated, tag = "8")]
    entries: Vec<Bytes>,
}

impl Entry {
    fn state(&self, now: Wall) -> Known {
        match &self.response {
            Some(response) => Known::Answered(response.clone()),
            None if self.is_undone => Known::Undone,
            None if self.holder == 0 => Known::Interrupted,
            None if self.is_suspected && self.held_until_ms <= now.0 => Known::Interrupted,
            None => Known::UnderWay,
        }
    }

    /// Whether a handler of its request may still commit an effect.
    fn is_open(&self) -> bool {
        !self.is_undone && self.response.is_none()
    }
}

/// What the transaction of a claim has seen of its entry.
#[derive(Default)]
struct ClaimFindings {
    exists: AtomicBool,
    is_suspected: AtomicBool,
}

type Decided<T> = Result<T, TransactError<StoreFault>>;

impl Keys {
    /// The keys in `space`.
    #[must_use]
    pub fn new(space: Space) -> Self {
        Self { space, lease: LEASE, details: Arc::default() }
    }

    /// Sets how long the claim of a process that does not respond lasts.
    #[must_use]
    pub fn with_lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// The same keys, for a request with these details.
    #[must_use]
    pub fn with_details(&self, details: Details) -> Self {
        Self { details: Arc::new(details), ..self.clone() }
    }

    /// Whether the process that has claimed the entry `key` has not said how its request has ended. If that process is only cut off,
    /// it stores the response when it is back.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn may_get_response(&self, key: &Bytes) -> Result<bool, StoreFault> {
        Ok(self
            .stored(key)
            .await?
            .is_none_or(|entry| entry.holder != 0 || entry.response.is_some()))
    }

    /// Whether the request of the entry `key` has neither a response nor a compensation yet.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn is_open(&self, key: &Bytes) -> Result<bool, StoreFault> {
        Ok(self.stored(key).await?.is_none_or(|entry| entry.is_open()))
    }

    /// The receipt that lets a commit in `space` happen only while the entry `key` [is open](Self::is_open); `None` if that is
    /// another key space.
    #[must_use]
    pub fn while_open(&self, space: &Space, key: Bytes) -> Option<Receipt> {
        self.receipt_in(space, key, None)
    }

    /// What is known of `request`; `None` if its key is new.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn known<'a>(
        &'a self,
        request: &'a Request,
    ) -> BoxFuture<'a, Result<Option<Known>, StoreFault>> {
        Box::pin(async move {
            Ok(self.stored(&request.key).await?.map(|entry| self.known_from(&entry, request)))
        })
    }

    /// The receipt with which a commit in `space` stores `response` for `request`; `None` if that is another key space.
    #[must_use]
    pub fn receipt(&self, space: &Space, request: &Request, response: Bytes) -> Option<Receipt> {
        let entry = Entry { response: Some(response), ..self.entry_of(request) };
        self.receipt_in(
            space,
            request.key.clone(),
            Some(self.put(request.lifetime, &request.key, &entry)),
        )
    }

    fn receipt_in(&self, space: &Space, key: Bytes, write: Option<Write>) -> Option<Receipt> {
        let condition = || Arc::new(FreeKey { keys: self.clone(), key, write });
        space.has_same_keys(&self.space).then(|| Receipt::on_condition(condition()))
    }

    /// Runs `handler` and stores how it has ended, unless the request is known. The future must be run to its end, or the
    /// request counts as interrupted.
    ///
    /// # Errors
    /// When the key could not be claimed. `handler` has not begun then.
    pub async fn run<T>(
        &self,
        request: &Request,
        handler: impl Future<Output = (Ending, T)>,
    ) -> Result<Result<T, Known>, StoreFault> {
        // In an entry, 0 means that there is no claim.
        let holder = self.space.world().random() | 1;
        let findings = &ClaimFindings::default();
        let claim = || self.transact(move |tx| self.claim(tx, request, holder, findings));
        let mut claimed = claim().await;
        // Whether the holder of an expired claim is lost shows within its last lease.
        if matches!(claimed, Ok(Some(Known::UnderWay)))
            && findings.is_suspected.load(Ordering::Relaxed)
        {
            self.space.world().sleep(self.lease).await;
            claimed = claim().await;
        }

        // An attempt that does nothing leaves an earlier one as unknown as it was.
        let not_done = if findings.exists.load(Ordering::Relaxed) {
            Ending::Interrupted
        } else {
            Ending::NotDone
        };
        match claimed {
            Ok(None) => {}
            Ok(Some(known)) => return Ok(Err(known)),
            Err(fault) => {
                // The claim may still be committed for as long as a transaction may take, and must then be ended.
                if fault.is_uncertain() {
                    self.end_later(request, holder, not_done, TRANSACTION_AGE_MAX);
                }
                return Err(fault);
            }
        }

        let (ending, output) = tokio::select! {
            biased;
            handled = handler => handled,
            never = self.renew(request, holder) => match never {},
        };
        let ending = if ending == Ending::NotDone { not_done } else { ending };
        if self.transact(|tx| self.end(tx, request, holder, &ending)).await.is_err() {
            self.end_later(request, holder, ending, Duration::ZERO);
        }
        Ok(Ok(output))
    }

    async fn claim(
        &self,
        tx: Tx,
        request: &Request,
        holder: u64,
        findings: &ClaimFindings,
    ) -> Decided<Option<Known>> {
        let lifetime = request.lifetime;
        let entry = self.inspect(&tx, lifetime, &request.key).await?;
        findings.exists.store(entry.is_some(), Ordering::Relaxed);
        findings
            .is_suspected
            .store(entry.as_ref().is_some_and(|entry| entry.is_suspected), Ordering::Relaxed);

        let may_have_expired = self
            .details
            .first_sent
            .is_some_and(|first_sent| self.space.now().since(first_sent) >= lifetime);
        let known = match entry {
            Some(entry) => Some(self.known_from(&entry, request)),
            // The first attempt is so old that its entry may be gone, so its outcome is unknown.
            None if may_have_expired => Some(Known::Interrupted),
            None => None,
        };

        match known {
            Some(Known::Interrupted) if request.repeats_interrupted => {}
            Some(known) => return Ok(Some(known)),
            None => {}
        }

        if !self
            .undo(&tx, lifetime, self.details.undone_step.as_ref(), request.undoes.as_ref())
            .await?
        {
            return Ok(Some(Known::UnderWay));
        }
        if !self.join_step(&tx, request).await? {
            return Ok(Some(Known::Undone));
        }
        tx.write(self.put(lifetime, &request.key, &self.held(request, holder)));
        Ok(None)
    }

    fn known_from(&self, entry: &Entry, request: &Request) -> Known {
        // A saga that shares the key of another must not go on with a response whose effect has been taken back.
        if entry.is_undone && (entry.response.is_none() || self.details.step.is_some()) {
            return Known::Undone;
        }
        let means_the_same = entry.meaning.is_some() && entry.meaning == self.details.meaning;
        let is_same = entry.fingerprint == request.fingerprint || means_the_same;
        if is_same { entry.state(self.space.now()) } else { Known::Different }
    }

    /// Reads an entry, and gives a claim that has expired its last lease.
    async fn inspect(&self, tx: &Tx, lifetime: Duration, key: &Bytes) -> Decided<Option<Entry>> {
        let mut entry = self.read(tx, key).await?;
        let now = self.space.now();
        let has_expired = |entry: &Entry| !entry.is_suspected && entry.held_until_ms <= now.0;

        // The store's time has been set back since.
        let is_from_future =
            |entry: &Entry| Wall(entry.held_until_ms).since(now) > self.lease + AHEAD_MAX;
        if let Some(entry) = &mut entry
            && entry.holder != 0
            && (has_expired(entry) || is_from_future(entry))
        {
            entry.is_suspected = true;
            entry.held_until_ms = now.plus(self.lease).0;
            tx.write(self.put(lifetime, key, entry));
        }
        Ok(entry)
    }

    async fn renew(&self, request: &Request, holder: u64) -> std::convert::Infallible {
        let renew = |tx: Tx| async move {
            if self.read(&tx, &request.key).await?.is_some_and(|entry| entry.holder == holder) {
                tx.relaxed();
                tx.making_room();
                self.join_step(&tx, request).await?;
                tx.write(self.put(request.lifetime, &request.key, &self.held(request, holder)));
            }
            Ok(())
        };

        let mut pause = self.lease / 3;
        loop {
            self.space.world().sleep(pause).await;
            pause = self.transact(renew).await.map_or(RETRY_DELAY, |()| self.lease / 3);
        }
    }

    async fn end(&self, tx: Tx, request: &Request, holder: u64, ending: &Ending) -> Decided<()> {
        if self.read(&tx, &request.key).await?.is_none_or(|entry| entry.holder != holder) {
            return Ok(());
        }

        let mut entry = self.entry_of(request);
        match ending {
            Ending::Answered(response) => entry.response = Some(response.clone()),
            Ending::Interrupted => {}
            Ending::NotDone => {
                tx.making_room();
                tx.write(Write::Delete { key: request.key.clone() });
                return Ok(());
            }
        }
        tx.write(self.put(request.lifetime, &request.key, &entry));
        Ok(())
    }

    /// Stores the ending in the background, from `delay` on, as soon as the store takes it.
    fn end_later(&self, request: &Request, holder: u64, ending: Ending, delay: Duration) {
        let keys = self.clone();
        let request = request.clone();
        let storing = async move {
            let world = &**keys.space.world();
            world.sleep(delay).await;
            let until = Deadline::after(world, STORED_WITHIN);
            while let Err(error) = keys.transact(|tx| keys.end(tx, &request, holder, &ending)).await
            {
                if until.expired(world.mono()) {
                    return tracing::warn!(%error, "the response to an idempotency key was not stored");
                }
                world.sleep(RETRY_DELAY).await;
            }
        };
        drop(self.space.world().spawn("idempotency key", Box::pin(storing)));
    }

    fn held(&self, request: &Request, holder: u64) -> Entry {
        let held_until_ms = self.space.now().plus(self.lease).0;
        Entry { holder, held_until_ms, ..self.entry_of(request) }
    }

    fn entry_of(&self, request: &Request) -> Entry {
        Entry {
            fingerprint: request.fingerprint.clone(),
            meaning: self.details.meaning.clone(),
            ..Entry::default()
        }
    }

    async fn stored(&self, key: &Bytes) -> Result<Option<Entry>, StoreFault> {
        Ok(self.live(self.space.snapshot(Level::Linearizable).await?.get(key).await?)?)
    }

    /// The write of an entry. A claim outlasts a lifetime that is shorter than its lease.
    fn put(&self, lifetime: Duration, key: &Bytes, entry: &Entry) -> Write {
        let from = self.space.now().max(Wall(entry.held_until_ms));
        let expires_at = Some(from.plus(lifetime));
        Write::Put { key: key.clone(), value: entry.encode_record(), expires_at }
    }

    async fn read<E>(&self, tx: &Tx, key: &Bytes) -> Result<Option<Entry>, TransactError<E>> {
        Ok(self.live(tx.get_raw(key).await?)?)
    }

    /// The engine hides only what had expired at its last commit.
    fn live(&self, stored: Option<Value>) -> Result<Option<Entry>, outrigger_keyspace::Corrupt> {
        let stored = stored.filter(|value| value.expires_at.is_none_or(|at| at > self.space.now()));
        stored.map(|value| Entry::decode_record(value.bytes)).transpose()
    }

    async fn transact<T, F: Future<Output = Decided<T>>>(
        &self,
        body: impl FnMut(Tx) -> F,
    ) -> Result<T, StoreFault> {
        let deadline = Deadline::after(&**self.space.world(), TIMEOUT);
        Ok(self.space.transact(deadline, body).await.map_err(TransactError::into_error)?.0)
    }
}

/// What the commit that is a request's effect has to check and to write besides, such as the entry of its key. Clones are the same receipt.
#[derive(Clone, Debug)]
pub struct Receipt {
    condition: Arc<dyn Condition>,
    is_taken: Arc<AtomicBool>,
}

/// The content of a [`Receipt`].
pub trait Condition: fmt::Debug + Send + Sync {
    /// Reads what it depends on in `tx`. If it holds, adds its writes and returns `true`.
    fn add_to<'a>(&'a self, tx: &'a Tx) -> BoxFuture<'a, Result<bool, TransactError<Infallible>>>;
}

/// That a key has no entry.
#[derive(Debug)]
struct FreeKey {
    keys: Keys,
    key: Bytes,
    /// `None` for one of [`Keys::while_open`].
    write: Option<Write>,
}

impl Condition for FreeKey {
    fn add_to<'a>(&'a self, tx: &'a Tx) -> BoxFuture<'a, Result<bool, TransactError<Infallible>>> {
        Box::pin(async move {
            let entry = self.keys.read(tx, &self.key).await?;
            let is_free = entry.is_none_or(|entry| self.write.is_none() && entry.is_open());
            if is_free && let Some(write) = &self.write {
                tx.write(write.clone());
            }
            Ok(is_free)
        })
    }
}

impl Receipt {
    /// A receipt that is taken if `condition` does not hold.
    #[must_use]
    pub fn on_condition(condition: Arc<dyn Condition>) -> Self {
        Self { condition, is_taken: Arc::default() }
    }

    /// Adds the entry to `tx`. Returns `false` if the key has one already; the transaction must then write nothing.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn add_to<E>(&self, tx: &Tx) -> Result<bool, TransactError<E>> {
        let holds = self.condition.add_to(tx).await.map_err(|error| match error {
            TransactError::Read(error) => TransactError::Read(error),
            TransactError::Corrupt(error) => TransactError::Corrupt(error),
            TransactError::Commit(error) => TransactError::Commit(error),
            TransactError::Contended => TransactError::Contended,
            TransactError::Elapsed => TransactError::Elapsed,
        })?;
        self.is_taken.fetch_or(!holds, Ordering::Relaxed);
        Ok(holds)
    }

    /// Whether [`Receipt::add_to`] has found the key taken.
    #[must_use]
    pub fn is_taken(&self) -> bool {
        self.is_taken.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests;
