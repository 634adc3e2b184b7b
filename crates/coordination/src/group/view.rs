//! A shared snapshot of a group: one read serves all members of this process that reconcile at the same time.
//!
//! Every change of a group makes all its members reconcile. If each read and planned for itself, twice as many members
//! would cost four times as much. So each waits a moment ([`DEBOUNCE`]) before it reads, and reuses a view that another
//! member has read meanwhile.

use super::{GroupError, Groups, state::GroupState};
use futures_util::lock::Mutex;
use outrigger_kernel::{Deadline, Mono, within};
use outrigger_keyspace::StoreFault;
use parking_lot::Mutex as SyncMutex;
use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, Weak, atomic::AtomicUsize},
    time::Duration,
};

/// How long a member waits before it reads: a rebalancing is many commits, and each wakes many members.
pub(super) const DEBOUNCE: Duration = Duration::from_millis(10);

/// A snapshot of a group, and the plan that every member derives from it.
pub(super) struct GroupView {
    pub(super) state: GroupState,
    /// The units of assignment; see [`GroupState::spans`].
    pub(super) spans: Vec<Range<usize>>,
    /// The planned owner of each span, as an index into the members.
    pub(super) plan: Vec<usize>,
    /// When the read began.
    pub(super) sent_at: Mono,
    /// How many members this process has admitted since.
    pub(super) entered: AtomicUsize,
}

impl GroupView {
    /// Whether every slot is where it belongs, so that nothing changes until a member comes or goes.
    pub(super) fn is_at_rest(&self) -> bool {
        let state = &self.state;
        let is_in_place = |(span, planned): (&Range<usize>, &usize)| {
            let slot = &state.slots[span.start];
            span.len() == 1 && slot.owner == Some(*planned) && slot.drains_until().is_none()
        };
        self.spans.iter().zip(&self.plan).all(is_in_place)
    }
}

/// The last read of one group.
#[derive(Default)]
pub(super) struct LastRead {
    view: Mutex<Option<Arc<GroupView>>>,
    /// How often it was read.
    #[cfg(test)]
    pub(super) reads: AtomicUsize,
}

/// The last reads of the groups that are in use.
#[derive(Default)]
pub(super) struct LastReads(SyncMutex<Table>);

#[derive(Default)]
struct Table {
    by_group: HashMap<String, Weak<LastRead>>,
    /// The number of entries at which unused entries are removed.
    prune_at: usize,
}

impl LastReads {
    pub(super) fn of(&self, group: &str) -> Arc<LastRead> {
        let mut table = self.0.lock();
        if let Some(read) = table.by_group.get(group).and_then(Weak::upgrade) {
            return read;
        }
        if table.by_group.len() >= table.prune_at {
            table.by_group.retain(|_, read| read.strong_count() > 0);
            table.prune_at = 2 * table.by_group.len() + 16;
        }
        let new = Arc::default();
        table.by_group.insert(group.to_owned(), Arc::downgrade(&new));
        new
    }
}

impl Groups {
    /// A view of the group that was read after `since`.
    pub(super) async fn view(
        &self,
        group: &str,
        since: Mono,
        deadline: Deadline,
    ) -> Result<Arc<GroupView>, GroupError> {
        let world = &**self.space.world();
        let read = self.last_reads.of(group);
        let Ok(mut last) = within(world, deadline, read.view.lock()).await else {
            return Err(StoreFault::Elapsed.into());
        };
        if let Some(view) = last.as_ref().filter(|view| view.sent_at > since) {
            return Ok(Arc::clone(view));
        }
        #[cfg(test)]
        read.reads.fetch_add(1, std::sync::atomic::Ordering::SeqCst);

        let sent_at = world.mono();
        let state = Box::pin(self.state(group, deadline)).await?;
        let spans = state.spans();
        let plan = state.plan(group, &spans);
        let view = GroupView { state, spans, plan, sent_at, entered: AtomicUsize::default() };
        Ok(Arc::clone(last.insert(Arc::new(view))))
    }
}
