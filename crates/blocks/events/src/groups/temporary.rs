//! Groups that end with their process, such as those named by `{uuid}`. If it dies, another process deletes them.

use super::forget::forget;
use crate::{
    error::StoreError,
    patterns,
    peers::Peers,
    sweep::Sweeper,
    tables::{GROUPS, TEMPORARY_GROUPS, TemporaryGroup},
};
use outrigger_kernel::{Deadline, StorageName, within};
use outrigger_keyspace::{Level, Record, Space, Write};
use outrigger_resources::is_topic_pattern;
use outrigger_work::Scan;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::watch;

/// How often temporary groups are checked for the end of their processes, and how long each check waits for a sign of that.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const GONE_WITHIN: Duration = Duration::from_millis(500);
/// At how many checks in a row a process must be missing. It is also missing while it returns to the store after an outage.
const MISSES_MAX: u32 = 12;

/// The temporary groups of one broker.
pub(crate) struct TemporaryGroups {
    space: Space,
    broker: Arc<str>,
    peers: Option<Arc<dyn Peers>>,
    sweeper: Arc<Sweeper>,
    /// By app: the group that ends with this process.
    own: watch::Sender<BTreeMap<StorageName, String>>,
}

impl TemporaryGroups {
    pub(crate) fn new(
        space: Space,
        broker: Arc<str>,
        peers: Option<Arc<dyn Peers>>,
        sweeper: Arc<Sweeper>,
    ) -> Self {
        Self { space, broker, peers, sweeper, own: watch::Sender::default() }
    }

    /// See [`crate::Broker::set_temporary_group`].
    pub(crate) fn set(&self, app: &StorageName, group: Option<&str>) {
        self.own.send_if_modified(|by_app| {
            let before = match group {
                Some(group) => by_app.insert(app.clone(), group.to_owned()),
                None => by_app.remove(app),
            };
            before.as_deref() != group
        });
    }

    /// Whether `group` ends with this process.
    pub(crate) fn contains(&self, group: &str) -> bool {
        self.own.borrow().values().any(|name| name == group)
    }

    /// Looks after temporary groups until it is stopped. While other processes have none, nothing runs.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut stored = self.space.watch(TEMPORARY_GROUPS.range(&(self.broker.to_string(),)));
        let mut own_groups = self.own.subscribe();
        let mut misses = BTreeMap::new();
        loop {
            let checked = self.check(&misses).await;
            let is_idle = checked.as_ref().is_ok_and(BTreeMap::is_empty);
            // While the store fails, all processes seem to be missing.
            misses = checked.unwrap_or_default();
            tokio::select! {
                biased;
                _ = own_groups.changed() => {}
                _ = stored.changed(), if is_idle => {}
                () = self.space.world().sleep(CHECK_INTERVAL), if !is_idle => {}
            }
        }
    }

    /// Deletes the temporary groups of this process, which is ending. If that fails, another process does it later.
    pub(crate) async fn end(&self) {
        for group in self.own.send_replace(BTreeMap::new()).values() {
            drop(self.space.unless_unavailable(GONE_WITHIN, self.delete(group)).await);
        }
    }

    /// Deletes `group`, and the groups of topic patterns that are named after it.
    async fn delete(&self, group: &str) -> Result<(), StoreError> {
        let of_patterns = format!("{group}--");
        let is_meant = |name: &str| {
            name == group || name.strip_prefix(&of_patterns).is_some_and(is_topic_pattern)
        };
        patterns::forget(&self.space, &self.broker, |_, name| is_meant(name)).await?;

        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let groups = Scan::new(&*snapshot, &GROUPS, GROUPS.range(&(self.broker.to_string(),)))
            .rows()
            .await?;
        for row in &groups {
            let (_, topic, name) = &row.key;
            if is_meant(name) {
                forget(&self.space, &self.broker, &self.sweeper, topic, name).await?;
            }
        }
        let key = TEMPORARY_GROUPS.key(&(self.broker.to_string(), group.to_owned()));
        self.space.write_making_room(vec![Write::Delete { key }]).await?;
        Ok(())
    }

    /// Stores the temporary groups of this process, and deletes those of processes that have ended. `misses` is the last result: how
    /// often in a row the process of each other group was missing.
    async fn check(
        &self,
        misses: &BTreeMap<String, u32>,
    ) -> Result<BTreeMap<String, u32>, StoreError> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let range = TEMPORARY_GROUPS.range(&(self.broker.to_string(),));
        let stored = Scan::new(&*snapshot, &TEMPORARY_GROUPS, range).rows().await?;
        drop(snapshot);

        let own_groups = self.own.borrow().clone();
        for group in
            own_groups.into_values().filter(|group| stored.iter().all(|row| row.key.1 != *group))
        {
            let key = TEMPORARY_GROUPS.key(&(self.broker.to_string(), group));
            let value = TemporaryGroup {
                process: self.peers.as_ref().map_or("", |peers| peers.own()).to_owned(),
            }
            .encode_record();
            self.space.write_making_room(vec![Write::Put { key, value, expires_at: None }]).await?;
        }

        let others = Vec::from_iter(stored.into_iter().filter(|row| !self.contains(&row.key.1)));
        let checks = Vec::from_iter(others.iter().map(|row| self.is_missing(&row.value.process)));
        let missing = futures_util::future::join_all(checks).await;
        let mut counted = BTreeMap::new();
        for (row, is_missing) in others.into_iter().zip(missing) {
            let group = row.key.1;
            let count =
                if is_missing { misses.get(&group).map_or(1, |count| count + 1) } else { 0 };
            if count >= MISSES_MAX {
                self.delete(&group).await?;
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
