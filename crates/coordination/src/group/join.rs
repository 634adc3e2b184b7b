//! Joining a group and renewing the membership: the one call that a member repeats.
//!
//! The request lists the slots that the member works on; the response says how they differ from the slots it owns. So a
//! lost response loses nothing, and a slot that the member no longer works on is released without a separate call.

use super::{
    Assignment, GroupError, Groups, MEMBERS_MAX,
    cleanup::{ROUTINE, WHEN_FULL},
    joining::Joining,
    lookout::Lookout,
    reconcile::{Reconciler, SlotChanges},
    state::GroupState,
    tables::{GROUPS, MEMBERS, SLOTS},
    view::DEBOUNCE,
};
use crate::SessionError;
use futures_util::future::{try_join_all, try_join4};
use outrigger_kernel::{BoxFuture, Deadline, Mono, Wall, within};
use outrigger_keyspace::{StoreFault, TransactError, Tx};
use std::{
    collections::BTreeSet,
    fmt,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// The maximum age of the member count that decides whether there is room for one more.
const COUNT_AGE_MAX: Duration = Duration::from_millis(50);
/// How soon a drain instruction is repeated if the member seems to have missed it.
const REMIND_AFTER: Duration = Duration::from_millis(200);
/// The pause before a member with running slots retries after a transient store error.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// The longest that a waiting member goes without reconciling.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The calls of one member. They cost a large group far less than [`Groups::join`] does, but rely on other members to report the dead.
/// So use it only in a group whose members are all waiting in a call at all times.
pub struct Membership {
    groups: Groups,
    lookout: Option<Lookout>,
}

impl Membership {
    /// As [`Groups::join`].
    ///
    /// # Errors
    /// As [`Groups::join`].
    pub fn join<'a>(
        &'a mut self,
        joining: &'a Joining,
        wait: Duration,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Assignment, GroupError>> {
        Box::pin(async move {
            joining.check()?;
            let Self { groups, lookout } = self;
            let kept = lookout.take().filter(|kept| kept.group() == joining.group);
            let kept = kept.unwrap_or_else(|| Lookout::for_membership(groups, &joining.group));
            groups.join_with(lookout.insert(kept), joining, wait, deadline).await
        })
    }
}

impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Membership({:?})", self.groups)
    }
}

/// The result of a reconciliation.
struct Reconciled {
    assignment: Assignment,
    /// When to reconcile again even if nothing changes.
    next: Option<Wall>,
    /// Whether it committed a change.
    changed: bool,
}

/// What a join does if another live session has the member's name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfNameTaken {
    /// A new member takes the name over, as after a restart.
    Replace,
    /// A member that had a session has been replaced itself.
    Fail,
}

/// What the write of a member's row has done besides.
struct MemberWrite {
    /// The live session that had the member's name.
    replaced: Option<String>,
    created_group: bool,
}

impl Groups {
    /// Adds or renews a member, takes and gives up slots for it, and returns how the slots it owns differ from those it
    /// works on. Long-polls until there is a difference, or for `wait` (at most half a lifetime, so that the member can
    /// call again).
    ///
    /// A member that joins without a session takes over a name that is in use, as after a restart; the previous member
    /// gets an error.
    ///
    /// A member that works on a slot is told to stop before its lease ends, also if the store does not respond, or does
    /// not confirm the membership in time after this process [suspects itself](crate::Sessions::suspect).
    ///
    /// # Errors
    /// [`GroupError::Replaced`] if another member has taken over the name; see [`GroupError`].
    pub fn join<'a>(
        &'a self,
        joining: &'a Joining,
        wait: Duration,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Assignment, GroupError>> {
        Box::pin(async move {
            joining.check()?;
            let mut lookout = Lookout::for_call(self, &joining.group);
            self.join_with(&mut lookout, joining, wait, deadline).await
        })
    }

    /// Prepares the calls of one member.
    #[must_use]
    pub fn membership(&self) -> Membership {
        Membership { groups: self.clone(), lookout: None }
    }

    fn join_with<'a>(
        &'a self,
        lookout: &'a mut Lookout,
        joining: &'a Joining,
        wait: Duration,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Assignment, GroupError>> {
        Box::pin(async move {
            let busy = !joining.running.is_empty();
            let retrying = async {
                let world = self.space.world();
                let mut session = joining.session.clone();
                let mut wait = wait;
                loop {
                    let result =
                        self.join_as(lookout, joining, session.as_deref(), wait, deadline).await;
                    if deadline.expired(world.mono()) {
                        return result;
                    }

                    match result {
                        Err(GroupError::Store(fault)) if busy && fault.is_transient() => {
                            world.sleep(RETRY_AFTER).await;
                        }
                        // The store was slow. Renew again, so that the member has time to start its slots or to call again.
                        Ok(assignment)
                            if assignment.stop.is_empty()
                                && self.sessions.is_nearly_lost(&assignment.session) =>
                        {
                            session = Some(assignment.session);
                            wait = Duration::ZERO;
                        }
                        result => return result,
                    }
                }
            };

            let session = match &joining.session {
                Some(session) if busy => session,
                // A member without work has nothing to stop when its lease ends.
                _ => return retrying.await,
            };
            let confirmed = self.sessions.while_relied_on(session, retrying).await;
            confirmed.unwrap_or_else(|| {
                tracing::warn!(
                    group = joining.group,
                    member = joining.member,
                    "a member is told to stop: its store does not confirm its membership"
                );
                let session = session.clone();
                let stop = joining.running.clone();
                Ok(Assignment { session, slots: joining.slots, stop, ..Assignment::default() })
            })
        })
    }

    /// [`Groups::join`] as the member of `session`, without regard to the local lease.
    async fn join_as(
        &self,
        lookout: &mut Lookout,
        joining: &Joining,
        session: Option<&str>,
        wait: Duration,
        deadline: Deadline,
    ) -> Result<Assignment, GroupError> {
        let world = &**self.space.world();
        let until = deadline.earliest(Deadline::after(world, wait.min(joining.lifetime / 2)));

        // A view that was read after this time is fresh enough.
        let mut since = world.mono();
        let mut session = self.register(joining, session, &mut since, deadline).await?;
        world.sleep(DEBOUNCE.min(until.remaining(world.mono()))).await;

        let mut reminded = false;
        loop {
            let reconciling = self.reconcile(lookout, joining, &session, &mut since, deadline);
            let Reconciled { assignment, next, changed } =
                match Box::pin(self.sessions.renewed_during(&session, reconciling, deadline)).await
                {
                    Err(GroupError::SessionGone) => {
                        session =
                            self.register(joining, Some(&session), &mut since, deadline).await?;
                        continue;
                    }
                    result => result?,
                };

            let differs = !assignment.start.is_empty() || !assignment.stop.is_empty();
            let to_drain = !assignment.drain.is_empty();
            if differs || to_drain && (changed || reminded) || until.expired(world.mono()) {
                return Ok(Assignment { session, ..assignment });
            }

            let pause = next.map_or(POLL_INTERVAL_MAX, |at| at.since(self.space.now()));
            let longest = if to_drain { REMIND_AFTER } else { POLL_INTERVAL_MAX };
            let pause = pause.clamp(Duration::from_millis(1), longest);
            reminded = to_drain;
            let pause = until.earliest(Deadline::after(world, pause));
            let has_changed = within(world, pause, lookout.changed()).await.is_ok();
            since = world.mono();
            let debounce = if has_changed { lookout.debounce() } else { DEBOUNCE };
            world.sleep(debounce.min(until.remaining(since))).await;
        }
    }

    /// Ensures that the member has a live session and a row. Returns the session.
    async fn register(
        &self,
        joining: &Joining,
        session: Option<&str>,
        since: &mut Mono,
        deadline: Deadline,
    ) -> Result<String, GroupError> {
        if let Some(session) = session {
            match self.sessions.renew(session, deadline).await {
                Ok(_) => return self.rejoin(joining, session, since, deadline).await,
                Err(SessionError::Gone) => {}
                Err(error) => return Err(error.into()),
            }
        }

        let new = self.sessions.open(&joining.member, joining.lifetime, deadline).await?.id;
        let if_taken = if session.is_some() { IfNameTaken::Fail } else { IfNameTaken::Replace };
        let entered = self.write_member(joining, &new, if_taken, since, deadline).await;
        let obsolete = match &entered {
            Ok(replaced) => replaced.as_deref(),
            Err(_) => Some(&*new),
        };
        if let Some(obsolete) = obsolete {
            self.sessions.close(obsolete, deadline).await?;
        }
        entered.map(|_| new)
    }

    /// Ensures that a live session has its member's row. Closes the session if another member has taken over the name.
    async fn rejoin(
        &self,
        joining: &Joining,
        session: &str,
        since: &mut Mono,
        deadline: Deadline,
    ) -> Result<String, GroupError> {
        let entered = self.write_member(joining, session, IfNameTaken::Fail, since, deadline).await;
        if matches!(entered, Err(GroupError::Replaced(_))) {
            self.sessions.close(session, deadline).await?;
        }
        entered.map(|_| session.to_owned())
    }

    /// Writes the member's row with `session`, unless it is up to date. Returns the live session that it replaced.
    async fn write_member(
        &self,
        joining: &Joining,
        session: &str,
        if_taken: IfNameTaken,
        since: &mut Mono,
        deadline: Deadline,
    ) -> Result<Option<String>, GroupError> {
        // Count the member once, however often the transaction is retried.
        let counted = AtomicBool::default();
        let body = async |tx: Tx| {
            let now = self.space.now();
            let key = (self.store(), joining.group.clone(), joining.member.clone());
            let stored = tx.get(&MEMBERS, &key).await?.map(|(row, _)| row);
            let mut replaced = None;
            let mut row = joining.row(session, now);
            let mut moves = true;
            if let Some(stored) = stored {
                moves = stored.capacity != row.capacity;
                if stored.session == session {
                    row.since_ms = stored.since_ms;
                    if row == stored {
                        return Ok(None);
                    }
                } else if self.session_ends(&tx, &stored.session).await?.is_some() {
                    if if_taken == IfNameTaken::Fail {
                        let member = joining.member.clone();
                        return Err(TransactError::Refused(GroupError::Replaced(member)));
                    }
                    replaced = Some(stored.session);
                }
            } else {
                self.make_room(&tx, &joining.group, &counted, deadline).await?;
            }

            tx.put(&MEMBERS, &key, &row, None);
            let created_group = self.delay_moves(&tx, joining, moves, now).await?;
            Ok(Some(MemberWrite { replaced, created_group }))
        };

        let entered = self.transact(deadline, body).await;
        match &entered {
            Ok(Some(write)) if write.created_group => {
                self.clean_up_others(&ROUTINE, deadline).await
            }
            Err(GroupError::TooManySlots) => self.clean_up_others(&WHEN_FULL, deadline).await,
            _ => {}
        }

        let Some(MemberWrite { replaced, .. }) = entered? else { return Ok(None) };
        *since = self.space.world().mono();
        Ok(replaced)
    }

    /// Fails if the group is full. Dead members do not count; if there are many, their rows are removed.
    ///
    /// Members are not counted in `tx`, which would then depend on all of them: concurrent joins would conflict.
    async fn make_room(
        &self,
        tx: &Tx,
        group: &str,
        counted: &AtomicBool,
        deadline: Deadline,
    ) -> Result<(), TransactError<GroupError>> {
        let now = self.space.world().mono();
        let since = Mono(now.0.saturating_sub(COUNT_AGE_MAX.as_nanos() as u64));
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

    /// Commits the member's slot changes until there are none left.
    async fn reconcile(
        &self,
        lookout: &mut Lookout,
        joining: &Joining,
        session: &str,
        since: &mut Mono,
        deadline: Deadline,
    ) -> Result<Reconciled, GroupError> {
        let mut changed = false;
        loop {
            let view = lookout.view(session, *since, deadline).await?;
            let state = &view.state;
            let me = state.member(session).ok_or(GroupError::SessionGone)?;
            self.sessions.confirm(session, view.sent_at);

            let reconciler = Reconciler::new(&view, me, &joining.running);
            let changes = reconciler.changes();
            if changes.is_empty() {
                let mut assignment = reconciler.assignment();
                assignment.drain.retain(|owned| !joining.draining.contains(&owned.slot));
                let next = lookout.rests_until().or_else(|| reconciler.next());
                return Ok(Reconciled { assignment, next, changed });
            }

            changed |= self.commit_changes(&joining.group, state, me, &changes, deadline).await?;
            *since = self.space.world().mono();
            self.space.world().sleep(DEBOUNCE).await;
            if deadline.expired(self.space.world().mono()) {
                return Err(StoreFault::Elapsed.into());
            }
        }
    }

    /// Commits `changes` if the rows that they are based on are unchanged. Returns whether it did.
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
            let group_key = (self.store(), group.to_owned());
            let slots = changes.rows.iter().map(|(at, _)| (key(*at), &state.slots[*at]));
            // Reading their sessions makes the end of each a condition of the commit, in case of a last-moment renewal.
            let orphans = slots.clone().map(|(_, slot)| slot).filter(|slot| {
                !slot.row.session.is_empty() && slot.owner.is_none() && !slot.is_overdue(state.now)
            });
            let orphaned_sessions: BTreeSet<_> = orphans.map(|slot| &slot.row.session).collect();
            let former_owners: Vec<_> = orphaned_sessions
                .into_iter()
                .map(|session| self.session_ends(&tx, session))
                .collect();
            let mut unchanged = Vec::new();
            for (key, slot) in slots {
                let tx = &tx;
                unchanged.push(async move {
                    let stored = tx.get(&SLOTS, &key).await?;
                    Ok(stored.is_some_and(|(_, value)| value.revision == slot.revision))
                });
            }

            let (alive, group_row, unchanged, former_owners) = try_join4(
                self.session_ends(&tx, &state.members[me].row.session),
                tx.get(&GROUPS, &group_key),
                try_join_all(unchanged),
                try_join_all(former_owners),
            )
            .await?;
            if alive.is_none() {
                return Err(TransactError::Refused(GroupError::SessionGone));
            }

            if group_row.is_none_or(|(_, value)| value.revision != state.revision)
                || unchanged.contains(&false)
                || former_owners.iter().any(Option::is_some)
            {
                return Ok(false);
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
        self.transact(deadline, body).await
    }
}
