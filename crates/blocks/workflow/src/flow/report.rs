//! How many instances of each group run and wait, and what they wait for: for requests, `outrigger doctor` and metrics.

use super::{
    gate::occupancy,
    standing::hash_of,
    tables::{GATES, Group, PLACES, Place, QUEUED, WINDOWS},
};
use crate::{names::EngineName, read::stored_engines, tables::SLOTS};
use outrigger_keyspace::{KeyRange, KeyTuple, Record, Snapshot, StoreFault, Table};
use outrigger_resources::saga::Flow;
use outrigger_server::problems::Apps;
use outrigger_work::{Limit, Row, Scan};
use std::collections::BTreeMap;

const PAGE_ROWS: usize = 1_000;

/// How many rows of a table are read.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    rows: usize,
    /// So that a long queue does not hide the others.
    rows_of_group: usize,
}

impl Effort {
    pub(crate) const REQUEST: Self = Self { rows: 500_000, rows_of_group: 200_000 };
    const GAUGE: Self = Self { rows: 10_000, rows_of_group: 10_000 };
    pub(crate) const DOCTOR: Self = Self { rows: 10_000, rows_of_group: 16 };
}

/// The groups of one app that are asked for.
#[derive(Clone, Copy)]
pub(crate) struct Selection<'a> {
    pub(crate) engine: &'a EngineName,
    pub(crate) workflow: Option<&'a str>,
    pub(crate) key: Option<&'a str>,
}

/// The instances of a group.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) running: u64,
    /// Those that wait for the gate.
    pub(crate) queued: u64,
    /// Those that have a place, and wait for a worker.
    pub(crate) pending: u64,
    pub(crate) waiting_since_us: Option<u64>,
    /// The id of one of them, whose record has the text of the key.
    pub(crate) example: String,
}

impl Tally {
    fn has_waited_since(&mut self, since_us: u64) {
        self.waiting_since_us =
            Some(self.waiting_since_us.map_or(since_us, |earliest_us| earliest_us.min(since_us)));
    }
}

/// The tallies of groups, and whether rows were left unread.
#[derive(Default)]
pub(crate) struct Census {
    pub(crate) groups: BTreeMap<Group, Tally>,
    pub(crate) is_cut_short: bool,
}

impl Census {
    pub(crate) async fn of_queued(
        snapshot: &dyn Snapshot,
        selection: Selection<'_>,
        effort: Effort,
    ) -> Result<Self, StoreFault> {
        let mut census = Self::default();
        let count = |tally: &mut Tally, row: Row<(EngineName, Group, u32, u64, String), _>| {
            tally.queued += 1;
            tally.has_waited_since(row.key.3);
            tally.example = row.key.4;
        };
        census.add((snapshot, &QUEUED), selection, effort, |key| &key.1, count).await?;
        Ok(census)
    }

    pub(crate) async fn add_places(
        &mut self,
        snapshot: &dyn Snapshot,
        selection: Selection<'_>,
        effort: Effort,
    ) -> Result<(), StoreFault> {
        let count = |tally: &mut Tally, row: Row<(EngineName, Group, String), Place>| {
            if row.value.is_pending {
                tally.pending += 1;
                tally.has_waited_since(row.value.since_us);
            } else {
                tally.running += 1;
            }
            tally.example = row.key.2;
        };
        self.add((snapshot, &PLACES), selection, effort, |key| &key.1, count).await
    }

    /// Counts the rows of `table`, whose keys begin with the app and the group.
    async fn add<K: KeyTuple, V: Record>(
        &mut self,
        (snapshot, table): (&dyn Snapshot, &Table<K, V>),
        selection: Selection<'_>,
        effort: Effort,
        group_of: fn(&K) -> &Group,
        count: impl Fn(&mut Tally, Row<K, V>),
    ) -> Result<(), StoreFault> {
        let Selection { engine, workflow, key } = selection;
        let key_hash = key.map(hash_of);
        let is_selected = |group: &Group| {
            workflow.is_none_or(|name| name == group.workflow)
                && key_hash.is_none_or(|hash| hash == group.key_hash)
        };
        let mut left = match workflow.zip(key_hash) {
            Some((name, hash)) => table.range(&Group::new(name, hash).of(engine)),
            None => table.range(&(engine.clone(),)),
        };
        let page = Limit { rows: PAGE_ROWS.min(effort.rows_of_group), ..Limit::NONE };

        // The group of the last row, and how many of its rows have been read.
        let mut current = Group::new("", 0);
        let mut of_current = 0;
        for _ in 0..effort.rows / page.rows {
            let mut scan = Scan::new(snapshot, table, left.clone()).limit(page);
            let rows = scan.rows().await?;
            let Some(last) = rows.last() else { return Ok(()) };
            left = left.after(&last.stored_key);
            for row in rows {
                if *group_of(&row.key) != current {
                    current = group_of(&row.key).clone();
                    of_current = 0;
                }
                of_current += 1;
                if is_selected(&current) {
                    count(self.groups.entry(current.clone()).or_default(), row);
                }
            }

            if !scan.has_more() {
                return Ok(());
            }
            if !is_selected(&current) || of_current >= effort.rows_of_group {
                self.is_cut_short |= is_selected(&current);
                let Some(next) = table.range(&current.of(engine)).end else { return Ok(()) };
                left = KeyRange { start: next, end: left.end };
            }
        }
        self.is_cut_short = true;
        Ok(())
    }
}

/// What the queued instances of a group wait for.
pub(crate) enum Hindrance {
    /// All places are taken.
    Concurrency {
        /// The instance that has had its place longest.
        holder: String,
        /// When the last place was given.
        since_us: u64,
    },
    /// The rate allows no start yet.
    Rate,
    /// No limit: the gate has yet to run, in a process that has a worker.
    Worker,
}

impl Hindrance {
    pub(crate) async fn of(
        snapshot: &dyn Snapshot,
        (engine, group): (&EngineName, &Group),
        flow: Option<&Flow>,
        now_us: u64,
    ) -> Result<Self, StoreFault> {
        if let Some(limit) = flow.and_then(|flow| flow.concurrency) {
            let places = occupancy(snapshot, engine, group, limit).await?;
            if places.count >= limit
                && let Some((_, holder)) = places.oldest
            {
                return Ok(Self::Concurrency { holder, since_us: places.newest_us });
            }
        }

        if let Some(rate) = flow.and_then(|flow| flow.rate)
            && let Some(value) = snapshot.get(&WINDOWS.key(&group.of(engine))).await?
        {
            let mut window = WINDOWS.decode(value.bytes)?;
            window.advance(rate, now_us);
            return Ok(if window.room(rate) == 0 { Self::Rate } else { Self::Worker });
        }
        Ok(Self::Worker)
    }
}

/// The engines of `apps` that have queued instances.
pub(crate) async fn with_queues(
    snapshot: &dyn Snapshot,
    apps: &Apps,
) -> Result<Vec<EngineName>, StoreFault> {
    let names = stored_engines(snapshot, &QUEUED, |key| key.0.into()).await?;
    Ok(names.into_iter().filter(|name| apps.contains(name.app())).collect())
}

/// By app and workflow, how many instances of `apps` wait for a limit.
pub(crate) async fn queued_counts(
    snapshot: &dyn Snapshot,
    apps: &Apps,
) -> Result<BTreeMap<[String; 2], u64>, StoreFault> {
    let mut counts = BTreeMap::new();
    for name in with_queues(snapshot, apps).await? {
        let all = Selection { engine: &name, workflow: None, key: None };
        for (group, tally) in Census::of_queued(snapshot, all, Effort::GAUGE).await?.groups {
            *counts.entry([name.app().to_string(), group.workflow]).or_default() += tally.queued;
        }
    }
    Ok(counts)
}

/// How many gates of `engine` are due. They need a worker, so an app that is scaled to zero has to start for them.
pub(crate) async fn due_gates(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    now_us: u64,
) -> Result<u64, StoreFault> {
    let one = Limit { rows: 1, ..Limit::NONE };
    let all = GATES.range(&(engine.clone(),));
    if Scan::new(snapshot, &GATES, all).limit(one).next().await?.is_none() {
        return Ok(0);
    }

    let mut count = 0;
    for slot in 0..SLOTS {
        let at = |time_us: u64| GATES.start_with(&(engine.clone(), slot, time_us));
        let due = KeyRange::new(at(0), at(now_us + 1));
        let page = Limit { rows: PAGE_ROWS, ..Limit::NONE };
        count += Scan::new(snapshot, &GATES, due).limit(page).rows().await?.len() as u64;
    }
    Ok(count)
}
