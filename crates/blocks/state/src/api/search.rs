//! Listing and querying the keys of an app, on top of the pages in which a store lists them.
//!
//! A store may return more entries than it was asked for, and has a token only for the end of each of its pages. So a page of
//! ours may end inside one of the store's, and its token then carries the few keys that are left of that.

mod indexed;

use super::{
    inbox::{PREFIX, RECEIPT_PREFIX, is_marker},
    metadata::flag,
    operation::{StateStore, read_class},
};
use crate::{
    ANSWER_BYTES_MAX, AnyStore, Encryption, ExternalStore, Item, KEY_SEPARATOR, Listed, StoreQuery,
    codes,
    index::Cursor,
    metrics::count_query,
    query::{Comparable, Query},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use outrigger_kernel::Deadline;
use outrigger_server::errors::{Fault, malformed};
use std::collections::{BTreeMap, BTreeSet};

/// The most entries that are asked of the store at once, and that a page of a listing has.
pub(super) const STEP_MAX: usize = 1_000;
/// The most keys that a token carries, unless the store cannot return fewer.
const CARRIED_MAX: usize = 4;
/// How a token begins that points into a page of a store's own query.
const INSIDE_PAGE: &str = "skip:";
/// What a page may take that can end early.
const PAGE: Effort = Effort { entries: 10_000, bytes: 4 << 20, requests: 30 };
/// What a query may take that has to be complete.
const QUERY: Effort = Effort { entries: 100_000, bytes: 256 << 20, requests: 2_000 };

/// A key as the app knows it, and its value.
pub(super) type Found = (String, Result<Item, Fault>);

/// What a search asks of its store.
#[derive(Clone, Copy, Default)]
struct Effort {
    entries: usize,
    bytes: usize,
    requests: usize,
}

/// Where a listing goes on.
#[derive(Default)]
struct Position {
    /// The store's token.
    after: Option<String>,
    /// The keys before that which have not been returned.
    carried: Vec<String>,
    is_store_at_end: bool,
}

impl Position {
    fn parse(token: &str) -> Result<Self, Fault> {
        if token.is_empty() {
            return Ok(Self::default());
        }
        let json = URL_SAFE_NO_PAD.decode(token).unwrap_or_default();
        let (after, carried, is_store_at_end) =
            serde_json::from_slice(&json).map_err(|_| wrong_token())?;
        Ok(Self { after, carried, is_store_at_end })
    }

    fn is_end(&self) -> bool {
        self.is_store_at_end && self.carried.is_empty()
    }

    /// The fields as a JSON list. Clients hold tokens across upgrades, so their order is fixed.
    fn token(&self) -> String {
        let fields = (&self.after, &self.carried, self.is_store_at_end);
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(&fields).unwrap_or_default())
    }
}

/// An entry that matches a sorted query.
struct Ranked {
    rank: Vec<Comparable>,
    key: String,
    item: Item,
}

impl Ranked {
    fn into_found(self) -> Found {
        (self.key, Ok(self.item))
    }
}

/// Adds those of `entries` that match `query` and come after `cursor`.
fn add_matches(
    best: &mut Vec<Ranked>,
    entries: Vec<Found>,
    query: &Query,
    cursor: Option<&Cursor>,
) -> Result<(), Fault> {
    for (key, item) in entries {
        let item = item?;
        let Some(rank) = query.rank(&item.data) else { continue };
        let follows = |cursor: &Cursor| {
            query.compare(&rank, &cursor.rank).then_with(|| key.cmp(&cursor.key)).is_gt()
        };
        if cursor.is_none_or(follows) {
            best.push(Ranked { rank, key, item });
        }
    }
    Ok(())
}

/// Sorts `best`, and keeps its first `wanted` keys.
fn keep_first(best: &mut Vec<Ranked>, wanted: usize, query: &Query) {
    best.sort_by(|left, right| {
        query.compare(&left.rank, &right.rank).then_with(|| left.key.cmp(&right.key))
    });
    // Redis may list a key twice, and the ranges of long values in an index can overlap.
    let mut seen = BTreeSet::new();
    best.retain(|ranked| seen.len() < wanted && seen.insert(ranked.key.clone()));
}

fn check_size(best: &[Ranked]) -> Result<(), Fault> {
    let bytes: usize = best.iter().map(|ranked| ranked.item.data.len()).sum();
    if bytes > ANSWER_BYTES_MAX { Err(too_many_bytes()) } else { Ok(()) }
}

/// How many of the app's entries to skip, and the store's token from which they count.
fn split_token(token: &str) -> (usize, String) {
    if let Some(rest) = token.strip_prefix(INSIDE_PAGE)
        && let Some((skip, store_token)) = rest.split_once(':')
        && let Ok(skip) = skip.parse()
    {
        return (skip, store_token.to_owned());
    }
    (0, token.to_owned())
}

fn wrong_token() -> Fault {
    malformed("the token of a page must be that of the page before, of the same request")
}

/// One request's pass over the keys with a prefix.
pub(super) struct Search<'a> {
    store: &'a StateStore<'a>,
    prefix: &'a str,
    deadline: Deadline,
    spent: Effort,
    /// Compared with `spent` between the pages of the store, so the last page may go beyond it.
    allowed: Effort,
    /// The name of an index that would serve the query if it were ready.
    unready_index: Option<String>,
}

impl<'a> Search<'a> {
    pub(super) fn new(
        store: &'a StateStore<'a>,
        prefix: &'a str,
        deadline: Deadline,
    ) -> Result<Self, Fault> {
        if prefix.contains(KEY_SEPARATOR) || prefix.contains('\0') {
            return Err(malformed("a prefix has neither || nor a null character"));
        }
        Ok(Self {
            store,
            prefix,
            deadline,
            spent: Effort::default(),
            allowed: PAGE,
            unready_index: None,
        })
    }

    /// Up to `limit` entries after `token`, and the token of the next page if there is one.
    pub(super) async fn list(
        mut self,
        token: &str,
        limit: usize,
    ) -> Result<(Vec<Found>, Option<String>), Fault> {
        if !self.store.component.store.can_list() {
            return Err(self.store.no_queries());
        }
        let (found, position) = self.walk(Position::parse(token)?, limit, &|_| Ok(true)).await?;
        Ok((found, (!position.is_end()).then(|| position.token())))
    }

    /// The results of a query, and the token of its next page, which is empty if there is none.
    pub(super) async fn query(
        store: &StateStore<'_>,
        text: &[u8],
        metadata: &BTreeMap<String, String>,
        deadline: Deadline,
    ) -> Result<(Vec<Found>, String), Fault> {
        let prefix = metadata.iter().find(|(name, _)| name.eq_ignore_ascii_case("prefix"));
        let mut search = Search::new(store, prefix.map_or("", |(_, prefix)| prefix), deadline)?;
        let mut query = Query::parse(text)
            .map_err(|why| malformed(&format!("the query cannot be read: {why}")))?;
        let is_partial = flag(metadata, "partial")?;
        let limit = query.limit.unwrap_or(usize::MAX);
        if is_partial && query.is_sorted() {
            return Err(malformed("a query with sort cannot be partial"));
        }

        search.allowed = if is_partial { PAGE } else { QUERY };
        if let AnyStore::External(system) = store.store()
            && !store.component.store.can_list()
        {
            let query = query.for_store(metadata.clone());
            return Box::pin(search.delegate(&**system, query, is_partial)).await;
        }

        if !is_partial && let Some(page) = Box::pin(search.by_position(&mut query)).await? {
            return Ok(page);
        }
        count_query(&store.host.metrics, &store.component.name, false);

        // As in Dapr, the token of a sorted query is an offset, and every page that has results has a token.
        let offset = query.token.parse::<usize>().ok();
        let is_paged_with_results = |found: &[Found]| query.limit.is_some() && !found.is_empty();
        if query.is_sorted() {
            let offset = match offset {
                Some(offset) => offset,
                None if query.token.is_empty() => 0,
                None => return Err(wrong_token()),
            };
            let best = search.sorted(&query, None, offset.saturating_add(limit)).await?;
            let found: Vec<_> = best.into_iter().skip(offset).map(Ranked::into_found).collect();
            let token = if is_paged_with_results(&found) {
                (offset + found.len()).to_string()
            } else {
                String::new()
            };
            return Ok((found, token));
        }

        // An offset is accepted here too, and counts from the start.
        let position =
            if offset.is_some() { Position::default() } else { Position::parse(&query.token)? };
        let offset = offset.unwrap_or(0);
        let wanted = limit.saturating_add(offset);
        let matches = |(_, item): &Found| {
            Ok(query.rank(&item.as_ref().map_err(Fault::clone)?.data).is_some())
        };
        let (found, position) = search.walk(position, wanted, &matches).await?;

        // A position cannot say how much of an offset is left, so a page with one must not end early.
        let has_ended_early = found.len() < wanted && !position.is_end();
        if has_ended_early && (!is_partial || offset > 0) {
            return Err(search.too_large());
        }

        let found: Vec<_> = found.into_iter().skip(offset).collect();
        let has_token = !position.is_end() || is_paged_with_results(&found);
        Ok((found, if has_token { position.token() } else { String::new() }))
    }

    /// Lets `system` evaluate the query. Its pages include the keys of other apps, so it may take several to fill one of ours.
    async fn delegate(
        &mut self,
        system: &dyn ExternalStore,
        mut query: StoreQuery,
        is_partial: bool,
    ) -> Result<(Vec<Found>, String), Fault> {
        let store = self.store;
        let Encryption { primary, secondary, .. } = &store.component.encryption;
        // The system would compare ciphertext.
        if primary.is_some() || secondary.is_some() {
            return Err(store.no_queries());
        }

        let limit = query.limit.unwrap_or(usize::MAX);
        let (mut skip, token) = split_token(&query.token);
        query.token = token;
        query.limit = query.limit.map(|limit| limit.saturating_add(skip));

        let mut found = Vec::new();
        loop {
            let asking = |_| system.query(&query);
            let result = store.run("query", None, self.deadline, read_class, asking).await;
            let page = store.queried(result)?.ok_or_else(|| store.no_queries())?;
            let mut own = self.own_entries(page.entries);
            own.retain(|(key, _)| key.starts_with(self.prefix));

            let count = own.len();
            let end = skip.saturating_add(limit - found.len());
            found.extend(own.into_iter().take(end).skip(skip));
            if count > end {
                return Ok((found, format!("{INSIDE_PAGE}{end}:{}", query.token)));
            }
            skip = skip.saturating_sub(count);

            // Some systems repeat the token at the end.
            let Some(next) = page.next.filter(|next| *next != query.token) else {
                return Ok((found, String::new()));
            };
            // The store's own token cannot say that entries are still to be skipped.
            let may_end_early = is_partial && skip == 0;
            if found.len() == limit || (may_end_early && self.is_spent()) {
                return Ok((found, next));
            }
            if self.is_spent() {
                return Err(self.too_large());
            }

            query.token = next;
            query.limit = query.limit.map(|step| step.saturating_mul(2).min(STEP_MAX));
        }
    }

    /// Reads all entries, and keeps only the first `wanted` results after `cursor`.
    async fn sorted(
        &mut self,
        query: &Query,
        cursor: Option<&Cursor>,
        wanted: usize,
    ) -> Result<Vec<Ranked>, Fault> {
        let mut best = Vec::new();
        let mut after = None;
        loop {
            let (entries, next) = self.next_page(after.as_deref(), STEP_MAX).await?;
            if self.spent.entries > QUERY.entries || (next.is_some() && self.is_spent()) {
                return Err(self.too_large());
            }
            add_matches(&mut best, entries, query, cursor)?;

            // Before the end, a sort is worth its time only when it can drop half of the entries.
            if next.is_none() || best.len() / 2 > wanted {
                keep_first(&mut best, wanted, query);
            }
            check_size(&best)?;

            after = next;
            if after.is_none() {
                return Ok(best);
            }
        }
    }

    /// The first `limit` entries from `position` on that match, or those that the allowed effort finds.
    async fn walk(
        &mut self,
        Position { mut after, carried, mut is_store_at_end }: Position,
        limit: usize,
        matches: &(dyn Fn(&Found) -> Result<bool, Fault> + Sync),
    ) -> Result<(Vec<Found>, Position), Fault> {
        let matching = |entries: Vec<Found>| {
            let judged = entries.into_iter().filter_map(|entry| match matches(&entry) {
                Ok(true) => Some(Ok(entry)),
                Ok(false) => None,
                Err(fault) => Some(Err(fault)),
            });
            judged.collect::<Result<Vec<_>, _>>()
        };

        let mut found = matching(self.read_carried(carried).await?)?;
        let mut seen: BTreeSet<_> = found.iter().map(|(key, _)| key.clone()).collect();
        let mut step = limit.min(STEP_MAX);
        let mut bytes = 0;
        while found.len() < limit && !is_store_at_end && !self.is_spent() {
            let spent_before = self.spent;
            let room = limit - found.len();
            let (entries, next) = self.next_page(after.as_deref(), step).await?;
            let mut entries = matching(entries)?;
            let count = entries.len();

            // The token would have to carry too many keys, so the same page is asked for in a smaller size.
            if count > room.saturating_add(CARRIED_MAX) && step > 1 {
                self.spent = spent_before;
                step = (step * room / count).max(1);
                continue;
            }

            entries.retain(|(key, _)| seen.insert(key.clone()));
            let items = entries.iter().filter_map(|(_, item)| item.as_ref().ok());
            bytes += items.map(|item| item.data.len()).sum::<usize>();
            if bytes > ANSWER_BYTES_MAX && self.allowed.bytes > ANSWER_BYTES_MAX {
                return Err(too_many_bytes());
            }
            found.extend(entries);
            is_store_at_end = next.is_none();
            after = next;

            // As many as should fill the page if they match as often as these did. Without a match there is no such estimate.
            let estimate =
                step.saturating_mul(limit.saturating_sub(found.len())).checked_div(count);
            step = estimate.unwrap_or(step * 10).clamp(1, STEP_MAX);
        }

        let carried = found.split_off(limit.min(found.len())).into_iter().map(|(key, _)| key);
        let position = Position { after, carried: carried.collect(), is_store_at_end };
        Ok((found, position))
    }

    /// The entries of the keys in a token, without those that were deleted since.
    async fn read_carried(&self, keys: Vec<String>) -> Result<Vec<Found>, Fault> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let items = self.store.get_many(&keys, self.deadline).await?;
        Ok(keys
            .into_iter()
            .zip(items)
            .filter_map(|(key, item)| Some((key, item.transpose()?)))
            .collect())
    }

    /// The app's entries in one page of the store.
    async fn next_page(
        &mut self,
        after: Option<&str>,
        step: usize,
    ) -> Result<(Vec<Found>, Option<String>), Fault> {
        let store = self.store;
        let start = self.store.key_start();
        let prefix = format!("{start}{}", self.prefix);
        let listing = |_| async { Ok((store.store().list(&prefix, after, step).await?, 0)) };
        let result = store.run("list", None, self.deadline, read_class, listing).await;
        let page = store.read(result, &codes::STATE_QUERY, "list the keys of")?;
        let found = self.own_entries(page.entries);

        // Reads of the embedded store never wait, and a query makes many.
        if self.spent.requests > 1 {
            tokio::task::yield_now().await;
        }
        Ok((found, page.next))
    }

    /// Counts a page as spent, and removes the keys of other apps and those that the runtime keeps for itself.
    fn own_entries(&mut self, entries: Vec<Listed>) -> Vec<Found> {
        let store = self.store;
        let start = store.key_start();
        self.spent.requests += 1;
        self.spent.entries += entries.len();
        self.spent.bytes += entries.iter().map(|entry| entry.item.data.len()).sum::<usize>();

        let own = |Listed { key, item }| {
            if matches!(crate::StoredKey::parse(&key), crate::StoredKey::ActorFence { .. }) {
                return None;
            }
            let key = key.strip_prefix(&start)?;
            // The state API cannot name a key with a separator, so such a key is another app's or another block's.
            if key.is_empty() || (store.scope.is_none() && key.contains(KEY_SEPARATOR)) {
                return None;
            }
            let item = store.decrypt(key, Some(item)).transpose()?;

            // The runtime's keys are shown only to a request that asks for their prefix.
            let is_inbox_id = match &item {
                Ok(item) => is_marker(key, &item.data),
                Err(_) => key.starts_with(PREFIX),
            };
            let is_receipt = key.starts_with(RECEIPT_PREFIX);
            if (is_inbox_id && !self.prefix.starts_with(PREFIX))
                || (is_receipt && !self.prefix.starts_with(RECEIPT_PREFIX))
            {
                return None;
            }
            Some((key.to_owned(), item))
        };
        entries.into_iter().filter_map(own).collect()
    }

    fn is_spent(&self) -> bool {
        let Self { spent, allowed, .. } = self;
        spent.entries > allowed.entries
            || spent.bytes >= allowed.bytes
            || spent.requests >= allowed.requests
    }

    fn too_large(&self) -> Fault {
        if let Some(index) = &self.unready_index {
            let message = format!(
                "the query needs the index {index} of the state store {}, which is not ready yet; outrigger doctor shows how far it is",
                self.store.component.name
            );
            return Fault::new(&codes::STATE_QUERY_TOO_LARGE, message);
        }

        if self.spent.requests >= self.allowed.requests {
            // Redis scans all its keys for any prefix, so the usual remedy may not help.
            let message = format!(
                "the query would need more than {} requests to the state store {}, whose keys with other prefixes can count too",
                self.allowed.requests, self.store.component.name
            );
            return Fault::new(&codes::STATE_QUERY_TOO_LARGE, message);
        }

        let message = format!(
            "the query would examine more than {} entries or 256 MiB of the state store {}, with the ids of its inbox and the stripes of its counters",
            QUERY.entries, self.store.component.name
        );
        Fault::new(&codes::STATE_QUERY_TOO_LARGE, message)
    }
}

fn too_many_bytes() -> Fault {
    let message = "the results of the query are larger than 64 MiB: give it a narrower filter, or a smaller page.limit; with sort, all earlier pages count too, so exclude those with the filter";
    Fault::new(&codes::STATE_QUERY_TOO_LARGE, message)
}
