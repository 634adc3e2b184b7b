//! [`Lookout`]: how a member learns of changes in its group.
//!
//! A member reads the whole group, with the session of every other member, several times in each lifetime. So twice as many
//! processes cost four times as much. In a large group whose slots are all where they belong, members therefore *rest*:
//!
//! - The first few members, the *monitors*, go on reading. They delete the rows of dead members, which wakes the others.
//! - All others reuse their last view until a watch fires, and read only the first member's session.
//!
//! That needs monitors that are always waiting in a call, so only a [`Membership`](super::Membership) rests.
//! A view that is out of date can delay a move. It cannot split ownership, since commits depend on the rows themselves.

use super::{
    GroupError, Groups,
    tables::{GROUPS, MEMBERS, SLOTS},
    view::{DEBOUNCE, GroupView, LastRead},
};
use futures_util::FutureExt;
use outrigger_kernel::{Deadline, Mono, Wall};
use outrigger_keyspace::Watch;
use std::{sync::Arc, time::Duration};

/// The oldest view with which a member rests, in case a watch has missed a change.
const VIEW_AGE_MAX: Duration = Duration::from_secs(60);
/// In a large group, a member waits so long for each member before it reads a change. That bounds the reads of all members together.
const DEBOUNCE_PER_MEMBER: Duration = Duration::from_millis(2);
/// The wait delays each step of a handover.
const DEBOUNCE_MAX: Duration = Duration::from_millis(400);

pub(super) struct Lookout {
    groups: Groups,
    group: String,
    changes: Vec<Watch>,
    /// Held so that members that wait at the same time share their reads.
    _read: Arc<LastRead>,
    may_rest: bool,
    rest: Option<Rest>,
    debounce: Duration,
}

/// What a resting member knows.
struct Rest {
    view: Arc<GroupView>,
    /// When the session of the first member ends unless it is renewed.
    first_ends_at: Wall,
}

impl Lookout {
    /// For one call. It must be made before the first read, so that no change is missed.
    pub(super) fn for_call(groups: &Groups, group: &str) -> Self {
        let key = (groups.store(), group.to_owned());
        let changes = vec![
            groups.space.watch(GROUPS.range(&key)),
            groups.space.watch(SLOTS.range(&key)),
            groups.sessions.suspicions(),
        ];
        Self {
            groups: groups.clone(),
            group: group.to_owned(),
            changes,
            _read: groups.last_reads.of(group),
            may_rest: false,
            rest: None,
            debounce: DEBOUNCE,
        }
    }

    /// For all calls of a member.
    pub(super) fn for_membership(groups: &Groups, group: &str) -> Self {
        let mut lookout = Self::for_call(groups, group);
        let members = MEMBERS.range(&(groups.store(), group.to_owned()));
        lookout.changes.push(groups.space.watch(members));
        lookout.may_rest = true;
        lookout
    }

    pub(super) fn group(&self) -> &str {
        &self.group
    }

    /// Waits for a change, which ends the rest. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        Watch::any(&mut self.changes).await;
        self.rest = None;
    }

    /// How long to wait between a change and the read.
    pub(super) fn debounce(&self) -> Duration {
        self.debounce
    }

    /// While the member rests: when to look again even if nothing changes.
    pub(super) fn rests_until(&self) -> Option<Wall> {
        self.rest.as_ref().map(|rest| rest.first_ends_at)
    }

    /// A view for the member of `session`: one that was read after `since`, or the one with which it rests.
    pub(super) async fn view(
        &mut self,
        session: &str,
        mut since: Mono,
        deadline: Deadline,
    ) -> Result<Arc<GroupView>, GroupError> {
        if !self.may_rest {
            return self.groups.view(&self.group, since, deadline).await;
        }
        // A change since the last look ends the rest, and only a view from now on has it.
        if self.changed().now_or_never().is_some() {
            since = self.groups.space.world().mono();
        }
        if let Some(view) = self.view_at_rest(session, deadline).await? {
            return Ok(view);
        }

        self.rest = None;
        let view = self.groups.view(&self.group, since, deadline).await?;
        let state = &view.state;
        self.debounce = DEBOUNCE;
        if state.is_large() {
            self.debounce = DEBOUNCE_MAX.min(DEBOUNCE_PER_MEMBER * state.members.len() as u32);
            if view.is_at_rest() && state.member(session).is_some_and(|me| !state.is_monitor(me)) {
                let first_ends_at = state.members[0].ends_at;
                self.rest = Some(Rest { view: Arc::clone(&view), first_ends_at });
            }
        }
        Ok(view)
    }

    /// The view with which the member rests, as long as the first member is there to report changes.
    async fn view_at_rest(
        &mut self,
        session: &str,
        deadline: Deadline,
    ) -> Result<Option<Arc<GroupView>>, GroupError> {
        let Some(rest) = &mut self.rest else { return Ok(None) };
        let Groups { space, sessions, .. } = &self.groups;
        let age = space.world().mono().since(rest.view.sent_at);
        if age >= VIEW_AGE_MAX || rest.view.state.member(session).is_none() {
            return Ok(None);
        }

        if space.now() >= rest.first_ends_at {
            let first = &rest.view.state.members[0].row.session;
            let Some(status) = sessions.status(first, deadline).await? else { return Ok(None) };
            rest.first_ends_at = status.alive.expires_at;
        }
        Ok(Some(Arc::clone(&rest.view)))
    }
}
