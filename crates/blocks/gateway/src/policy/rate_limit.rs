//! The rate limit of a policy: in this process, and perhaps also over all processes of the gateway.
//!
//! A shared limit has a row for each client. A request that the process's own count allows waits for a transaction on that row.
//! One transaction decides all requests that are waiting, so its cost does not grow with their rate. The shares of
//! `coordination` do not fit here: they lease out one rate, and a gateway has a small one for each of many clients.

use super::outage::Outage;
use crate::{
    api::codes,
    client::Sender,
    identity::Identity,
    refusal::Refusal,
    tables::{Store, USAGE, Usage},
};
use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use futures_util::future::try_join_all;
use http::header;
use outrigger_kernel::{Deadline, StorageName, Wall, whole_nanos, within};
use outrigger_keyspace::{Space, StoreFault, TransactError, Tx};
use outrigger_resilience::{Algorithm, KeyedRateLimiter, Quota};
use outrigger_resources::gateway::RateLimit;
use outrigger_server::Host;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// About how many subjects or addresses a process counts at once.
const COUNTED_MAX: usize = 100_000;
/// How many requests may wait for the store, and how many one transaction decides.
const WAITING_MAX: usize = 8_192;
const BATCH_MAX: usize = 512;
/// After this time the process's own count decides alone.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// For how long the store is not asked after it has failed.
const COOLDOWN: Duration = Duration::from_secs(3);
const NANOS_PER_MILLI: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Limiter {
    policy: String,
    limit: RateLimit,
    local: KeyedRateLimiter,
    /// The queue of the task that asks the store, which the first request starts.
    queue: OnceLock<mpsc::Sender<PendingRequest>>,
    pub(super) outage: Arc<Outage>,
}

#[derive(Debug)]
struct PendingRequest {
    client: String,
    /// Gets the time until a retry if the request is refused, and is dropped otherwise, also if the store fails.
    refusal: oneshot::Sender<Duration>,
}

fn too_many(retry_after: Duration) -> Refusal {
    Refusal::new(&codes::RATE, "too many requests have been sent")
        .header(header::RETRY_AFTER, retry_after.as_millis().div_ceil(1_000).max(1))
}

impl Limiter {
    pub(super) fn new(policy: &str, limit: RateLimit, seed: u64) -> Arc<Self> {
        let quota = Quota::new(limit.calls, limit.period).with_burst(limit.calls);
        let local = KeyedRateLimiter::new(Algorithm::Gcra, quota, COUNTED_MAX, seed);
        Arc::new(Self {
            policy: policy.to_owned(),
            limit,
            local,
            queue: OnceLock::new(),
            outage: Arc::default(),
        })
    }

    pub(super) async fn count(
        &self,
        host: &Host,
        sender: Sender,
        identity: Option<&Identity>,
        is_shared: bool,
    ) -> Result<(), Refusal> {
        let subject =
            if self.limit.is_by_subject { identity.and_then(Identity::subject) } else { None };
        let address = if subject.is_some() { String::new() } else { sender.limit_key() };
        let client = [subject.unwrap_or_default(), &address];
        let decision = self.local.decide(&client, 1, host.world.mono());
        if !decision.allowed {
            return Err(too_many(decision.retry_after.unwrap_or_default()));
        }
        if is_shared && let Some(retry_after) = self.shared_refusal(host, client).await {
            self.local.refund(&client, 1, host.world.mono());
            return Err(too_many(retry_after));
        }
        Ok(())
    }

    async fn shared_refusal(&self, host: &Host, [subject, address]: [&str; 2]) -> Option<Duration> {
        let space = Store::of(host)?;
        let queue = self.queue.get_or_init(|| {
            let (queue, waiting) = mpsc::channel(WAITING_MAX);
            let ledger = Ledger {
                space: space.clone(),
                gateway: host.storage_name(),
                policy: self.policy.clone(),
                limit: self.limit,
            };
            drop(host.world.spawn(
                "shared rate limit",
                Box::pin(ledger.serve(waiting, Arc::clone(&self.outage))),
            ));
            queue
        });

        // A limit that is changed counts anew.
        let client =
            format!("{} {} {subject} {address}", self.limit.calls, self.limit.period.as_nanos());
        let client = URL_SAFE_NO_PAD.encode(digest(&SHA256, client.as_bytes()));
        let (refusal, refused) = oneshot::channel();
        queue.send(PendingRequest { client, refusal }).await.ok()?;
        refused.await.ok()
    }
}

/// The rows of one shared limit.
struct Ledger {
    space: Space,
    gateway: StorageName,
    policy: String,
    limit: RateLimit,
}

impl Ledger {
    async fn serve(self, mut queue: mpsc::Receiver<PendingRequest>, outage: Arc<Outage>) {
        let world = &**self.space.world();
        let mut paused_until = world.mono();
        let mut batch = Vec::new();
        while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
            if world.mono() < paused_until || self.space.is_unavailable() {
                batch.clear();
                continue;
            }

            let deadline = Deadline::after(world, STORE_TIMEOUT);
            let deciding = self.space.transact(deadline, |tx| self.decide(tx, &batch));
            let decided = match within(world, deadline, deciding).await {
                Ok(ended) => ended.map(|(refusals, _)| refusals).map_err(TransactError::into_error),
                Err(_) => Err(StoreFault::Elapsed),
            };
            outage.note(&self.policy, &decided);
            if decided.is_err() {
                paused_until = world.mono().plus(COOLDOWN);
            }

            for (waiting, refusal) in batch.drain(..).zip(decided.unwrap_or_default()) {
                if let Some(retry_after) = refusal {
                    let _has_left = waiting.refusal.send(retry_after);
                }
            }
        }
    }

    /// For each request, the time until a retry if it is refused.
    async fn decide(
        &self,
        tx: Tx,
        batch: &[PendingRequest],
    ) -> Result<Vec<Option<Duration>>, TransactError<StoreFault>> {
        let mut by_client = BTreeMap::<_, Vec<usize>>::new();
        for (index, waiting) in batch.iter().enumerate() {
            by_client
                .entry((self.gateway.clone(), self.policy.clone(), waiting.client.clone()))
                .or_default()
                .push(index);
        }

        let reads: Vec<_> = by_client.keys().map(|key| tx.get(&USAGE, key)).collect();
        let rows = try_join_all(reads).await?;
        let now = self.space.now();
        let mut refusals = vec![None; batch.len()];
        for ((key, requests), row) in by_client.iter().zip(rows) {
            let before = row.map(|(usage, _)| usage).unwrap_or_default();
            let mut usage = before.clone();
            for index in requests {
                refusals[*index] = usage.take(self.limit, now).err();
            }

            if usage != before {
                tx.put(
                    &USAGE,
                    key,
                    &usage,
                    Some(Wall(usage.restored_at_ns.div_ceil(NANOS_PER_MILLI))),
                );
            }
        }
        tx.relaxed();
        Ok(refusals)
    }
}

impl Usage {
    /// Counts a request, or returns the time until that is possible.
    fn take(&mut self, limit: RateLimit, now: Wall) -> Result<(), Duration> {
        let now = Duration::from_millis(now.0);
        let used = Duration::from_nanos(self.restored_at_ns).saturating_sub(now);
        // Far more than all is left from before the store's clock was repaired.
        let used = if used > limit.period.saturating_add(outrigger_work::AHEAD_MAX) {
            Duration::ZERO
        } else {
            used
        };
        let used = used + limit.period / limit.calls;
        if used > limit.period {
            return Err(used - limit.period);
        }
        self.restored_at_ns = whole_nanos(now + used);
        Ok(())
    }
}

#[test]
fn a_client_gets_its_burst_and_then_its_rate() {
    let limit = RateLimit { calls: 2, period: Duration::from_secs(10), is_by_subject: false };
    let mut usage = Usage::default();
    let waits = [0, 0, 0, 4, 5, 5, 99, 99, 99]
        .map(|second| usage.take(limit, Wall(second * 1_000)).err().map(|wait| wait.as_secs()));
    assert_eq!(waits, [None, None, Some(5), Some(1), None, Some(5), None, None, Some(5)]);
}
