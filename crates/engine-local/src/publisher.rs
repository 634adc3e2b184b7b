//! The publisher, last stage of the commit pipeline: makes a written batch visible, wakes watches, and then sends the
//! callers their results. In that order, a commit never returns before a reader could see it.

use crate::{batch::Batch, folder::Lock, shared::Shared, view::View};
use outrigger_keyspace::CommitError;
use std::{mem, sync::Arc};

/// The right to publish, of which an engine has one: batches are published in their order.
pub(crate) struct Publisher {
    shared: Arc<Shared>,
    /// The folder's lock, which every view holds.
    lock: Option<Arc<Lock>>,
}

impl Publisher {
    pub(crate) fn new(shared: Arc<Shared>, lock: Option<Arc<Lock>>) -> Self {
        Self { shared, lock }
    }

    /// Publishes the view after `batch`, and then wakes the watches that the batch touches.
    pub(crate) fn make_visible(&self, batch: &mut Batch) {
        let shared = &self.shared;
        if let (Some(next_state), Some(position)) = (batch.next_state.take(), batch.position) {
            let view = View::new(next_state, position, shared.hints.clone(), self.lock.clone());
            drop(shared.view.send_replace(Some(Arc::new(view))));
        }
        if !batch.plans.is_empty() {
            // The newest first: a range that it has touched is not compared with the keys of older plans.
            let changed = batch.plans.iter().rev().flat_map(|plan| plan.changed());
            let cleared = batch.plans.iter().flat_map(|plan| plan.cleared());
            shared.registry.notify(changed, cleared);
        }
    }

    /// Sends the callers their results. The batch must be visible, or have failed.
    pub(crate) fn send_results(&self, batch: &mut Batch) {
        if let Some(reason) = &batch.failed {
            for (_, result) in batch.results.iter_mut().filter(|(_, result)| result.is_ok()) {
                *result = Err(CommitError::Unknown(reason.clone()));
            }
        }
        self.shared.time.end();
        self.shared.statistics.note_batch(batch.commits);
        for (result_sender, result) in mem::take(&mut batch.results) {
            // The caller may have cancelled; the commit stands.
            let _ignored: Result<(), _> = result_sender.send(result);
        }
    }
}
