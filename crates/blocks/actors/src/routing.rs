//! The way of a message to the owner of its actor.
//!
//! A message is sent again only if its host has said, or it is certain, that the app has not seen it.

use crate::{
    actors::Actors,
    placement::{Owners, Placement},
    ports::{ActorError, Call, Cause, Message, Order, Reply, Report, Response, SharedCall, Timer},
    tables::slot_of,
};
use outrigger_coordination::GroupStatus;
use outrigger_kernel::Mono;
use outrigger_keyspace::StoreFault;
use outrigger_work::LoopBackoff;
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

/// How long a message waits for a host, if its type has never had one.
const FIRST_HOST_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a type that has had one.
const HOST_TIMEOUT: Duration = Duration::from_secs(30);
/// The first and the longest pause before a message is sent again.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(5), Duration::from_millis(100));
/// For how long the owners of the slots are relied on.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// The most types whose owners are kept.
const PLACEMENTS_MAX: usize = 1_000;

fn message((actor_type, id): (&str, &str), order: Order) -> Message {
    Message { actor_type: actor_type.to_owned(), id: id.to_owned(), order: Some(order) }
}

impl Actors {
    /// Calls a method of the actor with this type and id, wherever it is.
    ///
    /// # Errors
    /// See [`Cause`]. After [`Cause::Unanswered`] the method may have run.
    pub async fn call(&self, actor: (&str, &str), call: Call) -> Result<Reply, ActorError> {
        Ok(self.route(&message(actor, Order::Call(SharedCall(Arc::new(call))))).await?.reply)
    }

    /// Starts, replaces or removes a timer of an actor, wherever it is.
    ///
    /// # Errors
    /// See [`Cause`].
    pub async fn set_timer(&self, actor: (&str, &str), timer: Timer) -> Result<(), ActorError> {
        if let Some(tenure) =
            self.tenure_of_turn(actor).filter(|tenure| tenure.closed.is_cancelled())
        {
            // The app may end before the actor has a host again, and the old timer must not resume then.
            let hosted = self.types.lock().get(actor.0).cloned();
            if let Some(hosted_type) = hosted {
                hosted_type.remove_timer(&tenure, actor.1, &timer.name);
            }
            let owned = tenure.transact((&self.shared, actor.1), async |_| Ok(())).await;
            owned.map_err(ActorError::of_store)?.ok_or_else(ActorError::replaced)?;
        }
        self.route(&message(actor, Order::Timer(Box::new(timer)))).await.map(drop)
    }

    /// Answers the message of a host.
    pub async fn serve(&self, Message { actor_type, id, order }: &Message) -> Response {
        let mut response = Response::default();
        let done = match (self.hosted(actor_type), order) {
            (Some(hosted_type), Some(Order::Call(call))) => {
                hosted_type.call(id, &call.0).await.map(|reply| response.reply = reply)
            }
            (Some(hosted_type), Some(Order::Timer(timer))) => hosted_type.set_timer(id, timer),
            (Some(hosted_type), Some(Order::Report(limit))) => {
                response.report = hosted_type.report(*limit as usize);
                Ok(())
            }
            _ => Err(ActorError::moved()),
        };
        Response { error: done.err(), ..response }
    }

    /// The members of a type's group, and the owners of its slots.
    pub(crate) async fn group(&self, actor_type: &str) -> Result<GroupStatus, StoreFault> {
        Ok(self.owners(actor_type, Some(self.shared.world().mono())).await?.status.clone())
    }

    /// What `member` has of a type, with up to `limit` actors.
    pub(crate) async fn report(
        &self,
        actor_type: &str,
        member: &str,
        limit: u32,
    ) -> Result<Report, ActorError> {
        Ok(self.send(member, &message((actor_type, ""), Order::Report(limit))).await?.report)
    }

    async fn route(&self, message: &Message) -> Result<Response, ActorError> {
        let world = self.shared.world();
        let slot = slot_of(&message.id);
        let mut backoff = BACKOFF;
        let mut first_failure = None::<Mono>;
        let mut last_failure = None::<Mono>;
        loop {
            let began = world.mono();
            let mut wait = HOST_TIMEOUT;
            let result = if self
                .hosted(&message.actor_type)
                .is_some_and(|hosted_type| hosted_type.tenure(slot).is_some())
            {
                self.send(&self.shared.member, message).await
            } else {
                Box::pin(self.send_to_owner(message, last_failure, &mut wait)).await
            };

            let result = match result {
                Err(error) if error.cause() == Cause::Claimed => {
                    Box::pin(self.send(&error.text, message)).await
                }
                result => result,
            };
            let error = match result {
                Err(error) if error.is_throttled() => return Err(error),
                Err(error) if matches!(error.cause(), Cause::Moved | Cause::Claimed) => error,
                result => return result,
            };

            // A message that has waited in a queue for long starts over.
            let now = world.mono();
            if now.since(began) >= FIRST_HOST_TIMEOUT && error == ActorError::moved() {
                first_failure = None;
            }

            let first = *first_failure.get_or_insert(now);
            if now.since(first) >= wait {
                return Err(Cause::Moved.because(format!(
                    "did not find address for actor '{}/{}': {error}",
                    message.actor_type, message.id
                )));
            }
            last_failure = Some(now);
            world.sleep(backoff.fail()).await;
        }
    }

    /// Sends a message to the owner as read after `since`. It shortens `wait` if no host is to be expected.
    async fn send_to_owner(
        &self,
        message: &Message,
        since: Option<Mono>,
        wait: &mut Duration,
    ) -> Result<Response, ActorError> {
        let world = self.shared.world();
        let actor_type = &message.actor_type;
        let owners = self.owners(actor_type, since).await.map_err(ActorError::of_store)?;
        let Some(member) = owners.by_slot.get(&slot_of(&message.id)) else {
            if owners.status.slots.is_empty() {
                *wait = FIRST_HOST_TIMEOUT;
            } else if owners.status.members.is_empty() && self.types.lock().contains_key(actor_type)
            {
                self.missed.notify_waiters();
                // The caller may be a deactivation hook, which the stop waits for.
                if self.has_left.load(Relaxed) {
                    *wait = FRESH_FOR;
                }
            }
            return Err(Cause::Moved.because(
                "no running app of this namespace hosts the type; see outrigger actor list",
            ));
        };

        // A host that has vanished closes no connection. One that has only left the group still finishes its turns.
        let vanished = async {
            let is_gone = |owners: Arc<Owners>| {
                owners.status.members.iter().all(|owner| owner.name != *member)
            };
            loop {
                world.sleep(self.shared.lease / 8).await;
                if *member != self.shared.member
                    && self.peers.is_silent(member)
                    && self.owners(actor_type, None).await.is_ok_and(is_gone)
                {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            response = self.send(member, message) => response,
            () = vanished => Err(Cause::Unanswered.because("the actor's host has fallen silent")),
        }
    }

    async fn send(&self, member: &str, message: &Message) -> Result<Response, ActorError> {
        let is_remote = member != self.shared.member;
        let mut response = if is_remote {
            self.peers.send(member, message).await?
        } else {
            self.serve(message).await
        };
        let Some(error) = response.error.take() else { return Ok(response) };
        Err(ActorError { is_remote: is_remote && error.cause() == Cause::Failed, ..error })
    }

    /// The owners as read lately, and not before `since`. Callers that come together share a read.
    async fn owners(
        &self,
        actor_type: &str,
        since: Option<Mono>,
    ) -> Result<Arc<Owners>, StoreFault> {
        let world = self.shared.world();
        let placement = self.placement(actor_type);
        let asked = world.mono();
        let mut known = placement.known.lock().await;
        if let Some((_, owners)) =
            known.as_ref().filter(|(at, _)| asked.since(*at) < FRESH_FOR && Some(*at) >= since)
        {
            return Ok(Arc::clone(owners));
        } else if world.mono().since(asked) > FIRST_HOST_TIMEOUT {
            return Err(StoreFault::Elapsed);
        }

        let at = world.mono();
        let status = placement.slots.status().await?;
        let by_slot = status
            .slots
            .iter()
            .filter_map(|slot| Some((slot.slot.slot, slot.member.clone()?)))
            .collect();
        Ok(Arc::clone(&known.insert((at, Arc::new(Owners { status, by_slot }))).1))
    }

    fn placement(&self, actor_type: &str) -> Arc<Placement> {
        let mut all = self.placements.lock();
        if let Some(known) = all.get(actor_type) {
            return Arc::clone(known);
        } else if all.len() >= PLACEMENTS_MAX {
            all.clear();
        }
        let new = Arc::new(Placement {
            slots: self.shared.slots(actor_type),
            known: tokio::sync::Mutex::default(),
        });
        Arc::clone(all.entry(actor_type.to_owned()).or_insert(new))
    }
}
