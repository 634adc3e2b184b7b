//! The state of one lock within a transaction: its holders, granting it, and passing it to the next in its queue.

use super::{
    HOLDERS_MAX, Held, LockError, Locks, Mode,
    tables::{
        HOLDERS, HOLDS, HolderRow, IndexRow, OWNER_WAITS, SESSION_LOCKS, WAITERS, WAITS, WaiterRow,
    },
    upgrade,
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Direction, Entry, ReadError, Stamp, StoreFault, TransactError, Tx};

/// Most waiters that one commit grants the lock to; the rest follow with the next commit.
const GRANTS_PER_COMMIT: usize = 64;

/// A holder with its key.
#[derive(Clone, Debug)]
pub(super) struct HolderEntry {
    /// The last part of the key.
    pub(super) slot: u64,
    pub(super) row: HolderRow,
    pub(super) token: u64,
    pub(super) expires_at: Wall,
}

/// The holders of a lock and the head of its queue, in a transaction.
pub(super) struct LockState<'a> {
    pub(super) locks: &'a Locks,
    pub(super) tx: &'a Tx,
    pub(super) resource: &'a str,
    pub(super) now: Wall,
    pub(super) holders: Vec<HolderEntry>,
    /// Expired holders whose rows are still there. If clocks differ, they may not have expired by the store's clock, so
    /// a grant removes them; otherwise their fences would hold beside the new holder's.
    expired: Vec<HolderEntry>,
    next: QueueHead,
}

/// The head of the queue.
enum QueueHead {
    /// It was not read.
    Unknown,
    Empty,
    Waits(Stamp, WaiterRow),
}

pub(super) type Refused = TransactError<LockError>;

impl<'a> LockState<'a> {
    /// Reads the holders of `resource`. Holders whose lifetime or session has ended do not count.
    pub(super) async fn read(
        locks: &'a Locks,
        tx: &'a Tx,
        resource: &'a str,
    ) -> Result<Self, Refused> {
        let mut state = Self::new(locks, tx, resource);
        let range = locks.holders_of(resource);
        let page = tx.scan(&range, HOLDERS_MAX + 1, Direction::Forward).await?;
        for entry in page.entries {
            state.add(entry).await?;
        }
        Ok(state)
    }

    /// Reads the holders of `resource` and the head of its queue at once: for transactions that may grant it.
    pub(super) async fn read_with_next(
        locks: &'a Locks,
        tx: &'a Tx,
        resource: &'a str,
    ) -> Result<Self, Refused> {
        let mut state = Self::new(locks, tx, resource);
        let range = HOLDERS.range(&(locks.store(), resource.to_owned()));
        // Usually there is one holder, and perhaps a queue.
        let page = tx.scan(&range, 2, Direction::Forward).await?;
        for entry in page.entries {
            if entry.key.get(range.start.len()) == Some(&HOLDS) {
                state.add(entry).await?;
                continue;
            }
            // Expired rows may be visible until the next commit.
            if entry.value.expires_at.is_some_and(|at| at > state.now) {
                let (.., stamp) = WAITERS.decode_key(&entry.key)?;
                state.next = QueueHead::Waits(stamp, WAITERS.decode(entry.value.bytes)?);
            }
            return Ok(state);
        }

        if page.more {
            // There are two holders, and more rows after them.
            return Self::read(locks, tx, resource).await;
        }
        state.next = QueueHead::Empty;
        Ok(state)
    }

    fn new(locks: &'a Locks, tx: &'a Tx, resource: &'a str) -> Self {
        let now = locks.space.now();
        let holders = Vec::new();
        let expired = Vec::new();
        let next = QueueHead::Unknown;
        Self { locks, tx, resource, now, holders, expired, next }
    }

    async fn add(&mut self, entry: Entry) -> Result<(), Refused> {
        let (.., slot) = HOLDERS.decode_key(&entry.key)?;
        let row = HOLDERS.decode(entry.value.bytes)?;
        let token = if row.token == 0 { entry.value.revision } else { row.token };
        let expires_at = match &*row.session {
            // Such rows always have an expiry; a row without one is damaged, and counts as expired.
            "" => entry.value.expires_at,
            session => {
                let alive = self.locks.sessions.read(self.tx, session).await?;
                alive.map(|alive| alive.expires_at)
            }
        };

        let holder = HolderEntry { slot, row, token, expires_at: expires_at.unwrap_or_default() };
        if holder.expires_at > self.now {
            self.holders.push(holder);
        } else {
            self.expired.push(holder);
        }
        Ok(())
    }

    /// Whether the lock can be granted in `mode` beside its current holders.
    pub(super) fn is_free_for(&self, mode: Mode) -> bool {
        let count = self.holders.len();
        let same_mode = |holder: &HolderEntry| Mode::from_number(holder.row.mode) == mode;
        match mode {
            _ if count == 0 => true,
            Mode::Exclusive => false,
            Mode::Shared => count < HOLDERS_MAX && self.holders.iter().all(same_mode),
            Mode::Permit { of } => {
                u32::try_from(count).is_ok_and(|count| count < of)
                    && self.holders.iter().all(same_mode)
            }
        }
    }

    /// Whether the lock has the maximum number of shared holders.
    pub(super) fn has_max_shared_holders(&self) -> bool {
        let shared = |holder: &HolderEntry| Mode::from_number(holder.row.mode) == Mode::Shared;
        self.holders.len() >= HOLDERS_MAX && self.holders.iter().all(shared)
    }

    /// Whether the queue has an entry. Reads no further than the first, so that requests that are appended do not
    /// conflict.
    pub(super) async fn has_waiters(&self) -> Result<bool, Refused> {
        Ok(!self.waiters(1).await?.is_empty())
    }

    /// The first entries of the queue that have not expired.
    pub(super) async fn waiters(&self, limit: usize) -> Result<Vec<(Stamp, WaiterRow)>, Refused> {
        match &self.next {
            QueueHead::Empty => return Ok(Vec::new()),
            QueueHead::Waits(stamp, waiter) if limit == 1 => {
                return Ok(vec![(*stamp, waiter.clone())]);
            }
            _ => {}
        }

        let mut range = WAITERS.range(&(self.locks.store(), self.resource.to_owned(), WAITS));
        let mut waiters = Vec::new();
        loop {
            let wanted = limit - waiters.len();
            let page = self.tx.scan(&range, wanted, Direction::Forward).await?;
            if let Some(last) = page.entries.last() {
                range = range.after(&last.key);
            }
            for entry in page.entries {
                let (.., stamp) = WAITERS.decode_key(&entry.key)?;
                // Expired rows may be visible until the next commit.
                if entry.value.expires_at.is_some_and(|at| at > self.now) {
                    waiters.push((stamp, WAITERS.decode(entry.value.bytes)?));
                }
            }

            if !page.more || waiters.len() >= limit {
                return Ok(waiters);
            }
        }
    }

    /// When the lock would expire if it were granted to `waiter` now; `None` if its session has ended.
    pub(super) async fn ends(&self, waiter: &WaiterRow) -> Result<Option<Wall>, Refused> {
        if waiter.session.is_empty() {
            return Ok(Some(Wall(self.now.0.saturating_add(waiter.ttl_ms))));
        }
        let alive = self.locks.sessions.read(self.tx, &waiter.session).await?;
        Ok(alive.map(|alive| alive.expires_at))
    }

    /// Grants the lock to `waiter`, until `expires_at` unless it is renewed.
    pub(super) fn grant(&mut self, waiter: &WaiterRow, expires_at: Wall, slot: u64) {
        let row = HolderRow {
            owner: waiter.owner.clone(),
            mode: waiter.mode,
            token: 0,
            ttl_ms: waiter.ttl_ms,
            depth: 1,
            since_ms: self.now.0,
            session: waiter.session.clone(),
            grant: waiter.grant,
        };
        self.put_holder(HolderEntry { slot, row, token: 0, expires_at });
    }

    /// Inserts or updates a holder.
    pub(super) fn put_holder(&mut self, holder: HolderEntry) {
        let HolderEntry { slot, row, expires_at, .. } = &holder;
        let store = self.locks.store();
        let resource = self.resource.to_owned();
        let session = row.session.clone();

        // A hold under a session ends with the session, so its row has no expiry of its own.
        let expires_at = session.is_empty().then_some(*expires_at);
        let key = (store.clone(), resource.clone(), HOLDS, *slot);
        self.tx.put(&HOLDERS, &key, row, expires_at);
        if !session.is_empty() {
            let key = (store, session, resource, row.grant);
            self.tx.put(&SESSION_LOCKS, &key, &IndexRow::default(), None);
        }
        self.holders.retain(|other| other.slot != *slot);
        self.holders.push(holder);
    }

    /// Removes a holder.
    pub(super) fn remove_holder(&mut self, slot: u64) {
        let Some(at) = self.holders.iter().position(|holder| holder.slot == slot) else { return };
        let holder = self.holders.swap_remove(at);
        self.remove(holder);
    }

    /// Releases a holder's lock once. Returns the remaining depth; at 0 the lock passes to the next waiter.
    pub(super) async fn release(&mut self, mut holder: HolderEntry) -> Result<u32, Refused> {
        let depth = holder.row.depth.saturating_sub(1);
        if depth == 0 {
            self.remove_holder(holder.slot);
            self.grant_next().await?;
            return Ok(0);
        }
        holder.row.depth = depth;
        holder.row.token = holder.token;
        self.put_holder(holder);
        Ok(depth)
    }

    /// Removes the rows of expired holders. Returns how many.
    pub(super) fn remove_ended(&mut self) -> usize {
        let expired = std::mem::take(&mut self.expired);
        let count = expired.len();
        expired.into_iter().for_each(|holder| self.remove(holder));
        count
    }

    fn remove(&self, HolderEntry { slot, row, .. }: HolderEntry) {
        let store = self.locks.store();
        let resource = self.resource.to_owned();
        self.tx.delete(&HOLDERS, &(store.clone(), resource.clone(), HOLDS, slot));
        if !row.session.is_empty() {
            self.tx.delete(&SESSION_LOCKS, &(store, row.session, resource, row.grant));
        }
    }

    /// Grants the lock to the next waiter; to several, if they can share it.
    pub(super) async fn grant_next(&mut self) -> Result<(), Refused> {
        self.remove_ended();
        if !self.holders.is_empty() && !self.is_shared() {
            return Ok(());
        }

        // Usually the next waiter is exclusive, and the rest of the queue need not be read.
        let mut limit = 1;
        let mut seen = 0;
        loop {
            let waiters = self.waiters(limit).await?;
            for (stamp, waiter) in waiters.iter().skip(seen) {
                let mode = Mode::from_number(waiter.mode);
                let shared =
                    if upgrade::is_ahead(*stamp) { self.sole_holder(waiter) } else { None };
                if shared.is_none() && !self.is_free_for(mode) {
                    return Ok(());
                }
                self.remove_waiter(*stamp, waiter);

                // A waiter whose session has ended is skipped.
                match (self.ends(waiter).await?, shared) {
                    (Some(expires_at), None) => self.grant(waiter, expires_at, waiter.grant),
                    (Some(expires_at), Some(shared)) => {
                        self.upgrade(shared, waiter, expires_at);
                    }
                    (None, _) => {}
                }
                seen += 1;
            }

            if waiters.len() < limit || limit >= GRANTS_PER_COMMIT || !self.is_shared() {
                return Ok(());
            }
            limit = GRANTS_PER_COMMIT;
        }
    }

    /// Removes an entry from the queue.
    pub(super) fn remove_waiter(&self, stamp: Stamp, waiter: &WaiterRow) {
        let store = self.locks.store();
        let resource = self.resource.to_owned();
        self.tx.delete(&WAITERS, &(store.clone(), resource.clone(), WAITS, stamp));
        let key = (store, waiter.owner.clone(), resource, waiter.grant);
        self.tx.delete(&OWNER_WAITS, &key);
    }

    /// Whether the lock has no exclusive holder.
    fn is_shared(&self) -> bool {
        self.holders.iter().all(|holder| Mode::from_number(holder.row.mode) != Mode::Exclusive)
    }

    /// Whether `waiter` is one of the holders, with the same session.
    pub(super) fn is_shared_by(&self, waiter: &WaiterRow) -> bool {
        self.holders.iter().any(|holder| is_of(holder, waiter))
    }

    /// The entry of `waiter`, if it is the only holder.
    pub(super) fn sole_holder(&self, waiter: &WaiterRow) -> Option<HolderEntry> {
        match &*self.holders {
            [holder] if is_of(holder, waiter) => Some(holder.clone()),
            _ => None,
        }
    }

    /// Upgrades the only holder to exclusive, until `expires_at` at least. Returns its expiry and depth.
    pub(super) fn upgrade(
        &mut self,
        shared: HolderEntry,
        waiter: &WaiterRow,
        expires_at: Wall,
    ) -> (Wall, u32) {
        self.remove_holder(shared.slot);
        // Never shorten the lifetime: the first request relies on it.
        let expires_at = expires_at.max(shared.expires_at);
        let depth = shared.row.depth.saturating_add(1);
        let mode = waiter.mode;
        let grant = waiter.grant;
        let ttl_ms = waiter.ttl_ms;
        let row = HolderRow { mode, grant, ttl_ms, depth, token: 0, ..shared.row };
        // Under the key that the waiting request watches.
        self.put_holder(HolderEntry { slot: grant, row, token: 0, expires_at });
        (expires_at, depth)
    }
}

impl Locks {
    /// Whether the lock on `resource` is held with `token`. Call it in the transaction that depends on the result.
    pub(crate) async fn is_held<E>(
        &self,
        tx: &Tx,
        resource: &str,
        token: u64,
    ) -> Result<bool, TransactError<E>> {
        let state = LockState::read(self, tx, resource).await;
        match state.map_err(TransactError::into_error) {
            Ok(state) => Ok(state.holders.iter().any(|holder| holder.token == token)),
            Err(LockError::Store(StoreFault::Damaged(what))) => {
                Err(ReadError::Damaged(what).into())
            }
            Err(LockError::Store(StoreFault::Unavailable(why))) => {
                Err(ReadError::Unavailable(why).into())
            }
            Err(other) => Err(ReadError::Unavailable(other.to_string()).into()),
        }
    }
}

impl Held {
    pub(super) fn of(holder: &HolderEntry) -> Self {
        Self { token: holder.token, expires_at: holder.expires_at, depth: holder.row.depth }
    }
}

pub(super) fn is_of(holder: &HolderEntry, waiter: &WaiterRow) -> bool {
    holder.row.owner == waiter.owner && holder.row.session == waiter.session
}
