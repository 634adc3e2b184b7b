//! Child workflows and activities of other apps that were requested before a backup, but are only a message in an inbox.
//!
//! They may have run since. A restore takes their messages out of the inboxes, and the ruling on the instance that has requested them
//! puts them back or drops them.

use crate::{
    events::decoded,
    names::owner_of,
    read::current_record,
    tables::{INBOX, INSTANCES, Keys, Message, Origin, WITHHELD, Withheld, put},
};
use outrigger_keyspace::{Level, Space, StoreFault, Tx, Write};
use outrigger_proto::workflows::history_event::EventType;
use outrigger_work::{Limit, Scan, rewrite_range};

const BATCH: Limit = Limit { rows: 250, bytes: 1 << 20 };

/// The instance that waits for the work which a `message` to `app` requests.
fn requester(app: &str, message: &Message) -> Result<Option<Keys>, StoreFault> {
    if let Some(caller) = &message.requested_by {
        return Ok(Some(Keys::new(&caller.app, &caller.instance)));
    }
    let Some(EventType::ExecutionStarted(start)) = decoded(&message.event)?.event_type else {
        return Ok(None);
    };
    let origin = start.parent_instance.map(|parent| Origin::of(&parent, app));
    Ok(origin.map(|origin| Keys::new(&origin.app, &origin.instance)))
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
            let (app, instance, stamp) = row.key;
            let inbox = Keys::new(&app, &instance);
            let mut message = row.value;
            if let Some(requester) = requester(&app, &message)? {
                let is_stopped = current_record(&*snapshot, &requester)
                    .await?
                    .is_some_and(|record| record.is_stopped());
                // A start is refused anyway while its id is taken.
                let known =
                    snapshot.get(&inbox.record).await?.map(|row| INSTANCES.decode(row.bytes));
                let is_free = known.transpose()?.is_none_or(|record| record.has_ended());
                current = (is_stopped && is_free).then(|| (inbox.clone(), requester));
            }
            let Some((_, requester)) =
                current.as_ref().filter(|(known, _)| known.record == inbox.record)
            else {
                continue;
            };
            // The processes that a claim or an offer names are gone.
            message.has_begun |= message.claim.take().is_some();
            if message.offer.take().is_some() {
                writes.push(inbox.offers_write(0, false));
            }
            let key = WITHHELD.key(&(requester.app.clone(), requester.instance.clone(), stamp));
            writes.push(put(key, &Withheld { app, instance, message }));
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
        let inbox = Keys::new(&withheld.app, &withheld.instance);
        tx.delete(&WITHHELD, key);
        inbox.enqueue_writes(&withheld.message).into_iter().for_each(|write| tx.write(write));
        tx.write(inbox.notice_write());
    };
    rewrite_range(space, &WITHHELD, WITHHELD.range(&requester.pair()), |_| true, send)
        .await
        .map(drop)
}

/// How many messages to `app` are withheld.
pub(crate) async fn count(space: &Space, app: &str) -> Result<u64, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut rows = Scan::new(&*snapshot, &WITHHELD, WITHHELD.range(&()));
    let mut count = 0;
    while let Some(row) = rows.next().await? {
        count += u64::from(owner_of(&row.value.app) == app);
    }
    Ok(count)
}

/// The write that drops the requests of an instance.
pub(crate) fn deletion(requester: &Keys) -> Write {
    Write::DeleteRange { range: WITHHELD.range(&requester.pair()) }
}
