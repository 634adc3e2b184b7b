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

use crate::{AHEAD_MAX, RETRY_DELAY};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_keyspace::{
    Level, Record, Space, StoreFault, TransactError, Tx, Value, Write, limits::TRANSACTION_AGE_MAX,
};
use std::{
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
    /// Whether the claim was found expired, and given more time: all claims expire while the store is away.
    #[prost(bool, tag = "5")]
    is_suspected: bool,
    #[prost(bool, tag = "6")]
    is_undone: bool,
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

    fn known_to(&self, request: &Request, now: Wall) -> Known {
        let is_same = self.is_undone || self.fingerprint == request.fingerprint;
        if is_same { self.state(now) } else { Known::Different }
    }
}

type Step<T> = Result<T, TransactError<StoreFault>>;

impl Keys {
    /// The keys in `space`.
    #[must_use]
    pub fn new(space: Space) -> Self {
        Self { space, lease: LEASE }
    }

    /// Sets how long the claim of a process that does not respond lasts.
    #[must_use]
    pub fn with_lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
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
            let stored = self.space.snapshot(Level::Linearizable).await?.get(&request.key).await?;
            Ok(self.live(stored)?.map(|entry| entry.known_to(request, self.space.now())))
        })
    }

    /// The receipt with which a commit in `space` stores `response` for `request`; `None` if that is another key space.
    #[must_use]
    pub fn receipt(&self, space: &Space, request: &Request, response: Bytes) -> Option<Receipt> {
        let (fingerprint, response) = (request.fingerprint.clone(), Some(response));
        let entry = Entry { fingerprint, response, ..Entry::default() };
        Arc::ptr_eq(space.engine(), self.space.engine()).then(|| Receipt {
            keys: self.clone(),
            key: request.key.clone(),
            write: self.put(request, &request.key, &entry),
            is_taken: Arc::default(),
        })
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
        let holder = self.space.world().random() | 1;
        let suspects = &AtomicBool::new(false);
        let claim = || self.transact(move |tx| self.claim(tx, request, holder, suspects));
        let mut claimed = claim().await;
        // Whether the holder of an expired claim is lost shows within its last lease.
        if matches!(claimed, Ok(Some(Known::UnderWay))) && suspects.load(Ordering::Relaxed) {
            self.space.world().sleep(self.lease).await;
            claimed = claim().await;
        }
        match claimed {
            Ok(None) => {}
            Ok(Some(known)) => return Ok(Err(known)),
            Err(fault) => {
                if fault.is_uncertain() {
                    self.end_later(request, holder, Ending::NotDone, TRANSACTION_AGE_MAX);
                }
                return Err(fault);
            }
        }
        let (ending, output) = tokio::select! {
            biased;
            handled = handler => handled,
            never = self.renew(request, holder) => match never {},
        };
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
        suspects: &AtomicBool,
    ) -> Step<Option<Known>> {
        let now = self.space.now();
        let own = self.inspect(&tx, request, &request.key).await?;
        suspects.store(own.as_ref().is_some_and(|it| it.is_suspected), Ordering::Relaxed);
        match own.map(|entry| entry.known_to(request, now)) {
            Some(Known::Interrupted) if request.repeats_interrupted => {}
            Some(known) => return Ok(Some(known)),
            None => {}
        }
        if let Some(undone) = &request.undoes {
            match self.inspect(&tx, request, undone).await?.map(|entry| entry.state(now)) {
                Some(Known::UnderWay) => return Ok(Some(Known::UnderWay)),
                Some(Known::Answered(_)) => {}
                _ => tx.write(self.put(
                    request,
                    undone,
                    &Entry { is_undone: true, ..Entry::default() },
                )),
            }
        }
        tx.write(self.put(request, &request.key, &self.held(request, holder)));
        Ok(None)
    }

    /// Reads an entry, and gives a claim that has expired its last lease.
    async fn inspect(&self, tx: &Tx, request: &Request, key: &Bytes) -> Step<Option<Entry>> {
        let (mut entry, now) = (self.read(tx, key).await?, self.space.now());
        let has_expired = |it: &Entry| !it.is_suspected && it.held_until_ms <= now.0;
        // The store's time has been set back since.
        let is_from_future =
            |it: &Entry| Wall(it.held_until_ms).since(now) > self.lease + AHEAD_MAX;
        if let Some(entry) = &mut entry
            && entry.holder != 0
            && (has_expired(entry) || is_from_future(entry))
        {
            (entry.is_suspected, entry.held_until_ms) = (true, now.plus(self.lease).0);
            tx.write(self.put(request, key, entry));
        }
        Ok(entry)
    }

    async fn renew(&self, request: &Request, holder: u64) -> std::convert::Infallible {
        let renew = |tx: Tx| async move {
            if self.read(&tx, &request.key).await?.is_some_and(|entry| entry.holder == holder) {
                tx.relaxed();
                tx.making_room();
                tx.write(self.put(request, &request.key, &self.held(request, holder)));
            }
            Ok(())
        };
        let mut pause = self.lease / 3;
        loop {
            self.space.world().sleep(pause).await;
            pause = self.transact(renew).await.map_or(RETRY_DELAY, |()| self.lease / 3);
        }
    }

    async fn end(&self, tx: Tx, request: &Request, holder: u64, ending: &Ending) -> Step<()> {
        if self.read(&tx, &request.key).await?.is_none_or(|entry| entry.holder != holder) {
            return Ok(());
        }
        let mut entry = Entry { fingerprint: request.fingerprint.clone(), ..Entry::default() };
        match ending {
            Ending::Answered(response) => entry.response = Some(response.clone()),
            Ending::Interrupted => {}
            Ending::NotDone => {
                tx.making_room();
                tx.write(Write::Delete { key: request.key.clone() });
                return Ok(());
            }
        }
        tx.write(self.put(request, &request.key, &entry));
        Ok(())
    }

    /// Stores the ending in the background, from `delay` on, as soon as the store takes it.
    fn end_later(&self, request: &Request, holder: u64, ending: Ending, delay: Duration) {
        let (keys, request) = (self.clone(), request.clone());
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
        Entry {
            fingerprint: request.fingerprint.clone(),
            holder,
            held_until_ms,
            ..Entry::default()
        }
    }

    /// The write of an entry. A claim outlasts a lifetime that is shorter than its lease.
    fn put(&self, request: &Request, key: &Bytes, entry: &Entry) -> Write {
        let from = self.space.now().max(Wall(entry.held_until_ms));
        let expires_at = Some(from.plus(request.lifetime));
        Write::Put { key: key.clone(), value: entry.encode_record(), expires_at }
    }

    async fn read<E>(&self, tx: &Tx, key: &Bytes) -> Result<Option<Entry>, TransactError<E>> {
        Ok(self.live(tx.get_raw(key).await?)?)
    }

    /// The engine hides only what had expired at its last commit.
    fn live(&self, stored: Option<Value>) -> Result<Option<Entry>, outrigger_keyspace::Corrupt> {
        let stored = stored.filter(|it| it.expires_at.is_none_or(|at| at > self.space.now()));
        stored.map(|it| Entry::decode_record(it.bytes)).transpose()
    }

    async fn transact<T, F: Future<Output = Step<T>>>(
        &self,
        body: impl FnMut(Tx) -> F,
    ) -> Result<T, StoreFault> {
        let deadline = Deadline::after(&**self.space.world(), TIMEOUT);
        Ok(self.space.transact(deadline, body).await.map_err(TransactError::into_error)?.0)
    }
}

/// The entry of a key, for the commit that is the request's effect. Clones are the same receipt.
#[derive(Clone, Debug)]
pub struct Receipt {
    keys: Keys,
    key: Bytes,
    write: Write,
    is_taken: Arc<AtomicBool>,
}

impl Receipt {
    /// Adds the entry to `tx`. Returns `false` if the key has one already; the transaction must then write nothing.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn add_to<E>(&self, tx: &Tx) -> Result<bool, TransactError<E>> {
        let is_new = self.keys.read(tx, &self.key).await?.is_none();
        if is_new {
            tx.write(self.write.clone());
        } else {
            self.is_taken.store(true, Ordering::Relaxed);
        }
        Ok(is_new)
    }

    /// Whether [`Receipt::add_to`] has found the key taken.
    #[must_use]
    pub fn is_taken(&self) -> bool {
        self.is_taken.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests;
