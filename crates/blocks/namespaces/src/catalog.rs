//! The list of namespaces, and its changes. Every function takes the whole store.

pub use crate::limits::HEARD_WITHIN;

use crate::{
    NamespaceError, leaving,
    limits::{GRANTS_MAX, NAME_BYTES_MAX, NAMESPACES_MAX, RECEIVERS_MAX},
    pods, process_name, split_topic,
    tables::{
        self, COMMON, Grant, Granted, LAST_RANGE, NAMESPACES, Namespace, Originals, Phase, USAGE,
        prefix_of,
    },
};
use outrigger_coordination::Registry;
use outrigger_kernel::{DEFAULT_NAMESPACE, Deadline};
use outrigger_keyspace::{
    Direction, KeyRange, Level, Space, StoreFault, TransactError, Tx, Watch, Write,
};
use outrigger_work::Scan;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const PAGE_ROWS: usize = 1_000;
const COMMIT_WITHIN: Duration = Duration::from_secs(30);

/// Namespaces by name.
pub type Catalog = BTreeMap<String, Namespace>;

/// The namespace `name`, whether or not it was created.
///
/// # Errors
/// When the store cannot be read.
pub async fn get(store: &Space, name: &str) -> Result<Namespace, StoreFault> {
    tables::read(store, &NAMESPACES, (name.to_owned(),)).await
}

/// The key of the namespace `name`.
#[must_use]
pub fn key(name: &str) -> bytes::Bytes {
    NAMESPACES.key(&(name.to_owned(),))
}

/// Tells when the namespace `name` changes.
#[must_use]
pub fn watch(store: &Space, name: &str) -> Watch {
    store.watch(NAMESPACES.range(&(name.to_owned(),)))
}

/// All namespaces that have a row.
///
/// # Errors
/// When the store cannot be read.
pub async fn all(store: &Space) -> Result<Catalog, StoreFault> {
    let snapshot = store.snapshot(Level::Linearizable).await?;
    let rows = Scan::new(&*snapshot, &NAMESPACES, NAMESPACES.range(&())).rows().await?;
    Ok(rows.into_iter().map(|row| (row.key.0, row.value)).collect())
}

/// The name under which the topics of `namespace` are granted and received, and the grants of that name.
pub(crate) async fn grants_of<'a>(
    store: &Space,
    namespace: &'a str,
) -> Result<(&'a str, Vec<Grant>), StoreFault> {
    let row = get(store, namespace).await?;
    // The default namespace stands for the whole common range.
    if row.range == COMMON && namespace != DEFAULT_NAMESPACE {
        return Ok((DEFAULT_NAMESPACE, get(store, DEFAULT_NAMESPACE).await?.grants));
    }
    Ok((namespace, row.grants))
}

/// The common range and that of each isolated namespace, for work that concerns all apps of a store.
///
/// # Errors
/// When the store cannot be read.
pub async fn spaces(store: &Space) -> Result<Vec<Space>, StoreFault> {
    let ranges = BTreeSet::from_iter(
        all(store).await?.values().map(|namespace| namespace.range).chain([COMMON]),
    );
    Ok(ranges.into_iter().map(|range| store.under(prefix_of(range))).collect())
}

impl Namespace {
    /// The range in which the apps of this namespace, which is called `name`, have their data.
    ///
    /// # Errors
    /// If it is deleted or being created.
    pub fn usable_range(&self, name: &str) -> Result<u32, NamespaceError> {
        match self.phase() {
            Phase::Shared | Phase::Isolated => Ok(self.range),
            Phase::Creating => Err(NamespaceError::Creating(name.to_owned())),
            Phase::Deleted => Err(NamespaceError::Deleted(name.to_owned())),
        }
    }

    /// The range that it has to itself.
    ///
    /// # Errors
    /// If it is not isolated.
    pub fn own_range(&self, name: &str) -> Result<u32, NamespaceError> {
        match self.usable_range(name)? {
            COMMON => Err(NamespaceError::NotCreated(name.to_owned())),
            range => Ok(range),
        }
    }
}

fn check_name(name: &str) -> Result<(), NamespaceError> {
    let base = pods::app_namespace(name);
    let is_plain = base.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_plain && (1..=NAME_BYTES_MAX).contains(&base.len()) {
        return Ok(());
    }
    Err(NamespaceError::Name(name.chars().take(2 * NAME_BYTES_MAX).collect()))
}

pub(crate) fn check_new_name(name: &str) -> Result<(), NamespaceError> {
    if name == DEFAULT_NAMESPACE { Err(NamespaceError::Default) } else { check_name(name) }
}

/// Changes the isolated namespace `name`.
///
/// # Errors
/// If there is none, or the store fails.
pub async fn update(
    store: &Space,
    name: &str,
    update: impl Fn(&mut Namespace),
) -> Result<(), NamespaceError> {
    change(store, |draft| {
        draft.row(name).own_range(name)?;
        update(draft.row(name));
        Ok(())
    })
    .await
}

/// Makes `grants`, or with `is_granted` false takes them back.
///
/// # Errors
/// If no border lies between the namespaces of a grant, or the store fails.
pub async fn set_grants(
    store: &Space,
    grants: &[Grant],
    is_granted: bool,
) -> Result<(), NamespaceError> {
    for grant in grants {
        let Some((name, log)) = grant.topic() else { continue };
        let receiver = store.under(prefix_of(get(store, &grant.to).await?.range));
        if is_granted
            && receiver.snapshot(Level::Linearizable).await?.get(log.streams_key()).await?.is_some()
        {
            return Err(NamespaceError::ReceivesStreams(name.clone()));
        }
    }
    change(store, |draft| grants.iter().try_for_each(|grant| draft.set_grant(grant, is_granted)))
        .await
}

/// Deletes the isolated namespace `name` with its data and its grants.
///
/// # Errors
/// If there is none, or the store fails.
pub async fn delete(store: &Space, name: &str) -> Result<(), NamespaceError> {
    change(store, |draft| {
        let row = draft.row(name);
        row.own_range(name)?;
        *row = Namespace { is_deleted: true, was_in_use: row.was_in_use, ..Namespace::default() };
        for other in draft.catalog.values_mut() {
            other.grants.retain(|grant| grant.from != name && grant.to != name);
        }
        Ok(())
    })
    .await
}

/// Drops what an unfinished creation of `name` has copied.
///
/// # Errors
/// If the creation has ended meanwhile, or the store fails.
pub async fn cancel_creation(store: &Space, name: &str) -> Result<(), NamespaceError> {
    change(store, |draft| {
        draft
            .row(name)
            .next_range
            .take()
            .map(drop)
            .ok_or_else(|| NamespaceError::Superseded(name.to_owned()))
    })
    .await
}

/// Gives `name`, whose range is `current`, a new range to fill. One that an earlier command was filling is dropped.
pub(crate) async fn begin_range(
    store: &Space,
    name: &str,
    current: u32,
) -> Result<u32, NamespaceError> {
    check_new_name(name)?;
    change(store, |draft| {
        let range = draft.new_range(name)?;
        if draft.row(name).range != current {
            return Err(NamespaceError::Superseded(name.to_owned()));
        }
        draft.row(name).next_range = Some(range);
        Ok(range)
    })
    .await
}

/// Gives `name` an empty range in one commit, unless it has a range by now.
pub(crate) async fn create_empty(
    store: &Space,
    name: &str,
    was_in_use: bool,
) -> Result<(), NamespaceError> {
    let body = async |tx: Tx| {
        let before = Draft::read(&tx).await?;
        let mut draft = before.clone();
        if draft.row(name).usable_range(name).map_err(TransactError::Refused)? != COMMON {
            return Ok(());
        }

        // Read for the conflict: a runtime that registers after the check makes the transaction run again.
        let mut rest = Registry::range();
        while let Some(last) = tx.scan(&rest, PAGE_ROWS, Direction::Forward).await?.entries.pop() {
            rest = rest.after(&last.key);
        }
        leaving::check_unused(store, name).await.map_err(TransactError::Refused)?;
        draft.row(name).range = draft.new_range(name).map_err(TransactError::Refused)?;
        draft.row(name).was_in_use = was_in_use;
        draft.write(&before, &tx).map_err(TransactError::Refused)
    };
    let done = store.transact(Deadline::after(&**store.world(), COMMIT_WITHIN), body).await;
    done.map(drop).map_err(TransactError::into_error)
}

/// What a range has been filled with.
pub(crate) struct Filled {
    pub(crate) was_in_use: bool,
    pub(crate) originals: Option<Originals>,
}

/// Makes `range` that of `name` if it was `filled`, and else drops it.
pub(crate) async fn end_range(
    store: &Space,
    name: &str,
    range: u32,
    filled: Option<&Filled>,
) -> Result<(), NamespaceError> {
    change(store, |draft| draft.end_range(name, range, filled)).await
}

/// Makes the `filled` `range` that of `name`, and in the same commit makes `grants` of topics that were copied into it.
pub(crate) async fn end_creation(
    store: &Space,
    name: &str,
    range: u32,
    filled: &Filled,
    grants: &[Grant],
) -> Result<(), NamespaceError> {
    let body = async |tx: Tx| {
        let before = Draft::read(&tx).await?;
        let mut draft = before.clone();
        draft.end_range(name, range, Some(filled)).map_err(TransactError::Refused)?;
        split_topic::check_no_gap(&tx, range, grants).await?;
        for grant in grants {
            draft.set_grant(grant, true).map_err(TransactError::Refused)?;
        }
        draft.write(&before, &tx).map_err(TransactError::Refused)
    };
    let done = store.transact(Deadline::after(&**store.world(), COMMIT_WITHIN), body).await;
    done.map(drop).map_err(TransactError::into_error)
}

/// Drops the ranges of unfinished creations and restores, if it `may_cancel` them. A command that is still filling one fails.
///
/// Like every change, it also deletes what was written to dropped ranges before every node had heard of their end.
pub(crate) async fn drop_unfinished(store: &Space, may_cancel: bool) -> Result<(), NamespaceError> {
    change(store, |draft| {
        for (name, row) in &mut draft.catalog {
            if row.next_range.take().is_some() && !may_cancel {
                return Err(NamespaceError::Unfinished(name.clone()));
            }
        }
        Ok(())
    })
    .await
}

/// The catalog during a change.
#[derive(Clone)]
struct Draft {
    catalog: Catalog,
    last_range: u32,
}

async fn change<T>(
    store: &Space,
    change: impl Fn(&mut Draft) -> Result<T, NamespaceError>,
) -> Result<T, NamespaceError> {
    let body = async |tx: Tx| {
        let before = Draft::read(&tx).await?;
        let mut draft = before.clone();
        let result = change(&mut draft).map_err(TransactError::Refused)?;
        draft.write(&before, &tx).map_err(TransactError::Refused)?;
        Ok(result)
    };
    let done = store.transact(Deadline::after(&**store.world(), COMMIT_WITHIN), body).await;
    Ok(done.map_err(TransactError::into_error)?.0)
}

impl Draft {
    async fn read(tx: &Tx) -> Result<Self, TransactError<NamespaceError>> {
        let last_range = tx.get(&LAST_RANGE, &()).await?.map_or(COMMON, |(last, _)| last);
        let mut catalog = Catalog::new();
        let mut rest = NAMESPACES.range(&());
        loop {
            let page = tx.scan(&rest, NAMESPACES_MAX, Direction::Forward).await?;
            for entry in page.entries {
                rest = rest.after(&entry.key);
                catalog.insert(
                    NAMESPACES.decode_key(&entry.key)?.0,
                    NAMESPACES.decode(entry.value.bytes)?,
                );
            }
            if !page.more {
                return Ok(Self { catalog, last_range });
            }
        }
    }

    fn row(&mut self, name: &str) -> &mut Namespace {
        self.catalog.entry(name.to_owned()).or_default()
    }

    fn new_range(&mut self, name: &str) -> Result<u32, NamespaceError> {
        let hash = process_name::hash(name);
        for (other, row) in self.catalog.iter().filter(|(other, _)| *other != name) {
            if process_name::hash(other) == hash {
                return Err(NamespaceError::SameHash(other.clone()));
            }
            // With two ranges, pods would find only one.
            if pods::app_namespace(other) == pods::app_namespace(name)
                && row.phase() != Phase::Shared
            {
                return Err(NamespaceError::OtherName(other.clone()));
            }
        }
        self.last_range += 1;
        Ok(self.last_range)
    }

    fn end_range(
        &mut self,
        name: &str,
        range: u32,
        filled: Option<&Filled>,
    ) -> Result<(), NamespaceError> {
        let row = self.row(name);
        if row.next_range.take() != Some(range) {
            return Err(NamespaceError::Superseded(name.to_owned()));
        }
        if let Some(filled) = filled {
            row.range = range;
            row.is_deleted = false;
            row.was_in_use |= filled.was_in_use;
            row.originals = filled.originals.clone().or(row.originals.take());
        }
        Ok(())
    }

    fn set_grant(&mut self, grant: &Grant, is_granted: bool) -> Result<(), NamespaceError> {
        let Grant { from, to, .. } = grant;
        let from_range = self.row(from).usable_range(from)?;
        if from_range == self.row(to).usable_range(to)? {
            return Err(NamespaceError::NoBorder(from.clone(), to.clone()));
        }

        let grant = Grant { from_range, ..grant.clone() };
        for side in [from, to] {
            check_name(side)?;
            // All of the common range shares a topic, so a misspelt name would expose its events.
            if matches!(grant.granted, Some(Granted::Topic(_))) && side != DEFAULT_NAMESPACE {
                self.row(side).own_range(side)?;
            }
            let grants = &mut self.row(side).grants;
            match (grants.contains(&grant), is_granted) {
                (false, true) => grants.push(grant.clone()),
                (true, false) => grants.retain(|other| *other != grant),
                (false, false) => return Err(NamespaceError::NoGrant),
                (true, true) => {}
            }
        }

        let receivers = self
            .row(from)
            .grants
            .iter()
            .filter(|other| other.from == *from && other.granted == grant.granted);
        if grant.topic().is_some() && receivers.count() > RECEIVERS_MAX {
            return Err(NamespaceError::TooManyReceivers);
        }
        Ok(())
    }

    fn write(&self, before: &Self, tx: &Tx) -> Result<(), NamespaceError> {
        // A full store is when quotas are set and namespaces deleted.
        tx.making_room();
        tx.put(&LAST_RANGE, &(), &self.last_range, None);
        for (name, row) in &self.catalog {
            if self.catalog.len() > NAMESPACES_MAX || row.grants.len() > GRANTS_MAX {
                return Err(NamespaceError::TooMany);
            }

            let mut row = row.clone();
            for grant in &mut row.grants {
                grant.from_range =
                    self.catalog.get(&grant.from).map_or(COMMON, |sender| sender.range);
            }
            if row == Namespace::default() {
                tx.delete(&NAMESPACES, &(name.clone(),));
            } else if before.catalog.get(name) != Some(&row) {
                tx.put(&NAMESPACES, &(name.clone(),), &row, None);
            }
        }
        self.clear_unused_ranges(tx);
        Ok(())
    }

    fn clear_unused_ranges(&self, tx: &Tx) {
        let used =
            self.catalog.values().flat_map(|row| row.next_range.into_iter().chain([row.range]));
        let mut first_unused = COMMON + 1;
        for range in BTreeSet::from_iter(used.chain([self.last_range + 1])) {
            if first_unused < range {
                tx.write(Write::DeleteRange {
                    range: KeyRange::new(prefix_of(first_unused), prefix_of(range)),
                });
                tx.write(Write::DeleteRange {
                    range: KeyRange::new(USAGE.key(&(first_unused,)), USAGE.key(&(range,))),
                });
            }
            first_unused = range + 1;
        }
    }
}
