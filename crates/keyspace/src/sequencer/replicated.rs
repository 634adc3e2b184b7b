//! The sequencer on a node of a cluster: it follows the leader's decisions, so that it can take over without reading the data.

use super::{DUE_BYTES_PER_STEP, DUE_KEYS_PER_STEP, Latest, Plan, Sequencer, window::Window};
use crate::{Committed, ReadError};
use outrigger_kernel::Mono;

impl Sequencer {
    /// Records a plan that another sequencer has made. [`Sequencer::rewind`] must be called before this sequencer
    /// decides.
    pub fn follow(&mut self, plan: &Plan, mono: Mono) {
        for change in &plan.changes {
            let expiry = change.value.as_ref().and_then(|value| value.expires_at);
            self.expiry_index.set(&change.key, expiry);
        }
        if let Some(id) = plan.id {
            self.ids.remember(id, plan.committed, mono);
        }
        self.revision = plan.committed.revision;
        self.time = plan.committed.time;
    }

    /// Corrects some entries of the expiry index that are past although no plan removed their keys: such keys were
    /// cleared, or expire later. The leader's sequencer corrects them as it advances.
    ///
    /// # Errors
    /// When `state` cannot be read.
    pub fn correct_expiries(&mut self, state: &dyn Latest) -> Result<(), ReadError> {
        for (_, key) in self.expiry_index.due(self.time, DUE_KEYS_PER_STEP, DUE_BYTES_PER_STEP) {
            self.expiry_index.set(&key, state.expiry(&key)?);
        }
        Ok(())
    }

    /// Goes back to the commit `last`, whose state is `state`; `lost` are the plans made after it. A transaction that read
    /// before `last` is too old from now on.
    ///
    /// # Errors
    /// When `state` cannot be read.
    pub fn rewind(
        &mut self,
        lost: &[Plan],
        last: Committed,
        state: &dyn Latest,
    ) -> Result<(), ReadError> {
        for change in lost.iter().flat_map(|plan| &plan.changes) {
            self.expiry_index.set(&change.key, state.expiry(&change.key)?);
        }
        self.ids.forget_after(last.revision);
        self.revision = last.revision;
        self.time = last.time;
        self.window = Window::new(last.revision);
        Ok(())
    }

    /// Whether the id of every commit after `revision` is still remembered.
    #[must_use]
    pub fn remembers_after(&self, revision: u64) -> bool {
        let oldest = self.ids().next().map(|(_, committed)| committed.revision - 1);
        revision >= oldest.unwrap_or(self.revision)
    }
}
