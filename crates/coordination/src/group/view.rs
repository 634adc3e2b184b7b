//! A shared snapshot of a group: one read serves all members of this process that reconcile at the same time.
//!
//! Every change of a group has all its members look again. Were each to read and to plan for itself, a group of twice as many
//! members would cost four times as much. So each waits a moment ([`GATHER`]) before it looks, and takes what another one has
//! read meanwhile.

use super::{GroupError, Groups, state::GroupState};
use futures_util::lock::Mutex;
use outrigger_kernel::{Deadline, Mono, within};
use outrigger_keyspace::StoreFault;
use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, Mutex as SyncMutex, PoisonError, Weak, atomic::AtomicUsize},
    time::Duration,
};

/// How long a member waits before it looks: a fleet that moves is many commits, and many that look.
pub(super) const GATHER: Duration = Duration::from_millis(10);

/// A group as it was read, and what every member of it concludes from that.
pub(super) struct GroupView {
    pub(super) state: GroupState,
    /// The slots by what is given as a whole.
    pub(super) wholes: Vec<Range<usize>>,
    /// Who should have each of the wholes, as an index of the members.
    pub(super) plan: Vec<usize>,
    /// When the store was asked.
    pub(super) asked_at: Mono,
    /// How many members this process has let in since.
    pub(super) entered: AtomicUsize,
}

/// The last read of one group.
#[derive(Default)]
pub(super) struct LastRead {
    view: Mutex<Option<Arc<GroupView>>>,
    /// How often it was read.
    #[cfg(test)]
    pub(super) reads: AtomicUsize,
}

/// The groups that are being looked at.
#[derive(Default)]
pub(super) struct LastReads(SyncMutex<Table>);

#[derive(Default)]
struct Table {
    by_group: HashMap<String, Weak<LastRead>>,
    /// With how many entries those are removed that nothing looks at any more.
    full_at: usize,
}

impl LastReads {
    pub(super) fn of(&self, group: &str) -> Arc<LastRead> {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = table.by_group.get(group).and_then(Weak::upgrade) {
            return known;
        }
        if table.by_group.len() >= table.full_at {
            table.by_group.retain(|_, read| read.strong_count() > 0);
            table.full_at = 2 * table.by_group.len() + 16;
        }
        let new = Arc::default();
        table.by_group.insert(group.to_owned(), Arc::downgrade(&new));
        new
    }
}

impl Groups {
    /// The group as it stood at a moment after `since`.
    pub(super) async fn view(
        &self,
        group: &str,
        since: Mono,
        deadline: Deadline,
    ) -> Result<Arc<GroupView>, GroupError> {
        let (world, read) = (&**self.space.world(), self.last_reads.of(group));
        let Ok(mut last) = within(world, deadline, read.view.lock()).await else {
            return Err(StoreFault::Elapsed.into());
        };
        if let Some(view) = last.as_ref().filter(|view| view.asked_at > since) {
            return Ok(Arc::clone(view));
        }
        #[cfg(test)]
        read.reads.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        let asked_at = world.mono();
        let state = Box::pin(self.state(group, deadline)).await?;
        let wholes = state.wholes();
        let plan = state.plan(group, &wholes);
        let view = GroupView { state, wholes, plan, asked_at, entered: AtomicUsize::default() };
        Ok(Arc::clone(last.insert(Arc::new(view))))
    }
}
