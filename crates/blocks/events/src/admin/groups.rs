//! Consumer groups that do not begin at the earliest message, or that replace another.

use crate::{
    broker::Broker,
    error::StoreError,
    groups::claim::last_claim,
    limits::COMMIT_WITHIN,
    names::TAIL_GROUP,
    survey,
    tables::{Cursor, GROUPS, Group, GroupKeys, Tally, TopicKeys, Trim, stamp_of},
    writes,
};
use outrigger_kernel::{Deadline, StorageName, Wall};
use outrigger_keyspace::{Direction, Level, Record, Stamp, StoreFault, TransactError, Tx, Write};
use outrigger_work::Scan;
use std::collections::BTreeMap;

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
                .map(|value| Trim::decode_record(value.bytes))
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
            tx.write(writes::exists(&of_topic));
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
        app: &StorageName,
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
            if last_claim(&*snapshot, &keys).await?.is_some_and(|claim| claim.app == app.as_str())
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
        app: &StorageName,
    ) -> Result<BTreeMap<String, Option<Wall>>, StoreFault> {
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let mut backlogs = BTreeMap::new();
        for registered in survey::groups(&*snapshot, Some(self.name())).await? {
            if registered.topic == topic && registered.claim.app == app.as_str() {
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
            .map(|value| Tally::decode_record(value.bytes))
            .transpose()?;
        let floor = last.max(Stamp::from(trim.floor)).into();
        Ok(Some(Cursor { floor, settled: tally.unwrap_or_default().0, ..Cursor::default() }))
    }
}
