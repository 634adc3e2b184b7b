//! The publisher, last stage of the commit pipeline: makes a written batch visible, wakes watches, and then sends the
//! callers their results. In that order, a commit never returns before a reader could see it.

use crate::{
    batch::{Batch, NextState},
    engine::Engine,
    folder::Lock,
    log::Position,
    planted::{self, Bug},
    view::View,
};
use outrigger_keyspace::CommitError;
use std::sync::Arc;

/// The right to publish, of which an engine has one: batches are published in their order.
pub(crate) struct Publisher {
    /// The folder's lock, which every view holds.
    lock: Option<Arc<Lock>>,
}

impl Publisher {
    pub(crate) fn new(lock: Option<Arc<Lock>>) -> Self {
        Self { lock }
    }

    pub(crate) fn view(
        &self,
        next_state: NextState,
        position: Position,
        engine: &Engine,
    ) -> Arc<View> {
        let hints = engine.shared.hints.clone();
        Arc::new(View::new(next_state, position, hints, self.lock.clone()))
    }

    pub(crate) fn publish(&mut self, mut batch: Batch, engine: &Engine) {
        let shared = &engine.shared;
        if planted::is(Bug::ShowWhatFailed) && batch.failed.is_some() {
            self.make_visible(&mut batch, engine);
        }
        if let Some(reason) = &batch.failed {
            for (_, result) in batch.results.iter_mut().filter(|(_, result)| result.is_ok()) {
                *result = Err(CommitError::Unknown(reason.clone()));
            }
            engine.pipeline.release();
        } else {
            self.make_visible(&mut batch, engine);
        }
        shared.time.end();
        shared.statistics.note_batch(batch.commits);
        for (result_sender, result) in batch.results {
            // The caller may have cancelled; the commit stands.
            let _ignored: Result<(), _> = result_sender.send(result);
        }
        engine.pipeline.return_capacity(batch.capacity);
        if let Some(step) = batch.step {
            engine.pipeline.notify_stepped(step);
        }
        shared.frames.put_back(batch.frame);
    }

    fn make_visible(&self, batch: &mut Batch, engine: &Engine) {
        let shared = &engine.shared;
        if let (Some(next_state), Some(position)) = (batch.next_state.take(), batch.position) {
            let view = self.view(next_state, position, engine);
            drop(shared.view.send_replace(Some(view)));
        }
        if !batch.plans.is_empty() {
            let changed = batch.plans.iter().flat_map(|plan| plan.changed());
            let cleared = batch.plans.iter().flat_map(|plan| plan.cleared());
            shared.registry.notify(changed, cleared);
        }
        if let Some(layer) = batch.retired.take() {
            engine.checkpointer.retire(layer);
        }
        if let Some(wanted) = batch.wanted.take() {
            engine.checkpointer.request_lookup(wanted);
        }
        if let (Some(sealed), Some(position)) = (batch.sealed.take(), batch.position) {
            engine.checkpointer.submit(sealed, position, batch.seals);
        }
    }
}
