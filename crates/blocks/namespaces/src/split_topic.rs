//! A topic that is copied into a new namespace, and granted to it by the commit that ends the creation.
//!
//! The topic's counter is copied too, and a grant adds to both counters in one commit. So they differ by the events that the copy lacks.

use crate::{
    NamespaceError,
    limits::HEARD_WITHIN,
    tables::{Grant, MISSED, count, prefix_of},
};
use bytes::Bytes;
use outrigger_events::TopicLog;
use outrigger_keyspace::{Entry, Level, Space, StoreFault, TransactError, Tx, Write};

/// Whether `entry` is a delayed event that one of the `grants` will bring when it is due.
pub(crate) fn arrives_later(entry: &Entry, grants: &[Grant]) -> bool {
    let mut topics = grants.iter().filter_map(Grant::topic);
    TopicLog::of_delayed(&entry.key, &entry.value.bytes)
        .is_some_and(|target| topics.any(|(_, log)| log.start() == target.start()))
}

/// The value for the copy of `entry`, if it is an event of a topic of the `grants`. It names its sender, as later events will.
pub(crate) fn with_sender(entry: &Entry, grants: &[Grant]) -> Option<Bytes> {
    // An empty row stands for a dead letter that was removed.
    if entry.value.bytes.is_empty() {
        return None;
    }
    let has_it =
        |grant: &&Grant| grant.topic().is_some_and(|(_, log)| log.has_message_at(&entry.key));
    Some(TopicLog::sent_by(&entry.value.bytes, &grants.iter().find(has_it)?.from))
}

/// Checks that the `grants` continue exactly where the copies in `range` end. A concurrent publish makes `tx` conflict.
pub(crate) async fn check_no_gap(
    tx: &Tx,
    range: u32,
    grants: &[Grant],
) -> Result<(), TransactError<NamespaceError>> {
    for grant in grants {
        let Some((name, log)) = grant.topic() else { continue };
        if tx.get_raw(log.streams_key()).await?.is_some() {
            return Err(TransactError::Refused(NamespaceError::ReceivesStreams(name.clone())));
        }
        let published = count(tx.get_raw(log.counter_key()).await?);
        let copied = count(tx.get_raw(&counter_in(range, &log)).await?);
        if published != copied {
            return Err(TransactError::Refused(NamespaceError::Published(name.clone())));
        }
    }
    Ok(())
}

/// Counts as missed what a node has published in the moment before it heard of the `grants`.
pub(crate) async fn count_missed(
    store: &Space,
    range: u32,
    grants: &[Grant],
) -> Result<(), StoreFault> {
    if grants.is_empty() {
        return Ok(());
    }
    store.world().sleep(HEARD_WITHIN).await;

    let snapshot = store.snapshot(Level::Linearizable).await?;
    for grant in grants {
        let Some((name, log)) = grant.topic() else { continue };
        let published = count(snapshot.get(log.counter_key()).await?);
        let copied = count(snapshot.get(&counter_in(range, &log)).await?);
        if published > copied {
            let add = Write::Add { key: MISSED.key(&(name.clone(),)), delta: published - copied };
            store.under(prefix_of(range)).write(vec![add]).await?;
        }
    }
    Ok(())
}

fn counter_in(range: u32, log: &TopicLog) -> Bytes {
    [&prefix_of(range)[..], log.counter_key()].concat().into()
}
