//! Queries that an index can serve. Their page token is a position: the sort values and the key of the last result.
//!
//! A scan can go on from a position too. So pages stay right when an index becomes ready or is dropped between two of them, and when
//! the next one is served by a runtime with another file. A token that a scan has made is always continued by a scan.

use super::{
    Effort, Found, Ranked, STEP_MAX, Search, add_matches, check_size, keep_first, wrong_token,
};
use crate::{
    GetError, Index, IndexView, Indexed,
    api::{indexes::IndexKeeper, operation::read_class},
    codes,
    index::{Cursor, Plan, RangeReader},
    metrics::count_query,
    query::Query,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use outrigger_server::errors::Fault;

/// How a token with a position begins.
const AFTER: &str = "after:";
/// The most fields that a token may order by.
const ORDER_FIELDS_MAX: usize = 16;
/// A scan of an index that has not filled the page is followed by one of so many times more entries.
const STEP_GROWTH: usize = 4;

/// The page that is asked for.
struct Wanted<'a> {
    query: &'a Query,
    cursor: Option<&'a Cursor>,
    /// How many results after the cursor.
    count: usize,
}

/// Why an index has not served a query.
enum Unserved {
    NotReady,
    /// A scan may still do, since the metadata `prefix` narrows it.
    TooLarge,
    Failed(Fault),
}

/// Why an attempt to read an index has ended early.
enum Stopped {
    /// The component's policy may try again.
    Store(GetError),
    Unserved(Unserved),
}

impl From<Fault> for Stopped {
    fn from(fault: Fault) -> Self {
        Self::Unserved(fault.into())
    }
}

impl From<Fault> for Unserved {
    fn from(fault: Fault) -> Self {
        Self::Failed(fault)
    }
}

impl Search<'_> {
    /// The results of `query` and the token of the next page. `None` if it is left to a scan with tokens of its own.
    pub(super) async fn by_position(
        &mut self,
        query: &mut Query,
    ) -> Result<Option<(Vec<Found>, String)>, Fault> {
        let has_own_order = query.is_sorted();
        let cursor = read_cursor(query)?;
        // As in Dapr, a number is an offset.
        let offset = match query.token.parse::<usize>() {
            Ok(offset) => offset,
            Err(_) if cursor.is_some() || query.token.is_empty() => 0,
            Err(_) => return Ok(None),
        };
        let count = query.limit.unwrap_or(usize::MAX).saturating_add(offset);

        let store = self.store;
        let keeper =
            store.host.components.load().of::<IndexKeeper>().get(&*store.component.name).cloned();
        let indexes: &[Index] = keeper.as_ref().map(|keeper| keeper.indexes()).unwrap_or_default();
        let plans = Plan::all(indexes, query);
        if plans.is_empty() && cursor.is_none() {
            return Ok(None);
        }

        let is_unordered = !query.is_sorted();
        let mut served = None;
        for plan in &plans {
            let Some(indexed) = store.component.store.indexed() else { break };
            if is_unordered {
                query.sort_by(plan.index.fields());
            }
            let wanted = Wanted { query, cursor: cursor.as_ref(), count };
            match self.read_index(indexed, plan, &wanted).await {
                Ok(best) => {
                    served = Some(best);
                    break;
                }
                Err(Unserved::NotReady) => {
                    self.unready_index.get_or_insert_with(|| plan.index.name().to_owned());
                }
                Err(Unserved::TooLarge) => break,
                Err(Unserved::Failed(fault)) => return Err(fault),
            }
        }

        if served.is_none() && is_unordered {
            // Without an order, a scan can stop when the page is full.
            query.sort_by([]);
            return Ok(None);
        }
        count_query(&store.host.metrics, &store.component.name, served.is_some());
        let best = match served {
            Some(best) => best,
            None => self.sorted(query, cursor.as_ref(), count).await?,
        };

        let page: Vec<_> = best.into_iter().skip(offset).collect();
        let token = match page.last() {
            Some(last) if query.limit.is_some() => token_after(last, query, has_own_order),
            _ => String::new(),
        };
        Ok(Some((page.into_iter().map(Ranked::into_found).collect(), token)))
    }

    /// The first results of `plan`. Each attempt begins anew, since all its parts must be read at one moment.
    async fn read_index(
        &self,
        indexed: &dyn Indexed,
        plan: &Plan<'_>,
        wanted: &Wanted<'_>,
    ) -> Result<Vec<Ranked>, Unserved> {
        let store = self.store;
        let reading = move |_| self.attempt(indexed, plan, wanted);
        let result = store.run("list", None, self.deadline, read_class, reading).await;
        store.read(result, &codes::STATE_QUERY, "read an index of")?
    }

    /// The number is the revision that other reads report. A query has none.
    async fn attempt(
        &self,
        indexed: &dyn Indexed,
        plan: &Plan<'_>,
        wanted: &Wanted<'_>,
    ) -> Result<(Result<Vec<Ranked>, Unserved>, u64), GetError> {
        let prefix = self.store.key_start();
        let Some(mut view) = indexed.open_index(&prefix, plan.index).await? else {
            return Ok((Err(Unserved::NotReady), 0));
        };

        let mut search = Search { spent: Effort::default(), unready_index: None, ..*self };
        let outcome = match search.read_ranges(&mut *view, plan, wanted).await {
            Ok(best) => Ok(best),
            Err(Stopped::Unserved(why)) => Err(why),
            Err(Stopped::Store(error)) => return Err(error),
        };
        view.close().await;
        Ok((outcome, 0))
    }

    /// Merges the first results of each range of `plan`.
    async fn read_ranges(
        &mut self,
        view: &mut dyn IndexView,
        plan: &Plan<'_>,
        wanted: &Wanted<'_>,
    ) -> Result<Vec<Ranked>, Stopped> {
        let prefix = self.store.key_start();
        let mut readers = vec![RangeReader::unordered(plan, &prefix)];
        for values in &plan.ranges {
            readers.push(RangeReader::new(plan, &prefix, values, wanted.cursor));
        }

        let mut best = Vec::new();
        for reader in readers {
            best.extend(self.read_range(view, reader, wanted).await?);
            keep_first(&mut best, wanted.count, wanted.query);
            check_size(&best)?;
        }
        Ok(best)
    }

    async fn read_range(
        &mut self,
        view: &mut dyn IndexView,
        mut reader: RangeReader<'_>,
        wanted: &Wanted<'_>,
    ) -> Result<Vec<Ranked>, Stopped> {
        let mut best = Vec::new();
        // The entry after a full page shows that no other has the term of its last one.
        let mut step = wanted.count.saturating_add(1).min(STEP_MAX);
        while let Some(scan) = reader.next_scan(step) {
            if self.is_spent() {
                return Err(Stopped::Unserved(Unserved::TooLarge));
            }
            let page = view.scan(&scan).await.map_err(Stopped::Store)?;
            if page.last.is_some() {
                step = step.saturating_mul(STEP_GROWTH).min(STEP_MAX);
            }

            let mut entries = self.own_entries(reader.advance(page));
            entries.retain(|(key, _)| key.starts_with(self.prefix));
            add_matches(&mut best, entries, wanted.query, wanted.cursor)?;
            if best.len() >= wanted.count {
                keep_first(&mut best, wanted.count, wanted.query);
            }
            check_size(&best)?;
            if best.len() == wanted.count
                && best.last().is_some_and(|last| reader.has_passed(&last.rank))
            {
                break;
            }

            // Reads of the embedded store never wait, and a query can make many.
            if step == STEP_MAX {
                tokio::task::yield_now().await;
            }
        }
        Ok(best)
    }
}

/// The position in the token of `query`, if it has one. A query without an order gets that of its earlier pages.
fn read_cursor(query: &mut Query) -> Result<Option<Cursor>, Fault> {
    let Some(encoded) = query.token.strip_prefix(AFTER) else { return Ok(None) };
    let json = URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default();
    let cursor: Cursor = serde_json::from_slice(&json).map_err(|_| wrong_token())?;
    if query.is_sorted() != cursor.order.is_empty() || cursor.order.len() > ORDER_FIELDS_MAX {
        return Err(wrong_token());
    }

    if !query.is_sorted() {
        query.sort_by(cursor.order.iter().map(String::as_str));
    }
    if query.sort_fields().len() == cursor.rank.len() {
        Ok(Some(cursor))
    } else {
        Err(wrong_token())
    }
}

fn token_after(last: &Ranked, query: &Query, has_own_order: bool) -> String {
    let mut order = Vec::new();
    if !has_own_order {
        order.extend(query.sort_fields().into_iter().map(|(field, _)| field));
    }
    let cursor = Cursor { order, rank: last.rank.clone(), key: last.key.clone() };
    format!("{AFTER}{}", URL_SAFE_NO_PAD.encode(serde_json::to_vec(&cursor).unwrap_or_default()))
}
