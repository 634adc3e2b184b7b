//! Removes parked messages from a group: one that an operator skips, a skipped backlog, or those of an erased stream.

use super::notice;
use crate::tables::{ATTEMPTS, Attempts, Claim, GroupKeys};
use outrigger_keyspace::{KeyRange, Level, Record, Space, Stamp, StoreFault, Write};
use outrigger_work::{Limit, Scan};

/// The parked messages that are looked at for one commit.
const PAGE: Limit = Limit { rows: 2_000, bytes: 1 << 20 };

/// Deletes the parked messages in `range` of a group's attempts that `is_meant` selects. Returns whether there were any.
///
/// The last commit also ends the group's dispatcher, which may have them in memory. It has the first of them, so that the later ones
/// of a key are gone before the one that holds them back.
pub(crate) async fn remove_parked(
    space: &Space,
    keys: &GroupKeys,
    mut range: KeyRange,
    is_meant: impl Fn(Stamp, &Attempts) -> bool,
) -> Result<bool, StoreFault> {
    let mut writes = Vec::new();
    loop {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let mut rows =
            Scan::new(&*snapshot, &ATTEMPTS, range.clone()).backward().limit(PAGE).rows().await?;
        let Some(first) = rows.last() else { break };
        range.end = Some(first.stored_key.clone());
        rows.retain(|row| is_meant(row.key.4, &row.value));
        if !rows.is_empty() && !writes.is_empty() {
            space.write_making_room(std::mem::take(&mut writes)).await?;
        }
        writes.extend(rows.iter().flat_map(|row| keys.unpark(row.key.4)));
    }

    if writes.is_empty() {
        return Ok(false);
    }

    // Without a claim, consumers would take the group for replayed and give up their deliveries. With one that has no owner, they
    // take those to the next dispatcher.
    if let Some(stored) = space.snapshot(Level::Linearizable).await?.get(&keys.claim).await? {
        let released = Claim { owner: String::new(), ..Claim::decode_record(stored.bytes)? };
        writes.push(Write::Put {
            key: keys.claim.clone(),
            value: released.encode_record(),
            expires_at: None,
        });
    } else {
        writes.push(Write::Delete { key: keys.claim.clone() });
    }

    writes.extend(notice::for_ended_claim(keys));
    space.write_making_room(writes).await?;
    Ok(true)
}
