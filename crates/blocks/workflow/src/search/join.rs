//! Finds the instances that the index has under several terms, without reading their records.
//!
//! The rows of each term are ordered by time of creation and id. So an intersection is a zig-zag join: each condition in turn skips
//! to the position that the one before has reached. Its cost follows the rarest condition, not the number of instances.

use crate::{
    index::Filter,
    names::EngineName,
    tables::{BY_TIME, TERMS},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, KeyRange, KeyReader, KeyTuple, Snapshot, StoreFault};
use std::collections::VecDeque;

/// How many rows of a term one read fetches: at first, at least, and at most.
const ROWS_FIRST: usize = 32;
const ROWS_MIN: usize = 4;
const ROWS_MAX: usize = 1_024;
/// How many positions a join may reject before it returns, so that no snapshot gets old.
const REJECTED_MAX: usize = 2_000;

/// The time of creation and the id of an instance. In the order by id, the time is 0.
pub(super) type Position = (u64, String);

/// Instances that may match, in order.
pub(super) struct Candidates {
    pub(super) positions: Vec<Position>,
    /// The position after which there may be more.
    pub(super) next: Option<Position>,
}

/// Up to `max` instances of `engine` after `after` that meet the indexed conditions of `filter`.
pub(super) async fn candidates(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    filter: &Filter,
    direction: Direction,
    after: Option<&Position>,
    max: usize,
) -> Result<Candidates, StoreFault> {
    let cursor = |term: u64| Cursor::new(TERMS.start_with(&(engine.clone(), term)));
    let mut conditions = Vec::from_iter(
        filter.conditions().into_iter().map(|terms| Vec::from_iter(terms.into_iter().map(cursor))),
    );
    if conditions.is_empty() {
        conditions.push(vec![Cursor::new(BY_TIME.start_with(&(engine.clone(),)))]);
    }
    let mut window = Window::new(filter, direction);
    if let Some(after) = after {
        window.skip_past(&encoded(after));
    }

    let mut positions = Vec::new();
    let mut candidate = None::<Bytes>;
    let mut agreeing = 0;
    let mut rejected = 0;
    for turn in (0..conditions.len()).cycle() {
        let Some(head) = first(&mut conditions[turn], snapshot, &window).await? else { break };
        if let Some(missed) = candidate.take_if(|position| *position != head) {
            agreeing = 0;
            rejected += 1;
            if rejected == REJECTED_MAX {
                return Ok(Candidates { positions, next: Some(decoded(&missed)?) });
            }
        }

        agreeing += 1;
        if agreeing < conditions.len() {
            window.skip_to(&head);
            candidate = Some(head);
            continue;
        }

        positions.push(decoded(&head)?);
        if positions.len() >= max {
            return Ok(Candidates { next: positions.last().cloned(), positions });
        }
        window.skip_past(&head);
        candidate = None;
        agreeing = 0;
    }
    Ok(Candidates { positions, next: None })
}

/// A position as the keys of the index end with it.
fn encoded(position: &impl KeyTuple) -> Vec<u8> {
    let mut bytes = Vec::new();
    position.write(&mut bytes);
    bytes
}

fn decoded(position: &[u8]) -> Result<Position, StoreFault> {
    Ok(KeyTuple::read(&mut KeyReader::new(position))?)
}

/// The encoded positions that remain: from `start` up to, but without, `end`.
struct Window {
    start: Vec<u8>,
    end: Vec<u8>,
    direction: Direction,
}

impl Window {
    fn new(filter: &Filter, direction: Direction) -> Self {
        let start_us = filter.since.map_or(0, |since| since.0.saturating_mul(1_000));
        let end_us = filter.until.map_or(u64::MAX, |until| until.0.saturating_mul(1_000));
        Self { start: encoded(&(start_us,)), end: encoded(&(end_us,)), direction }
    }

    fn contains(&self, position: &[u8]) -> bool {
        *self.start <= *position && *position < *self.end
    }

    /// Leaves out all that comes before `position`.
    fn skip_to(&mut self, position: &[u8]) {
        match self.direction {
            Direction::Forward => self.narrow(position.to_vec()),
            Direction::Backward => self.narrow([position, &[0]].concat()),
        }
    }

    /// Leaves out `position` too.
    fn skip_past(&mut self, position: &[u8]) {
        match self.direction {
            Direction::Forward => self.narrow([position, &[0]].concat()),
            Direction::Backward => self.narrow(position.to_vec()),
        }
    }

    fn narrow(&mut self, bound: Vec<u8>) {
        match self.direction {
            Direction::Forward if bound > self.start => self.start = bound,
            Direction::Backward if bound < self.end => self.end = bound,
            _ => {}
        }
    }
}

/// The first position in `window` that any of `cursors` has.
async fn first(
    cursors: &mut [Cursor],
    snapshot: &dyn Snapshot,
    window: &Window,
) -> Result<Option<Bytes>, StoreFault> {
    for cursor in cursors.iter_mut() {
        cursor.seek(snapshot, window).await?;
    }
    let heads = cursors.iter().filter_map(|cursor| cursor.ahead.front());
    let first = if window.direction == Direction::Forward { heads.min() } else { heads.max() };
    Ok(first.cloned())
}

/// Reads the rows of one term.
struct Cursor {
    prefix: Bytes,
    /// The positions that have been read, and not yet passed.
    ahead: VecDeque<Bytes>,
    has_more: bool,
    /// How many rows the next read fetches. It follows the steps that the last read was good for, so that a cursor that only
    /// jumps reads little.
    rows: usize,
}

impl Cursor {
    fn new(prefix: Bytes) -> Self {
        Self { prefix, ahead: VecDeque::new(), has_more: true, rows: ROWS_FIRST }
    }

    /// Moves to the first position in `window`.
    async fn seek(&mut self, snapshot: &dyn Snapshot, window: &Window) -> Result<(), StoreFault> {
        let passed = self.ahead.iter().take_while(|position| !window.contains(position)).count();
        if passed > 0 {
            self.ahead.drain(..passed);
            self.rows += ROWS_MIN;
        }
        if !self.ahead.is_empty() || !self.has_more || window.start >= window.end {
            return Ok(());
        }

        let key = |position: &[u8]| [&self.prefix[..], position].concat();
        let range = KeyRange::new(key(&window.start), key(&window.end));
        let rows = std::mem::take(&mut self.rows).clamp(ROWS_MIN, ROWS_MAX);
        let page = snapshot.scan(&range, rows, window.direction).await?;
        self.has_more = page.more;
        self.ahead.extend(page.entries.iter().map(|entry| entry.key.slice(self.prefix.len()..)));
        Ok(())
    }
}
