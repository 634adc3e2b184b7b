//! Owning a slot, from the beginning of a tenure to its handover.
//!
//! ```text
//!   the claims of earlier owners are read --> open --> closed: no turn starts, and the actors are deactivated
//!                                                        '-- a second later: the turns that still run get claims --> released
//! ```
//!
//! So a long turn neither loses its writes when its slot moves, nor holds up the other actors of the slot.

use crate::{
    stay::Hosting,
    table::ActorType,
    tables::{CLAIMS, Claim},
    tenure::{Ownership, Tenure},
    timers::MARKER_ID,
    turn::{Departure, Wait},
};
use bytes::Bytes;
use futures_util::future::join_all;
use outrigger_kernel::{Deadline, Wall, sandbox::sleep_until_due, within};
use outrigger_keyspace::{KeyRange, Level, StoreFault, TransactError, Tx, Write};
use outrigger_work::{Row, Scan, Slot, planted::Bug, until_done};
use parking_lot::Mutex;
use std::{
    future::pending,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::sync::RwLock;
use tokio_util::sync::CancellationToken;

/// How long a handover waits for turns and deactivations.
const HANDOVER_WAIT: Duration = Duration::from_secs(1);
/// How long the turns of an unhealthy app keep their claims.
const UNHEALTHY_FOR: Duration = Duration::from_secs(30);
/// How many idle actors of a slot are deactivated at once.
const RETIRED_AT_ONCE: usize = 4;

impl ActorType {
    /// Owns a slot until it is to move or `leave`, and hands it over.
    pub(crate) async fn own(
        self: &Arc<Self>,
        slot: &Slot,
        hosting: Arc<Hosting>,
        leave: &CancellationToken,
    ) {
        let closed = leave.child_token();
        let closes = closed.clone().drop_guard();
        let read = || async {
            let snapshot = self.shared.space.snapshot(Level::Linearizable).await?;
            Scan::new(&*snapshot, &CLAIMS, CLAIMS.range(&(self.stored.clone(), slot.number)))
                .rows()
                .await
        };

        let reading = slot.draining.run_until_cancelled(Box::pin(async {
            let mut rows = until_done(self.world(), &self.stored, read).await;
            let marker =
                rows.iter().position(|row| row.key.2 == MARKER_ID).map(|at| rows.remove(at));
            if let Some(marker) = &marker {
                self.delete_claim(&marker.stored_key, marker.revision).await;
            }
            (rows, marker.is_some_and(|marker| marker.value.member == self.shared.member))
        }));
        let Some(Some((mut rows, has_own_marker))) = leave.run_until_cancelled(reading).await
        else {
            return;
        };

        // The turns of this process still hold their actors' locks.
        rows.retain(|row| {
            row.value.member != self.shared.member && !Bug::IgnoreActorClaims.is_planted()
        });
        let inherited = rows
            .iter()
            .map(|row| (row.key.2.clone(), (row.value.clone(), CancellationToken::new())))
            .collect();
        hosting.is_placed.store(true, Relaxed);

        let tenure = Arc::new(Tenure {
            slot: slot.clone(),
            hosting,
            closed,
            inherited,
            claims: RwLock::default(),
            paused_timers: Mutex::default(),
        });

        if has_own_marker {
            // Before requests find the tenure, so that none removes a timer that is yet to resume.
            self.resume_timers(&tenure);
        }
        self.partition(slot.number).tenure = Some(Arc::clone(&tenure));

        let retired = CancellationToken::new();
        let this = Arc::clone(self);
        let retiring = Arc::clone(&tenure);
        let done = retired.clone().drop_guard();
        self.shared.spawn("actors of a slot", async move {
            retiring.closed.cancelled().await;
            this.retire_all(&retiring).await;
            drop(done);
        });

        let serving = async {
            tokio::join!(biased; join_all(rows.iter().map(|row| self.await_claim(&tenure, row))), self.fire_reminders(&tenure))
        };
        leave.run_until_cancelled(slot.draining.run_until_cancelled(Box::pin(serving))).await;
        drop(closes);
        let due = Deadline::after(self.world(), HANDOVER_WAIT);
        within(self.world(), due, Box::pin(self.leave_marker(&tenure))).await.unwrap_or_default();
        if within(self.world(), due, retired.cancelled()).await.is_err() {
            Box::pin(self.claim_turns(&tenure)).await;
        }
    }

    /// Deactivates the actors of a closed tenure, each after its turn.
    async fn retire_all(self: &Arc<Self>, tenure: &Arc<Tenure>) {
        let busy = self
            .select(tenure.slot.number, |id, actor| actor.busy.is_some().then(|| Arc::clone(id)));
        let idle = self
            .select(tenure.slot.number, |id, actor| actor.is_of(tenure).then(|| Arc::clone(id)));
        let idle = Mutex::new(
            idle.into_iter().filter(|id| busy.binary_search(id).is_err()).collect::<Vec<_>>(),
        );
        let next = || idle.lock().pop();
        let retire_idle = |_| async {
            while let Some(id) = next() {
                self.retire(&id, tenure).await;
            }
        };
        let busy: Vec<_> = busy.iter().map(|id| self.retire(id, tenure)).collect();
        tokio::join!(biased; join_all(busy), join_all((0..RETIRED_AT_ONCE).map(retire_idle)));
    }

    async fn retire(self: &Arc<Self>, id: &str, tenure: &Arc<Tenure>) {
        let Ok(turn) =
            self.visit(id).enter_for_deactivation(Arc::clone(tenure), Wait::Always).await
        else {
            return;
        };
        // One that the app may have lost is left until it is owned here again, since the call before its deactivation may write.
        if turn.visit.with(|actor| actor.tenure.take_if(|held| Arc::ptr_eq(held, tenure)).is_some())
            && turn.is_confirmed()
        {
            Box::pin(turn.deactivate(Departure::Moving)).await;
        }
    }

    /// Stores claims for the turns of a closed tenure, and keeps each until its turn has ended.
    async fn claim_turns(self: &Arc<Self>, tenure: &Arc<Tenure>) {
        let Hosting { app, settings, .. } = &*tenure.hosting;
        let running = || {
            self.select(tenure.slot.number, |id, actor| {
                let turn = actor
                    .turn()
                    .filter(|turn| Arc::ptr_eq(&turn.tenure, tenure) && !turn.is_late)?;
                Some((Arc::clone(id), turn.chain.clone()))
            })
        };

        let lasts =
            settings.drain.into_iter().chain((!app.is_healthy()).then_some(UNHEALTHY_FOR)).min();
        if running().is_empty() || lasts.is_some_and(|lasts| lasts <= HANDOVER_WAIT) {
            return;
        }

        let session = self.slots.open_session().await;
        let mut claims = tenure.claims.write().await;
        let turns = running();
        let until_ms = lasts.map(|lasts| self.shared.space.now().plus(lasts - HANDOVER_WAIT).0);
        let key = |id: &str| (self.stored.clone(), tenure.slot.number, id.to_owned());
        let body = async |tx: Tx| {
            let is_owned = tenure.slot.fence.holds(&tx).await?;
            if is_owned {
                for (id, chain) in &turns {
                    let claim = Claim {
                        session: session.clone(),
                        member: self.shared.member.clone(),
                        chain: chain.clone(),
                        until_ms,
                    };
                    tx.put(&CLAIMS, &key(id), &claim, None);
                }
            }
            tx.making_room();
            Ok::<_, TransactError<StoreFault>>(is_owned)
        };

        let commit = || self.shared.space.transact(self.shared.deadline(), body);
        let (true, committed) = until_done(self.world(), &self.stored, || async {
            commit().await.map_err(TransactError::into_error)
        })
        .await
        else {
            return;
        };

        let made: Vec<_> =
            turns.iter().map(|(id, _)| (Arc::clone(id), CLAIMS.key(&key(id)))).collect();
        claims.extend(
            made.iter().map(|(id, key)| {
                (Arc::clone(id), Ownership::Claim(key.clone(), committed.revision))
            }),
        );

        let this = Arc::clone(self);
        let tenure = Arc::clone(tenure);
        self.shared.spawn("claims of actors", async move {
            let releases = made.iter().map(|(id, key)| async {
                this.retire(id, &tenure).await;
                this.delete_claim(key, committed.revision).await;
            });
            let releases: Vec<_> = releases.collect();
            this.slots.keep_session(&session, async { drop(join_all(releases).await) }).await;
        });
    }

    /// Waits until the claim of another host is gone. It is taken away when its session or its time has ended.
    async fn await_claim(&self, tenure: &Tenure, row: &Row<(String, u32, String), Claim>) {
        let space = &self.shared.space;
        let released = async {
            let mut changes = space.watch(KeyRange::prefix(row.stored_key.clone()));
            let read =
                || async { space.snapshot(Level::Linearizable).await?.get(&row.stored_key).await };
            while until_done(self.world(), &self.stored, read)
                .await
                .is_some_and(|current| current.revision == row.revision)
            {
                changes.changed().await;
            }
        };

        let expired = async {
            match row.value.until_ms {
                Some(until) => {
                    sleep_until_due(self.world(), Wall(until).since(space.now()), Duration::MAX)
                        .await
                }
                None => pending().await,
            }
        };

        tokio::select! {
            biased;
            () = released => {}
            () = expired => {}
            () = self.slots.session_ended(&row.value.session) => {}
        }
        self.delete_claim(&row.stored_key, row.revision).await;
        if let Some((_, ended)) = tenure.inherited.get(&row.key.2) {
            ended.cancel();
        }
    }

    async fn delete_claim(&self, key: &Bytes, revision: u64) {
        let body = async |tx: Tx| {
            if Ownership::Claim(key.clone(), revision).holds(&tx).await? {
                tx.write(Write::Delete { key: key.clone() });
                tx.making_room();
            }
            Ok::<_, TransactError<StoreFault>>(())
        };

        let commit = || async {
            self.shared
                .space
                .transact(self.shared.deadline(), body)
                .await
                .map_err(TransactError::into_error)
        };
        until_done(self.world(), &self.stored, commit).await;
    }
}
