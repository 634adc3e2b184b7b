//! Garbage collection of blobs that no stored message refers to.
//!
//! A message is only copied while it is stored, so a blob without references in one snapshot never gets another. Every step can
//! be repeated, by any process.

use super::blobs::{CONCURRENCY, ClaimChecks};
use crate::{
    error::StoreError,
    tables::{BLOBS, REFERRERS, Referrer, Upload, blob_in_row, stamped},
};
use futures_util::future::try_join_all;
use outrigger_kernel::Wall;
use outrigger_keyspace::{
    Corrupt, Direction, KeyRange, Level, Record, Snapshot, Space, StoreFault, Write,
};
use outrigger_work::{Row, Scan, pins};
use std::{collections::BTreeMap, error::Error, sync::Arc, time::Duration};

/// How long a blob is kept whose message was never committed; far longer than uploads may take.
const ORPHAN_AGE: Duration = Duration::from_secs(60 * 60);
/// The pause between two passes over all blobs.
const INTERVAL: Duration = Duration::from_secs(5);
/// Blobs examined at once. The pause after them is `PAUSE_FACTOR` times as long as that took.
const PAGE: usize = 200;
const PAUSE_FACTOR: u32 = 20;

/// Collects until it is stopped. While there are no blobs, nothing runs.
pub(crate) async fn run(claim_checks: Arc<ClaimChecks>) {
    let range = BLOBS.range(&(claim_checks.broker.to_string(),));
    let mut changes = claim_checks.space.watch(range.clone());
    loop {
        claim_checks.space.world().sleep(INTERVAL).await;
        match pass(&claim_checks, range.clone()).await {
            Ok(true) => {}
            Ok(false) => drop(changes.changed().await),
            Err(error) => {
                tracing::warn!(broker = %claim_checks.broker, %error, "claim check payloads could not be deleted");
            }
        }
    }
}

/// Deletes the unreferenced blobs of `range`. Returns whether there were any blobs.
async fn pass(
    claim_checks: &ClaimChecks,
    mut range: KeyRange,
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let space = &claim_checks.space;
    let world = claim_checks.space.world();
    let mut any = false;
    loop {
        let begun = world.mono();
        let now = space.now();
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let page = snapshot.scan(&range, PAGE, Direction::Forward).await?;
        let Some(last) = page.entries.last() else { return Ok(any) };
        // Leave the work to a process that has the blob store configured.
        let Ok(store) = claim_checks.store() else { return Ok(true) };
        range = range.after(&last.key);
        any = true;

        let mut names = Vec::new();
        let mut marks = Vec::new();
        let mut deletes = Vec::new();
        let pinned_after =
            pins::pinned_after(&*space.whole().snapshot(Level::Linearizable).await?).await?;
        let location = store.location();
        let mut relocations = Vec::new();
        for entry in page.entries {
            let (_, name) = BLOBS.decode_key(&entry.key)?;
            let upload = Upload::decode_record(entry.value.bytes)?;
            let started = Wall(upload.started_at_ms);
            if is_referenced(&*snapshot, &name, pinned_after)
                .await?
                .unwrap_or(now.since(started) < ORPHAN_AGE)
            {
                // Backups need the location. 0.2 and 0.3 did not record it, and the blobs may have been moved.
                if upload.location != location {
                    let value = Upload { location: location.clone(), ..upload }.encode_record();
                    relocations
                        .push((name, Write::Put { key: entry.key, value, expires_at: None }));
                }
                continue;
            }

            let key = entry.key;
            let value = Upload::default().encode_record();
            marks.push(Write::Put { key: key.clone(), value, expires_at: None });
            marks.push(Write::DeleteRange { range: REFERRERS.range(&(name.clone(),)) });
            deletes.push(Write::Delete { key });
            names.push(name);
        }

        drop(snapshot);
        for (name, relocation) in relocations {
            if store.get(&name).await.is_ok_and(|blob| blob.is_some()) {
                space.write_making_room(vec![relocation]).await?;
            }
        }

        if names.is_empty() {
            world.sleep(world.mono().since(begun) * PAUSE_FACTOR).await;
            continue;
        }

        // Verdicts are committed without a flush. This flushes them, so no power failure restores a message without its blob.
        space.write_making_room(marks).await?;
        for chunk in names.chunks(CONCURRENCY) {
            try_join_all(chunk.iter().map(|name| store.delete(name))).await?;
        }
        space.write_making_room(deletes).await?;
    }
}

/// Whether a stored message refers to the blob, or one that a backup has yet to see; `None` if it has no referrers.
async fn is_referenced(
    snapshot: &dyn Snapshot,
    name: &str,
    pinned_after: u64,
) -> Result<Option<bool>, StoreError> {
    let mut scan = Scan::new(snapshot, &REFERRERS, REFERRERS.range(&(name.to_owned(),)));
    let mut referenced = None;
    while let Some(Row { key: (_, mut stamp), value, .. }) = scan.next().await? {
        if stamp.revision > pinned_after {
            return Ok(Some(true));
        }

        let Referrer { mut key, before } = value;
        if let Some(before) = before {
            let index = u16::try_from(before).ok().and_then(|by| stamp.index.checked_sub(by));
            stamp.index = index.ok_or(Corrupt("a referrer points outside its commit"))?;
            key = stamped(&key, stamp);
        }
        if snapshot.get(&key).await?.is_some_and(|row| blob_in_row(&key, &row.bytes).is_some()) {
            return Ok(Some(true));
        }
        referenced = Some(false);
    }
    Ok(referenced)
}

/// As [`stored_blobs`], with those whose upload or deletion was interrupted.
///
/// # Errors
/// When the store cannot be read.
pub async fn all_blobs(space: &Space) -> Result<BTreeMap<String, String>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let rows = Scan::new(&*snapshot, &BLOBS, BLOBS.range(&())).rows().await?;
    Ok(rows.into_iter().map(|row| (row.key.1, row.value.location)).collect())
}

/// The [location](super::BlobStore::location) of each blob that has been uploaded and is not being deleted, by its name.
///
/// # Errors
/// When the store cannot be read.
pub async fn stored_blobs(space: &Space) -> Result<BTreeMap<String, String>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut blobs = Scan::new(&*snapshot, &BLOBS, BLOBS.range(&()));
    let mut by_name = BTreeMap::new();
    while let Some(Row { key: (_, name), value, .. }) = blobs.next().await? {
        let referrers =
            snapshot.scan(&REFERRERS.range(&(name.clone(),)), 1, Direction::Forward).await?;
        if !referrers.entries.is_empty() {
            by_name.insert(name, value.location);
        }
    }
    Ok(by_name)
}
