//! Reads the stored messages of all topics at once, for tests of applications.

use crate::{
    broker::Broker,
    tables::{LATER, MESSAGES},
};
use bytes::Bytes;
use outrigger_keyspace::{Level, Stamp, StoreFault};
use outrigger_work::Scan;

/// A message in a topic.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoredMessage {
    /// Its topic.
    pub topic: String,
    /// Its place among all writes of the store.
    pub stamp: Stamp,
    /// Its payload; empty if a claim check has that.
    pub data: Bytes,
}

impl Broker {
    /// All stored messages, by topic. They are read into memory, so this suits only a store that is in memory itself.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn stored_messages(&self) -> Result<Vec<StoredMessage>, StoreFault> {
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let mut scan = Scan::new(&*snapshot, &MESSAGES, MESSAGES.range(&(self.name().to_owned(),)));
        let mut messages = Vec::new();
        while let Some(row) = scan.next().await? {
            let (_, topic, _, stamp) = row.key;
            // A dead letter that was redriven or discarded leaves an empty row.
            if row.value.published_at_ms > 0 {
                messages.push(StoredMessage { topic, stamp, data: row.value.data });
            }
        }
        Ok(messages)
    }

    /// The topic of each delayed message that waits.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn delayed_topics(&self) -> Result<Vec<String>, StoreFault> {
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let rows =
            Scan::new(&*snapshot, &LATER, LATER.range(&(self.name().to_owned(),))).rows().await?;
        Ok(rows.into_iter().map(|row| row.value.topic).collect())
    }
}
