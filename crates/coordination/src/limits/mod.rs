//! Rate limits that the processes of a key space share.
//!
//! ```text
//!   process A: ShareHolder <-- decides each call, locally
//!                 | every half second: the measured demand   ^ share of the limit, for one second
//!                 v                                          |
//!   key space: one small row per limit (the ledger), changed by one transaction for all limits of a process
//! ```
//!
//! A limit has a name, and all processes that use the name share it. The algorithm, its bounds and their proof are in
//! [`outrigger_resilience::ShareLedger`]; this module stores its rows and renews the shares in time.
//!
//! **The error bound.** In any time `w`, all processes together admit at most `rate * w + burst`, and one call more for
//! each process, as long as each renewal completes within the remaining half of the old lease. A share that was reduced
//! without its holder's knowledge (the response was lost) counts twice for half a second at most. The share of a
//! process that dies is freed when its lease ends; a process that shuts down releases its share at once. While the key
//! space is unreachable, every process goes on with its last share, so the sum stays the same; a process that never had
//! a share admits nothing.
//!
//! Rows are written with relaxed durability: a machine crash that loses them ends their holders, too.

mod ledger;
mod tables;
#[cfg(test)]
mod tests;

use ledger::{LedgerError, Ledgers, ShareRequest};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Durability, Space, StoreFault};
use outrigger_resilience::{Grant, OnLoss, ShareHolder, ShareTerms};
use parking_lot::Mutex;
use std::{fmt, sync::Arc, time::Duration};

/// Timeout of a renewal: the time left of the old lease when the renewal begins.
const RENEW_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of releasing shares, which would otherwise expire.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest pause between two rounds of renewal.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The lease of a process that is alone.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);

/// The name of a shared limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LimitName {
    /// The namespace of the apps that share it.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// The shared limits of one process.
pub struct SharedLimits {
    world: Arc<dyn World>,
    /// The stored ledgers; `None` if this process is alone.
    ledgers: Option<Ledgers>,
    state: Mutex<LimitsState>,
}

#[derive(Default)]
struct LimitsState {
    holders: Vec<HeldShare>,
    /// Whether the renewal task is running.
    renewing: bool,
    closed: bool,
}

#[derive(Clone)]
struct HeldShare {
    name: LimitName,
    /// The holder's id in the ledger. Random, so that two holders of one process are distinct.
    node: u64,
    holder: Arc<ShareHolder>,
}

impl SharedLimits {
    /// Limits shared by all processes that use `space`.
    #[must_use]
    pub fn over(space: Space) -> Arc<Self> {
        let world = Arc::clone(space.world());
        let ledgers = Ledgers::new(space.with_durability(Durability::Relaxed));
        Arc::new(Self { world, ledgers: Some(ledgers), state: Mutex::default() })
    }

    /// Limits of a process that is alone in its key space: it gets the whole of each limit.
    #[must_use]
    pub fn alone(world: Arc<dyn World>) -> Arc<Self> {
        Arc::new(Self { world, ledgers: None, state: Mutex::default() })
    }

    /// This process's share of the limit `name`. The same name and terms give the same holder, as long as it is in use.
    #[must_use]
    pub fn holder(self: &Arc<Self>, name: LimitName, terms: ShareTerms) -> Arc<ShareHolder> {
        let mut state = self.state.lock();
        let is_same = |held: &&HeldShare| held.name == name && *held.holder.terms() == terms;
        if let Some(held) = state.holders.iter().find(is_same) {
            return Arc::clone(&held.holder);
        }

        let holder = Arc::new(ShareHolder::new(terms, OnLoss::LastShare));
        if self.ledgers.is_none() {
            let whole = Grant { share_milli: terms.rate_milli, lease: FOREVER };
            let now = self.world.mono();
            holder.granted(whole, now, now);
        }

        state.holders.push(HeldShare {
            name,
            node: self.world.random(),
            holder: Arc::clone(&holder),
        });
        if self.ledgers.is_some() && !state.renewing && !state.closed {
            state.renewing = true;
            let task = renew_until_idle(Arc::downgrade(self), Arc::clone(&self.world));
            drop(self.world.spawn("shared limits", Box::pin(task)));
        }
        holder
    }

    /// Releases all shares, at shutdown.
    pub async fn close(&self) {
        let holders = {
            let mut state = self.state.lock();
            state.closed = true;
            std::mem::take(&mut state.holders)
        };
        self.release(&holders).await;
    }

    async fn release(&self, held: &[HeldShare]) {
        let Some(ledgers) = &self.ledgers else { return };
        if held.is_empty() {
            return;
        }
        let shares: Vec<_> = held.iter().map(|held| (held.name.clone(), held.node)).collect();
        let deadline = Deadline::after(&*self.world, RELEASE_TIMEOUT);
        match within(&*self.world, deadline, ledgers.release(&shares, deadline)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "shares of limits were not released"),
            Err(_) => tracing::debug!("shares of limits were not released in time"),
        }
    }

    /// Renews the shares that are due. Returns the time until the next renewal.
    async fn renew_due(&self, ledgers: &Ledgers) -> Result<Duration, LedgerError> {
        let sent_at = self.world.mono();
        let mut due = Vec::new();
        for held in &self.state.lock().holders {
            if let Some(demand_milli) = held.holder.renewal(sent_at) {
                let request = ShareRequest {
                    name: held.name.clone(),
                    node: held.node,
                    demand_milli,
                    terms: *held.holder.terms(),
                };
                due.push((request, Arc::clone(&held.holder)));
            }
        }

        if !due.is_empty() {
            let requests: Vec<ShareRequest> =
                due.iter().map(|(request, _)| request.clone()).collect();
            let deadline = Deadline::after(&*self.world, RENEW_TIMEOUT);
            let grants = within(&*self.world, deadline, ledgers.renew(&requests, deadline)).await;
            let grants = grants.unwrap_or(Err(StoreFault::Elapsed.into()))?;
            let now = self.world.mono();
            for ((_, holder), grant) in due.iter().zip(grants) {
                holder.granted(grant, sent_at, now);
            }
        }
        Ok(self.pause())
    }

    fn pause(&self) -> Duration {
        let now = self.world.mono();
        let due = self.state.lock().holders.iter().map(|held| held.holder.due_in(now)).min();
        due.unwrap_or(PAUSE_MIN).max(PAUSE_MIN)
    }

    /// Removes and returns the holders that only this list still refers to.
    fn take_unused(&self) -> Vec<HeldShare> {
        let mut state = self.state.lock();
        let is_unused = |held: &HeldShare| Arc::strong_count(&held.holder) == 1;
        let (unused, used) = std::mem::take(&mut state.holders).into_iter().partition(is_unused);
        state.holders = used;
        unused
    }

    /// Whether there is nothing left to renew; if so, the next limit restarts the task.
    fn idle(&self) -> bool {
        let mut state = self.state.lock();
        let idle = state.holders.is_empty() || state.closed;
        state.renewing = !idle;
        idle
    }
}

impl fmt::Debug for SharedLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<LimitName> =
            self.state.lock().holders.iter().map(|held| held.name.clone()).collect();
        f.debug_struct("SharedLimits").field("holders", &names).finish_non_exhaustive()
    }
}

/// Renews the shares of `limits`, as long as there are any.
async fn renew_until_idle(limits: std::sync::Weak<SharedLimits>, world: Arc<dyn World>) {
    let mut failing = false;
    loop {
        let pause = {
            let Some(limits) = limits.upgrade() else { return };
            let Some(ledgers) = &limits.ledgers else { return };
            limits.release(&limits.take_unused()).await;
            if limits.idle() {
                return;
            }

            match limits.renew_due(ledgers).await {
                Ok(pause) => {
                    if std::mem::take(&mut failing) {
                        tracing::info!("shares of limits are renewed again");
                    }
                    pause
                }
                Err(error) => {
                    if !std::mem::replace(&mut failing, true) {
                        tracing::warn!(
                            %error,
                            "shares of limits cannot be renewed; the last shares stay in force"
                        );
                    }
                    limits.pause()
                }
            }
        };
        world.sleep(pause).await;
    }
}
