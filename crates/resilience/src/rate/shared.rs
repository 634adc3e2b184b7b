//! Distributed rate limit: each node holds a leased *share of the rate* and decides locally, without a round trip per call.
//!
//! ```text
//!   node:    count what is asked for --> every half lease: renewal(demand) --+      ^ share, until when
//!   ledger (one small value in the key space, changed by one transaction):   v      |
//!            max-min fair share of the demands, spare capacity split evenly,
//!            but never more than what the unexpired leases of the others leave over
//! ```
//!
//! **Bounds.** The unexpired shares never sum up to more than the limit, because a share can only grow by capacity that
//! another node has released or let expire. A node counts its lease from its *request*, the ledger from its response,
//! so the node's lease ends first whatever the network does. Each node's bucket holds a `burst` of its share, so over
//! any window `w` all nodes together admit at most `rate * (w + burst) + nodes` calls; with the default burst of 100 ms
//! that is 10 % over in any one second, and nothing in the long run. In the other direction, capacity moves to the
//! demand within one lease: half a lease until its holder asks for less, and half until the node that needs it renews.
//!
//! When the ledger cannot be reached, [`OnLoss`] decides the limit after the lease: with `LastShare` and a network
//! partition in which one side can still commit, both sides together admit at most twice the limit.
//!
//! A node's demand is that of its last lease plus a quarter, so that a growing node is not held at its old share.
//! Source: max-min sharing of leased capacity as in Google's Doorman; the sum that never exceeds the limit as in escrow
//! (O'Neil 1986).
//!
//! The mechanism limits rates only. A hard quota (money, licences) needs counted tokens, each spent once.

use super::{Decision, Quota, TokenBucket};
use outrigger_kernel::{Mono, Wall, whole_nanos};
use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The maximum number of nodes that share one limit.
pub const SHARERS_MAX: usize = 1_024;
/// A demand counts as at most a thousand times the limit, so that nothing overflows.
const DEMAND_FACTOR_MAX: u64 = 1_000;

/// The settings of a distributed limit, which must be equal on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareTerms {
    /// The limit of all nodes together, in thousandths of a call per second; at least one.
    pub rate_milli: u64,
    /// The duration of a share's lease; at least 10 ms.
    pub lease: Duration,
    /// The burst, as the time's worth of a share that can be used at once.
    pub burst: Duration,
}

impl ShareTerms {
    /// A limit of `calls` a second for all nodes, with leases of a second and bursts of 100 ms.
    #[must_use]
    pub fn per_second(calls: u32) -> Self {
        Self {
            rate_milli: u64::from(calls.max(1)) * 1_000,
            lease: Duration::from_secs(1),
            burst: Duration::from_millis(100),
        }
    }

    fn lease(&self) -> Duration {
        self.lease.max(Duration::from_millis(10))
    }
}

/// A share given to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The share, in thousandths of a call per second. May be 0 while other nodes still hold the whole limit.
    pub share_milli: u64,
    /// The duration of the lease, counted from the request.
    pub lease: Duration,
}

/// The leases of all nodes: one stored value that the nodes update one at a time.
///
/// ```
/// use outrigger_kernel::Wall;
/// use outrigger_resilience::{ShareLedger, ShareTerms};
/// let terms = ShareTerms::per_second(1_000);
/// let mut ledger = ShareLedger::default();
/// let first = ledger.renew(1, 5_000_000, &terms, Wall(0));
/// assert_eq!(first.share_milli, 1_000_000, "alone, it gets everything");
/// assert_eq!(ledger.renew(2, 5_000_000, &terms, Wall(10)).share_milli, 0, "all is leased");
/// assert_eq!(ledger.renew(1, 5_000_000, &terms, Wall(500)).share_milli, 500_000);
/// assert_eq!(ledger.renew(2, 5_000_000, &terms, Wall(510)).share_milli, 500_000);
/// let stored = ledger.encode();
/// assert_eq!(ShareLedger::decode(&stored), Ok(ledger));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareLedger {
    leases: Vec<Lease>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lease {
    node: u64,
    share_milli: u64,
    demand_milli: u64,
    until: Wall,
}

/// The stored bytes are not a valid ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the stored shares of a limit are damaged")]
pub struct LedgerDamaged;

const LEASE_BYTES: usize = 32;

impl ShareLedger {
    /// Renews the lease of `node` and returns its share. `at` is the time of the store that keeps the ledger, which
    /// must not go back. A node beyond [`SHARERS_MAX`] gets a share of 0.
    pub fn renew(&mut self, node: u64, demand_milli: u64, terms: &ShareTerms, at: Wall) -> Grant {
        let lease = terms.lease();
        self.leases.retain(|held| held.until > at || held.node == node);
        let rate = terms.rate_milli.max(1);
        let demand_milli = demand_milli.min(rate.saturating_mul(DEMAND_FACTOR_MAX));
        let index = match self.leases.iter().position(|held| held.node == node) {
            Some(index) => index,
            None if self.leases.len() >= SHARERS_MAX => return Grant { share_milli: 0, lease },
            None => {
                self.leases.push(Lease { node, share_milli: 0, demand_milli, until: at });
                self.leases.len() - 1
            }
        };

        let left = rate.saturating_sub(self.sum(|held| held.node != node));
        let Some(own) = self.leases.get_mut(index) else { return Grant { share_milli: 0, lease } };
        own.demand_milli = demand_milli;

        let share_milli = self.fair(demand_milli, rate).min(left);
        if let Some(own) = self.leases.get_mut(index) {
            own.share_milli = share_milli;
            own.until = at.plus(lease);
        }
        Grant { share_milli, lease }
    }

    /// Releases the share of a node that is leaving.
    pub fn release(&mut self, node: u64) {
        self.leases.retain(|held| held.node != node);
    }

    /// How many nodes hold a share, expired ones included until the next renewal.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.leases.len()
    }

    /// The sum of the shares that are unexpired at `at`, in thousandths of a call per second.
    #[must_use]
    pub fn leased_milli(&self, at: Wall) -> u64 {
        self.sum(|held| held.until > at)
    }

    /// The sum of the selected shares; saturating, because stored values may be anything.
    fn sum(&self, of: impl Fn(&Lease) -> bool) -> u64 {
        let shares = self.leases.iter().filter(|held| of(held)).map(|held| held.share_milli);
        shares.fold(0, u64::saturating_add)
    }

    /// The max-min fair share for a demand: every node gets its demand up to the level at which the limit is used up.
    /// Spare capacity is split evenly, for nodes that grow before the next renewal.
    fn fair(&self, demand_milli: u64, rate: u64) -> u64 {
        let mut demands: Vec<u64> = self.leases.iter().map(|held| held.demand_milli).collect();
        demands.sort_unstable();
        let mut left = rate;
        for (index, demand) in demands.iter().enumerate() {
            let level = left / (demands.len() - index).max(1) as u64;
            if *demand > level {
                return demand_milli.min(level);
            }
            left -= demand;
        }
        demand_milli.saturating_add(left / demands.len().max(1) as u64)
    }

    /// The ledger as bytes to store: 32 for each node, four numbers in big-endian order.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let words = self
            .leases
            .iter()
            .flat_map(|held| [held.node, held.share_milli, held.demand_milli, held.until.0]);
        words.flat_map(u64::to_be_bytes).collect()
    }

    /// Decodes a stored ledger; an empty slice is an empty ledger.
    ///
    /// # Errors
    /// [`LedgerDamaged`] if the bytes are not a valid ledger.
    pub fn decode(bytes: &[u8]) -> Result<Self, LedgerDamaged> {
        let (leases, rest) = bytes.as_chunks::<LEASE_BYTES>();
        if !rest.is_empty() || leases.len() > SHARERS_MAX {
            return Err(LedgerDamaged);
        }
        let lease = |bytes: &[u8; LEASE_BYTES]| {
            let (words, _) = bytes.as_chunks::<8>();
            let mut words = words.iter().map(|word| u64::from_be_bytes(*word));
            let mut word = || words.next().unwrap_or_default();
            Lease { node: word(), share_milli: word(), demand_milli: word(), until: Wall(word()) }
        };
        Ok(Self { leases: leases.iter().map(lease).collect() })
    }
}

/// The limit of a node whose lease has expired and cannot be renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnLoss {
    /// Its last share, until a renewal succeeds.
    LastShare,
    /// The limit divided by this many nodes.
    Even(u32),
    /// No limit.
    Open,
    /// No call is admitted.
    Closed,
}

/// One node's side of a distributed limit: its leased share and its measured demand.
///
/// ```
/// use outrigger_kernel::{Mono, Wall};
/// use outrigger_resilience::{OnLoss, ShareHolder, ShareLedger, ShareTerms};
///
/// let terms = ShareTerms::per_second(100);
/// let holder = ShareHolder::new(terms, OnLoss::LastShare);
/// let mut ledger = ShareLedger::default();
/// assert!(!holder.decide(1, Mono(0)).allowed, "nothing has been leased yet");
///
/// let asked_at = Mono(0);
/// if let Some(demand) = holder.renewal(asked_at) {
///     holder.granted(ledger.renew(7, demand, &terms, Wall(1_000)), asked_at, Mono(2_000_000));
/// }
/// assert!(holder.decide(1, Mono(2_000_000)).allowed);
/// ```
#[derive(Debug)]
pub struct ShareHolder {
    terms: ShareTerms,
    on_loss: OnLoss,
    bucket: TokenBucket,
    /// The cost of the calls requested since the last renewal.
    requested: AtomicU64,
    /// When the current lease ends; 0 before the first.
    until: AtomicU64,
    held: Mutex<HeldShare>,
}

/// Equality is identity: two holders with the same state are still two shares.
impl PartialEq for ShareHolder {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

#[derive(Debug, Default)]
struct HeldShare {
    share_milli: u64,
    demand_milli: u64,
    counted_from: Option<Mono>,
    renew_at: Mono,
    lost: bool,
}

impl ShareHolder {
    /// A holder without a share.
    #[must_use]
    pub fn new(terms: ShareTerms, on_loss: OnLoss) -> Self {
        // A placeholder quota, until the first share is granted.
        let bucket = TokenBucket::new(Quota::new(1, Duration::from_secs(1)));
        Self {
            terms,
            on_loss,
            bucket,
            requested: AtomicU64::new(0),
            until: AtomicU64::new(0),
            held: Mutex::default(),
        }
    }

    /// Decides whether this node may make a call of weight `cost`.
    pub fn decide(&self, cost: u32, now: Mono) -> Decision {
        self.requested.fetch_add(cost.into(), Relaxed);
        if now.0 >= self.until.load(Relaxed) {
            let mut held = self.held.lock();
            if let Some(decision) = self.after_lease(&mut held, now) {
                return decision;
            }
        }
        let mut decision = self.bucket.take(cost, now);
        // The next lease may bring a larger share, so suggest no longer delay than one lease.
        decision.retry_after = decision.retry_after.map(|wait| wait.min(self.terms.lease()));
        decision
    }

    /// The decision after the lease has expired; `None` if the bucket decides.
    fn after_lease(&self, held: &mut HeldShare, now: Mono) -> Option<Decision> {
        let has_share = held.counted_from.is_some() && held.share_milli > 0;
        let even = match self.on_loss {
            OnLoss::Open => return Some(self.fixed_decision(true)),
            OnLoss::LastShare if has_share => return None,
            OnLoss::Even(nodes) => self.terms.rate_milli / u64::from(nodes.max(1)),
            // Nothing to fall back on: the first share is still to come.
            OnLoss::LastShare | OnLoss::Closed => return Some(self.fixed_decision(false)),
        };

        if !held.lost {
            held.lost = true;
            self.bucket.retune(self.quota(even), now);
        }
        None
    }

    fn fixed_decision(&self, allowed: bool) -> Decision {
        let wait = self.terms.lease() / 2;
        Decision {
            allowed,
            limit: 0,
            reset: wait,
            retry_after: (!allowed).then_some(wait),
            left_ns: 0,
            step_ns: 1,
        }
    }

    /// The holder's settings.
    #[must_use]
    pub fn terms(&self) -> &ShareTerms {
        &self.terms
    }

    /// The time from `now` until [`ShareHolder::renewal`] returns a demand.
    #[must_use]
    pub fn due_in(&self, now: Mono) -> Duration {
        let held = self.held.lock();
        held.counted_from.map_or(Duration::ZERO, |_| held.renew_at.since(now))
    }

    /// The demand to renew the lease with, in thousandths of a call per second, if a renewal is due: every half lease,
    /// and again after a quarter while a response is outstanding.
    pub fn renewal(&self, now: Mono) -> Option<u64> {
        let mut held = self.held.lock();
        if held.counted_from.is_some() && now < held.renew_at {
            return None;
        }

        let lease = self.terms.lease();
        let Some(from) = held.counted_from else {
            // The demand is unknown at first: ask for the whole limit and get the unleased part.
            held.counted_from = Some(now);
            held.renew_at = now.plus(lease / 4);
            held.demand_milli = self.terms.rate_milli;
            return Some(self.terms.rate_milli);
        };
        held.renew_at = now.plus(lease / 4);

        let counted_ns = whole_nanos(now.since(from));
        if counted_ns >= whole_nanos(lease / 4) {
            let requested = self.requested.swap(0, Relaxed);
            held.counted_from = Some(now);
            let milli = u128::from(requested) * 1_000_000_000_000 / u128::from(counted_ns.max(1));
            let quarter_more = milli + milli / 4;
            held.demand_milli = u64::try_from(quarter_more).unwrap_or(u64::MAX);
        }
        Some(held.demand_milli)
    }

    /// Applies a grant that was requested at `asked_at`.
    pub fn granted(&self, grant: Grant, asked_at: Mono, now: Mono) {
        let mut held = self.held.lock();
        held.share_milli = grant.share_milli;
        held.lost = false;
        // Renew sooner without a share: no call is admitted until the other nodes release capacity, one by one.
        let pause = if grant.share_milli == 0 { grant.lease / 8 } else { grant.lease / 2 };
        held.renew_at = asked_at.plus(pause);
        self.bucket.retune(self.quota(grant.share_milli), now);
        self.until.store(asked_at.plus(grant.lease).0, Relaxed);
    }

    /// The share held, in thousandths of a call per second.
    #[must_use]
    pub fn share_milli(&self) -> u64 {
        self.held.lock().share_milli
    }

    /// The bucket's quota for a share: its rate, with `burst` of it at once but at least one call. A share of 0 allows
    /// one call per 1000 s.
    fn quota(&self, share_milli: u64) -> Quota {
        let share = share_milli.max(1);
        // Choose the period so that the number of calls is not rounded to zero.
        let (calls, per) = if share >= 1_000_000 {
            (u32::try_from(share / 1_000).unwrap_or(u32::MAX), Duration::from_secs(1))
        } else {
            (u32::try_from(share).unwrap_or(u32::MAX), Duration::from_secs(1_000))
        };
        let burst = u128::from(share) * self.terms.burst.as_millis() / 1_000_000;
        Quota::new(calls, per).with_burst(u32::try_from(burst).unwrap_or(u32::MAX))
    }
}
