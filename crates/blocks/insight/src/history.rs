//! The counts in the store, at three resolutions: adding to them, reading them, and removing the oldest.

use crate::{
    naming::{Naming, merge_edges},
    objective::Objective,
    quotes,
    tables::{COUNTS, ERASURE, Edge, Edges, SIZES},
};
use outrigger_kernel::{Deadline, StorageName, within};
use outrigger_keyspace::{KeyRange, Level, Snapshot, Space, StoreFault, TransactError, Write};
use outrigger_work::Scan;
use prost::Message;
use std::{collections::BTreeMap, time::Duration};

/// The timeout of a commit.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The length of the intervals that counts are kept in, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Resolution {
    pub(crate) seconds: u64,
    kept_seconds: u64,
    /// Its share of the room, in eighths.
    eighths: u64,
}

pub(crate) const FINEST: Resolution = Resolution { seconds: 10, kept_seconds: 20 * 60, eighths: 1 };
pub(crate) const MINUTES: Resolution =
    Resolution { seconds: 60, kept_seconds: 7 * 3_600, eighths: 3 };
pub(crate) const HOURS: Resolution =
    Resolution { seconds: 3_600, kept_seconds: 31 * 86_400, eighths: 4 };
const RESOLUTIONS: [Resolution; 3] = [FINEST, MINUTES, HOURS];

/// New counts, by the start of their interval of [`FINEST`] and their app.
pub(crate) type Increments = BTreeMap<(u64, StorageName), Vec<Edge>>;

impl Resolution {
    /// The finest one that reaches back `age_ms`.
    pub(crate) fn reaching(age_ms: u64) -> Self {
        RESOLUTIONS.into_iter().find(|resolution| age_ms <= resolution.kept_ms()).unwrap_or(HOURS)
    }

    pub(crate) fn step_ms(self) -> u64 {
        self.seconds * 1_000
    }

    pub(crate) fn kept_ms(self) -> u64 {
        self.kept_seconds * 1_000
    }

    /// The start of the interval that holds `time_ms`.
    pub(crate) fn start_of(self, time_ms: u64) -> u64 {
        time_ms - time_ms % self.step_ms()
    }

    /// The rows of the intervals that begin from `from_ms` and before `to_ms`.
    fn rows(self, from_ms: u64, to_ms: u64) -> KeyRange {
        KeyRange::new(
            COUNTS.start_with(&(self.seconds, from_ms)),
            COUNTS.start_with(&(self.seconds, to_ms)),
        )
    }
}

/// What `increments` add to the rows of all resolutions. Edges from before an erasure at `erased_ms` lose their quotes.
fn rows_of(
    increments: &Increments,
    erased_ms: Option<u64>,
    objectives: &[Objective],
) -> BTreeMap<(u64, u64, StorageName), Vec<Edge>> {
    let mut rows = BTreeMap::<_, Vec<Edge>>::new();
    for ((time_ms, app), edges) in increments {
        let erased = erased_ms
            .filter(|until_ms| edges.iter().any(|edge| edge.counts.first_ms <= *until_ms))
            .map(|until_ms| quotes::erased(edges, until_ms, app, objectives));
        for step in RESOLUTIONS {
            let row = rows.entry((step.seconds, step.start_of(*time_ms), app.clone())).or_default();
            merge_edges(row, erased.as_ref().unwrap_or(edges), Naming { app, objectives });
        }
    }
    rows
}

/// Adds `increments` to every resolution, in one commit.
pub(crate) async fn add(
    space: &Space,
    increments: &Increments,
    objectives: &[Objective],
) -> Result<(), StoreFault> {
    if increments.is_empty() {
        return Ok(());
    }

    let adding = space.transact(Deadline::after(&**space.world(), TIMEOUT), |tx| async move {
        let erasure = tx.get(&ERASURE, &()).await?;
        let rows = rows_of(increments, erasure.map(|(erasure, _)| erasure.time_ms), objectives);
        let stored =
            futures_util::future::try_join_all(rows.keys().map(|key| tx.get(&COUNTS, key))).await?;
        for ((key, more), stored) in rows.iter().zip(stored) {
            let (seconds, start_ms, app) = key;
            let key_bytes = if stored.is_none() { COUNTS.key(key).len() } else { 0 };
            let mut row: Edges = stored.map(|(row, _)| row).unwrap_or_default();
            let before = row.encoded_len();
            merge_edges(&mut row.edges, more, Naming { app, objectives });
            // The sum is written even if it stays the same, since its revision tells readers that the interval has changed.
            let delta = (row.encoded_len() + key_bytes).cast_signed() - before.cast_signed();
            tx.write(Write::Add { key: SIZES.key(&(*seconds, *start_ms)), delta: delta as i64 });
            tx.put(&COUNTS, key, &row, None);
        }
        tx.relaxed();
        Ok::<_, TransactError<StoreFault>>(())
    });
    Box::pin(adding).await.map(drop).map_err(TransactError::into_error)
}

/// One interval that has counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interval {
    pub(crate) start_ms: u64,
    /// Changes whenever its counts do.
    pub(crate) revision: u64,
    pub(crate) bytes: u64,
}

/// The intervals of one resolution, the oldest first.
pub(crate) async fn intervals(
    snapshot: &dyn Snapshot,
    step: Resolution,
) -> Result<Vec<Interval>, StoreFault> {
    let rows = Scan::new(snapshot, &SIZES, SIZES.range(&(step.seconds,))).rows().await?.into_iter();
    Ok(rows
        .map(|row| Interval {
            start_ms: row.key.1,
            revision: row.revision,
            bytes: row.value.0.unsigned_abs(),
        })
        .collect())
}

/// Calls `visit` with the start of the interval, the app and the edge, for all counts from `from_ms` and before `to_ms`.
pub(crate) async fn read(
    snapshot: &dyn Snapshot,
    step: Resolution,
    (from_ms, to_ms): (u64, u64),
    mut visit: impl FnMut(u64, &StorageName, &Edge) + Send,
) -> Result<(), StoreFault> {
    if from_ms >= to_ms {
        return Ok(());
    }
    let mut scan = Scan::new(snapshot, &COUNTS, step.rows(from_ms, to_ms));
    while let Some(row) = scan.next().await? {
        let (_, start_ms, app) = &row.key;
        row.value.edges.iter().for_each(|edge| visit(*start_ms, app, edge));
        // A month of counts is megabytes to decode, on a thread that serves requests too.
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}

/// Removes the intervals that are too old, and further ones from the oldest on until all fit in `bytes_max`. The newest stays.
pub(crate) async fn trim(space: &Space, bytes_max: u64) -> Result<(), StoreFault> {
    let trimming = async {
        let snapshot = space.snapshot(Level::Local).await?;
        let mut writes = Vec::new();
        for step in RESOLUTIONS {
            let oldest_ms = step.start_of(space.now().0.saturating_sub(step.kept_ms()));
            let stored = intervals(&*snapshot, step).await?;
            let mut bytes = 0;
            let last_removed = stored.iter().rev().enumerate().find(|(index, interval)| {
                bytes += interval.bytes;
                interval.start_ms < oldest_ms || *index > 0 && bytes > bytes_max / 8 * step.eighths
            });
            if let Some((_, Interval { start_ms, .. })) = last_removed {
                let sizes = KeyRange::new(
                    SIZES.key(&(step.seconds, 0)),
                    SIZES.key(&(step.seconds, start_ms + 1)),
                );
                writes.extend(
                    [step.rows(0, start_ms + 1), sizes].map(|range| Write::DeleteRange { range }),
                );
            }
        }

        if !writes.is_empty() {
            space.write_making_room(writes).await?;
        }
        Ok(())
    };

    let world = &**space.world();
    within(world, Deadline::after(world, TIMEOUT), Box::pin(trimming))
        .await
        .unwrap_or(Err(StoreFault::Elapsed))
}
