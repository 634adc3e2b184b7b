//! Reconciliation of a group, as a pure function: which slots a member takes, drains or releases.
//!
//! ```text
//!            planned for me                 planned for another
//!   FREE ------------------------> OWNED --------------------------> DRAINING
//!    ^  ^                           |                                 |    |
//!    |  +--- its session is over ---+---------------------------------+    |
//!    +------------ released, or its time to drain is over -----------------+
//! ```
//!
//! A member changes only its own slots and free ones, so members do not disturb each other. Its changes are decided on
//! one view, and committed on the condition that the rows they are based on are unchanged.

use super::{Assignment, Owned, Running, state::GroupState, tables::SlotRow, view::GroupView};
use outrigger_kernel::Wall;
use std::{collections::BTreeSet, ops::Range, time::Duration};

/// The writes that a reconciliation needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotChanges {
    /// The new rows of slots, by position; `None` deletes a row.
    pub(super) rows: Vec<(usize, Option<SlotRow>)>,
    /// Dead members, whose rows are deleted.
    pub(super) gone: Vec<String>,
}

impl SlotChanges {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.gone.is_empty()
    }
}

/// Reconciles a group from the viewpoint of one member, `me`.
pub(super) struct Reconciler<'a> {
    state: &'a GroupState,
    me: usize,
    running: BTreeSet<Running>,
    spans: &'a [Range<usize>],
    plan: &'a [usize],
}

impl<'a> Reconciler<'a> {
    pub(super) fn new(view: &'a GroupView, me: usize, running: &[Running]) -> Self {
        let GroupView { state, spans, plan, .. } = view;
        Self { state, me, running: running.iter().copied().collect(), spans, plan }
    }

    /// The changes to commit now.
    pub(super) fn changes(&self) -> SlotChanges {
        let mut changes = SlotChanges::default();
        let settled = self.is_settled();
        for (span, planned) in self.spans.iter().zip(self.plan) {
            let mine = *planned == self.me;
            if settled && mine && span.len() > 1 && span.clone().all(|at| self.is_mine_or_free(at))
            {
                self.merge(span, &mut changes);
                continue;
            }
            for at in span.clone() {
                if let Some(row) = self.step(at, *planned) {
                    changes.rows.push((at, Some(row)));
                }
            }
        }

        if self.state.is_monitor(self.me) {
            changes.gone.clone_from(&self.state.gone);
        }
        changes
    }

    /// Whether the slot is free, or owned by this member and not draining.
    fn is_mine_or_free(&self, at: usize) -> bool {
        let slot = &self.state.slots[at];
        slot.is_free() || slot.owner == Some(self.me) && slot.drains_until().is_none()
    }

    fn merge(&self, span: &Range<usize>, changes: &mut SlotChanges) {
        changes.rows.push((span.start, Some(self.taken(span.start))));
        changes.rows.extend(span.clone().skip(1).map(|at| (at, None)));
    }

    /// The row of a slot that this member takes. Its new epoch is the revision that writes the row.
    fn taken(&self, at: usize) -> SlotRow {
        let session = self.state.members[self.me].row.session.clone();
        SlotRow { session, epoch: 0, drain_until_ms: 0, ..self.state.slots[at].row.clone() }
    }

    /// Whether the wait for further members is over, so that slots may move.
    fn is_settled(&self) -> bool {
        self.state.now >= self.state.settled_at
    }

    /// The new row of a slot that is planned for the member `planned`, if it changes.
    fn step(&self, at: usize, planned: usize) -> Option<SlotRow> {
        let mine = planned == self.me;
        let settled = self.is_settled();
        let slot = &self.state.slots[at];
        let released = || SlotRow { session: String::new(), drain_until_ms: 0, ..slot.row.clone() };
        match slot.owner {
            None if mine && settled && slot.is_free() => Some(self.taken(at)),
            Some(owner) if owner == self.me => {
                let runs = self.runs(at);
                match slot.drains_until() {
                    Some(_) if runs => None,
                    Some(_) => Some(released()),
                    None if mine || !settled => None,
                    None if runs => {
                        let time = Duration::from_millis(self.state.members[self.me].row.drain_ms);
                        // In the row, 0 means that the slot is not draining.
                        let until = self.state.now.plus(time).0.max(1);
                        Some(SlotRow {
                            epoch: slot.epoch,
                            drain_until_ms: until,
                            ..slot.row.clone()
                        })
                    }
                    None => Some(released()),
                }
            }
            _ => None,
        }
    }

    fn runs(&self, at: usize) -> bool {
        self.running.contains(&Running::of(&self.state.slots[at]))
    }

    /// The response to the member: how the slots it owns differ from those it runs.
    pub(super) fn assignment(&self) -> Assignment {
        let slots = self.spans.len() as u32;
        let mut assignment = Assignment { slots, ..Assignment::default() };
        let mut kept = BTreeSet::new();
        for (at, slot) in self.state.slots.iter().enumerate() {
            if slot.owner != Some(self.me) {
                continue;
            }
            let owned = Owned::of(&self.state.slots, at);
            kept.insert(Running::of(slot));
            match (slot.drains_until(), self.runs(at)) {
                (None, false) => assignment.start.push(owned),
                (Some(_), true) => assignment.drain.push(owned),
                _ => {}
            }
        }
        assignment.stop = self.running.difference(&kept).copied().collect();
        assignment
    }

    /// When to reconcile again even if nothing changes.
    pub(super) fn next(&self) -> Option<Wall> {
        let settled = Some(self.state.settled_at).filter(|at| *at > self.state.now);
        let others = self.state.members.iter().enumerate().filter(|(at, _)| *at != self.me);
        let ends = others.map(|(_, member)| member.ends_at);
        let planned = self.spans.iter().zip(self.plan).filter(|(_, planned)| **planned == self.me);
        let drains = planned
            .flat_map(|(span, _)| &self.state.slots[span.clone()])
            .filter_map(|slot| slot.owner.and(slot.drains_until()).or(slot.held_until));
        settled.into_iter().chain(ends).chain(drains).min()
    }
}
