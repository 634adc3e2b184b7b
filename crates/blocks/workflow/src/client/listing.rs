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

        // Every other listing reads an index, which instances of 0.2 may be missing from.
        if order != Order::Id || status.is_some() {
            index_all(self.hub()).await?;
        }

        let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
        let IdPage { ids, has_more } = match (order, status) {
            (Order::Id, None) => return Ok(by_id(&*snapshot, engine, after, limit).await?),
            (Order::Id, Some(status)) => {
                let all = BY_STATUS.range(&(engine.clone(), status));
                let range = match after {
                    Some(id) => all.after(&Keys::new(engine, id).index_key(status)),
                    None => all,
                };
                let mut scan = Scan::new(&*snapshot, &BY_STATUS, range).limit(limit);
                let keys = scan.rows().await?.into_iter().map(|row| row.key);
                IdPage { ids: keys.map(|(.., id)| id).collect(), has_more: scan.has_more() }
            }
            (_, None) => {
                by_time(&*snapshot, engine, PageStart::parse(order, after)?, limit).await?
            }
            (_, Some(status)) => {
                let start = PageStart::parse(order, after)?;
                by_status_and_time(&*snapshot, engine, status, start, limit.rows).await?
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
        let (order, _) = from;
        let mut page = self.list(from, max, status).await?;
        for engine in self.engines_in_use().into_iter().skip(1) {
            page = merged([page, engine.list(from, max, status).await?], order, max);
        }
        Ok(page)
    }
}

/// A page of an index.
struct IdPage {
    ids: Vec<String>,
    has_more: bool,
}

/// Where a page begins in an order by time.
struct PageStart {
    order: Order,
    /// The time of creation and the id of the last instance before it. They compare in the order of [`Order::Oldest`].
    after: Option<(u64, String)>,
}

impl PageStart {
    fn parse(order: Order, after: Option<&str>) -> Result<Self, WorkflowError> {
        Ok(Self { order, after: after.map(parse_position).transpose()? })
    }
}

pub(crate) fn parse_position(position: &str) -> Result<(u64, String), WorkflowError> {
    if let Some((created_us, id)) = position.split_once(':')
        && let Ok(created_us) = created_us.parse()
    {
        return Ok((created_us, id.to_owned()));
    }
    Err(WorkflowError::Position(position.to_owned()))
}

pub(crate) async fn by_id(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    after: Option<&str>,
    limit: Limit,
) -> Result<Page, StoreFault> {
    let all = INSTANCES.range(&(engine.clone(),));
    let range = match after {
        Some(id) => all.after(&Keys::new(engine, id).record),
        None => all,
    };

    let mut scan = Scan::new(snapshot, &INSTANCES, range).limit(limit);
    let page = scan.rows().await?.into_iter().map(|row| {
        let (_, id) = row.key;
        (id, row.value)
    });
    Ok((page.collect(), scan.has_more()))
}

async fn by_time(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    PageStart { order, after }: PageStart,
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
    let keys = scan.rows().await?.into_iter().map(|row| row.key);
    Ok(IdPage { ids: keys.map(|(.., id)| id).collect(), has_more: scan.has_more() })
}

/// Reads all index rows of the status, but no records, and keeps the first `max` in the order.
async fn by_status_and_time(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    status: u32,
    PageStart { order, after }: PageStart,
    max: usize,
) -> Result<IdPage, StoreFault> {
    let mut first = BTreeSet::new();
    let mut has_more = false;
    let is_newest = order == Order::Newest;
    let mut scan = Scan::new(snapshot, &BY_STATUS, BY_STATUS.range(&(engine.clone(), status)));
    while let Some(row) = scan.next().await? {
        let (.., id) = row.key;
        let position = (row.value.created_us, id);
        let is_past_start = match &after {
            None => true,
            Some(after) if is_newest => position < *after,
            Some(after) => position > *after,
        };
        if is_past_start {
            first.insert(position);
        }

        // The set is the oldest first, so which end comes last depends on the order.
        if first.len() > max {
            let last = if is_newest { first.pop_first() } else { first.pop_last() };
            has_more = last.is_some();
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
    // Instances of 0.2 have been indexed before the first store was added.
    if marks.iter().any(Option::is_some) || hub.has_stores().await? {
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
                    for write in keys.listing_writes(None, indexed.as_ref()) {
                        tx.write(write);
                    }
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

/// An instance in one of the two pages that are merged.
struct Entry {
    /// The index of its page.
    side: usize,
    id: String,
    instance: Instance,
}

/// One page out of those that two engines have for the same position.
fn merged(pages: [Page; 2], order: Order, max: usize) -> Page {
    // For each page that is not the last of its engine: how many of its instances are not taken yet.
    let mut untaken = pages.each_ref().map(|(page, has_more)| has_more.then_some(page.len()));
    let has_more_pages = untaken.iter().any(Option::is_some);

    let mut all = Vec::new();
    for (side, (page, _)) in pages.into_iter().enumerate() {
        all.extend(page.into_iter().map(|(id, instance)| Entry { side, id, instance }));
    }
    let time = |entry: &Entry| if order == Order::Id { 0 } else { entry.instance.created_us };
    all.sort_by(|a, b| (time(a), &a.id).cmp(&(time(b), &b.id)));
    if order == Order::Newest {
        all.reverse();
    }

    let total = all.len();
    let mut page = Vec::new();
    for Entry { side, id, instance } in all.into_iter().take(max.max(1)) {
        page.push((id, instance));
        // What follows the last instance of a page that is not the last one is unknown.
        untaken[side] = untaken[side].map(|count| count - 1);
        if untaken[side] == Some(0) {
            break;
        }
    }
    let has_more = has_more_pages || page.len() < total;
    (page, has_more)
}
