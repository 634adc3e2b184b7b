//! Opens a group for its dispatcher: writes the [claim](crate::groups::claim), and reads the cursor and the failed messages.

use super::{assignment::Assignment, inheritance::Heir, notices};
use crate::{
    error::StoreError,
    groups::claim::{ForeignClaim, OwnClaim},
    ledger::Ledger,
    limits::COMMIT_WITHIN,
    tables::{ATTEMPTS, Claim, Cursor, Group, LogStart, Members, Trim, unpack},
    writes,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, StorageName, sandbox::schedule_time};
use outrigger_keyspace::{KeyRange, Level, Record, Stamp, TransactError, Tx, Write};
use outrigger_work::{Row, Scan};

/// The stored state of a group when its dispatcher starts.
pub(super) struct OpenedGroup {
    pub(super) claimed: OwnClaim,
    /// The revision of the last commit for the group.
    pub(super) seen: u64,
    pub(super) cursor: Cursor,
    pub(super) registered: Group,
    pub(super) members: Members,
    pub(super) ledger: Ledger,
    pub(super) holds_streams: bool,
}

/// Registers the group if it is new, claims it for `app`, and reads its state.
///
/// Fails if another process holds the claim, unless that is still `over`, whose owner no longer
/// dispatches.
pub(super) async fn open(
    assignment: &Assignment,
    app: &StorageName,
    is_handler: bool,
    over: Option<&ForeignClaim>,
) -> Result<OpenedGroup, StoreError> {
    let Assignment { topic_keys: topic, group_keys: group, .. } = assignment;
    let space = assignment.space();
    let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
    let ((cursor, registered, members), committed) =
        space.transact(deadline, |tx| claim(tx, assignment, app, is_handler, over)).await?;
    let claimed = OwnClaim { key: group.claim.clone(), revision: committed.revision };
    let mut seen = committed.revision;
    if cursor.inherits {
        seen = Heir { assignment, app, claimed: &claimed, cursor: &cursor }.inherit().await?;
    }

    let spans = unpack(Stamp::from(cursor.floor), &cursor.runs)?;
    let mut ledger =
        Ledger::new(group.clone(), &cursor, spans, assignment.settings().window_bytes / 4);
    let snapshot = space.snapshot(Level::AtLeast(seen)).await?;
    let holds_streams = snapshot.get(&topic.kept).await?.is_some();
    let mut parked = Scan::new(&*snapshot, &ATTEMPTS, KeyRange::prefix(group.attempts.clone()));
    let mono = schedule_time(&**space.world());
    let wall = space.world().wall();
    while let Some(Row { key: (.., stamp), value, .. }) = parked.next().await? {
        if value.is_spilled() && registered.skipped_to.is_some_and(|to| stamp <= to.into()) {
            continue;
        }
        ledger.restore(stamp, &value, mono.plus(notices::remaining_backoff(&value, wall)));
    }
    ledger.resume_spilled(&cursor);
    Ok(OpenedGroup { claimed, seen, cursor, registered, members, ledger, holds_streams })
}

async fn claim(
    tx: Tx,
    assignment: &Assignment,
    app: &StorageName,
    is_handler: bool,
    over: Option<&ForeignClaim>,
) -> Result<(Cursor, Group, Members), TransactError<StoreError>> {
    let Assignment { context, topic_keys: topic, group_keys: group, .. } = assignment;
    let this_process = context.own();
    // Allowed in a full store, which only consumers can drain.
    tx.making_room();
    let claim = read::<Claim>(&tx, &group.claim).await?;
    if let Some(held) =
        this_process.and_then(|process| ForeignClaim::by_another(claim.as_ref(), process))
        && over != Some(&held)
    {
        return Err(TransactError::Refused(StoreError::Held(held.owner)));
    }

    let epoch = claim.map_or(0, |claim| claim.epoch);
    let owner = this_process.unwrap_or_default().to_owned();
    let is_auxiliary = context
        .component_groups
        .of(app)
        .is_none_or(|of_component| *of_component != *assignment.group);
    put(
        &tx,
        &group.claim,
        &Claim { epoch: epoch + 1, owner, app: app.clone().into(), is_auxiliary },
    );
    if let Some(registered) = read::<Group>(&tx, &group.group).await?
        && let Some(cursor) = read::<Cursor>(&tx, &group.cursor).await?
    {
        return Ok((cursor, registered, read(&tx, &group.members).await?.unwrap_or_default()));
    }

    // A new group starts at the earliest stored message. Deleted messages count as settled, so that its lag is exact.
    let trim = read::<Trim>(&tx, &topic.trim).await?.unwrap_or_default();
    let LogStart { after: floor, deleted: settled } = trim.start();
    // The group of a component can be another one's successor. So can that of a handler, which may have had no `consumerID` before.
    let may_succeed = !is_auxiliary || is_handler;
    let inherits =
        settled > 0 && may_succeed && !context.temporary_groups.contains(&assignment.group);
    let cursor = Cursor { floor: floor.into(), settled, inherits, ..Cursor::default() };
    let registered = Group { registered_at_ms: context.space.world().wall().0, ..Group::default() };
    put(&tx, &group.group, &registered);
    put(&tx, &group.cursor, &cursor);
    tx.write(writes::exists(topic));
    Ok((cursor, registered, Members::default()))
}

async fn read<R: Record>(tx: &Tx, key: &Bytes) -> Result<Option<R>, TransactError<StoreError>> {
    let value = tx.get_raw(key).await?;
    Ok(value.map(|value| R::decode_record(value.bytes)).transpose()?)
}

fn put<R: Record>(tx: &Tx, key: &Bytes, record: &R) {
    tx.write(Write::Put { key: key.clone(), value: record.encode_record(), expires_at: None });
}
