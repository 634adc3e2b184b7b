//! Joining a group and renewing the membership: the one call that a member repeats.
//!
//! It says what the member works on; the answer says how that differs from what it owns. So nothing is lost with an answer that
//! is, and what a member no longer works on needs no call of its own to be released.

use super::{
    Assignment, CAPACITY_MAX, DRAIN_MAX, GroupError, Groups, MEMBER_BYTES_MAX, MEMBERS_MAX,
    ROWS_MAX, Running, check_name, check_slots,
    cleanup::{ROUTINE, WHEN_FULL},
    reconcile::{Reconciler, SlotChanges},
    state::GroupState,
    tables::{GROUPS, MEMBERS, MemberRow, SLOTS},
    view::GATHER,
};
use crate::{SESSION_TTL_MAX, SESSION_TTL_MIN, SessionError};
use outrigger_kernel::{Deadline, Mono, Wall, within};
use outrigger_keyspace::{StoreFault, TransactError, Tx, Watch};
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// How old the number of members may be that decides whether there is room for one more.
const COUNTED_EVERY: Duration = Duration::from_millis(50);
/// How soon a member that seems not to have heard what it is to give up is told again.
const REMIND_AFTER: Duration = Duration::from_millis(200);
/// How long a store that did not answer is left alone by a member that has something to lose.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// A member that waits looks no later than this, whatever happens.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(60);

/// The request that a member sends with each join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joining {
    /// The group.
    pub group: String,
    /// The member's name: the same one after a restart, another one for each other member.
    pub member: String,
    /// The session of the last answer; `None` the first time.
    pub session: Option<String>,
    /// How many slots the group has if this is its first member; without effect later.
    pub slots: u32,
    /// Its share, in proportion to the others'.
    pub capacity: u32,
    /// How long it is a member after each call. The first call decides.
    pub lifetime: Duration,
    /// How long it may take to give up a slot that is to move.
    pub drain: Duration,
    /// What it works on.
    pub running: Vec<Running>,
    /// Which of those it is about to give up already.
    pub draining: Vec<u32>,
}

impl Joining {
    /// A member called `member` that joins `group` (of one slot, if it is the first), with usual terms.
    #[must_use]
    pub fn new(group: &str, member: &str) -> Self {
        Self {
            group: group.to_owned(),
            member: member.to_owned(),
            session: None,
            slots: 1,
            capacity: 1,
            // Dead for all others after this, and its slots served again a moment later.
            lifetime: Duration::from_secs(2),
            drain: Duration::from_secs(30),
            running: Vec::new(),
            draining: Vec::new(),
        }
    }

    fn check(&self) -> Result<(), GroupError> {
        check_name(&self.group)?;
        check_slots(self.slots)?;
        if !(1..=MEMBER_BYTES_MAX).contains(&self.member.len()) {
            return Err(GroupError::Member(self.member.len()));
        }
        if !(1..=CAPACITY_MAX).contains(&self.capacity) {
            return Err(GroupError::Capacity(self.capacity));
        }
        if !(SESSION_TTL_MIN..=SESSION_TTL_MAX).contains(&self.lifetime) {
            return Err(GroupError::Lifetime(self.lifetime));
        }
        if self.drain > DRAIN_MAX {
            return Err(GroupError::Drain(self.drain));
        }
        let running = self.running.len().max(self.draining.len());
        if running > ROWS_MAX {
            return Err(GroupError::Running(running));
        }
        Ok(())
    }

    fn row(&self, session: &str, since: Wall) -> MemberRow {
        MemberRow {
            session: session.to_owned(),
            capacity: self.capacity,
            drain_ms: self.drain.as_millis() as u64,
            since_ms: since.0,
        }
    }
}

/// What a look came to.
struct Reconciled {
    assignment: Assignment,
    /// When there may be something to do though nothing changes.
    next: Option<Wall>,
    /// Whether it changed something.
    changed: bool,
}

impl Groups {
    /// Adds or keeps a member, takes and gives up slots for it, and answers how what it owns differs from what it works
    /// on: at once if it does, else as soon as it does, or after `wait` (at most half a lifetime, so that it can call again).
    ///
    /// A name that is in use is taken over by a member that joins without a session, as after a restart; the one before is
    /// told so.
    ///
    /// A member that works on a slot is told to stop while there is time, also when the store does not answer, or does not confirm
    /// in time that the membership outlasted what this process [suspects itself](crate::Sessions::suspect) for.
    ///
    /// # Errors
    /// [`GroupError::Replaced`] when another one has the member's name since; see [`GroupError`].
    pub async fn join(
        &self,
        joining: &Joining,
        wait: Duration,
        deadline: Deadline,
    ) -> Result<Assignment, GroupError> {
        joining.check()?;
        let busy = !joining.running.is_empty();
        let persist = async {
            let (world, mut session, mut wait) =
                (self.space.world(), joining.session.clone(), wait);
            loop {
                let answer = self.join_as(joining, session.as_deref(), wait, deadline).await;
                if deadline.expired(world.mono()) {
                    return answer;
                }
                match answer {
                    Err(GroupError::Store(fault)) if busy && fault.is_passing() => {
                        world.sleep(RETRY_AFTER).await;
                    }
                    // The store was slow. A member that begins now, or calls again at once, is to have time for that.
                    Ok(assignment)
                        if assignment.stop.is_empty()
                            && self.sessions.is_nearly_lost(&assignment.session) =>
                    {
                        (session, wait) = (Some(assignment.session), Duration::ZERO);
                    }
                    answer => return answer,
                }
            }
        };
        let Some(session) = joining.session.as_ref().filter(|_| busy) else {
            return persist.await;
        };
        let confirmed = self.sessions.while_relied_on(session, persist).await;
        confirmed.unwrap_or_else(|| {
            tracing::warn!(
                group = joining.group,
                member = joining.member,
                "a member is told to stop: its store does not confirm that it is one"
            );
            let (session, stop) = (session.clone(), joining.running.clone());
            Ok(Assignment { session, slots: joining.slots, stop, ..Assignment::default() })
        })
    }

    /// [`Groups::join`] as the member of `session`, however long it takes.
    async fn join_as(
        &self,
        joining: &Joining,
        session: Option<&str>,
        wait: Duration,
        deadline: Deadline,
    ) -> Result<Assignment, GroupError> {
        let world = &**self.space.world();
        let until = deadline.earliest(Deadline::after(world, wait.min(joining.lifetime / 2)));
        // Listening before the first look, so that no change falls between the two.
        let key = (self.store(), joining.group.clone());
        let [group, slots] =
            [GROUPS.range(&key), SLOTS.range(&key)].map(|range| self.space.watch(range));
        let mut changes = [group, slots, self.sessions.suspicions()];
        // Kept until the answer: it is shared by those that wait at the same time.
        let _read = self.last_reads.of(&joining.group);
        // What was read after this has all that happened until then.
        let mut since = world.mono();
        let mut session = self.enrol(joining, session, &mut since, deadline).await?;
        world.sleep(GATHER.min(until.remaining(world.mono()))).await;
        let mut reminded = false;
        loop {
            let Reconciled { assignment, next, changed } =
                match self.look(joining, &session, &mut since, deadline).await {
                    Err(GroupError::Over) => {
                        session = self.enrol(joining, Some(&session), &mut since, deadline).await?;
                        continue;
                    }
                    looked => looked?,
                };
            let differs = !assignment.start.is_empty() || !assignment.stop.is_empty();
            let to_drain = !assignment.drain.is_empty();
            if differs || to_drain && (changed || reminded) || until.expired(world.mono()) {
                return Ok(Assignment { session, ..assignment });
            }
            let pause = next.map_or(LOOK_EVERY_MAX, |at| at.since(self.space.now()));
            let longest = if to_drain { REMIND_AFTER } else { LOOK_EVERY_MAX };
            let pause = pause.clamp(Duration::from_millis(1), longest);
            reminded = to_drain;
            let pause = until.earliest(Deadline::after(world, pause));
            let _changed = within(world, pause, Watch::any(&mut changes)).await;
            since = world.mono();
            world.sleep(GATHER.min(until.remaining(since))).await;
        }
    }

    /// Sees to it that there is a session with a member's row; answers the session.
    async fn enrol(
        &self,
        joining: &Joining,
        session: Option<&str>,
        since: &mut Mono,
        deadline: Deadline,
    ) -> Result<String, GroupError> {
        if let Some(session) = session {
            match self.sessions.renew(session, deadline).await {
                Ok(_) => return self.stay(joining, session, since, deadline).await,
                Err(SessionError::Gone) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let new = self.sessions.open(&joining.member, joining.lifetime, deadline).await?.id;
        let entered = self.enter(joining, (&new, session.is_some()), since, deadline).await;
        let of_no_use = match &entered {
            Ok(replaced) => replaced.as_deref(),
            Err(_) => Some(&*new),
        };
        if let Some(of_no_use) = of_no_use {
            self.sessions.close(of_no_use, deadline).await?;
        }
        entered.map(|_| new)
    }

    /// The same for a session that lives. One whose name another one has taken is of no use.
    async fn stay(
        &self,
        joining: &Joining,
        session: &str,
        since: &mut Mono,
        deadline: Deadline,
    ) -> Result<String, GroupError> {
        let entered = self.enter(joining, (session, true), since, deadline).await;
        if matches!(entered, Err(GroupError::Replaced(_))) {
            self.sessions.close(session, deadline).await?;
        }
        entered.map(|_| session.to_owned())
    }

    /// Writes the member down as one of `session`, unless that is written. Answers which session it replaced, which one that `stays`
    /// does not.
    async fn enter(
        &self,
        joining: &Joining,
        (session, stays): (&str, bool),
        since: &mut Mono,
        deadline: Deadline,
    ) -> Result<Option<String>, GroupError> {
        // Once, however often the transaction runs.
        let counted = AtomicBool::default();
        let body = async |tx: Tx| {
            let now = self.space.now();
            let key = (self.store(), joining.group.clone(), joining.member.clone());
            let known = tx.get(&MEMBERS, &key).await?.map(|(row, _)| row);
            let mut replaced = None;
            let mut row = joining.row(session, now);
            let mut moves = true;
            if let Some(known) = known {
                moves = known.capacity != row.capacity;
                if known.session == session {
                    row.since_ms = known.since_ms;
                    if row == known {
                        return Ok(None);
                    }
                } else if self.session_ends(&tx, &known.session).await?.is_some() {
                    if stays {
                        let member = joining.member.clone();
                        return Err(TransactError::Refused(GroupError::Replaced(member)));
                    }
                    replaced = Some(known.session);
                }
            } else {
                self.make_room(&tx, &joining.group, &counted, deadline).await?;
            }
            tx.put(&MEMBERS, &key, &row, None);
            let founded = self.delay_moves(&tx, joining, moves, now).await?;
            Ok(Some((replaced, founded)))
        };
        let entered = self.transact(deadline, body).await;
        match &entered {
            Ok((Some((_, true)), _)) => self.clean_up_others(&ROUTINE, deadline).await,
            Err(GroupError::TooManySlots) => self.clean_up_others(&WHEN_FULL, deadline).await,
            _ => {}
        }
        let Some((replaced, _)) = entered?.0 else { return Ok(None) };
        *since = self.space.world().mono();
        Ok(replaced)
    }

    /// Refuses one member too many. The dead do not count: where there are many, their rows are removed.
    ///
    /// They are not counted in `tx`, which would rest on all of them then: members that join at once would conflict with each
    /// other.
    async fn make_room(
        &self,
        tx: &Tx,
        group: &str,
        counted: &AtomicBool,
        deadline: Deadline,
    ) -> Result<(), TransactError<GroupError>> {
        let now = self.space.world().mono();
        let since = Mono(now.0.saturating_sub(COUNTED_EVERY.as_nanos() as u64));
        let view = self.view(group, since, deadline).await.map_err(TransactError::Refused)?;
        let GroupState { members, gone, .. } = &view.state;
        if !counted.swap(true, Ordering::Relaxed)
            && members.len() + view.entered.fetch_add(1, Ordering::Relaxed) >= MEMBERS_MAX
        {
            return Err(TransactError::Refused(GroupError::Full));
        }
        if members.len() + gone.len() < MEMBERS_MAX {
            return Ok(());
        }
        for name in gone {
            let key = (self.store(), group.to_owned(), name.clone());
            if let Some((row, _)) = tx.get(&MEMBERS, &key).await?
                && self.session_ends(tx, &row.session).await?.is_none()
            {
                tx.delete(&MEMBERS, &key);
            }
        }
        Ok(())
    }

    /// Does what is to be done for a member, until nothing is.
    async fn look(
        &self,
        joining: &Joining,
        session: &str,
        since: &mut Mono,
        deadline: Deadline,
    ) -> Result<Reconciled, GroupError> {
        let mut changed = false;
        loop {
            let view = self.view(&joining.group, *since, deadline).await?;
            let state = &view.state;
            let me = state.member(session).ok_or(GroupError::Over)?;
            self.sessions.confirm(session, view.asked_at);
            let look = Reconciler::new(&view, me, &joining.running);
            let changes = look.changes();
            if changes.is_empty() {
                let mut assignment = look.assignment();
                assignment.drain.retain(|owned| !joining.draining.contains(&owned.slot));
                return Ok(Reconciled { assignment, next: look.next(), changed });
            }
            changed |= self.commit_changes(&joining.group, state, me, &changes, deadline).await?;
            *since = self.space.world().mono();
            self.space.world().sleep(GATHER).await;
            if deadline.expired(self.space.world().mono()) {
                return Err(StoreFault::Elapsed.into());
            }
        }
    }

    /// Commits a turn if what it was decided on is still so; answers whether it was.
    async fn commit_changes(
        &self,
        group: &str,
        state: &GroupState,
        me: usize,
        changes: &SlotChanges,
        deadline: Deadline,
    ) -> Result<bool, GroupError> {
        let key = |at: usize| (self.store(), group.to_owned(), state.slots[at].extent.slot);
        let body = async |tx: Tx| {
            let session = &state.members[me].row.session;
            if self.session_ends(&tx, session).await?.is_none() {
                return Err(TransactError::Refused(GroupError::Over));
            }
            let own = tx.get(&GROUPS, &(self.store(), group.to_owned())).await?;
            if own.is_none_or(|(_, value)| value.revision != state.revision) {
                return Ok(false);
            }
            let mut over = BTreeSet::new();
            for (at, _) in &changes.rows {
                let slot = &state.slots[*at];
                let found = tx.get(&SLOTS, &key(*at)).await?;
                let same = found.is_some_and(|(_, value)| value.revision == slot.revision);
                if !same {
                    return Ok(false);
                }
                let before = &slot.row.session;
                let ended = before.is_empty() || slot.owner.is_some() || slot.is_overdue(state.now);
                // Not renewed in the last moment either: read here, its end is a condition of the commit.
                if !ended && over.insert(before) && self.session_ends(&tx, before).await?.is_some()
                {
                    return Ok(false);
                }
            }
            for (at, row) in &changes.rows {
                match row {
                    Some(row) => tx.put(&SLOTS, &key(*at), row, None),
                    None => tx.delete(&SLOTS, &key(*at)),
                }
            }
            for name in &changes.gone {
                tx.delete(&MEMBERS, &(self.store(), group.to_owned(), name.clone()));
            }
            Ok(true)
        };
        Ok(self.transact(deadline, body).await?.0)
    }
}
