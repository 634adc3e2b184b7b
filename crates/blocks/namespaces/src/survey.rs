//! What a range holds: every row is read, and its block says which dataset it is in.

use crate::tables::{self, DatasetUsage, USAGE, Usage, keys_of, split_key};
use bytes::Bytes;
use outrigger_coordination::{LockMove, Registry};
use outrigger_kernel::{AppName, StorageName};
use outrigger_keyspace::{
    Corrupt, Direction, Durability, Entry, KeyRange, Level, Record, Snapshot, Space, StoreFault,
    Write,
};
use outrigger_server::{
    Block, Blocks,
    key_prefix::KEY_SEPARATOR,
    ownership::{COMPONENT_RECORDS, Dataset, Mobility, Owner, Ownership, StoredRow},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

/// Few, since an engine in this process reads a page without letting other tasks run.
const PAGE_ROWS: usize = 500;
/// How many datasets a stored [`Usage`] lists.
const LISTED_MAX: usize = 200;

/// The rows of a range at one revision, page by page. Their keys are those within the range.
pub(crate) struct Rows {
    pub(crate) snapshot: Arc<dyn Snapshot>,
    rest: Option<KeyRange>,
    blocks: Vec<(RangeInclusive<u16>, &'static dyn Block)>,
}

impl Rows {
    pub(crate) async fn of(store: &Space, range: u32, blocks: &Blocks) -> Result<Self, StoreFault> {
        Ok(Self::at(store.snapshot(Level::Linearizable).await?, range, blocks))
    }

    pub(crate) fn at(snapshot: Arc<dyn Snapshot>, range: u32, blocks: &Blocks) -> Self {
        let blocks =
            blocks.iter().filter_map(|block| Some((block.describe().tables?, block))).collect();
        Self { snapshot, rest: Some(keys_of(range)), blocks }
    }

    pub(crate) async fn next_page(
        &mut self,
    ) -> Result<Option<Vec<(Entry, Ownership)>>, StoreFault> {
        let Some(rest) = self.rest.take() else { return Ok(None) };
        tokio::task::yield_now().await;
        let page = self.snapshot.scan(&rest, PAGE_ROWS, Direction::Forward).await?;
        if page.more {
            self.rest = page.entries.last().map(|last| rest.after(&last.key));
        }
        let owned = |mut entry: Entry| {
            entry.key = entry.key.slice_ref(split_key(&entry.key).1);
            let ownership = self.ownership(&entry);
            (entry, ownership)
        };
        Ok(Some(page.entries.into_iter().map(owned).collect()))
    }

    fn block_of(&self, table: u16) -> Option<&'static dyn Block> {
        self.blocks.iter().find(|(tables, _)| tables.contains(&table)).map(|(_, block)| *block)
    }

    /// See [`Storage::pin_revision`](outrigger_server::roles::Storage::pin_revision).
    pub(crate) fn pin_revision(&self, entry: &Entry) -> Result<Option<Bytes>, Corrupt> {
        let row = StoredRow::new(&entry.key, &entry.value.bytes)?;
        let storage = self.block_of(row.table).and_then(|block| block.roles().storage);
        let Some(storage) = storage else { return Ok(None) };
        storage.pin_revision(row, entry.value.revision)
    }

    fn ownership(&self, entry: &Entry) -> Ownership {
        let known = StoredRow::new(&entry.key, &entry.value.bytes).and_then(|mut row| {
            if row.table == COMPONENT_RECORDS {
                return Ok(Ownership::of_app("app", row.part()?));
            }
            let Some(block) = self.block_of(row.table) else { return Ok(of_runtime(entry)) };
            match block.roles().storage {
                Some(storage) => storage.ownership(row),
                None => Ok(Ownership::new(block.describe().name, String::new(), Owner::Anyone)),
            }
        });
        // A bound host can write any bytes, and they count for its quota all the same.
        known.unwrap_or_else(|_| Ownership::new("damaged", String::new(), Owner::Anyone))
    }
}

/// Whose a row is whose table belongs to no block.
fn of_runtime(entry: &Entry) -> Ownership {
    if let Some((namespace, id)) = Registry::known_app(&entry.key) {
        return Ownership::of_app("app", StorageName::new(&namespace, &id).into());
    }
    let Some((store, name)) = LockMove::lock_of(&entry.key) else { return Ownership::of_store() };
    let (prefix, _) = name.split_once(KEY_SEPARATOR).unwrap_or_default();
    // A held lock is a credential like a token: a restore must keep the present rows, or a holder that has lost it would have it again.
    Ownership::of_key_prefix("locks", store, prefix).with(Mobility::Credentials)
}

pub(crate) fn size(entry: &Entry) -> u64 {
    (entry.key.len() + entry.value.bytes.len()) as u64
}

/// What the rows of one dataset add up to.
#[derive(Clone, Debug, Default)]
pub struct Extent {
    /// The bytes of their keys and values.
    pub bytes: u64,
    /// Their number.
    pub rows: u64,
    pub(crate) permanent_bytes: u64,
    pub(crate) last_revision: u64,
    pub(crate) mobility: Mobility,
    pub(crate) users: BTreeSet<String>,
    pub(crate) groups: BTreeSet<String>,
}

impl Extent {
    pub(crate) fn add(&mut self, entry: &Entry) {
        self.bytes += size(entry);
        self.rows += 1;
        self.last_revision = self.last_revision.max(entry.value.revision);
        if entry.value.expires_at.is_none() {
            self.permanent_bytes += size(entry);
        }
    }
}

/// The datasets of a range.
#[derive(Debug, Default)]
pub struct Survey(pub(crate) BTreeMap<Dataset, Extent>);

impl Survey {
    /// Reads all of `range` in the whole `store`.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn of(store: &Space, range: u32, blocks: &Blocks) -> Result<Self, StoreFault> {
        Self::read(&mut Rows::of(store, range, blocks).await?).await
    }

    pub(crate) async fn read(rows: &mut Rows) -> Result<Self, StoreFault> {
        let mut datasets = BTreeMap::<_, Extent>::new();
        while let Some(page) = rows.next_page().await? {
            for (entry, ownership) in page {
                let extent = datasets.entry(ownership.dataset).or_default();
                extent.add(&entry);
                extent.mobility = extent.mobility.max(ownership.mobility);
                extent.users.extend(ownership.user);
                extent.groups.extend(ownership.group);
            }
        }
        Ok(Self(datasets))
    }

    /// The apps that have left a trace.
    #[must_use]
    pub fn apps(&self) -> BTreeSet<AppName<'_>> {
        let apps = self.0.keys().filter_map(|dataset| match &dataset.owner {
            Owner::App(app) if !app.is_empty() => Some(AppName::from_storage_name(app)),
            _ => None,
        });
        apps.collect()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.values().map(|extent| extent.bytes).sum()
    }

    /// Stores it as the usage of `range`, which runtimes show, and returns that with all datasets.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn record(&self, store: &Space, range: u32) -> Result<Usage, StoreFault> {
        let before = last_usage(store, range).await?;
        let mut datasets = Vec::from_iter(
            self.0.iter().map(|(dataset, extent)| dataset_usage(dataset, extent, &before)),
        );
        datasets.sort_by_key(|dataset| Reverse(dataset.bytes));

        let listed = datasets.iter().take(LISTED_MAX).cloned().collect();
        let usage = Usage { measured_ms: store.now().0, bytes: self.bytes(), datasets: listed };
        if usage.bytes != before.bytes {
            let put = Write::Put {
                key: USAGE.key(&(range,)),
                value: usage.encode_record(),
                expires_at: None,
            };
            // A store that is too full for this still tells its operator what fills it.
            drop(
                store
                    .clone()
                    .with_durability(Durability::Relaxed)
                    .write_making_room(vec![put])
                    .await,
            );
        }
        Ok(Usage { datasets, ..usage })
    }
}

/// Whether `app` has the key prefix `prefix` by default, or with `keyPrefix: namespace`.
pub(crate) fn has_key_prefix(app: AppName<'_>, prefix: &str) -> bool {
    prefix == app.id() || prefix.split_once('.') == Some((app.namespace(), app.id()))
}

/// Whether `group` is named after the app `app_id`, as its own group and those of its triggers are by default.
pub(crate) fn is_group_of(group: &str, app_id: &str) -> bool {
    group.strip_prefix(app_id).is_some_and(|rest| rest.is_empty() || rest.starts_with("--"))
}

fn dataset_usage(dataset: &Dataset, extent: &Extent, before: &Usage) -> DatasetUsage {
    let app_id = match &dataset.owner {
        Owner::App(app) => AppName::from_storage_name(app).id(),
        Owner::KeyPrefix(prefix) => prefix,
        Owner::Store | Owner::Namespace(_) | Owner::Anyone => "",
    };
    let grown_from_bytes = match before
        .datasets
        .iter()
        .find(|earlier| earlier.kind == dataset.kind && earlier.name == dataset.name)
    {
        Some(before) if extent.permanent_bytes < before.permanent_bytes => extent.permanent_bytes,
        Some(before) => before.grown_from_bytes,
        None => 0,
    };

    DatasetUsage {
        kind: dataset.kind.to_owned(),
        name: dataset.name.clone(),
        app: app_id.to_owned(),
        bytes: extent.bytes,
        rows: extent.rows,
        permanent_bytes: extent.permanent_bytes,
        grown_from_bytes,
    }
}

/// What `range` of the whole `store` held when it was last measured.
///
/// # Errors
/// When the store cannot be read.
pub async fn last_usage(store: &Space, range: u32) -> Result<Usage, StoreFault> {
    tables::read(store, &USAGE, (range,)).await
}
