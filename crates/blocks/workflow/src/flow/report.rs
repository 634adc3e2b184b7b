//! How many instances of each group run and wait, and what they wait for: for requests, `outrigger doctor` and metrics.

use super::{
    gate::occupancy,
    settings::stored_rule,
    standing::hash_of,
    tables::{GATES, Group, PLACES, Place, QUEUED, WINDOWS},
};
use crate::{
    Obstacle, Workflows,
    extension::owner_of,
    read::current_record,
    tables::{Keys, SLOTS},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{KeyRange, KeyTuple, Level, Record, Snapshot, StoreFault, Table};
use outrigger_resources::saga::Flow;
use outrigger_server::problems::{Apps, ListedProblem, Severity, command_line, stored_apps};
use outrigger_work::{Limit, Row, Scan};
use std::collections::BTreeMap;

/// How long a queue may stand still behind its concurrency before that is a warning: 15 minutes.
const BLOCKED_AFTER_US: u64 = 900_000_000;
/// How long a queue may wait for the first worker of its app before that is an error: a minute.
const UNSERVED_AFTER_US: u64 = 60_000_000;
/// For how many queues of an app, the oldest first, `outrigger doctor` finds the cause.
const INSPECTED_MAX: usize = 32;
const PAGE_ROWS: usize = 1_000;

/// How many rows of a table are read.
#[derive(Clone, Copy)]
pub(super) struct Effort {
    rows: usize,
    /// So that a long queue does not hide the others.
    rows_of_group: usize,
}

impl Effort {
    pub(super) const REQUEST: Self = Self { rows: 500_000, rows_of_group: 200_000 };
    const GAUGE: Self = Self { rows: 10_000, rows_of_group: 10_000 };
    const DOCTOR: Self = Self { rows: 10_000, rows_of_group: 16 };
}

/// The groups of one app that are asked for.
#[derive(Clone, Copy)]
pub(super) struct Selection<'a> {
    pub(super) app: &'a str,
    pub(super) workflow: Option<&'a str>,
    pub(super) key: Option<&'a str>,
}

/// The instances of a group.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) running: u64,
    /// Those that wait for the gate.
    pub(super) queued: u64,
    /// Those that have a place, and wait for a worker.
    pub(super) pending: u64,
    pub(super) waiting_since_us: Option<u64>,
    /// The id of one of them, whose record has the text of the key.
    pub(super) example: String,
}

impl Tally {
    fn has_waited_since(&mut self, since_us: u64) {
        self.waiting_since_us = Some(self.waiting_since_us.map_or(since_us, |it| it.min(since_us)));
    }
}

/// The tallies of groups, and whether rows were left unread.
#[derive(Default)]
pub(super) struct Census {
    pub(super) groups: BTreeMap<Group, Tally>,
    pub(super) is_cut_short: bool,
}

impl Census {
    pub(super) async fn of_queued(
        snapshot: &dyn Snapshot,
        selection: Selection<'_>,
        effort: Effort,
    ) -> Result<Self, StoreFault> {
        let mut census = Self::default();
        let count = |tally: &mut Tally, row: Row<(String, Group, u32, u64, String), _>| {
            tally.queued += 1;
            tally.has_waited_since(row.key.3);
            tally.example = row.key.4;
        };
        census.add((snapshot, &QUEUED), selection, effort, |key| &key.1, count).await?;
        Ok(census)
    }

    pub(super) async fn add_places(
        &mut self,
        snapshot: &dyn Snapshot,
        selection: Selection<'_>,
        effort: Effort,
    ) -> Result<(), StoreFault> {
        let count = |tally: &mut Tally, row: Row<(String, Group, String), Place>| {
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
        let Selection { app, workflow, key } = selection;
        let key_hash = key.map(hash_of);
        let is_selected = |group: &Group| {
            workflow.is_none_or(|name| name == group.workflow)
                && key_hash.is_none_or(|hash| hash == group.key_hash)
        };
        let mut left = match workflow.zip(key_hash) {
            Some((name, hash)) => table.range(&Group::new(name, hash).of(app)),
            None => table.range(&(app.to_owned(),)),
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
                let Some(next) = table.range(&current.of(app)).end else { return Ok(()) };
                left = KeyRange { start: next, end: left.end };
            }
        }
        self.is_cut_short = true;
        Ok(())
    }
}

/// What the queued instances of a group wait for.
pub(super) enum Hindrance {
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
    pub(super) async fn of(
        snapshot: &dyn Snapshot,
        (app, group): (&str, &Group),
        flow: Option<&Flow>,
        now_us: u64,
    ) -> Result<Self, StoreFault> {
        if let Some(limit) = flow.and_then(|flow| flow.concurrency) {
            let places = occupancy(snapshot, app, group, limit).await?;
            if let Some((_, holder)) = places.oldest.filter(|_| places.count >= limit) {
                return Ok(Self::Concurrency { holder, since_us: places.newest_us });
            }
        }
        if let Some(rate) = flow.and_then(|flow| flow.rate)
            && let Some(value) = snapshot.get(&WINDOWS.key(&group.of(app))).await?
        {
            let mut window = WINDOWS.decode(value.bytes)?;
            window.advance(rate, now_us);
            return Ok(if window.room(rate) == 0 { Self::Rate } else { Self::Worker });
        }
        Ok(Self::Worker)
    }
}

/// The stored names of those of `apps` that have queued instances.
async fn with_queues(snapshot: &dyn Snapshot, apps: &Apps) -> Result<Vec<String>, StoreFault> {
    let names = stored_apps(snapshot, &QUEUED, |key| key.0).await?;
    Ok(names.into_iter().filter(|name| apps.contains(owner_of(name))).collect())
}

/// The queues of `apps` that have stood still for long. `workflows` are those of any app.
pub(crate) async fn problems(
    workflows: &Workflows,
    apps: &Apps,
) -> Result<Vec<ListedProblem>, StoreFault> {
    let snapshot = workflows.0.space.snapshot(Level::Linearizable).await?;
    let now_us = workflows.0.now_us();
    let mut problems = Vec::new();
    for name in with_queues(&*snapshot, apps).await? {
        let has_workers = !workflows.0.members(&name).await?.is_empty();
        let all = Selection { app: &name, workflow: None, key: None };
        let census = Census::of_queued(&*snapshot, all, Effort::DOCTOR).await?;
        let since = |(group, tally): (Group, Tally)| Some((tally.waiting_since_us?, group));
        let mut queues: Vec<_> = census.groups.into_iter().filter_map(since).collect();
        queues.retain(|(since_us, _)| now_us.saturating_sub(*since_us) >= UNSERVED_AFTER_US);
        queues.sort();
        for (waiting_us, group) in queues.into_iter().take(INSPECTED_MAX) {
            let flow = stored_rule(&*snapshot, &name, &group.workflow).await?.map(|it| it.flow);
            let app = owner_of(&name);
            let problem = |severity, since_us: u64| {
                let what = format!("queued instances of {} do not start", group.workflow);
                ListedProblem::new(severity, "workflow-queue-blocked", app, what)
                    .since(Wall(since_us / 1_000))
            };
            match Hindrance::of(&*snapshot, (&name, &group), flow.as_deref(), now_us).await? {
                Hindrance::Concurrency { holder, since_us }
                    if now_us.saturating_sub(since_us.max(waiting_us)) >= BLOCKED_AFTER_US =>
                {
                    let record = current_record(&*snapshot, &Keys::new(&name, &holder)).await?;
                    let status = record.as_ref().map_or("gone", crate::api::status).to_lowercase();
                    let cause = format!(
                        "their key has reached its concurrency; the oldest instance that counts is {holder}, which is {status}"
                    );
                    let next = command_line("workflow show", &[&holder], Some(app));
                    let problem = problem(Severity::Warning, since_us.max(waiting_us));
                    problems.push(problem.cause(cause).next(next).about("workflow", &holder));
                }
                Hindrance::Worker if !has_workers => {
                    let problem = problem(Severity::Error, waiting_us);
                    problems
                        .push(problem.cause(Obstacle::NoWorker.to_string()).next("outrigger list"));
                }
                _ => {}
            }
        }
    }
    Ok(problems)
}

/// By app and workflow, how many instances of `apps` wait for a limit.
pub(crate) async fn queued_counts(
    snapshot: &dyn Snapshot,
    apps: &Apps,
) -> Result<BTreeMap<[String; 2], u64>, StoreFault> {
    let mut counts = BTreeMap::new();
    for name in with_queues(snapshot, apps).await? {
        let all = Selection { app: &name, workflow: None, key: None };
        for (group, tally) in Census::of_queued(snapshot, all, Effort::GAUGE).await?.groups {
            *counts.entry([owner_of(&name).to_owned(), group.workflow]).or_default() +=
                tally.queued;
        }
    }
    Ok(counts)
}

/// How many gates of `app` are due. They need a worker, so an app that is scaled to zero has to start for them.
pub(crate) async fn due_gates(
    snapshot: &dyn Snapshot,
    app: &str,
    now_us: u64,
) -> Result<u64, StoreFault> {
    let one = Limit { rows: 1, ..Limit::NONE };
    let all = GATES.range(&(app.to_owned(),));
    if Scan::new(snapshot, &GATES, all).limit(one).next().await?.is_none() {
        return Ok(0);
    }
    let mut count = 0;
    for slot in 0..SLOTS {
        let at = |time_us: u64| GATES.start_with(&(app.to_owned(), slot, time_us));
        let due = KeyRange::new(at(0), at(now_us + 1));
        let page = Limit { rows: PAGE_ROWS, ..Limit::NONE };
        count += Scan::new(snapshot, &GATES, due).limit(page).rows().await?.len() as u64;
    }
    Ok(count)
}
