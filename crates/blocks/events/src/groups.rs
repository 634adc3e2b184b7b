//! Consumer groups that do not begin at the earliest message, that replace another, or that end with their runtime.

use crate::{
    Broker, StoreError, TAIL_GROUP,
    broker::Shared,
    member::is_answered,
    publish, stats, survey,
    sweep::COMMIT_WITHIN,
    tables::{
        Claim, Cursor, GROUPS, Group, GroupKeys, TEMPORARY_GROUPS, Tally, TemporaryGroup,
        TopicKeys, Trim, stamp_of,
    },
};
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::{
    Direction, Level, Record, Snapshot, Stamp, StoreFault, TransactError, Tx, Write,
};
use outrigger_work::Scan;
use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError},
    time::Duration,
};

/// How often temporary groups are checked for the end of their processes, and how long each check waits for a sign of that.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const GONE_WITHIN: Duration = Duration::from_millis(500);
/// At how many checks in a row a process must be missing. It is also missing while it returns to the store after an outage.
const MISSES_MAX: u32 = 12;

impl Broker {
    /// Registers `group` after the last message of `topic`, unless it exists.
    ///
    /// A topic that had no group `since` then, and holds no streams, has no history to skip: its messages still wait for their first
    /// reader. The group then begins at the earliest.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn register_at_end(
        &self,
        topic: &str,
        group: &str,
        since: Wall,
    ) -> Result<(), StoreError> {
        let space = self.space();
        let of_topic = TopicKeys::new(self.name(), topic);
        let of_group = GroupKeys::new(self.name(), topic, group);
        let register = async |tx: Tx| {
            if tx.get_raw(&of_group.group).await?.is_some() {
                return Ok(());
            }
            // Reading this makes the commit conflict with one that deletes messages.
            let trim = tx
                .get_raw(&of_topic.trim)
                .await?
                .map(|it| Trim::decode_record(it.bytes))
                .transpose()?;
            let end = self
                .end_of_history(&of_topic, trim.unwrap_or_default(), tx.read_revision(), since)
                .await;
            let Some(cursor) = end.map_err(TransactError::Refused)? else { return Ok(()) };
            let registered = Group { registered_at_ms: space.world().wall().0, ..Group::default() };
            for (key, value) in [
                (&of_group.group, registered.encode_record()),
                (&of_group.cursor, cursor.encode_record()),
            ] {
                tx.write(Write::Put { key: key.clone(), value, expires_at: None });
            }
            tx.write(publish::exists(&of_topic));
            tx.making_room();
            Ok::<_, TransactError<StoreError>>(())
        };
        space.transact(Deadline::after(&**space.world(), COMMIT_WITHIN), register).await?;
        Ok(())
    }

    /// The group with which `app` has read `topic` before, unless `wanted` exists: the furthest of its groups that `is_meant` selects.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn earlier_group(
        &self,
        topic: &str,
        app: &str,
        wanted: &str,
        is_meant: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Option<String>, StoreError> {
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let groups = Scan::new(&*snapshot, &GROUPS, TopicKeys::new(self.name(), topic).groups)
            .rows()
            .await?;
        let mut names = Vec::from_iter(groups.into_iter().map(|row| row.key.2));
        if names.iter().any(|name| name == wanted) {
            return Ok(None);
        }
        names.retain(|name| is_meant(name));
        let mut furthest = None;
        for name in names {
            let keys = GroupKeys::new(self.name(), topic, &name);
            // The claim tells the app from one with the same id in another namespace.
            if last_claim(&*snapshot, &keys).await?.is_some_and(|claim| claim.app == app)
                && let Some(cursor) = snapshot.get(&keys.cursor).await?
            {
                furthest = furthest.max(Some((Cursor::decode_record(cursor.bytes)?.settled, name)));
            }
        }
        Ok(furthest.map(|(_, name)| name))
    }

    /// The groups with which `app` has read `topic`, each with the time of its oldest unsettled message.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn backlogs_of(
        &self,
        topic: &str,
        app: &str,
    ) -> Result<BTreeMap<String, Option<Wall>>, StoreFault> {
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let mut backlogs = BTreeMap::new();
        for registered in survey::groups(&*snapshot, Some(self.name())).await? {
            if registered.topic == topic && registered.claim.app == app {
                let oldest = registered.oldest_event(&*snapshot).await?;
                backlogs.insert(registered.group, oldest);
            }
        }
        Ok(backlogs)
    }

    /// The cursor after the last message; `None` if the topic has no history. This is outside the transaction, which would
    /// conflict with every publish.
    async fn end_of_history(
        &self,
        keys: &TopicKeys,
        trim: Trim,
        revision: u64,
        since: Wall,
    ) -> Result<Option<Cursor>, StoreError> {
        let snapshot = self.space().snapshot(Level::AtLeast(revision)).await?;
        let groups = Scan::new(&*snapshot, &GROUPS, keys.groups.clone()).rows().await?;
        let mut readers = groups.iter().filter(|row| !row.key.2.starts_with(TAIL_GROUP));
        let was_read = readers.any(|row| Wall(row.value.registered_at_ms) < since);
        if !was_read && snapshot.get(&keys.kept).await?.is_none() {
            return Ok(None);
        }
        let last = snapshot.scan(&keys.all(), 1, Direction::Backward).await?.entries.pop();
        let last = last.map(|entry| stamp_of(&entry.key)).transpose()?.unwrap_or_default();
        let tally = snapshot
            .get(&keys.tally)
            .await?
            .map(|it| Tally::decode_record(it.bytes))
            .transpose()?;
        let floor = last.max(Stamp::from(trim.floor)).into();
        Ok(Some(Cursor { floor, settled: tally.unwrap_or_default().0, ..Cursor::default() }))
    }

    /// Names the group that the component of `app` reads as. If that is new in a topic, it also gets the messages that the app's
    /// former groups still retry.
    pub fn set_component_group(&self, app: &str, group: &str) {
        let mut all = self.shared.component_groups.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(app.to_owned(), group.to_owned());
    }

    /// Names the group of `app` if no other process will ever read as it. It is deleted in all topics when this process has ended, or
    /// when `app` names another.
    pub fn set_temporary_group(&self, app: &str, group: Option<&str>) {
        self.shared.temporary_groups.send_if_modified(|all| {
            let before = match group {
                Some(group) => all.insert(app.to_owned(), group.to_owned()),
                None => all.remove(app),
            };
            before.as_deref() != group
        });
    }

    /// Whether `group` ends with this process.
    #[must_use]
    pub fn is_temporary(&self, group: &str) -> bool {
        self.shared.is_temporary(group)
    }
}

impl Shared {
    pub(crate) fn component_group(&self, app: &str) -> Option<String> {
        self.component_groups.lock().unwrap_or_else(PoisonError::into_inner).get(app).cloned()
    }

    /// Whether nobody reads as `group` now, and the component of its last app names another group in this process.
    pub(crate) async fn is_replaced(&self, topic: &str, group: &str) -> Result<bool, StoreError> {
        let keys = GroupKeys::new(&self.name, topic, group);
        let Some(claim) =
            last_claim(&*self.space.snapshot(Level::Linearizable).await?, &keys).await?
        else {
            return Ok(false);
        };
        let is_renamed =
            !claim.is_auxiliary && self.component_group(&claim.app).is_some_and(|now| now != group);
        Ok(is_renamed
            && self.counters(topic, group).is_none()
            && !is_answered(&self.space, &keys).await?)
    }

    pub(crate) fn is_temporary(&self, group: &str) -> bool {
        self.temporary_groups.borrow().values().any(|own| own == group)
    }

    /// Deletes the temporary groups of this process, which is ending. If that fails, another process does it later.
    pub(crate) async fn end_temporary_groups(&self) {
        for group in self.temporary_groups.send_replace(BTreeMap::new()).values() {
            drop(self.space.unless_away(GONE_WITHIN, self.delete_temporary(group)).await);
        }
    }

    async fn delete_temporary(&self, group: &str) -> Result<(), StoreError> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let all =
            Scan::new(&*snapshot, &GROUPS, GROUPS.range(&(self.name.to_string(),))).rows().await?;
        for (_, topic, _) in all.iter().map(|row| &row.key).filter(|(.., name)| name == group) {
            stats::forget(self, topic, group).await?;
        }
        let key = TEMPORARY_GROUPS.key(&(self.name.to_string(), group.to_owned()));
        self.space.write_making_room(vec![Write::Delete { key }]).await?;
        Ok(())
    }

    /// Stores the temporary groups of this process, and deletes those of processes that have ended. `misses` is the last result: how
    /// often in a row the process of each other group was missing.
    async fn check_temporary_groups(
        &self,
        misses: &BTreeMap<String, u32>,
    ) -> Result<BTreeMap<String, u32>, StoreError> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let all = TEMPORARY_GROUPS.range(&(self.name.to_string(),));
        let stored = Scan::new(&*snapshot, &TEMPORARY_GROUPS, all).rows().await?;
        drop(snapshot);
        let own = self.temporary_groups.borrow().clone();
        for group in own.into_values().filter(|group| stored.iter().all(|row| row.key.1 != *group))
        {
            let key = TEMPORARY_GROUPS.key(&(self.name.to_string(), group));
            let value = TemporaryGroup { process: self.own().unwrap_or_default().to_owned() }
                .encode_record();
            self.space.write_making_room(vec![Write::Put { key, value, expires_at: None }]).await?;
        }
        let others =
            Vec::from_iter(stored.into_iter().filter(|row| !self.is_temporary(&row.key.1)));
        let checks = Vec::from_iter(others.iter().map(|row| self.is_missing(&row.value.process)));
        let missing = futures_util::future::join_all(checks).await;
        let mut counted = BTreeMap::new();
        for (row, is_missing) in others.into_iter().zip(missing) {
            let group = row.key.1;
            let count =
                if is_missing { misses.get(&group).map_or(1, |count| count + 1) } else { 0 };
            if count >= MISSES_MAX {
                self.delete_temporary(&group).await?;
            } else {
                counted.insert(group, count);
            }
        }
        Ok(counted)
    }

    /// Whether `process` is not among the other processes that run.
    async fn is_missing(&self, process: &str) -> bool {
        let world = &**self.space.world();
        match &self.peers {
            Some(peers) if peers.own() != process => {
                within(world, Deadline::after(world, GONE_WITHIN), peers.until_gone(process, false))
                    .await
                    .is_ok()
            }
            _ => true,
        }
    }
}

/// The latest claim of a group, which tells whose group it is.
pub(crate) async fn last_claim(
    snapshot: &dyn Snapshot,
    keys: &GroupKeys,
) -> Result<Option<Claim>, StoreError> {
    let found = snapshot.get_many(&[keys.claim.clone(), keys.ended_claim.clone()]).await?;
    Ok(found.into_iter().flatten().next().map(|it| Claim::decode_record(it.bytes)).transpose()?)
}

/// Looks after temporary groups until it is stopped. While other processes have none, nothing runs.
pub(crate) async fn expire_temporary(shared: Arc<Shared>) {
    let mut stored = shared.space.watch(TEMPORARY_GROUPS.range(&(shared.name.to_string(),)));
    let mut own = shared.temporary_groups.subscribe();
    let mut misses = BTreeMap::new();
    loop {
        let checked = shared.check_temporary_groups(&misses).await;
        let is_idle = checked.as_ref().is_ok_and(BTreeMap::is_empty);
        // While the store fails, all processes seem to be missing.
        misses = checked.unwrap_or_default();
        tokio::select! {
            biased;
            _ = own.changed() => {}
            _ = stored.changed(), if is_idle => {}
            () = shared.space.world().sleep(CHECK_INTERVAL), if !is_idle => {}
        }
    }
}
