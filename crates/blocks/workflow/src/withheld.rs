//! Child workflows and activities of other apps that were requested before a backup, but are only a message in an inbox.
//!
//! They may have run since. A restore takes their messages out of the inboxes, and the ruling on the instance that has requested them
//! puts them back or drops them.

use crate::{
    events::decoded,
    names::EngineName,
    read::current_record,
    tables::{INBOX, INSTANCES, Keys, Message, Origin, WITHHELD, Withheld, put},
};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Level, Space, StoreFault, Tx, Write};
use outrigger_proto::workflows::history_event::EventType;
use outrigger_work::{Limit, Scan, rewrite_range};

const BATCH: Limit = Limit { rows: 250, bytes: 1 << 20 };

/// The instance that waits for the work which a `message` to `engine` requests.
fn requester(engine: &EngineName, message: &Message) -> Result<Option<Keys>, StoreFault> {
    if let Some(caller) = &message.requested_by {
        return Ok(Some(caller.keys()));
    }
    let Some(EventType::ExecutionStarted(start)) = decoded(&message.event)?.event_type else {
        return Ok(None);
    };
    let origin = start.parent_instance.map(|parent| Origin::of(&parent, engine));
    Ok(origin.map(|origin| origin.keys()))
}

/// Takes the requests of stopped instances out of all inboxes. No runtime may use the store meanwhile.
pub(crate) async fn withhold(space: &Space) -> Result<(), StoreFault> {
    let mut rest = INBOX.range(&());
    // The inbox of the last request, and its requester. Later messages in that inbox are for the child that it starts.
    let mut current: Option<(Keys, Keys)> = None;
    loop {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &INBOX, rest.clone()).limit(BATCH).rows().await?;
        let Some(last) = rows.last() else { return Ok(()) };
        rest = rest.after(&last.stored_key);

        let mut writes = Vec::new();
        for row in rows {
            let (engine, instance, stamp) = row.key;
            let inbox = Keys::new(&engine, &instance);
            let mut message = row.value;
            if let Some(requester) = requester(&engine, &message)? {
                let is_stopped = current_record(&*snapshot, &requester)
                    .await?
                    .is_some_and(|record| record.is_stopped());
                // A start is refused anyway while its id is taken.
                let occupant =
                    snapshot.get(&inbox.record).await?.map(|row| INSTANCES.decode(row.bytes));
                let is_free = occupant.transpose()?.is_none_or(|record| record.has_ended());
                current = (is_stopped && is_free).then(|| (inbox.clone(), requester));
            }

            let Some((_, requester)) =
                current.as_ref().filter(|(last_inbox, _)| last_inbox.record == inbox.record)
            else {
                continue;
            };

            // The processes that a claim or an offer names are gone.
            message.has_begun |= message.claim.take().is_some();
            if message.offer.take().is_some() {
                writes.push(inbox.no_offers_write());
            }
            let key = WITHHELD.key(&(requester.engine.clone(), requester.instance.clone(), stamp));
            writes.push(put(key, &Withheld { engine: engine.into(), instance, message }));
            writes.push(Write::Delete { key: row.stored_key });
        }

        if !writes.is_empty() {
            space.write(writes).await?;
        }
    }
}

/// Puts the requests of an instance back into their inboxes.
pub(crate) async fn release(space: &Space, requester: &Keys) -> Result<(), StoreFault> {
    let send = |tx: &Tx, key: &_, withheld: Withheld| {
        let inbox = Keys::from_text(&withheld.engine, &withheld.instance);
        tx.delete(&WITHHELD, key);
        inbox.enqueue_writes(&withheld.message).into_iter().for_each(|write| tx.write(write));
        tx.write(inbox.notice_write());
    };
    rewrite_range(space, &WITHHELD, WITHHELD.range(&requester.pair()), |_| true, send)
        .await
        .map(drop)
}

/// How many messages to the engines of `app` are withheld.
pub(crate) async fn count(space: &Space, app: &StorageName) -> Result<u64, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut rows = Scan::new(&*snapshot, &WITHHELD, WITHHELD.range(&()));
    let mut count = 0;
    while let Some(row) = rows.next().await? {
        count += u64::from(EngineName::from_text(row.value.engine).app() == app);
    }
    Ok(count)
}

/// The write that drops the requests of an instance.
pub(crate) fn deletion(requester: &Keys) -> Write {
    Write::DeleteRange { range: WITHHELD.range(&requester.pair()) }
}
