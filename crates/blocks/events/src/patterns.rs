//! The stored topic patterns, which keep the events of a topic for a group that has not found the topic yet.
//!
//! A group normally holds events from its first subscription on. The group of a pattern must also hold those of topics that appear
//! while its app is down, or that other groups handle faster than the app can subscribe. So the sweeper registers such groups
//! before it deletes anything.

use crate::{
    dead_letter::CAUSE,
    error::StoreError,
    names::TAIL_GROUP,
    tables::{Claim, Cursor, GROUPS, Group, GroupKeys, LogStart, Message, TOPICS, TopicKeys},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{
    Direction, Entry, Level, Record, Snapshot, Space, Table, TransactError, Tx, Write,
};
use outrigger_resources::TopicPattern;
use outrigger_work::Scan;
use std::collections::BTreeSet;

/// By broker, pattern and group.
pub(crate) const PATTERNS: Table<(String, String, String), PatternScope> = Table::new(0x0240);

/// Whose a pattern is, and which of the matching topics that app reads.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct PatternScope {
    /// The storage name of the app.
    #[prost(string, tag = "1")]
    pub(crate) app: String,
    /// Whether the app reads only the listed topics. Otherwise it reads all but those.
    #[prost(bool, tag = "2")]
    pub(crate) is_allow_list: bool,
    #[prost(string, repeated, tag = "3")]
    pub(crate) listed: Vec<String>,
}

/// The topics that a group reads by a pattern.
#[derive(Clone, Debug)]
pub(crate) struct TopicSelection {
    pub(crate) pattern: TopicPattern,
    pub(crate) scope: PatternScope,
}

impl TopicSelection {
    pub(crate) fn contains(&self, topic: &str) -> bool {
        let PatternScope { is_allow_list, listed, .. } = &self.scope;
        self.pattern.matches(topic) && listed.iter().any(|name| name == topic) == *is_allow_list
    }

    /// Stores it for `group`, unless it is stored as it is. Returns the selected topics that exist.
    pub(crate) async fn store_and_list(
        &self,
        space: &Space,
        broker: &str,
        group: &str,
    ) -> Result<Vec<String>, StoreError> {
        let key =
            PATTERNS.key(&(broker.to_owned(), self.pattern.as_str().to_owned(), group.to_owned()));
        let value = self.scope.encode_record();
        let snapshot = space.snapshot(Level::Linearizable).await?;
        if snapshot.get(&key).await?.is_none_or(|stored| stored.bytes != value) {
            // Allowed in a full store, which only consumers can drain.
            space.write_making_room(vec![Write::Put { key, value, expires_at: None }]).await?;
        }

        let mut topics = Vec::new();
        let mut scan = Scan::new(&*snapshot, &TOPICS, TOPICS.range(&(broker.to_owned(),)));
        while let Some(row) = scan.next().await? {
            let (_broker, topic) = row.key;
            if self.contains(&topic) {
                topics.push(topic);
            }
        }
        Ok(topics)
    }
}

/// Whether a subscription to `pattern` as the group `named` would leave the positions of the group `present` behind.
pub(crate) async fn would_leave(
    space: &Space,
    broker: &str,
    pattern: &str,
    present: &str,
    named: &str,
) -> Result<bool, StoreError> {
    let key =
        |group: &str| PATTERNS.key(&(broker.to_owned(), pattern.to_owned(), group.to_owned()));
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let has_present = snapshot.get(&key(present)).await?.is_some();
    Ok(has_present && snapshot.get(&key(named)).await?.is_none())
}

/// Deletes the patterns of `broker` for which `is_meant(pattern, group)` is true.
pub(crate) async fn forget(
    space: &Space,
    broker: &str,
    is_meant: impl Fn(&TopicPattern, &str) -> bool,
) -> Result<(), StoreError> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let range = PATTERNS.range(&(broker.to_owned(),));
    let rows = Scan::new(&*snapshot, &PATTERNS, range).rows().await?;

    let mut writes = Vec::new();
    for row in rows {
        let (_broker, pattern, group) = &row.key;
        if TopicPattern::parse(pattern).is_ok_and(|pattern| is_meant(&pattern, group)) {
            writes.push(Write::Delete { key: row.stored_key });
        }
    }
    if !writes.is_empty() {
        space.write_making_room(writes).await?;
    }
    Ok(())
}

/// A transaction that is about to delete from a topic.
pub(crate) struct Sweep<'a> {
    pub(crate) tx: &'a Tx,
    pub(crate) keys: &'a TopicKeys,
    /// The broker and the topic.
    pub(crate) names: &'a (String, String),
    pub(crate) start: LogStart,
    pub(crate) now: Wall,
}

impl Sweep<'_> {
    /// Returns the groups that read the topic by a pattern. `None` if some of them were not among the `registered` ones: the
    /// transaction then registers them, and must be committed before anything is deleted.
    pub(crate) async fn pattern_groups(
        &self,
        registered: &[Entry],
    ) -> Result<Option<BTreeSet<String>>, TransactError<StoreError>> {
        let (broker, topic) = self.names;
        let mut groups = BTreeSet::new();
        let mut is_complete = true;
        for reader in self.pattern_readers().await? {
            let key = GROUPS.key(&(broker.clone(), topic.clone(), reader.group.clone()));
            let is_new = groups.insert(reader.group.clone());
            if is_new && registered.iter().all(|entry| entry.key != key) {
                self.register(reader);
                is_complete = false;
            }
        }
        Ok(is_complete.then_some(groups))
    }

    /// Of the `registered` groups, those whose positions decide what may be deleted from the messages in `snapshot`. `None` as for
    /// [`Sweep::pattern_groups`].
    pub(crate) async fn deciding_groups(
        &self,
        snapshot: &dyn Snapshot,
        registered: Vec<Entry>,
    ) -> Result<Option<Vec<Entry>>, TransactError<StoreError>> {
        let Some(of_patterns) = self.pattern_groups(&registered).await? else { return Ok(None) };
        if of_patterns.is_empty() {
            return Ok(Some(registered));
        }

        let mut tails = Vec::new();
        for entry in &registered {
            let (.., name) = GROUPS.decode_key(&entry.key)?;
            if name.starts_with(TAIL_GROUP) {
                tails.push(entry.clone());
            }
        }

        // A pattern passes over dead letters. That must not count as handling them.
        let has_subscriber = registered.len() > tails.len() + of_patterns.len();
        if !has_subscriber && self.begins_with_dead_letter(snapshot).await? {
            return Ok(Some(tails));
        }
        Ok(Some(registered))
    }

    /// The groups whose patterns select the topic. They are read in the transaction, so a new pattern makes it run again.
    async fn pattern_readers(&self) -> Result<Vec<PatternReader>, TransactError<StoreError>> {
        let (broker, topic) = self.names;
        let mut readers = Vec::new();
        let mut range = PATTERNS.range(&(broker.clone(),));
        loop {
            let page = self.tx.scan(&range, usize::MAX, Direction::Forward).await?;
            for entry in &page.entries {
                let (_broker, pattern, group) = PATTERNS.decode_key(&entry.key)?;
                let Ok(pattern) = TopicPattern::parse(&pattern) else { continue };
                let scope = PATTERNS.decode(entry.value.bytes.clone())?;
                let selection = TopicSelection { pattern, scope };
                if selection.contains(topic) {
                    readers.push(PatternReader { group, app: selection.scope.app });
                }
            }

            match page.entries.last() {
                Some(last) if page.more => range = range.after(&last.key),
                _ => return Ok(readers),
            }
        }
    }

    /// Registers a group at the earliest stored message, as its first dispatcher would.
    fn register(&self, PatternReader { group, app }: PatternReader) {
        let (broker, topic) = self.names;
        let keys = GroupKeys::new(broker, topic, &group);
        let registered = Group { registered_at_ms: self.now.0, ..Group::default() };
        let floor = self.start.after.into();
        let settled = self.start.deleted;
        let cursor = Cursor { floor, settled, inherits: settled > 0, ..Cursor::default() };
        // It has no owner, and only says under which app the backlog is shown.
        let claim = Claim { app, is_auxiliary: true, ..Claim::default() };

        self.tx.making_room();
        for (key, value) in [
            (keys.group, registered.encode_record()),
            (keys.cursor, cursor.encode_record()),
            (keys.claim, claim.encode_record()),
        ] {
            self.tx.write(Write::Put { key, value, expires_at: None });
        }
    }

    async fn begins_with_dead_letter(
        &self,
        snapshot: &dyn Snapshot,
    ) -> Result<bool, TransactError<StoreError>> {
        let messages = self.keys.between(self.start.after, None);
        let front = snapshot.scan(&messages, 1, Direction::Forward).await?;
        let Some(first) = front.entries.first() else { return Ok(false) };

        // An empty row was a dead letter that has been redriven or discarded.
        let stored = &first.value.bytes;
        Ok(stored.is_empty()
            || Message::decode_stored(stored)
                .is_ok_and(|message| message.metadata.contains_key(CAUSE)))
    }
}

/// A group that reads a topic by a pattern.
struct PatternReader {
    group: String,
    /// The storage name of its app.
    app: String,
}
