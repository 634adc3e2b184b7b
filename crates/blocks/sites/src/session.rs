//! [`Session`]: a site as the state store of one request, which waits for the request's context and gives it a new one.

use crate::{
    Row, Site, SiteError, Vector, codes,
    rows::{RowPage, etag, item, subtotal},
    site::{Step, View},
    tables::{Content, STATE, Stored, VERSIONS},
    write::{Condition, Edit},
};
use outrigger_kernel::{BoxFuture, Deadline, logical, within};
use outrigger_keyspace::{Direction, KeyRange, Level, Tx, limits};
use outrigger_state::{
    ANSWER_BYTES_MAX, AnyStore, ApplyError, CONTEXT, Capabilities, Capability, Change, Concurrency,
    ExternalStore, GetError, IllegalKey, Item, Listed, Listing, OPERATIONS_MAX, Refusal, Store,
    expiry,
};
use parking_lot::Mutex;
use prost::Message;
use std::{sync::Arc, time::Duration};

/// The header with the number of a key's siblings.
const SIBLINGS: &str = "outrigger-siblings";
/// How long a request waits for its context.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How often a read looks whether a copy has ended. Each step of the copy would wake a watch.
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The largest write. It is sent to the other sites in one piece.
const WRITE_BYTES_MAX: usize = 16 << 20;

/// A site, for one request.
#[derive(Debug)]
pub struct Session {
    pub(crate) site: Arc<Site>,
    /// What the client has seen; `None` if its context is malformed.
    wanted: Option<Vector>,
    /// The part of its context that is about other stores, which the response passes on.
    of_others: String,
    /// The context for the response, and the siblings of the one key that was read.
    seen: Mutex<Option<(Vector, usize)>>,
}

impl Session {
    /// What a replicated store can do.
    pub const CAPABILITIES: Capabilities = Capabilities::EXTERNAL.without(Capability::OneSite);

    /// For a request with this context, which may be empty.
    #[must_use]
    pub fn new(site: Arc<Site>, context: &str) -> Self {
        let (wanted, of_others) = Vector::parse(context, &site.settings.store).unzip();
        Self { site, wanted, of_others: of_others.unwrap_or_default(), seen: Mutex::default() }
    }

    async fn note(&self, context: Vector, siblings: usize) {
        let context = self.site.shorten(context).await;
        *self.seen.lock() = Some((context, siblings));
    }

    /// Waits until the site has all that the client has seen.
    async fn catch_up(&self) -> Result<(), SiteError> {
        let malformed = || {
            SiteError::Refused(Refusal(
                &codes::CONTEXT,
                format!("{CONTEXT} is not that of a response"),
            ))
        };
        let site = &self.site;
        let wanted = self.wanted.as_ref().ok_or_else(malformed)?;
        if wanted.revisions.is_empty() || wanted.is_within(&site.look().await?.vector) {
            return Ok(());
        }

        let mut changes = site.space.watch(KeyRange::prefix(STATE.key(&site.name)));
        let waiting = async {
            while !wanted.is_within(&site.look().await?.vector) {
                changes.changed().await;
            }
            Ok(())
        };

        let behind = |_| {
            let why = format!(
                "the site {} does not have all writes of the request's context yet",
                site.settings.site
            );
            Err(SiteError::Refused(Refusal(&codes::BEHIND, why)))
        };
        within(site.world(), Deadline::after(site.world(), WAIT_MAX), Box::pin(waiting))
            .await
            .unwrap_or_else(behind)
    }

    /// Runs `read` as soon as the site is not [incomplete](View::is_incomplete).
    async fn read_complete<T, F: Future<Output = Step<T>>>(
        &self,
        read: impl Fn(Tx, View) -> F,
    ) -> Result<T, SiteError> {
        let site = &*self.site;
        let read = &read;
        let attempt = |tx, view: View| async move {
            if view.is_incomplete(&site.settings.peers) {
                Ok(None)
            } else {
                read(tx, view).await.map(Some)
            }
        };

        let deadline = Deadline::after(site.world(), WAIT_MAX);
        while !deadline.expired(site.world().mono()) {
            if let Some(result) = site.run(attempt).await? {
                return Ok(result);
            }
            site.world().sleep(COPY_POLL_INTERVAL).await;
        }

        let why = format!(
            "the site {} is still copying the data of a peer; if that is gone for good, remove it from peers",
            site.settings.site
        );
        Err(SiteError::Refused(Refusal(&codes::BEHIND, why)))
    }

    pub(crate) fn check(&self, row: &Row) -> Result<(), IllegalKey> {
        let bytes = row.key.len() + row.member.len();
        let stored = self.site.key(&VERSIONS, row, 0).len();
        match stored.saturating_sub(limits::KEY_BYTES_MAX) {
            _ if row.key.is_empty() => Err(IllegalKey::Empty),
            0 => Ok(()),
            excess => Err(IllegalKey::TooLong { bytes, max: bytes.saturating_sub(excess) }),
        }
    }

    /// The versions of each row, the latest first.
    pub(crate) async fn read(&self, rows: &[Row]) -> Result<Vec<Vec<Stored>>, GetError> {
        rows.iter().try_for_each(|row| self.check(row)).map_err(GetError::Key)?;
        self.catch_up().await.map_err(SiteError::of_read)?;
        let reading = self.read_complete(|tx, view| self.site.read(tx, view, rows));
        let (versions_by_row, context) = reading.await.map_err(SiteError::of_read)?;
        let siblings = match (rows, &versions_by_row[..]) {
            ([row], [versions]) if self.site.has_siblings(row) => {
                self.site.distinct(versions.clone()).len()
            }
            _ => 0,
        };
        self.note(context, siblings).await;
        Ok(versions_by_row)
    }

    /// The rows of `range` after `after` that exist, each with its value, and the last one that was looked at if there are more.
    pub(crate) async fn page(
        &self,
        range: KeyRange,
        after: Option<Row>,
        limit: usize,
    ) -> Result<(Vec<(Row, Item)>, Option<Row>), GetError> {
        self.catch_up().await.map_err(SiteError::of_read)?;
        let site = &*self.site;
        let range = &self.site.after(&VERSIONS, range, after.as_ref());
        let reading = self.read_complete(|tx, view| async move {
            let RowPage { rows, next } = if range.is_empty() {
                RowPage::default()
            } else {
                site.scan(&tx, &VERSIONS, range, limit.max(1)).await?
            };
            let versions =
                site.rows(&tx, &VERSIONS, rows.iter().cloned().collect(), &view.origins()).await?;
            let values = rows
                .into_iter()
                .filter_map(|row| self.value(&row, &versions.live(&row)).map(|item| (row, item)));
            Ok((values.collect(), next, view.client_context()))
        });

        let (values, next, context) = reading.await.map_err(SiteError::of_read)?;
        self.note(context, 0).await;
        Ok((values, next))
    }

    /// What a read of a row with these versions returns.
    fn value(&self, row: &Row, versions: &[Stored]) -> Option<Item> {
        // Who has read one sibling must not replace them all.
        let seen = if self.site.is_unresolved(row, versions) { &versions[..1] } else { versions };
        let mut latest = item(versions.first()?, etag(seen));
        logical::observe(self.site.world(), latest.stamp);
        if row.is_counter() {
            latest.data =
                versions.iter().map(subtotal).fold(0, i64::wrapping_add).to_string().into();
        }
        Some(latest)
    }

    pub(crate) async fn write(&self, edits: &[Edit], deadline: Deadline) -> Result<(), ApplyError> {
        edits.iter().try_for_each(|edit| self.check(&edit.row)).map_err(ApplyError::Key)?;
        if edits.len() > OPERATIONS_MAX {
            return Err(ApplyError::TooManyOperations { count: edits.len() });
        } else if edits
            .iter()
            .map(|edit| {
                edit.row.encoded_len() + edit.content.as_ref().map_or(0, Message::encoded_len)
            })
            .sum::<usize>()
            > WRITE_BYTES_MAX
        {
            return Err(ApplyError::Refused(Refusal(
                &codes::TOO_LARGE,
                "a write to a replicated store has at most 16 MiB".to_owned(),
            )));
        }

        self.catch_up().await.map_err(SiteError::of_write)?;
        if !edits.is_empty() {
            self.note(self.site.write(edits, deadline).await.map_err(SiteError::of_write)?, 0)
                .await;
        }
        Ok(())
    }

    pub(crate) fn edit(&self, row: Row, change: Change) -> Edit {
        let condition = match (change.etag(), change.concurrency()) {
            (Some(etag), _) => Condition::Etag(etag.to_owned()),
            (None, Concurrency::LastWrite) => Condition::Nothing,
            (None, _) => Condition::Absent,
        };
        let content = match change {
            Change::Set(set) => {
                let expires_at_ms = expiry(set.ttl, self.site.space.now()).map(|at| at.0);
                Some(Content { data: set.data, content_type: set.content_type, expires_at_ms })
            }
            Change::Delete(_) => None,
        };
        Edit { row, content, condition }
    }
}

impl ExternalStore for Session {
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        Box::pin(async move {
            let rows: Vec<_> = keys.iter().map(|key| Row::state(key)).collect();
            let items: Vec<_> = rows
                .iter()
                .zip(self.read(&rows).await?)
                .map(|(row, versions)| self.value(row, &versions))
                .collect();
            let fits = items.iter().flatten().map(|item| item.data.len()).sum::<usize>()
                <= ANSWER_BYTES_MAX;
            if fits { Ok(items) } else { Err(GetError::AnswerTooLarge) }
        })
    }

    fn apply(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<(), ApplyError>> {
        let edits: Vec<_> =
            changes.into_iter().map(|change| self.edit(Row::state(change.key()), change)).collect();
        Box::pin(async move { self.write(&edits, deadline).await })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        Box::pin(async move {
            // The stored form of the prefix, without what ends a key.
            let start = |key: &str| {
                VERSIONS.start_with(&(self.site.name.0.clone(), Row::STATE, key.to_owned()))
            };
            let whole = start(prefix);
            let longer = start(&format!("{prefix}a"));
            let shared =
                whole.iter().zip(&longer).take_while(|(byte, other)| byte == other).count();
            let (values, next) = self
                .page(KeyRange::prefix(whole.slice(..shared)), after.map(Row::state), limit)
                .await?;
            let entries = values.into_iter().map(|(row, item)| Listed { key: row.key, item });
            Ok(Listing { entries: entries.collect(), next: next.map(|row| row.key) })
        })
    }

    fn reencrypt<'a>(
        &'a self,
        prefix: &'a str,
        is_dry_run: bool,
    ) -> Option<BoxFuture<'a, Result<(usize, usize), GetError>>> {
        Some(Box::pin(async move {
            self.site.reencrypt(prefix, is_dry_run).await.map_err(SiteError::of_read)
        }))
    }

    fn unlisted(&self) -> Option<&'static str> {
        Some("sets, maps and earlier siblings")
    }

    fn has_unlisted(&self) -> BoxFuture<'_, Result<bool, GetError>> {
        Box::pin(async {
            let snapshot = self.site.space.snapshot(Level::Linearizable).await?;
            for kind in [Row::SET, Row::MAP] {
                let page = snapshot
                    .scan(&VERSIONS.range(&self.site.and(kind)), 1, Direction::Forward)
                    .await?;
                if !page.entries.is_empty() {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    fn for_session(&self, context: &str) -> Option<Arc<dyn ExternalStore>> {
        Some(Arc::new(Self::new(Arc::clone(&self.site), context)))
    }

    fn response_headers(&self) -> Vec<(&'static str, String)> {
        let Some((context, siblings)) = &*self.seen.lock() else { return Vec::new() };
        let mut headers =
            vec![(CONTEXT, context.token(&self.site.settings.store) + &self.of_others)];
        if *siblings > 1 {
            headers.push((SIBLINGS, siblings.to_string()));
        }
        headers
    }

    /// Each site has its own mark. A replicated one could be written only by the writer, and would show as a conflict.
    fn places_of_mark(&self) -> Option<Vec<AnyStore>> {
        Some(vec![Store::new(self.site.space.clone(), self.site.name.0.clone()).into()])
    }

    fn provides(&self) -> Capabilities {
        Self::CAPABILITIES
    }

    fn capabilities(&self) -> &'static [&'static str] {
        &["ETAG", "TRANSACTIONAL", "TTL"]
    }
}
