//! The state of one lock within a transaction: its holders, granting it, and passing it to the next in its queue.

use super::{
    HOLDERS_MAX, LockError, Locks, Mode,
    tables::{
        HOLDERS, HOLDS, HolderRow, OWNER_WAITS, OwnedRow, SESSION_LOCKS, WAITERS, WAITS, WaiterRow,
    },
    upgrade,
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Direction, Entry, ReadError, Stamp, StoreFault, TransactError, Tx};

/// Most entries of a queue that one commit grants the lock to; the rest follows with the next.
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
    /// Those whose lifetime is over: they hold nothing, but their rows are still there. By the store's clock it may not be, where
    /// clocks differ: granting the lock to others removes them, or their fences would hold beside the new one's.
    over: Vec<HolderEntry>,
    next: Next,
}

/// The head of the queue.
enum Next {
    /// It was not read.
    Unknown,
    Empty,
    Waits(Stamp, WaiterRow),
}

pub(super) type Refused = TransactError<LockError>;

impl<'a> LockState<'a> {
    /// Reads the holders of `resource`. One whose lifetime or session is over is none.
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
        // Mostly there is one holder, and perhaps a queue.
        let page = tx.scan(&range, 2, Direction::Forward).await?;
        for entry in page.entries {
            if entry.key.get(range.start.len()) == Some(&HOLDS) {
                state.add(entry).await?;
                continue;
            }
            // Until the next commit, what has expired may still be seen.
            if entry.value.expires_at.is_some_and(|at| at > state.now) {
                let (.., stamp) = WAITERS.decode_key(&entry.key)?;
                state.next = Next::Waits(stamp, WAITERS.decode(entry.value.bytes)?);
            }
            return Ok(state);
        }
        if page.more {
            // More than two share it.
            return Self::read(locks, tx, resource).await;
        }
        state.next = Next::Empty;
        Ok(state)
    }

    fn new(locks: &'a Locks, tx: &'a Tx, resource: &'a str) -> Self {
        let now = locks.space.now();
        let (holders, over, next) = (Vec::new(), Vec::new(), Next::Unknown);
        Self { locks, tx, resource, now, holders, over, next }
    }

    async fn add(&mut self, entry: Entry) -> Result<(), Refused> {
        let (.., slot) = HOLDERS.decode_key(&entry.key)?;
        let row = HOLDERS.decode(entry.value.bytes)?;
        let token = if row.token == 0 { entry.value.revision } else { row.token };
        let expires_at = match &*row.session {
            // Such rows always expire; one that does not is damaged, and must not be held for ever.
            "" => entry.value.expires_at,
            session => {
                let alive = self.locks.sessions.read(self.tx, session).await?;
                alive.map(|alive| alive.expires_at)
            }
        };
        let holder = HolderEntry { slot, row, token, expires_at: expires_at.unwrap_or_default() };
        let lives = holder.expires_at > self.now;
        if lives { &mut self.holders } else { &mut self.over }.push(holder);
        Ok(())
    }

    /// Whether it may be granted in `mode` beside its holders.
    pub(super) fn is_free_for(&self, mode: Mode) -> bool {
        let count = self.holders.len();
        let alike = |holder: &HolderEntry| Mode::of_number(holder.row.mode) == mode;
        match mode {
            _ if count == 0 => true,
            Mode::Exclusive => false,
            Mode::Shared => count < HOLDERS_MAX && self.holders.iter().all(alike),
            Mode::Permit { of } => {
                u32::try_from(count).is_ok_and(|count| count < of) && self.holders.iter().all(alike)
            }
        }
    }

    /// Whether it is shared by as many as it can be.
    pub(super) fn is_full_of_sharers(&self) -> bool {
        let shared = |holder: &HolderEntry| Mode::of_number(holder.row.mode) == Mode::Shared;
        self.holders.len() >= HOLDERS_MAX && self.holders.iter().all(shared)
    }

    /// Whether the queue has an entry. Reads no further than the first, so that requests that enter it do not conflict.
    pub(super) async fn has_waiters(&self) -> Result<bool, Refused> {
        Ok(!self.waiters(1).await?.is_empty())
    }

    /// The first entries of the queue that have not expired.
    pub(super) async fn waiters(&self, limit: usize) -> Result<Vec<(Stamp, WaiterRow)>, Refused> {
        match &self.next {
            Next::Empty => return Ok(Vec::new()),
            Next::Waits(stamp, waiter) if limit == 1 => return Ok(vec![(*stamp, waiter.clone())]),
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
                // Until the next commit, what has expired may still be seen.
                if entry.value.expires_at.is_some_and(|at| at > self.now) {
                    waiters.push((stamp, WAITERS.decode(entry.value.bytes)?));
                }
            }
            if !page.more || waiters.len() >= limit {
                return Ok(waiters);
            }
        }
    }

    /// When the lock would end that is granted to `waiter` now; `None` if its session is over.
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

    /// Writes a holder as it is from now on.
    pub(super) fn put_holder(&mut self, holder: HolderEntry) {
        let HolderEntry { slot, row, expires_at, .. } = &holder;
        let (store, resource) = (self.locks.store(), self.resource.to_owned());
        let session = row.session.clone();
        let expires_at = session.is_empty().then_some(*expires_at);
        let key = (store.clone(), resource.clone(), HOLDS, *slot);
        self.tx.put(&HOLDERS, &key, row, expires_at);
        if !session.is_empty() {
            let key = (store, session, resource, row.grant);
            self.tx.put(&SESSION_LOCKS, &key, &OwnedRow::default(), None);
        }
        self.holders.retain(|other| other.slot != *slot);
        self.holders.push(holder);
    }

    /// Takes the lock from a holder.
    pub(super) fn remove_holder(&mut self, slot: u64) {
        let Some(at) = self.holders.iter().position(|holder| holder.slot == slot) else { return };
        let holder = self.holders.swap_remove(at);
        self.remove(holder);
    }

    /// Releases the lock of a holder once. Answers how often it is still held; if no more, it passes to the next in the queue.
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

    /// Removes what is left of holders whose lifetime is over. Answers how many those were.
    pub(super) fn remove_ended(&mut self) -> usize {
        let over = std::mem::take(&mut self.over);
        let count = over.len();
        over.into_iter().for_each(|holder| self.remove(holder));
        count
    }

    fn remove(&self, HolderEntry { slot, row, .. }: HolderEntry) {
        let (store, resource) = (self.locks.store(), self.resource.to_owned());
        self.tx.delete(&HOLDERS, &(store.clone(), resource.clone(), HOLDS, slot));
        if !row.session.is_empty() {
            self.tx.delete(&SESSION_LOCKS, &(store, row.session, resource, row.grant));
        }
    }

    /// Passes the lock to the next in the queue; to several, where they can share it.
    pub(super) async fn grant_next(&mut self) -> Result<(), Refused> {
        self.remove_ended();
        if !self.holders.is_empty() && !self.is_shared() {
            return Ok(());
        }
        // Mostly the next one wants it alone, and the rest of the queue need not be read.
        let mut limit = 1;
        let mut seen = 0;
        loop {
            let waiters = self.waiters(limit).await?;
            for (stamp, waiter) in waiters.iter().skip(seen) {
                let mode = Mode::of_number(waiter.mode);
                let shared = upgrade::is_ahead(*stamp).then(|| self.left_to(waiter)).flatten();
                if shared.is_none() && !self.is_free_for(mode) {
                    return Ok(());
                }
                self.remove_waiter(*stamp, waiter);
                // One whose session is over is skipped.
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
        let (store, resource) = (self.locks.store(), self.resource.to_owned());
        self.tx.delete(&WAITERS, &(store.clone(), resource.clone(), WAITS, stamp));
        let key = (store, waiter.owner.clone(), resource, waiter.grant);
        self.tx.delete(&OWNER_WAITS, &key);
    }

    /// Whether it is held in a mode that allows several holders.
    fn is_shared(&self) -> bool {
        self.holders.iter().all(|holder| Mode::of_number(holder.row.mode) != Mode::Exclusive)
    }
}

impl Locks {
    /// Whether the lock on `resource` is held with `token`. To be asked in the transaction that rests on it.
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
            Err(other) => Err(ReadError::Unavailable(other.to_string()).into()),
        }
    }
}
