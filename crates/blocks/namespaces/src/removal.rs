//! Removes an app with all that only it uses.

use crate::{
    NamespaceError, catalog,
    survey::{Extent, Rows, Survey, has_key_prefix, is_group_of},
    tables::{COMMON, prefix_of},
};
use outrigger_coordination::Registry;
use outrigger_events::OutboxQueues;
use outrigger_kernel::AppName;
use outrigger_keyspace::{CommitError, Entry, Level, Space, StoreFault, Transaction, Write};
use outrigger_server::{
    Blocks,
    ownership::{Owner, Ownership},
};
use std::collections::BTreeMap;

/// How often the deletion of a page is tried while others write its rows.
const ATTEMPTS_MAX: usize = 10;

/// What becomes of a row when an app is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// Only that app uses it.
    Deleted,
    /// Another app uses it too.
    Kept,
    /// It is only named after the app, and the store cannot tell whether that of another namespace uses it. It is kept.
    Unclear,
}

/// The removal of one app.
#[derive(Debug)]
pub struct Removal<'a> {
    store: &'a Space,
    blocks: &'a Blocks,
    app: AppName<'a>,
    range: u32,
    survey: Survey,
    /// The ids of the other apps of its range. One of another namespace may have the same.
    other_ids: Vec<String>,
    /// Whether the app has run, and `other_ids` is complete.
    is_certain: bool,
    /// Those that are deleted too.
    outboxes: OutboxQueues,
}

impl<'a> Removal<'a> {
    /// Finds out what `app` shares with other apps of the whole `store`.
    ///
    /// # Errors
    /// If its namespace cannot be used, or the store fails.
    pub async fn prepare(
        store: &'a Space,
        blocks: &'a Blocks,
        app: AppName<'a>,
    ) -> Result<Self, NamespaceError> {
        let catalog = catalog::all(store).await?;
        let range_of = |name: &str| {
            catalog.get(name).map_or(Ok(COMMON), |namespace| namespace.usable_range(name))
        };
        let range = range_of(app.namespace())?;
        let namespace = crate::pods::app_namespace(app.namespace());
        if range == COMMON && namespace != app.namespace() {
            return Err(NamespaceError::NotCreated(app.namespace().to_owned()));
        }

        let app = AppName::new(namespace, app.id());
        let survey = Survey::of(store, range, blocks).await?;
        let others = survey.apps().into_iter().filter(|other| *other != app).filter(|other| {
            other.is_in(app.namespace()) || range_of(other.namespace()) == Ok(range)
        });
        let other_ids = others.map(|other| other.id().to_owned()).collect();
        let knows_all_apps =
            Registry::knows_all_apps(&*store.snapshot(Level::Linearizable).await?).await?;
        let is_certain = range != COMMON || knows_all_apps && survey.apps().contains(&app);
        Ok(Self {
            store,
            blocks,
            app,
            range,
            survey,
            other_ids,
            is_certain,
            outboxes: OutboxQueues::default(),
        })
    }

    /// Takes the operator's word that what would be [unclear](Fate::Unclear) is this app's alone.
    pub fn assume_sole_owner(&mut self) {
        self.is_certain = true;
    }

    /// Also deletes the events that the app has committed to its outboxes, and for which other apps may be waiting.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn include_outboxes(&mut self) -> Result<(), StoreFault> {
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        self.outboxes = OutboxQueues::of(&*snapshot, self.app).await?;
        Ok(())
    }

    /// The app, as it calls itself.
    #[must_use]
    pub fn app(&self) -> AppName<'a> {
        self.app
    }

    /// The range of the app.
    #[must_use]
    pub fn space(&self) -> Space {
        self.store.under(prefix_of(self.range))
    }

    /// `None` for a row that has nothing to do with the app.
    fn fate(&self, entry: &Entry, row: &Ownership) -> Option<Fate> {
        if self.outboxes.contains(entry) {
            return Some(Fate::Deleted);
        }

        let is_app = |name: &String| AppName::from_storage_name(name) == self.app;
        let by_name = |is_shared| match (is_shared, self.is_certain) {
            (true, _) => Fate::Kept,
            (false, true) => Fate::Deleted,
            (false, false) => Fate::Unclear,
        };
        Some(match (&row.dataset.owner, &row.group) {
            (Owner::App(app), _) if is_app(app) => Fate::Deleted,
            (Owner::KeyPrefix(prefix), _) if has_key_prefix(self.app, prefix) => {
                by_name(self.other_ids.contains(prefix))
            }
            (Owner::Anyone, Some(group)) if is_group_of(group, self.app.id()) => {
                by_name(self.other_ids.iter().any(|id| is_group_of(group, id)))
            }
            _ if row.user.as_ref().is_some_and(is_app) => Fate::Deleted,
            _ => {
                let users = &self.survey.0.get(&row.dataset)?.users;
                if !users.iter().any(is_app) {
                    return None;
                }
                if users.len() > 1 || row.user.is_some() { Fate::Kept } else { Fate::Deleted }
            }
        })
    }

    /// What the app uses, by name.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn list(&self) -> Result<BTreeMap<(Fate, String), Extent>, StoreFault> {
        let mut extents = BTreeMap::<_, Extent>::new();
        let mut rows = Rows::of(self.store, self.range, self.blocks).await?;
        while let Some(page) = rows.next_page().await? {
            for (entry, row) in page {
                let Some(fate) = self.fate(&entry, &row) else { continue };
                let name = match &row.group {
                    Some(group) => row.dataset.name_of_group(group),
                    None => row.dataset.to_string(),
                };
                extents.entry((fate, name)).or_default().add(&entry);
            }
        }
        Ok(extents)
    }

    /// Deletes what only the app uses.
    ///
    /// # Errors
    /// When the store fails. The removal can be repeated then.
    pub async fn delete(&self) -> Result<(), StoreFault> {
        delete_rows(self.store, self.range, self.blocks, |entry, row| {
            self.fate(entry, row) == Some(Fate::Deleted)
        })
        .await
    }
}

/// Deletes the rows of `range` that are `chosen`, unless they have been written since.
pub(crate) async fn delete_rows(
    store: &Space,
    range: u32,
    blocks: &Blocks,
    chosen: impl Fn(&Entry, &Ownership) -> bool,
) -> Result<(), StoreFault> {
    let space = store.under(prefix_of(range));
    let mut rows = Rows::of(store, range, blocks).await?;
    while let Some(page) = rows.next_page().await? {
        let entries = Vec::from_iter(
            page.into_iter().filter(|(entry, row)| chosen(entry, row)).map(|(entry, _)| entry),
        );
        if !entries.is_empty() {
            delete_unchanged(&space, &entries).await?;
        }
    }
    Ok(())
}

async fn delete_unchanged(space: &Space, entries: &[Entry]) -> Result<(), StoreFault> {
    let keys = Vec::from_iter(entries.iter().map(|entry| entry.key.clone()));
    for _ in 0..ATTEMPTS_MAX {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let mut transaction = Transaction::default();
        for (entry, now) in entries.iter().zip(snapshot.get_many(&keys).await?) {
            if now.is_some_and(|now| now.revision == entry.value.revision) {
                transaction.read_keys.push(entry.key.clone());
                transaction.writes.push(Write::Delete { key: entry.key.clone() });
            }
        }

        transaction.read_revision = snapshot.revision();
        match space.engine().commit(transaction).await {
            Err(CommitError::Conflict | CommitError::TooOld { .. }) => {}
            done => return Ok(done.map(drop)?),
        }
    }
    Err(StoreFault::Contended)
}
