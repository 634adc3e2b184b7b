//! Searches and counts: reads the records that the index proposes, or else all in order, and keeps those that match.

use super::{
    join::{self, Position},
    state::{self, summarize},
};
use crate::{
    client::{Order, Page, parse_position, records},
    error::WorkflowError,
    hub::{Action, Subject},
    index::Filter,
    names::EngineName,
    record::{Instance, Sealed, listed},
    tables::Keys,
    workflows::Workflows,
};
use outrigger_keyspace::{Direction, Level, Snapshot, StoreFault};
use prost::Message as _;
use std::{cmp::Ordering, time::Duration};

/// The most instances on a page, and the size of their records after which it is full.
const PAGE_ROWS_MAX: usize = 100_000;
const PAGE_BYTES_MAX: usize = 32 << 20;
/// The most records that are read from one snapshot.
const BATCH_ROWS_MAX: usize = 1_024;
/// How many batches are read for one page.
const BATCHES_MAX: usize = 100;
/// The index is ordered by time. For a listing by id, up to this many of its rows are sorted. If there are more, matches are frequent
/// enough to read the records in order.
const SORTED_MAX: usize = 5_000;
/// How many rows of the index are counted in one snapshot.
const COUNTED_ROWS: usize = 10_000;
/// How long counting goes on.
const COUNT_WITHIN: Duration = Duration::from_secs(20);

/// A page of the instances that match a filter.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Matches {
    /// The instances with their ids. There may be fewer than asked for, or none, although more follow.
    pub instances: Vec<(String, Instance)>,
    /// The position after which the search goes on; `None` on the last page.
    pub next: Option<String>,
}

/// How many instances match a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Count {
    /// Their number.
    pub instances: u64,
    /// `false` if counting has stopped after 20 seconds, so that there may be more.
    pub is_complete: bool,
}

/// Instances in order, and the position up to which there are no others; `None` if that is the end.
pub(super) type Part = (Vec<(String, Instance)>, Option<Position>);

impl Order {
    fn position_of(self, (id, instance): &(String, Instance)) -> Position {
        (if self == Self::Id { 0 } else { instance.created_us }, id.clone())
    }

    fn compare(self, one: &Position, other: &Position) -> Ordering {
        if self == Self::Newest { other.cmp(one) } else { one.cmp(other) }
    }

    /// The form that [`Order::position`] has.
    fn format(self, (created_us, id): &Position) -> String {
        if self == Self::Id { id.clone() } else { format!("{created_us}:{id}") }
    }

    fn parse(self, position: &str) -> Result<Position, WorkflowError> {
        if self == Self::Id { Ok((0, position.to_owned())) } else { parse_position(position) }
    }
}

impl Workflows {
    /// Up to `limit` workflows and sagas that match `filter`, after the [position](Order::position) `after`. An order by time is
    /// faster than that by id.
    ///
    /// # Errors
    /// [`WorkflowError::Position`], [`WorkflowError::Denied`]; when the store cannot be read.
    pub async fn search(
        &self,
        filter: &Filter,
        order: Order,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Matches, WorkflowError> {
        let after = after
            .filter(|cursor| !cursor.is_empty())
            .map(|cursor| order.parse(cursor))
            .transpose()?;
        let limit = limit.clamp(1, PAGE_ROWS_MAX);
        let mut instances = Vec::new();
        let mut ends = Vec::new();
        for engine in self.engines_in_use() {
            engine.hub().access.authorize(Action::Get, Subject::All).await?;
            // One more than the limit, to tell whether there are more.
            let (found, end) =
                Box::pin(engine.matching(filter, order, after.clone(), limit + 1)).await?;
            instances.extend(found.into_iter().map(|found| (order.position_of(&found), found)));
            ends.extend(end);
        }

        // Beyond the first end, the instances of one engine are unknown.
        let mut next = ends.into_iter().min_by(|one, other| order.compare(one, other));
        if let Some(end) = &next {
            instances.retain(|(position, _)| order.compare(position, end).is_le());
        }

        instances.sort_by(|(one, _), (other, _)| order.compare(one, other));
        if instances.len() > limit {
            instances.truncate(limit);
            next = instances.last().map(|(position, _)| position.clone());
        }
        Ok(Matches {
            instances: instances.into_iter().map(|(_, instance)| instance).collect(),
            next: next.map(|position| order.format(&position)),
        })
    }

    /// Counts the workflows and sagas that match `filter`.
    ///
    /// # Errors
    /// [`WorkflowError::Denied`]; when the store cannot be read.
    pub async fn count(&self, filter: &Filter) -> Result<Count, WorkflowError> {
        let mut count = Count { instances: 0, is_complete: true };
        for engine in self.engines_in_use() {
            engine.hub().access.authorize(Action::Get, Subject::All).await?;
            let of_engine = if filter.is_decided_by_index() && engine.is_indexed().await? {
                engine.count_in_index(filter).await?
            } else {
                let mut instances = 0;
                let is_complete = Box::pin(engine.visit(filter, |_, _| instances += 1)).await?;
                Count { instances, is_complete }
            };
            count.instances += of_engine.instances;
            count.is_complete &= of_engine.is_complete;
        }
        Ok(count)
    }

    pub(super) async fn is_indexed(&self) -> Result<bool, StoreFault> {
        let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
        state::is_complete(&*snapshot, &self.hub().engine).await
    }

    /// Counts the matches in this engine without reading their records.
    async fn count_in_index(&self, filter: &Filter) -> Result<Count, StoreFault> {
        let hub = self.hub();
        let began = hub.world().mono();
        let mut instances = 0;
        let mut after = None;
        while hub.world().mono().since(began) < COUNT_WITHIN {
            // Each round has a snapshot of its own, so that none gets old.
            let snapshot = hub.space.snapshot(Level::Linearizable).await?;
            let found = join::candidates(
                &*snapshot,
                &hub.engine,
                filter,
                Direction::Forward,
                after.as_ref(),
                COUNTED_ROWS,
            )
            .await?;
            instances += found.positions.len() as u64;
            after = found.next;
            if after.is_none() {
                return Ok(Count { instances, is_complete: true });
            }
            tokio::task::yield_now().await;
        }
        Ok(Count { instances, is_complete: false })
    }

    /// Calls `visit` with each match in this engine. Returns `false` if there was no time for all.
    pub(super) async fn visit(
        &self,
        filter: &Filter,
        mut visit: impl FnMut(String, Instance),
    ) -> Result<bool, WorkflowError> {
        let began = self.hub().world().mono();
        // The index is ordered by time, and the records by id.
        let order = if self.is_indexed().await? { Order::Newest } else { Order::Id };
        let mut after = None;
        while self.hub().world().mono().since(began) < COUNT_WITHIN {
            let (found, end) = self.batch(filter, order, after.as_ref(), BATCH_ROWS_MAX).await?;
            found.into_iter().for_each(|(id, instance)| visit(id, instance));
            after = end;
            if after.is_none() {
                return Ok(true);
            }
            tokio::task::yield_now().await;
        }
        Ok(false)
    }

    /// The next `wanted` matches in this engine, or some more. There are fewer if too many records had to be read for them.
    async fn matching(
        &self,
        filter: &Filter,
        order: Order,
        mut after: Option<Position>,
        wanted: usize,
    ) -> Result<Part, WorkflowError> {
        let mut instances = Vec::new();
        let mut bytes = 0;
        let mut rows = wanted.min(BATCH_ROWS_MAX);
        for _ in 0..BATCHES_MAX {
            let (found, end) = self.batch(filter, order, after.as_ref(), rows).await?;
            bytes += found.iter().map(|(_, instance)| instance.encoded_len()).sum::<usize>();
            instances.extend(found);
            after = end;
            if after.is_none() || instances.len() >= wanted || bytes >= PAGE_BYTES_MAX {
                break;
            }
            // Matches are rarer than hoped, so the next batch reads more.
            rows = BATCH_ROWS_MAX.min(4 * rows);
        }
        Ok((instances, after))
    }

    /// Reads up to `rows` records that may match, and returns those that do.
    pub(super) async fn batch(
        &self,
        filter: &Filter,
        order: Order,
        after: Option<&Position>,
        rows: usize,
    ) -> Result<Part, WorkflowError> {
        let engine = &self.hub().engine;
        let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
        let (mut instances, end) =
            match proposed(&*snapshot, engine, filter, order, after, rows).await? {
                Some(candidates) => records_of(&*snapshot, engine, order, candidates).await?,
                None => {
                    drop(snapshot);
                    self.in_order(filter, order, after, rows).await?
                }
            };

        let reads_payload = filter.custom_status.is_some() || filter.error_text.is_some();
        for (id, instance) in &mut instances {
            if reads_payload {
                // Without the key, the instance would seem not to match.
                Sealed::refuse(instance.sealed.as_deref())?;
            }
            // An earlier release has stored no summary, and the index may not have come to this instance yet.
            let needs_summary = filter.concerns_waits() || instance.failure.is_some();
            if needs_summary && instance.lacks_summary() {
                let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
                summarize(&*snapshot, &Keys::new(engine, id), instance).await?;
            }
        }
        instances.retain(|(_, instance)| filter.matches(instance));
        Ok((instances, end))
    }

    /// The next records in `order`, without the help of the terms.
    async fn in_order(
        &self,
        filter: &Filter,
        order: Order,
        after: Option<&Position>,
        rows: usize,
    ) -> Result<Part, WorkflowError> {
        let after = after.map(|position| order.format(position));
        let status = if let [status] = filter.status[..] { Some(status) } else { None };
        let (instances, has_more): Page =
            self.list((order, after.as_deref()), rows, status).await?;
        let is_past_times = |(created_us, _): &Position| match order {
            Order::Id => false,
            Order::Oldest => filter.until.is_some_and(|until| created_us / 1_000 >= until.0),
            Order::Newest => filter.since.is_some_and(|since| created_us / 1_000 < since.0),
        };
        let end = match instances.last().map(|last| order.position_of(last)) {
            Some(last) if has_more && !is_past_times(&last) => Some(last),
            _ => None,
        };
        Ok((instances, end))
    }
}

/// The records of `candidates`. If they are too large for one batch, the part ends with the last that is read.
async fn records_of(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    order: Order,
    candidates: join::Candidates,
) -> Result<Part, StoreFault> {
    let ids = Vec::from_iter(candidates.positions.into_iter().map(|(_, id)| id));
    let (instances, is_cut) = records(snapshot, engine, &ids).await?;
    let end =
        if is_cut { instances.last().map(|last| order.position_of(last)) } else { candidates.next };
    Ok((instances, end))
}

/// The next instances that the index proposes; `None` if it cannot help.
async fn proposed(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    filter: &Filter,
    order: Order,
    after: Option<&Position>,
    rows: usize,
) -> Result<Option<join::Candidates>, StoreFault> {
    if !state::is_complete(snapshot, engine).await? {
        return Ok(None);
    }
    let direction = match order {
        Order::Oldest => Direction::Forward,
        Order::Newest => Direction::Backward,
        Order::Id => return proposed_by_id(snapshot, engine, filter, after, rows).await,
    };
    join::candidates(snapshot, engine, filter, direction, after, rows).await.map(Some)
}

/// The same in the order by id, for which the matches in the index have to be sorted.
async fn proposed_by_id(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    filter: &Filter,
    after: Option<&Position>,
    rows: usize,
) -> Result<Option<join::Candidates>, StoreFault> {
    // The records themselves, and the status index, are ordered by id.
    let has_only_status = Filter { status: Vec::new(), ..filter.clone() }.is_empty();
    let is_listed = match filter.status[..] {
        [] => true,
        [status] => listed(status).is_some(),
        _ => false,
    };
    if has_only_status && is_listed {
        return Ok(None);
    }

    let all =
        join::candidates(snapshot, engine, filter, Direction::Forward, None, SORTED_MAX).await?;
    if all.next.is_some() {
        // See `SORTED_MAX`.
        return Ok(None);
    }

    let mut positions = Vec::from_iter(all.positions.into_iter().map(|(_, id)| (0, id)));
    positions.retain(|position| after.is_none_or(|after| position > after));
    positions.sort_unstable();
    let has_more = positions.len() > rows;
    positions.truncate(rows);
    let next = if has_more { positions.last().cloned() } else { None };
    Ok(Some(join::Candidates { positions, next }))
}
