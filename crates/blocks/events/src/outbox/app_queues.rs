//! [`OutboxQueues`]: the rows in which the outbox events of one app wait. The apps of a namespace share the brokers that have them.

use super::names::broker_name;
use crate::tables::{GROUPS, LATER, MESSAGES, OF_GROUPS, RELAY_QUEUES, TALLIES, TOPICS, TRIMS};
use outrigger_kernel::AppName;
use outrigger_keyspace::{Entry, Snapshot, StoreFault};
use outrigger_server::ownership::StoredRow;
use outrigger_work::{Row, Scan};
use std::collections::BTreeSet;

/// The tables of a queue whose keys begin with its broker and its topic, besides [`OF_GROUPS`].
const OF_QUEUES: [u16; 5] =
    [TOPICS.number(), MESSAGES.number(), TALLIES.number(), GROUPS.number(), TRIMS.number()];

/// The queues of the outboxes of one app, each as its broker and its topic.
#[derive(Debug, Default)]
pub struct OutboxQueues(pub(super) BTreeSet<(String, String)>);

impl OutboxQueues {
    /// Those of `app`.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn of(snapshot: &dyn Snapshot, app: AppName<'_>) -> Result<Self, StoreFault> {
        let start = broker_name(app.namespace(), "");
        let mut rows = Scan::new(snapshot, &RELAY_QUEUES, RELAY_QUEUES.range(&()));
        let mut queues = BTreeSet::new();
        while let Some(Row { key: (broker, _, owner), value: queue, .. }) = rows.next().await? {
            // The start of the default namespace's brokers is that of all others too.
            let is_in_namespace =
                broker.strip_prefix(&start).is_some_and(|name| !name.contains('/'));
            if is_in_namespace && owner == app.id() {
                queues.insert((broker, queue.topic));
            }
        }
        Ok(Self(queues))
    }

    /// Whether `entry` is a row of one of them. The row that assigns a queue to the app is not, so that a deletion can be repeated.
    #[must_use]
    pub fn contains(&self, entry: &Entry) -> bool {
        !self.0.is_empty() && queue_of(entry).is_some_and(|queue| self.0.contains(&queue))
    }
}

fn queue_of(entry: &Entry) -> Option<(String, String)> {
    let mut row = StoredRow::new(&entry.key, &entry.value.bytes).ok()?;
    let broker = row.text().ok()?;
    if row.table == LATER.number() {
        return Some((broker, LATER.decode(row.value.clone()).ok()?.topic));
    }
    if !OF_QUEUES.contains(&row.table) && !OF_GROUPS.contains(&row.table) {
        return None;
    }
    Some((broker, row.text().ok()?))
}
