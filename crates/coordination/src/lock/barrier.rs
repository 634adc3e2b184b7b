//! Barriers: a fixed number of parties wait for each other, and continue together.
//!
//! ```text
//!   arrive --fewer than n--> WAITING --(the n-th arrives: one commit for all)--> PASSED
//!                               +--(deadline, cancelled)--> gone, and not counted
//! ```
//!
//! A barrier has a queue like that of a lock, but it is served as a whole: the commit of the n-th party removes the n -
//! 1 earlier parties from the queue and marks each as passed. The next party to arrive begins the next generation, so a
//! barrier can be reused at once. The generation is the revision of that commit: the same for all parties that pass
//! together, and greater than all earlier ones.

use super::{
    COMMIT_TIMEOUT, LockError, Locks, PARTIES_MAX, WAIT_MAX, check_names,
    tables::{ARRIVALS, ArrivalRow, PASSED, PassedRow},
    wait::{RENEW_INTERVAL, RETRY_AFTER},
};
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::{Direction, Record, Stamp, TransactError, Tx, Write};
use std::{sync::Arc, time::Duration};

/// How long the row is kept that tells a waiting party that it has passed. It is read at once, unless the process is
/// paused.
const PASSED_TTL: Duration = Duration::from_secs(5 * 60);

/// The result of passing a barrier: all parties have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Passed {
    /// The same for all parties that pass together, and greater than that of all earlier ones.
    pub generation: u64,
    /// The party's position in the order of arrival, from 0. Exactly one party is the first, for work that is done once
    /// for all.
    pub place: u32,
}

/// The status of a barrier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BarrierStatus {
    /// The number of parties; 0 while none waits.
    pub parties: u32,
    /// The parties that wait, in the order of arrival.
    pub arrived: Vec<String>,
}

type Refused = TransactError<LockError>;

/// Guards the arrival of a party: if it is dropped before the barrier opens, the arrival is withdrawn.
struct Arrival {
    locks: Locks,
    barrier: String,
    id: u64,
    ended: bool,
}

impl Locks {
    /// Arrives at `barrier` as `party`, and waits until `parties` have arrived. Dropping the future withdraws the
    /// arrival. A party that arrives again (after a restart, say) replaces its earlier arrival.
    ///
    /// # Errors
    /// [`LockError::TimedOut`] if not all parties arrived in time; the arrival is withdrawn then.
    /// [`LockError::Parties`] if the waiting parties expect another number.
    pub async fn arrive(
        &self,
        barrier: &str,
        party: &str,
        parties: u32,
        deadline: Deadline,
    ) -> Result<Passed, LockError> {
        check_names(barrier, party)?;
        if !(2..=PARTIES_MAX).contains(&parties) {
            return Err(LockError::Parties(parties));
        }

        let world = self.space.world();
        let deadline = deadline.earliest(Deadline::after(&**world, WAIT_MAX));
        let arrival = self.new_request_id();
        let mut passed =
            self.space.watch(PASSED.range(&(self.store(), barrier.to_owned(), arrival)));
        let until = self.entry_expiry(deadline);
        let row = ArrivalRow { party: party.to_owned(), parties, arrival };
        let mut guard =
            Arrival { locks: self.clone(), barrier: barrier.to_owned(), id: arrival, ended: false };
        let body = async |tx: Tx| self.arrive_once(&tx, barrier, &row, until).await;
        let stamp = match self.transact_with_revision(deadline, body).await {
            Ok((Some(place), generation)) => {
                guard.ended = true;
                return Ok(Passed { generation, place });
            }
            Ok((None, revision)) => Stamp { revision, index: 0 },
            Err(error) => {
                guard.ended = !error.is_uncertain();
                return Err(error);
            }
        };

        let mut pause = RENEW_INTERVAL;
        loop {
            let until = deadline.earliest(Deadline::after(&**world, pause));
            let waited = within(&**world, until, passed.changed()).await;
            if waited.is_ok() || deadline.expired(world.mono()) {
                break;
            }
            pause = match self.renew_arrival(barrier, stamp, &row, deadline).await {
                Ok(true) => RENEW_INTERVAL,
                Ok(false) => break,
                Err(error) if error.is_transient() => RETRY_AFTER,
                Err(error) => return Err(error),
            };
        }

        // The barrier may have opened at the last moment; if not, the same commit withdraws the arrival.
        let outcome = guard.leave().await;
        guard.ended = outcome.is_ok();
        outcome?.ok_or(LockError::TimedOut)
    }

    /// The current status of a barrier.
    ///
    /// # Errors
    /// When the store cannot be read, or the name is invalid.
    pub async fn barrier(&self, barrier: &str) -> Result<BarrierStatus, LockError> {
        check_names(barrier, "-")?;
        let deadline = Deadline::after(&**self.space.world(), COMMIT_TIMEOUT);
        let body = async |tx: Tx| self.arrivals(&tx, barrier).await;
        let arrivals = self.transact(deadline, body).await?;
        let parties = arrivals.first().map_or(0, |(_, row)| row.parties);
        Ok(BarrierStatus {
            parties,
            arrived: arrivals.into_iter().map(|(_, row)| row.party).collect(),
        })
    }

    /// The parties that wait at a barrier.
    async fn arrivals(&self, tx: &Tx, barrier: &str) -> Result<Vec<(Stamp, ArrivalRow)>, Refused> {
        let now = self.space.now();
        let mut range = ARRIVALS.range(&(self.store(), barrier.to_owned()));
        let mut arrivals = Vec::new();
        loop {
            let page = tx.scan(&range, PARTIES_MAX as usize, Direction::Forward).await?;
            for entry in &page.entries {
                if entry.value.expires_at.is_some_and(|at| at > now) {
                    let (_, _, stamp) = ARRIVALS.decode_key(&entry.key)?;
                    arrivals.push((stamp, ARRIVALS.decode(entry.value.bytes.clone())?));
                }
            }
            match page.entries.last() {
                Some(last) if page.more => range = range.after(&last.key),
                _ => return Ok(arrivals),
            }
        }
    }

    /// Extends the lifetime of an arrival. Returns false if it is gone: the barrier has opened, the party has arrived
    /// again, or the arrival expired while the store was unavailable.
    async fn renew_arrival(
        &self,
        barrier: &str,
        stamp: Stamp,
        row: &ArrivalRow,
        deadline: Deadline,
    ) -> Result<bool, LockError> {
        let key = (self.store(), barrier.to_owned(), stamp);
        let until = self.entry_expiry(deadline);
        let body = async |tx: Tx| {
            let expires_at = tx.get(&ARRIVALS, &key).await?.and_then(|(_, value)| value.expires_at);
            let counts = expires_at.is_some_and(|at| at > self.space.now());
            if counts {
                tx.making_room();
                tx.put(&ARRIVALS, &key, row, Some(until));
            }
            Ok(counts)
        };
        self.relaxed().transact(deadline, body).await
    }

    /// Opens the barrier if `row` is the last party, and returns its position; else queues it.
    async fn arrive_once(
        &self,
        tx: &Tx,
        barrier: &str,
        row: &ArrivalRow,
        until: Wall,
    ) -> Result<Option<u32>, Refused> {
        let key = |stamp: Stamp| (self.store(), barrier.to_owned(), stamp);
        let mut others = self.arrivals(tx, barrier).await?;
        others.retain(|(stamp, other)| {
            let is_same_party = other.party == row.party;
            if is_same_party {
                tx.delete(&ARRIVALS, &key(*stamp));
            }
            !is_same_party
        });
        if others.iter().any(|(_, other)| other.parties != row.parties) {
            return Err(TransactError::Refused(LockError::Parties(row.parties)));
        }

        let place = u32::try_from(others.len()).unwrap_or(u32::MAX);
        if place.saturating_add(1) < row.parties {
            tx.write(Write::PutStamped {
                prefix: ARRIVALS.start_with(&(self.store(), barrier.to_owned())),
                suffix: bytes::Bytes::new(),
                value: row.encode_record(),
                expires_at: Some(until),
            });
            return Ok(None);
        }

        let read_until = self.space.now().plus(PASSED_TTL);
        for (place, (stamp, other)) in (0..).zip(others) {
            tx.delete(&ARRIVALS, &key(stamp));
            let key = (self.store(), barrier.to_owned(), other.arrival);
            tx.put(&PASSED, &key, &PassedRow { place }, Some(read_until));
        }
        Ok(Some(place))
    }
}

impl Arrival {
    /// Returns the result if the barrier has opened; else withdraws the arrival.
    async fn leave(&self) -> Result<Option<Passed>, LockError> {
        let deadline = Deadline::after(&**self.locks.space.world(), COMMIT_TIMEOUT);
        let body = async |tx: Tx| {
            tx.making_room();
            let key = (self.locks.store(), self.barrier.clone(), self.id);
            if let Some((row, value)) = tx.get(&PASSED, &key).await? {
                return Ok(Some(Passed { generation: value.revision, place: row.place }));
            }
            for (stamp, row) in self.locks.arrivals(&tx, &self.barrier).await? {
                if row.arrival == self.id {
                    tx.delete(&ARRIVALS, &(self.locks.store(), self.barrier.clone(), stamp));
                }
            }
            Ok(None)
        };
        self.locks.transact(deadline, body).await
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        if self.ended {
            return;
        }

        let gone = Self {
            locks: self.locks.clone(),
            barrier: std::mem::take(&mut self.barrier),
            id: self.id,
            ended: true,
        };

        let world = Arc::clone(self.locks.space.world());
        let leaving = async move {
            if let Err(error) = gone.leave().await {
                tracing::debug!(%error, "an arrival at a barrier is left to expire");
            }
        };
        drop(world.spawn("barrier left", Box::pin(leaving)));
    }
}
