//! Turns: waiting for one, and what the app is asked during it.

use crate::{
    ports::{ActorError, Call, Cause, Reply, Request, is_unnamed},
    shared::Shared,
    table::{ActorType, OpenTurn, Visit},
    tables::{ACTIVATIONS, Nothing},
    tenure::Tenure,
};
use outrigger_kernel::{BoxFuture, Deadline, sandbox::InFlight, within};
use outrigger_keyspace::{StoreFault, TransactError, Tx};
use outrigger_work::planted::Bug;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::OwnedMutexGuard;

/// The most calls that wait for one actor.
const WAITING_MAX: u32 = 1_024;
/// How long a turn goes on after its caller has left, and how long a deactivation may take.
pub(crate) const ABANDONED_FOR: Duration = Duration::from_secs(600);
/// A method that no actor has. A call of it activates the actor.
pub(crate) const NO_METHOD: &str = "outrigger-activate";

/// How long a turn is waited for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Until the tenure closes, or one other turn has taken this long.
    Behind(Duration),
    /// Until the tenure closes.
    WhileOwned,
    Always,
}

/// A share in the turn of an actor. The turn ends with the last one.
pub(crate) struct Turn {
    pub(crate) visit: Visit,
    pub(crate) tenure: Arc<Tenure>,
    chain: String,
    is_nested: bool,
    /// Whether the app has a request that it has not answered.
    is_unanswered: AtomicBool,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let now = self.visit.actor_type.world().mono();
        self.visit.with(|actor| {
            if *self.is_unanswered.get_mut() {
                actor.is_stale = true;
                actor.confirmed = 0;
                actor.rare().cut_off_at = Some(now);
            }
            actor.used_at = now;
            actor.busy().turn.take_if(|turn| {
                turn.depth -= 1;
                turn.depth == 0
            });
        });
    }
}

impl ActorType {
    /// Runs a method, if the actor is owned here or the call belongs to its turn.
    pub(crate) async fn call(
        self: &Arc<Self>,
        id: &str,
        call: &Arc<Call>,
    ) -> Result<Reply, ActorError> {
        let visit = self.visit(id);
        let turn = match visit.reenter(&call.chain)? {
            Some(tenure) => Turn {
                visit,
                tenure,
                chain: call.chain.clone(),
                is_nested: true,
                is_unanswered: false.into(),
            },
            None => {
                let tenure = self.tenure(visit.slot).ok_or_else(ActorError::moved)?;
                if let Some((claim, _)) = tenure
                    .inherited(id)
                    .filter(|(running, _)| !running.chain.is_empty() && running.chain == call.chain)
                {
                    return Err(Cause::Claimed.because(&claim.member));
                }
                let what = ["the method ", &call.method].concat();
                let wait = Wait::Behind(Duration::from_millis(call.patience_ms));
                visit.enter(tenure, (what, &call.chain), wait).await?
            }
        };

        let call = Arc::clone(call);
        let mut running = RunningTurn { shared: &self.shared, work: None };
        let result = running
            .work
            .insert(Box::pin(async move { turn.run(Request::Method(&call)).await }))
            .await;
        running.work = None;
        result
    }
}

/// A turn that goes on in a task if its caller leaves.
struct RunningTurn<'a> {
    shared: &'a Arc<Shared>,
    work: Option<BoxFuture<'static, Result<Reply, ActorError>>>,
}

impl Drop for RunningTurn<'_> {
    fn drop(&mut self) {
        let Some(turn) = self.work.take() else { return };
        if Bug::TurnEndsWithCaller.is_planted() || std::thread::panicking() {
            return;
        }

        let shared = Arc::clone(self.shared);
        self.shared.spawn("actor turn", async move {
            if within(shared.world(), Deadline::after(shared.world(), ABANDONED_FOR), turn)
                .await
                .is_err()
            {
                tracing::warn!(
                    "a turn of an actor is cut off ten minutes after its caller has left"
                );
            }
        });
    }
}

/// Counts a visitor as waiting.
struct WaitGuard<'a>(&'a Visit);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.with(|actor| actor.busy().waiting -= 1);
    }
}

impl Visit {
    /// Takes a share in the open turn if that is of `chain`, and returns its tenure.
    fn reenter(&self, chain: &str) -> Result<Option<Arc<Tenure>>, ActorError> {
        if chain.is_empty() {
            return Ok(None);
        }
        self.with(|actor| {
            let Some(turn) = actor.busy().turn.as_mut().filter(|turn| turn.chain == chain) else {
                return Ok(None);
            };
            if Some(turn.depth) >= turn.tenure.hosting.settings.depth_max {
                return Err(Cause::TooDeep.because("maximum stack depth exceeded"));
            }
            turn.depth += 1;
            Ok(Some(Arc::clone(&turn.tenure)))
        })
    }

    /// Waits for a turn in which the actor is deactivated. That belongs to no chain of calls.
    pub(crate) async fn enter_for_deactivation(
        self,
        tenure: Arc<Tenure>,
        wait: Wait,
    ) -> Result<Turn, ActorError> {
        self.enter(tenure, ("its deactivation".to_owned(), ""), wait).await
    }

    /// Waits for a turn to run `what`.
    pub(crate) async fn enter(
        self,
        tenure: Arc<Tenure>,
        (what, chain): (String, &str),
        wait: Wait,
    ) -> Result<Turn, ActorError> {
        let world = self.actor_type.world();
        let lock = self.with(|actor| Arc::clone(&actor.busy().turn_lock));
        let lock = match Arc::clone(&lock).try_lock_owned() {
            Ok(lock) if tenure.inherited(&self.id).is_none() => lock,
            free => {
                drop(free);
                Box::pin(self.wait(&tenure, lock, wait)).await?
            }
        };

        let is_reentrant = tenure.hosting.settings.depth_max.is_some();
        let chain = if is_reentrant && chain.is_empty() {
            outrigger_server::fresh_id(world)
        } else {
            chain.to_owned()
        };
        let since = world.mono();
        let open_to = if is_reentrant { chain.clone() } else { String::new() };

        // Under the lock of the table, so that a handover sees every turn that has begun.
        self.with(|actor| {
            let is_late = tenure.closed.is_cancelled();
            if is_late && wait != Wait::Always {
                return Err(ActorError::moved());
            }

            actor.busy().turn = Some(OpenTurn {
                what,
                since,
                chain: open_to,
                tenure: Arc::clone(&tenure),
                is_late,
                depth: 1,
                _lock: lock,
            });
            Ok(())
        })?;
        Ok(Turn { visit: self, tenure, chain, is_nested: false, is_unanswered: false.into() })
    }

    async fn wait(
        &self,
        tenure: &Tenure,
        lock: Arc<tokio::sync::Mutex<()>>,
        wait: Wait,
    ) -> Result<OwnedMutexGuard<()>, ActorError> {
        if wait == Wait::Always {
            return Ok(lock.lock_owned().await);
        }

        let waiting = self.with(|actor| {
            actor.busy().waiting += 1;
            actor.busy().waiting
        });
        let _waiting = WaitGuard(self);
        let mut free = pin!(tenure.closed.run_until_cancelled(async {
            let lock = lock.lock_owned().await;
            if let Some((_, ended)) = tenure.inherited(&self.id) {
                ended.cancelled().await;
            }
            lock
        }));
        let Wait::Behind(timeout) = wait else { return free.await.ok_or_else(ActorError::moved) };
        if waiting > WAITING_MAX {
            return Err(
                Cause::Full.because(format!("{WAITING_MAX} calls wait for the actor already"))
            );
        }

        let world = self.actor_type.world();
        let mut since = world.mono();
        loop {
            if let Ok(lock) = within(world, Deadline(since.plus(timeout)), &mut free).await {
                return lock.ok_or_else(ActorError::moved);
            }

            let what =
                match self.with(|actor| actor.turn().map(|turn| (turn.what.clone(), turn.since))) {
                    Some((what, began)) if began <= since => what,
                    None if tenure.inherited(&self.id).is_some() => {
                        "a turn at its former host".to_owned()
                    }
                    later => {
                        since = later.map_or_else(|| world.mono(), |(_, began)| began);
                        continue;
                    }
                };
            return Err(Cause::Blocked.because(format!(
                "the call has waited {timeout:?} for {what} to end, and was not made. If that is its caller, enable reentrancy"
            )));
        }
    }
}

/// Why an actor is deactivated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    Idle,
    /// Its slot goes to another host.
    Moving,
}

impl Turn {
    fn shared(&self) -> &Shared {
        &self.visit.actor_type.shared
    }

    /// Makes a request of the actor, which is activated first.
    pub(crate) async fn run(&self, request: Request<'_>) -> Result<Reply, ActorError> {
        if !self.is_nested {
            drop(self.visit.with(|actor| Arc::clone(&actor.busy().write_lock)).lock().await);
            if !self.visit.with(|actor| actor.is_of(&self.tenure) && !actor.is_stale) {
                Box::pin(self.activate()).await?;
            }
        }
        self.ask(request).await
    }

    /// Sees to it that the app has nothing cached, so that the next request reads the store.
    async fn activate(&self) -> Result<(), ActorError> {
        if !self.visit.with(|actor| actor.is_known) {
            self.store_activation(true).await.map_err(ActorError::of_store)?;
        } else if !Bug::KeepActorAcrossOwners.is_planted() {
            self.reset(false).await.map_err(|error| {
                Cause::Moved.because(format!("the actor could not be deactivated: {error}"))
            })?;
        }

        self.visit.with(|actor| {
            actor.is_known = true;
            actor.is_stale = false;
            actor.begin_activation(&self.tenure);
        });
        Ok(())
    }

    /// Whether the app is known to have the actor.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.visit.with(|actor| actor.confirmed) == self.shared().app_generation.load(Relaxed)
    }

    /// Has the app drop the actor, and forgets it. After a failure the actor stays known.
    pub(crate) async fn deactivate(&self, departure: Departure) {
        if self.reset(departure == Departure::Moving).await.is_ok() {
            // A row that stays only causes a needless reset.
            drop(self.store_activation(false).await);
            self.visit.with(|actor| actor.is_known = false);
        }
    }

    /// Makes a request that belongs to a deactivation. An error of the app still shows that it has handled the request.
    async fn ask_for_reset(&self, request: Request<'_>) -> Result<(), ActorError> {
        let world = self.shared().world();
        let r#type = &self.visit.actor_type.name;
        let id = &*self.visit.id;
        match within(world, Deadline::after(world, ABANDONED_FOR), self.ask(request)).await {
            Ok(Err(error)) if error.cause() != Cause::Failed => Err(error),
            Ok(_) => Ok(()),
            Err(elapsed) => {
                tracing::warn!(
                    r#type,
                    id,
                    "the app has not deactivated an actor within ten minutes"
                );
                Err(Cause::Unanswered.because(elapsed.to_string()))
            }
        }
    }

    /// Calls a method that the actor lacks, so that the app has the actor.
    async fn probe(&self) -> Result<(), ActorError> {
        // An activation hook may write.
        self.visit.with(|actor| {
            actor.is_stale = true;
            actor.begin_activation(&self.tenure);
        });

        let call = Call { method: NO_METHOD.to_owned(), ..Call::default() };
        // Some apps close the connection for such a method. Once may be a restart.
        for _ in 0..2 {
            match self.ask_for_reset(Request::Method(&call)).await {
                Err(error)
                    if error.cause() == Cause::Unanswered
                        && !self.tenure.hosting.app.has_ended().await => {}
                result => return result,
            }
        }
        Ok(())
    }

    async fn reset(&self, is_moving: bool) -> Result<(), ActorError> {
        let r#type = &self.visit.actor_type.name;
        let id = &*self.visit.id;
        let mut result = if self.is_confirmed() { Ok(()) } else { self.probe().await };
        self.visit.with(|actor| actor.tenure = None);
        if result.is_ok() {
            result = self.ask_for_reset(Request::Deactivate { is_moving }).await;
        }

        self.visit.with(|actor| {
            actor.confirmed = 0;
            if let Some(rare) = &mut actor.rare {
                rare.timers.retain(|name, _| !is_unnamed(id, name));
            }
        });
        match result {
            // Another try would end the next process of the app as well.
            Err(error)
                if error.cause() == Cause::Unanswered
                    && self.tenure.hosting.app.has_ended().await =>
            {
                tracing::warn!(r#type, id, "the app has ended while it was deactivating an actor");
                Ok(())
            }
            result => result,
        }
    }

    async fn ask(&self, request: Request<'_>) -> Result<Reply, ActorError> {
        let _in_flight = InFlight::new(self.shared().world(), "a turn of an actor");
        let Visit { actor_type, id, .. } = &self.visit;
        let app_generation = &self.shared().app_generation;
        let before = app_generation.load(Relaxed);
        self.is_unanswered.store(true, Relaxed);

        let result =
            self.tenure.hosting.app.call((&actor_type.name, id), request, &self.chain).await;
        let cause = result.as_ref().err().map(ActorError::cause);
        self.is_unanswered.store(cause == Some(Cause::Unanswered), Relaxed);
        match cause {
            None => self.visit.with(|actor| actor.confirmed = before),
            Some(Cause::Moved | Cause::Unanswered) => drop(app_generation.fetch_add(1, Relaxed)),
            Some(_) => {}
        }

        if cause == Some(Cause::Moved) {
            self.tenure.hosting.stop.cancel();
        }
        result
    }

    async fn store_activation(&self, is_active: bool) -> Result<(), StoreFault> {
        let key = &(
            self.tenure.hosting.instance.clone(),
            self.visit.actor_type.stored.clone(),
            (*self.visit.id).to_owned(),
        );
        let body = async |tx: Tx| {
            tx.relaxed();
            // A full store still lets actors read and delete.
            tx.making_room();
            if is_active {
                tx.put(&ACTIVATIONS, key, &Nothing {}, None)
            } else {
                tx.delete(&ACTIVATIONS, key)
            }
            Ok(())
        };

        self.shared()
            .space
            .transact(self.shared().deadline(), body)
            .await
            .map(drop)
            .map_err(TransactError::into_error)
    }
}
