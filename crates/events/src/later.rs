//! Delayed messages: they wait in a table ordered by time, and one commit moves them into their topics when they are due.
//!
//! Every process that has the broker open sleeps until the first message is due. When several wake, their commits
//! conflict, and the later ones find nothing left to move.

use crate::{
    broker::Shared,
    claim_check::referrers,
    publish,
    tables::{LATER, Later, Message, TopicKeys},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Wall, logical};
use outrigger_keyspace::{
    Direction, KeyRange, Level, Record, Space, StoreFault, TransactError, Tx, Watch, Write,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Most messages, and most bytes, moved in one commit; the last message may exceed the bytes.
const BATCH: (usize, usize) = (1_000, 1024 * 1024);
/// The longest sleep, since the wall clock may be changed meanwhile.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// The pause after a store error.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Moves due messages into their topics until it is stopped.
pub(crate) async fn run(shared: Arc<Shared>) {
    let space = &shared.space;
    let mut changes = space.watch(LATER.range(&(shared.name.to_string(),)));
    loop {
        let moved = match wait_for_first(space, &shared.name, &mut changes).await {
            Ok(()) => {
                let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
                let moving = space.transact(deadline, |tx| move_batch(&shared, tx)).await;
                moving.map(drop).map_err(TransactError::into_error)
            }
            Err(fault) => Err(fault),
        };
        if let Err(fault) = moved {
            tracing::warn!(broker = %shared.name, %fault, "delayed messages are due, but their store failed; retrying");
            space.world().sleep(PAUSE).await;
        }
    }
}

/// Waits until a message of `broker` is due. While there is none, nothing runs.
pub(crate) async fn wait_for_first(
    space: &Space,
    broker: &str,
    changes: &mut Watch,
) -> Result<(), StoreFault> {
    let (world, waiting) = (space.world(), LATER.range(&(broker.to_owned(),)));
    loop {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let page = snapshot.scan(&waiting, 1, Direction::Forward).await?;
        drop(snapshot);
        let Some(entry) = page.entries.first() else {
            changes.changed().await;
            continue;
        };
        let (_, due_ms, _) = LATER.decode_key(&entry.key)?;
        let (now, due) = (world.wall(), Wall(due_ms));
        if due <= now {
            return Ok(());
        }
        tokio::select! {
            _ = changes.changed() => {}
            () = world.sleep(due.since(now).min(SLEEP_MAX)) => {}
        }
    }
}

/// The messages of `broker` that are due.
pub(crate) fn due(broker: &str, now: Wall) -> KeyRange {
    let start = LATER.start_with(&(broker.to_owned(),));
    let end = LATER.start_with(&(broker.to_owned(), now.0.saturating_add(1)));
    KeyRange { start, end: Some(end) }
}

/// Decodes a delayed message and its topic.
pub(crate) fn read(broker: &str, stored: Bytes) -> Option<(String, Message)> {
    let later = Later::decode_record(stored);
    let read = later.and_then(|later| Ok((later.topic, Message::decode_record(later.message)?)));
    if read.is_err() {
        tracing::error!(broker, "a delayed message cannot be read, and is lost");
    }
    read.ok()
}

/// Moves the first messages that are due.
async fn move_batch(shared: &Shared, tx: Tx) -> Result<(), TransactError<StoreFault>> {
    let world = &**shared.space.world();
    let now = logical::stamp(world, world.wall());
    let mut due = due(&shared.name, world.wall());
    let page = tx.scan(&due, BATCH.0, Direction::Forward).await?;
    let (mut topics, mut writes, mut bytes) = (BTreeMap::new(), Vec::new(), 0);
    for entry in page.entries {
        if bytes > BATCH.1 {
            break;
        }
        bytes += entry.value.bytes.len();
        due.end = Some(due.after(&entry.key).start);
        let Some((topic, mut message)) = read(&shared.name, entry.value.bytes) else { continue };
        if !shared.keeps(&topic) {
            continue;
        }
        // The retention of a topic without groups counts from this time.
        message.published_at_ms = now.wall().0;
        message.published_count = u32::from(now.counter());
        let keys = || (TopicKeys::new(&shared.name, &topic), 0);
        let (keys, count) = topics.entry(topic.clone()).or_insert_with(keys);
        *count += 1;
        writes.push(publish::append(keys, message.encode_record()));
        if message.urgent {
            writes.push(publish::urgent(keys, 1));
        }
    }
    writes.extend(referrers(&writes));
    writes.into_iter().for_each(|write| tx.write(write));
    for (keys, count) in topics.values() {
        tx.write(publish::count(keys, *count));
        tx.write(publish::exists(keys));
    }
    if bytes > 0 {
        tx.write(Write::DeleteRange { range: due });
    }
    Ok(())
}
