//! The writes of an actor: one at a time, and only by the host that has activated it under the current ownership.

use crate::{
    Actors,
    ports::{ActorError, Cause},
    table::Visit,
    tables::{SLOTS, slot_of},
    tenure::{Ownership, Tenure},
    turn::ABANDONED_FOR,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::OwnedMutexGuard;

/// A write that counts as failed when it is dropped with its visit.
struct WriteGuard {
    visit: Option<Visit>,
    /// The actor's lock, while the write may take effect.
    uncertain: Option<OwnedMutexGuard<()>>,
    arrives_within: Duration,
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let Some(visit) = self.visit.take() else { return };
        visit.with(|actor| actor.is_stale = true);
        if let Some(lock) = self.uncertain.take() {
            // A commit that arrives late must not replace a later one.
            let world = Arc::clone(visit.actor_type.shared.space.world());
            let pause = world.sleep(self.arrives_within);
            let holding = async move {
                pause.await;
                drop((lock, visit));
            };
            drop(world.spawn("uncertain write of an actor", Box::pin(holding)));
        }
    }
}

impl Actors {
    /// The tenure of the turn that an actor has at this host. Its reminders and timers are then changed under that condition too.
    pub(crate) fn tenure_of_turn(&self, (actor_type, id): (&str, &str)) -> Option<Arc<Tenure>> {
        let hosted_type = self.hosted(actor_type)?;
        let partition = hosted_type.partition(slot_of(id));
        Some(Arc::clone(&partition.actors.get(id)?.turn()?.tenure))
    }

    /// Has an actor deactivated before its next turn, since a write of it was refused before [`Actors::write`].
    pub(crate) fn note_refused_write(&self, (actor_type, id): (&str, &str)) {
        if let Some(hosted_type) = self.hosted(actor_type) {
            hosted_type.visit(id).with(|actor| actor.is_stale = true);
        }
    }

    /// Has every actor deactivated before its next turn.
    pub(crate) fn mark_all_stale(&self) {
        for hosted_type in self.types.lock().values() {
            (0..SLOTS).for_each(|slot| {
                hosted_type
                    .partition(slot)
                    .actors
                    .values_mut()
                    .for_each(|actor| actor.is_stale = true)
            });
        }
    }

    /// Runs `commit`, which changes the state of an actor under the condition that it is given. `is_uncertain` tells whether its
    /// error leaves the outcome open; then the actor waits for the time that the commit `arrives_within`.
    ///
    /// # Errors
    /// [`Cause::NotActive`]; the inner error is that of `commit`.
    pub async fn write<E, F: Future<Output = Result<(), E>>>(
        &self,
        (actor_type, id): (&str, &str),
        commit: impl FnOnce(Ownership) -> F,
        (is_uncertain, arrives_within): (fn(&E) -> bool, Duration),
    ) -> Result<Result<(), E>, ActorError> {
        let missing = || Cause::NotActive.because("actor instance is missing");
        let visit = self.hosted(actor_type).ok_or_else(missing)?.visit(id);
        let (tenure, lock) =
            visit.with(|actor| (actor.tenure.clone(), Arc::clone(&actor.busy().write_lock)));
        let tenure = tenure.ok_or_else(missing)?;
        let now = self.shared.world().mono();
        let is_orphan = visit.with(|actor| {
            actor.turn().is_none()
                && actor
                    .rare
                    .as_ref()
                    .and_then(|rare| rare.cut_off_at)
                    .is_some_and(|at| now.since(at) < ABANDONED_FOR)
        });

        let mut guard = WriteGuard { visit: Some(visit), uncertain: None, arrives_within };
        if is_orphan {
            return Err(Cause::NotActive.because("the actor has no turn: the one that saves was cut off, or its runtime has restarted"));
        }

        let lock = lock.lock_owned().await;
        let (ownership, _stays) = tenure.ownership(id).await;
        if !guard.visit.as_ref().is_some_and(|visit| visit.with(|actor| actor.is_of(&tenure))) {
            return Err(missing());
        }
        guard.uncertain = Some(lock);

        let result = commit(ownership).await;
        match &result {
            Ok(()) => guard.visit = None,
            Err(error) if is_uncertain(error) => {}
            Err(_) => {
                // The actor is marked before the next turn can have the lock.
                let _lock = guard.uncertain.take();
                drop(guard);
            }
        }
        Ok(result)
    }
}
