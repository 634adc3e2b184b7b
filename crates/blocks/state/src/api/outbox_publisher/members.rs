//! The publishers of one component of an app, listed under one key of the external store.
//!
//! The instances of an app may share nothing but that store, so they cannot use the slots of our own. Each publisher
//! counts up a heartbeat in the list, by compare-and-set, and removes those whose count stands still; no clock is
//! compared. The oldest member publishes the records of publishers that are not listed. A publisher that was removed, as
//! after a pause, forgets its records and joins under a new name.

use super::{Shared, record::scope};
use crate::{ApplyError, Change, Delete, ExternalStore, GetError, Set, StoredKey};
use outrigger_kernel::{AppName, World};
use outrigger_keyspace::StoreFault;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The interval of heartbeats.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// A member that misses this many heartbeats is removed.
const MISSED_MAX: u32 = 3;
/// How long after a heartbeat was sent its member publishes: less than the others take to remove it.
const LEASE: Duration = Duration::from_secs(5);
/// How often a change of the list is tried while others change it too.
const ATTEMPTS: u32 = 10;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Members {
    /// Oldest first.
    members: Vec<Member>,
    /// How many have left or were removed.
    departures: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Member {
    id: u32,
    heartbeats: u64,
}

impl Members {
    pub(super) fn has(&self, id: u32) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    pub(super) fn is_led_by(&self, id: u32) -> bool {
        self.members.first().is_some_and(|oldest| oldest.id == id)
    }

    fn remove(&mut self, is_gone: impl Fn(&Member) -> bool) {
        self.departures += self.members.extract_if(.., |member| is_gone(member)).count() as u64;
    }
}

fn members_key(app_id: &str, scope: &str) -> String {
    StoredKey::Outbox { shard_prefix: None, app: app_id, name: &format!("publishers{scope}") }
        .to_string()
}

/// Whether a publisher of `component` is seen to run. It may share nothing else with this runtime.
pub(in crate::api) async fn has_heartbeats(
    store: &dyn ExternalStore,
    world: &dyn World,
    app: AppName<'_>,
    component: &str,
) -> bool {
    let keys = [members_key(app.id(), &scope(app.namespace(), component))];
    let read = || async { Some(store.get_many(&keys).await.ok()?.pop()??.data) };
    let Some(before) = read().await else { return false };
    world.sleep(2 * HEARTBEAT).await;
    read().await.is_some_and(|after| after != before)
}

impl Shared {
    fn members_key(&self) -> String {
        members_key(&self.app_id, &self.scope)
    }

    /// The list, and its etag if it is stored.
    async fn members(&self) -> Result<(Members, Option<String>), GetError> {
        let found = self.get_many(&[self.members_key()]).await;
        let Some(item) = found?.pop().flatten() else {
            return Ok((Members::default(), None));
        };
        Ok((serde_json::from_slice(&item.data).unwrap_or_default(), Some(item.etag)))
    }

    /// Whether the list is in a lost shard. Then this publisher goes on with its own records. If others still reach that
    /// shard, they take over those that have waited for some seconds, which may so be published twice.
    pub(super) fn are_members_lost(&self) -> bool {
        self.is_lost(&self.members_key())
    }

    /// The list; without it, one that nobody leads.
    pub(super) async fn known_members(&self) -> Result<Members, GetError> {
        if self.are_members_lost() { Ok(Members::default()) } else { Ok(self.members().await?.0) }
    }

    /// Stays a member, and returns if the others have removed it. Asks for a scan when it leads and someone may have left records.
    pub(super) async fn stay_member(&self) {
        // If the store does not let it list the keys, nobody could take over.
        while self.list(None, 1).await.is_err() {
            self.world.sleep(HEARTBEAT).await;
        }

        let mut missed = BTreeMap::<Member, u32>::new();
        let mut departures = None;
        let id = self.id();
        let mut is_failing = false;
        loop {
            let sent_at = self.world.mono();
            let has_joined = self.backlog().member_until.is_some();
            let beat = |all: &mut Members| {
                all.remove(|member| missed.get(member).is_some_and(|times| *times >= MISSED_MAX));
                match all.members.iter_mut().find(|member| member.id == id) {
                    Some(own) => own.heartbeats += 1,
                    // The leader scans again, for records that were written since the removal.
                    None if has_joined => all.departures += 1,
                    None => all.members.push(Member { id, heartbeats: 0 }),
                }
            };

            let changed = self.change_members(beat).await;
            let was_failing = std::mem::replace(&mut is_failing, changed.is_err());
            match changed {
                Ok(all) if !all.has(id) => return,
                Ok(all) => {
                    self.backlog().member_until = Some(sent_at.plus(LEASE));
                    self.backlog().leads = all.is_led_by(id);
                    self.changed.notify_one();
                    let count = |member: &Member| {
                        (*member, missed.get(member).map_or(1, |times| times + 1))
                    };
                    missed = all.members.iter().map(count).collect();
                    let now = all.is_led_by(id).then_some(all.departures);
                    if std::mem::replace(&mut departures, now) != now && now.is_some() {
                        self.scan_within(Duration::ZERO);
                    }
                }
                Err(_) if self.are_members_lost() => {}
                Err(why) => {
                    let why = format!("the outbox cannot store its heartbeat: {why}");
                    if !was_failing {
                        tracing::warn!(why, "committed events wait");
                    }
                    self.backlog().failing.fail(self.world.wall(), why);
                }
            }
            self.world.sleep(HEARTBEAT).await;
        }
    }

    /// Leaves the list, so that the others take over at once. Returns whether it was the last.
    pub(super) async fn leave(&self) -> bool {
        let left = self.change_members(|all| all.remove(|member| member.id == self.id())).await;
        if let Err(why) = &left {
            tracing::debug!(%why, "the outbox could not leave; the others will remove it");
        }
        left.is_ok_and(|all| all.members.is_empty())
    }

    async fn change_members(&self, change: impl Fn(&mut Members)) -> Result<Members, ApplyError> {
        for _ in 0..ATTEMPTS {
            let (mut all, etag) = self.members().await.map_err(GetError::before_write)?;
            let key = self.members_key();
            change(&mut all);

            let write = match (all.members.is_empty(), etag) {
                (true, None) => return Ok(all),
                (true, etag) => Change::Delete(Delete { etag, ..Delete::new(key) }),
                (false, etag) => {
                    let set = Set::new(key, serde_json::to_vec(&all).unwrap_or_default());
                    let content_type = Some("application/json".to_owned());
                    Change::Set(Set { etag, content_type, ..set.first_write() })
                }
            };

            let mut applied = self.apply(vec![write.clone()]).await;
            if matches!(applied, Err(ApplyError::Store(StoreFault::Full(_)))) {
                // Only publishing makes room. Redis takes a transaction that begins by deleting, and checks its etags first.
                let delete = Change::Delete(Delete::new(self.members_key()));
                applied = self.apply(vec![delete, write]).await;
            }

            match applied {
                Ok(()) => return Ok(all),
                Err(ApplyError::EtagMismatch { .. }) => {}
                Err(error) => return Err(error),
            }
            self.world.sleep(Duration::from_millis(self.world.random() % 50)).await;
        }
        Err(StoreFault::Contended.into())
    }
}
