//! Hosting: while the app is there, this process is a member of the group of each of its types, and deactivates idle actors.

use crate::{
    Actors,
    ports::App,
    stay::{Hosting, TypeSettings},
    table::{Actor, ActorType},
    tables::{ACTIVATIONS, INSTANCES, Nothing, SLOTS, Seen, TYPES},
    turn::{Departure, Wait},
};
use futures_util::{StreamExt, future::join_all, stream};
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::{Level, Record, StoreFault, TransactError, Tx, Write};
use outrigger_work::{Scan, Slot, planted::Bug, until_done};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::sync::Semaphore;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The most reminders of a type that fire at once.
const FIRING_MAX: usize = 1_024;
/// The most idle actors of a type that are deactivated at once.
const DEACTIVATED_AT_ONCE: usize = 64;
/// How long the slots may take to be handed over before the group is left.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(4);
/// How often an instance notes that it hosts actors.
const NOTED_EVERY: Duration = Duration::from_secs(3_600);
/// For how long its activations are kept after that.
const ACTIVATIONS_KEPT: Duration = Duration::from_secs(86_400);
/// The most instances whose activations are deleted in one commit.
const FORGOTTEN_AT_ONCE: usize = 100;

impl Actors {
    /// Hosts the actors of `types` until `stop`, which is also cancelled when the app turns out to be unavailable. `instance` names the
    /// app's process, and stays the same when only this one restarts.
    ///
    /// It returns when the slots are handed over. [`Actors::drain`] waits for the turns that go on.
    pub async fn host(
        &self,
        app: (Arc<dyn App>, &str),
        types: BTreeMap<String, TypeSettings>,
        stop: CancellationToken,
    ) {
        self.host_after(async {}, app, types, stop).await;
    }

    /// The same, but it takes no slot until `first` is done. Calls wait meanwhile.
    pub(crate) async fn host_after(
        &self,
        first: impl Future<Output = ()>,
        (app, instance): (Arc<dyn App>, &str),
        types: BTreeMap<String, TypeSettings>,
        stop: CancellationToken,
    ) {
        let shared = &self.shared;
        let instance = format!("{} {instance}", self.shared.app);
        // The app may have restarted, so each actor is confirmed again before its next turn.
        shared.app_generation.fetch_add(1, Relaxed);

        let begin_hosting = |(name, settings): (String, TypeSettings)| {
            let actor_type = Arc::clone(
                self.types
                    .lock()
                    .entry(name)
                    .or_insert_with_key(|name| ActorType::new(shared, name)),
            );
            if let Some(standby) = &self.standby {
                actor_type.slots.follow_standby(standby.clone());
            }

            let app = Arc::clone(&app);
            let instance = instance.clone();
            let stop = stop.clone();
            let firing = Arc::new(Semaphore::new(FIRING_MAX));
            (
                actor_type,
                Arc::new(Hosting {
                    app,
                    instance,
                    settings,
                    stop,
                    firing,
                    is_placed: false.into(),
                }),
            )
        };
        let hostings: Vec<_> = types.into_iter().map(begin_hosting).collect();
        self.hostings.lock().clone_from(&hostings);

        // Before it takes a slot, this host must know which actors the app still has in memory.
        let is_new = self.is_app_new.load(Relaxed);
        let prepare = || async {
            self.note_instance(&instance).await?;
            for (actor_type, _) in &hostings {
                actor_type.register_and_load_activations(&instance, is_new).await?;
            }
            Ok::<_, StoreFault>(())
        };

        let preparing = async {
            first.await;
            until_done(shared.world(), "actors", prepare).await;
        };
        if stop.run_until_cancelled(Box::pin(preparing)).await.is_some() {
            // Cleared only if this preparation has acted on it. An app that has ended meanwhile is left to the next one.
            if is_new {
                self.is_app_new.store(false, Relaxed);
            }

            let renewing = async {
                loop {
                    shared.world().sleep(NOTED_EVERY).await;
                    until_done(shared.world(), "actors", || self.note_instance(&instance)).await;
                }
            };

            let members: Vec<_> = hostings
                .iter()
                .map(|(actor_type, hosting)| actor_type.be_member(hosting))
                .collect();
            // The other two never end by themselves.
            tokio::select! {
                biased;
                _ = join_all(members) => {}
                _ = join_all(hostings.iter().map(|(actor_type, _)| actor_type.slots.show_standby())) => {}
                () = Box::pin(renewing) => {}
            }
        }
        self.hostings.lock().clear();
    }

    /// Follows [`Actors::host`] when the runtime stops. If a turn or a workflow's step that goes on calls an actor that has no host
    /// any more, this hosts the types again, without reminders, until those turns and steps have ended.
    pub async fn finish_turns(
        &self,
        app: (Arc<dyn App>, &str),
        types: BTreeMap<String, TypeSettings>,
        has_running_steps: impl Fn() -> bool,
    ) {
        let world = self.shared.world();
        let ended = CancellationToken::new();
        let stopped = world.mono();
        let hosted = self.types.lock().clone();
        let has_turn = |actor_type: &Arc<ActorType>| {
            let open = |_: &Arc<str>, actor: &Actor| {
                actor.turn().filter(|turn| !turn.is_late && turn.since <= stopped).map(drop)
            };
            (0..SLOTS).any(|slot| !actor_type.select(slot, open).is_empty())
        };

        let ending = async {
            while has_running_steps() || hosted.values().any(has_turn) {
                world.sleep(Duration::from_millis(50)).await;
            }
            ended.cancel();
        };

        let hosting_again = async {
            if ended.run_until_cancelled(self.missed.notified()).await.is_some() {
                self.shared.is_finishing.store(true, Relaxed);
                Box::pin(self.host(app, types, ended.clone())).await;
            }
        };
        tokio::join!(biased; ending, hosting_again);
        self.has_left.store(true, Relaxed);
    }

    /// Notes that the app's process has ended, so that the next one has no actor in memory.
    pub fn forget_app(&self) {
        self.is_app_new.store(true, Relaxed);
    }

    /// Waits up to `grace` for turns and deactivations, once hosting has been stopped.
    pub async fn drain(&self, grace: Duration) {
        self.shared.tasks.finish(self.shared.world(), grace).await;
    }

    /// Notes that `instance` hosts actors, and deletes the activations of those that have not for long.
    async fn note_instance(&self, instance: &str) -> Result<(), StoreFault> {
        let space = &self.shared.space;
        let now = self.shared.space.now();
        let mut gone = Scan::new(
            &*space.snapshot(Level::Linearizable).await?,
            &INSTANCES,
            INSTANCES.range(&()),
        )
        .rows()
        .await?;
        gone.retain(|row| {
            Wall(row.value.at_ms).plus(ACTIVATIONS_KEPT) < now && row.key.0 != instance
        });

        let body = async |tx: Tx| {
            for row in gone.iter().take(FORGOTTEN_AT_ONCE) {
                if tx
                    .get_raw(&row.stored_key)
                    .await?
                    .is_some_and(|current| current.revision == row.revision)
                {
                    tx.write(Write::DeleteRange { range: ACTIVATIONS.range(&row.key) });
                    tx.delete(&INSTANCES, &row.key);
                }
            }

            tx.put(&INSTANCES, &(instance.to_owned(),), &Seen { at_ms: now.0 }, None);
            tx.making_room();
            Ok(())
        };
        space
            .transact(self.shared.deadline(), body)
            .await
            .map(drop)
            .map_err(TransactError::into_error)
    }
}

impl ActorType {
    /// Stores that the app hosts this type, and learns which actors `instance` may have in memory: none if it `is_new`.
    async fn register_and_load_activations(
        self: &Arc<Self>,
        instance: &str,
        is_new: bool,
    ) -> Result<(), StoreFault> {
        let space = &self.shared.space;
        let range = ACTIVATIONS.range(&(instance.to_owned(), self.stored.clone()));
        let key = TYPES.key(&(self.shared.app.clone(), self.stored.clone()));
        let mut writes =
            vec![Write::Put { key, value: Nothing {}.encode_record(), expires_at: None }];
        if is_new {
            writes.push(Write::DeleteRange { range: range.clone() });
            (0..SLOTS).for_each(|slot| {
                self.partition(slot).actors.retain(|_, actor| actor.busy.is_some())
            });
        }
        space.write_making_room(writes).await?;

        let snapshot = space.snapshot(Level::Linearizable).await?;
        let now = self.world().mono();
        let mut rows = Scan::new(&*snapshot, &ACTIVATIONS, range);
        while let Some(row) = rows.next().await?
            && !Bug::ForgetActivations.is_planted()
        {
            let (_, _, actor_id) = &row.key;
            self.visit(actor_id).with(|actor| {
                actor.is_known = true;
                actor.used_at = now;
                actor.rare().cut_off_at = Some(now);
            });
        }
        Ok(())
    }

    /// Owns slots until the hosting stops, unless another version of the app is to have them.
    async fn be_member(self: &Arc<Self>, hosting: &Arc<Hosting>) {
        let Hosting { stop, is_placed, settings, .. } = &**hosting;
        while !stop.is_cancelled() {
            is_placed.fetch_or(self.slots.is_on_standby(), Relaxed);
            let Some(()) = stop.run_until_cancelled(Box::pin(self.slots.until_needed())).await
            else {
                return;
            };

            let leave = stop.child_token();
            let handovers = TaskTracker::new();
            let leaving = async {
                stop.run_until_cancelled(Box::pin(self.slots.until_relieved())).await;
                leave.cancel();
                handovers.close();
                within(
                    self.world(),
                    Deadline::after(self.world(), LEAVE_TIMEOUT),
                    handovers.wait(),
                )
                .await
                .unwrap_or_default();
            };

            let own = |slot: Slot| {
                let this = Arc::clone(self);
                let hosting = Arc::clone(hosting);
                let leave = leave.clone();
                let handover = handovers.token();
                async move {
                    Box::pin(this.own(&slot, hosting, &leave)).await;
                    drop(handover);
                    slot.draining.cancelled().await;
                }
            };
            tokio::select! {
                biased;
                () = Box::pin(self.slots.run(leaving, own)) => {}
                never = Box::pin(self.deactivate_idle(settings.idle)) => match never {},
            }
        }
    }

    /// Deactivates the actors of the owned slots that have had no turn for `idle`, at most a twentieth of that time late.
    async fn deactivate_idle(self: &Arc<Self>, idle: Duration) -> Infallible {
        let world = self.world();
        let mut pause = idle;
        loop {
            world.sleep(pause.max(idle / 20).max(Duration::from_millis(10))).await;
            let now = world.mono();
            let mut due = Vec::new();
            pause = idle;
            for tenure in (0..SLOTS).filter_map(|slot| self.tenure(slot)) {
                due.extend(self.select(tenure.slot.number, |id, actor| {
                    if actor.busy.is_some() {
                        return None;
                    }
                    let until_idle = actor.used_at.plus(idle).since(now);
                    if !until_idle.is_zero() {
                        pause = pause.min(until_idle);
                        return None;
                    }
                    tenure.inherited(id).is_none().then(|| (Arc::clone(id), Arc::clone(&tenure)))
                }));
            }

            let deactivate = |(id, tenure): (Arc<str>, _)| async move {
                let visit = self.visit(&id);
                if visit.with(|actor| actor.busy().visitors == 1 && actor.used_at.plus(idle) <= now)
                    && let Ok(turn) = visit.enter_for_deactivation(tenure, Wait::WhileOwned).await
                {
                    // In a task, so that the end of the hosting does not cut it off.
                    let done = CancellationToken::new();
                    let ends = done.clone().drop_guard();
                    self.shared.spawn("idle actor", async move {
                        turn.visit.with(|actor| {
                            if let Some(rare) = &mut actor.rare {
                                rare.timers.clear();
                            }
                        });
                        if turn.visit.with(|actor| actor.is_known) {
                            turn.deactivate(Departure::Idle).await;
                        }
                        drop(ends);
                    });

                    // A slow hook does not hold up the others.
                    let timeout = Deadline::after(world, Duration::from_secs(1));
                    within(world, timeout, done.cancelled()).await.unwrap_or_default();
                }
            };
            stream::iter(due).for_each_concurrent(DEACTIVATED_AT_ONCE, deactivate).await;
            pause = pause.saturating_sub(world.mono().since(now));
        }
    }
}
