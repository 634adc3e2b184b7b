//! Lists workflow instances, by id or by time of creation: all of them, or those of one status.

use crate::{
    error::WorkflowError,
    hub::{Action, Hub, Subject},
    names::EngineName,
    record::{Instance, listed},
    tables::{
        ALL_BY_STATUS, ALL_BY_TIME, BY_STATUS, BY_TIME, INSTANCES, Keys, Mark, SEARCH_INDEX, put,
    },
    transaction::commit,
    workflows::Workflows,
};
use outrigger_keyspace::{KeyRange, Level, Snapshot, StoreFault, Tx};
use outrigger_proto::workflows::OrchestrationStatus;
use outrigger_work::{Limit, Scan};
use std::collections::BTreeSet;

/// The maximum number of instances in a page, and the size after which it is full.
const PAGE: Limit = Limit { rows: 1_024, bytes: 4 << 20 };
/// How many records one read fetches.
const BATCH_SIZE: usize = 16;

/// Instances with their ids, and whether more follow.
pub(crate) type Page = (Vec<(String, Instance)>, bool);

/// The order of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// By id.
    Id,
    /// By time of creation, the oldest first.
    Oldest,
    /// By time of creation, the newest first.
    Newest,
}

impl Order {
    /// The position of an instance in this order, after which a listing can go on.
    #[must_use]
    pub fn position(self, id: &str, instance: &Instance) -> String {
        match self {
            Self::Id => id.to_owned(),
            Self::Oldest | Self::Newest => format!("{}:{id}", instance.created_us),
        }
    }
}

impl Workflows {
    /// Lists at most `max` instances after the [position](Order::position) `after`, and returns whether there are more.
    /// `status` is only a hint: the page may contain instances with another status.
    ///
    /// # Errors
    /// [`WorkflowError::Position`]; when the store cannot be read.
    pub async fn list(
        &self,
        (order, after): (Order, Option<&str>),
        max: usize,
        status: Option<OrchestrationStatus>,
    ) -> Result<Page, WorkflowError> {
        self.hub().access.authorize(Action::Get, Subject::All).await?;
        let engine = &self.hub().engine;
        let status = status.and_then(listed);
        let limit = Limit { rows: max.clamp(1, PAGE.rows), ..PAGE };
        let after = after.filter(|after| !after.is_empty());
        if order != Order::Id || status.is_some() {
            index_all(self.hub()).await?;
        }

        let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
        let IdPage { ids, has_more } = match (order, status) {
            (Order::Id, None) => return Ok(by_id(&*snapshot, engine, after, limit).await?),
            (Order::Id, Some(status)) => {
                let all = BY_STATUS.range(&(engine.clone(), status));
                let range = after.map(|id| all.after(&Keys::new(engine, id).index_key(status)));
                let mut scan = Scan::new(&*snapshot, &BY_STATUS, range.unwrap_or(all)).limit(limit);
                let ids = scan.rows().await?.into_iter().map(|row| row.key.2).collect();
                IdPage { ids, has_more: scan.has_more() }
            }
            (_, None) => {
                by_time(&*snapshot, engine, (order, after.map(parse_position).transpose()?), limit)
                    .await?
            }
            (_, Some(status)) => {
                let from = (order, after.map(parse_position).transpose()?);
                by_status_and_time(&*snapshot, engine, status, from, limit.rows).await?
            }
        };
        let (page, is_cut) = records(&*snapshot, engine, &ids).await?;
        Ok((page, has_more || is_cut))
    }

    /// Like [`Workflows::list`], over all engines.
    pub(crate) async fn list_all(
        &self,
        from: (Order, Option<&str>),
        max: usize,
        status: Option<OrchestrationStatus>,
    ) -> Result<Page, WorkflowError> {
        let mut page = self.list(from, max, status).await?;
        for engine in self.engines_in_use().into_iter().skip(1) {
            page = merged([page, engine.list(from, max, status).await?], from.0, max);
        }
        Ok(page)
    }
}

/// A page of an index.
struct IdPage {
    ids: Vec<String>,
    has_more: bool,
}

/// An order by time, and the time and id after which a page begins.
type PageStart = (Order, Option<(u64, String)>);

pub(crate) fn parse_position(position: &str) -> Result<(u64, String), WorkflowError> {
    let parts =
        position.split_once(':').and_then(|(us, id)| Some((us.parse().ok()?, id.to_owned())));
    parts.ok_or_else(|| WorkflowError::Position(position.to_owned()))
}

pub(crate) async fn by_id(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    after: Option<&str>,
    limit: Limit,
) -> Result<Page, StoreFault> {
    let all = INSTANCES.range(&(engine.clone(),));
    let range = after.map(|id| all.after(&Keys::new(engine, id).record)).unwrap_or(all);
    let mut scan = Scan::new(snapshot, &INSTANCES, range).limit(limit);
    let page = scan.rows().await?.into_iter().map(|row| (row.key.1, row.value));
    Ok((page.collect(), scan.has_more()))
}

async fn by_time(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    (order, after): PageStart,
    limit: Limit,
) -> Result<IdPage, StoreFault> {
    let all = BY_TIME.range(&(engine.clone(),));
    let range = match after.map(|(us, id)| BY_TIME.key(&(engine.clone(), us, id))) {
        Some(last) if order == Order::Newest => KeyRange::new(all.start, last),
        Some(last) => all.after(&last),
        None => all,
    };
    let scan = Scan::new(snapshot, &BY_TIME, range).limit(limit);
    let mut scan = if order == Order::Newest { scan.backward() } else { scan };
    let ids = scan.rows().await?.into_iter().map(|row| row.key.2).collect();
    Ok(IdPage { ids, has_more: scan.has_more() })
}

/// Reads all index rows of the status, but no records, and keeps the first `max` in the order.
async fn by_status_and_time(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    status: u32,
    (order, after): PageStart,
    max: usize,
) -> Result<IdPage, StoreFault> {
    let mut first = BTreeSet::new();
    let mut has_more = false;
    let is_newest = order == Order::Newest;
    let mut scan = Scan::new(snapshot, &BY_STATUS, BY_STATUS.range(&(engine.clone(), status)));
    while let Some(row) = scan.next().await? {
        let position = (row.value.created_us, row.key.2);
        if after
            .as_ref()
            .is_none_or(|after| if is_newest { position < *after } else { position > *after })
        {
            first.insert(position);
        }
        if first.len() > max {
            has_more = if is_newest { first.pop_first() } else { first.pop_last() }.is_some();
        }
    }

    let ids = first.into_iter().map(|(_, id)| id);
    let ids = if is_newest { ids.rev().collect() } else { ids.collect() };
    Ok(IdPage { ids, has_more })
}

/// The records of `ids`, and whether the page is full before the last.
pub(crate) async fn records(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    ids: &[String],
) -> Result<Page, StoreFault> {
    let mut instances = Vec::new();
    let mut bytes = 0;
    for batch in ids.chunks(BATCH_SIZE) {
        if bytes >= PAGE.bytes {
            return Ok((instances, true));
        }
        let keys: Vec<_> = batch.iter().map(|id| Keys::new(engine, id).record).collect();
        for (id, found) in batch.iter().zip(snapshot.get_many(&keys).await?) {
            // 0.2 may have purged the instance and left its index entry.
            let Some(value) = found else { continue };
            bytes += value.bytes.len();
            instances.push((id.clone(), INSTANCES.decode(value.bytes)?));
        }
    }
    Ok((instances, false))
}

/// Builds the indexes for instances that 0.2 has written, which had none by time.
pub(crate) async fn index_all(hub: &Hub) -> Result<(), WorkflowError> {
    let prefix = (hub.engine.clone(),);
    let marks = [ALL_BY_TIME.key(&prefix), SEARCH_INDEX.key(&prefix)];
    let marks = hub.space.snapshot(Level::Linearizable).await?.get_many(&marks).await?;
    if marks.iter().any(Option::is_some) {
        return Ok(());
    }

    let mut after = None::<String>;
    loop {
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let (page, has_more) = by_id(&*snapshot, &hub.engine, after.as_deref(), PAGE).await?;
        // The id may be one that no app has.
        if page.is_empty() && after.is_none() && !hub.ownership.is_member() {
            return Ok(());
        }

        for batch in page.chunks(4 * BATCH_SIZE) {
            let body = async |tx: Tx| {
                tx.relaxed();
                for keys in batch.iter().map(|(id, _)| Keys::new(&hub.engine, id)) {
                    let found = tx.get(&INSTANCES, &keys.pair()).await?;
                    let indexed = found.map(|(instance, _)| instance.indexed());
                    keys.listing_writes(None, indexed.as_ref())
                        .into_iter()
                        .for_each(|write| tx.write(write));
                }
                Ok(())
            };
            commit(&hub.space, body).await?;
        }

        after = page.into_iter().last().map(|(id, _)| id);
        if !has_more {
            let done = [ALL_BY_STATUS, ALL_BY_TIME].map(|table| put(table.key(&prefix), &Mark {}));
            hub.space.write(done.to_vec()).await?;
            return Ok(());
        }
    }
}

fn merged(pages: [Page; 2], order: Order, max: usize) -> Page {
    let mut left = pages.each_ref().map(|(page, has_more)| has_more.then_some(page.len()));
    let mut all = Vec::new();
    for (side, (page, _)) in pages.into_iter().enumerate() {
        all.extend(page.into_iter().map(|instance| (side, instance)));
    }
    let time = |instance: &Instance| if order == Order::Id { 0 } else { instance.created_us };
    all.sort_by(|(_, a), (_, b)| (time(&a.1), &a.0).cmp(&(time(&b.1), &b.0)));
    if order == Order::Newest {
        all.reverse();
    }

    let total = all.len();
    let has_more = left != [None, None];
    let mut page = Vec::new();
    for (side, instance) in all.into_iter().take(max.max(1)) {
        page.push(instance);
        // What follows the last instance of a page that is not the last one is unknown.
        left[side] = left[side].map(|count| count - 1);
        if left[side] == Some(0) {
            break;
        }
    }
    let has_more = has_more || page.len() < total;
    (page, has_more)
}
