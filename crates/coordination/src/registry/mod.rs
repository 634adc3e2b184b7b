//! The registry: which processes share this key space, which apps they host, and how they are reached.
//!
//! All rows of a process change in one commit, so a reader never sees a process without its apps or apps without their
//! process.

mod profile;
mod tables;
#[cfg(test)]
mod tests;

pub use profile::{Profile, ProfileError};

use outrigger_kernel::{AppName, Deadline, non_default_namespace};
use outrigger_keyspace::{
    Direction, KeyRange, Level, Page, Snapshot, Space, StoreFault, TransactError, Tx, Watch, Write,
};
use std::{collections::BTreeMap, time::Duration};
use tables::{APPS, AppRow, INSTANCES, InstanceRow, KNOWN_APPS, STARTS, StartsRow, watched_range};

/// How long a transaction is retried after conflicts.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Most processes and apps that are read. A machine cannot run more; a registry that holds more is damaged.
const ROWS_MAX: usize = 10_000;

/// A process that shares the key space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Instance {
    /// Its id: random, and never reused.
    pub id: String,
    /// Its process id, for display.
    pub pid: u32,
    /// Its address, in a form that only the processes themselves interpret.
    pub address: String,
    /// When it started, by its wall clock, in milliseconds since 1970.
    pub since_ms: u64,
    /// Its version.
    pub version: String,
    /// Host and port at which runtimes of other hosts call its apps; empty if there is none.
    pub direct_address: String,
    /// The address of the cluster node whose data folder it uses; empty if there is none.
    pub node: String,
}

/// An app that a process hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct App {
    /// Its id.
    pub id: String,
    /// Its namespace.
    pub namespace: String,
    /// Its protocol; `None` if it cannot be called.
    pub protocol: Option<String>,
    /// The metadata that it publishes.
    pub profile: Profile,
    /// Whether it has no metrics port, so that other processes have to export its problems.
    pub lacks_metrics: bool,
}

/// A registered process with its apps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredProcess {
    /// The process.
    pub instance: Instance,
    /// Grows with every process that registers, and when a removed process registers again: of two that claim a name,
    /// the later has the larger number. 0 for a process of a release that had no incarnations.
    pub incarnation: u64,
    /// Its apps, by namespace and id.
    pub apps: Vec<App>,
    /// The revision of its row, which [`Registry::remove_dead`] compares.
    pub revision: u64,
}

/// Why the registry could not be read or changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
    /// More rows than a machine can have processes and apps.
    #[error("the registry has more than {ROWS_MAX} rows")]
    TooMany,
}

impl<T: Into<StoreFault>> From<T> for RegistryError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

/// The registry of one key space. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Registry {
    space: Space,
}

impl Registry {
    /// The registry in `space`.
    #[must_use]
    pub fn new(space: Space) -> Self {
        Self { space }
    }

    /// Registers `instance` with exactly `apps`, replacing its earlier registration. Unchanged rows are not written.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn announce(&self, instance: &Instance, apps: &[App]) -> Result<(), RegistryError> {
        let wanted: BTreeMap<_, _> = apps
            .iter()
            .map(|app| {
                let key = (instance.id.clone(), app.namespace.clone(), app.id.clone());
                (key, AppRow::from(app))
            })
            .collect();

        let body = async |tx: Tx| {
            // Allowed even in a full store: processes have to find each other to drain it.
            tx.making_room();
            let key = (instance.id.clone(),);
            let stored = tx.get(&INSTANCES, &key).await?.map(|(row, _)| row);
            let incarnation = match &stored {
                Some(row) if row.incarnation > 0 => row.incarnation,
                _ => next_incarnation(&tx).await?,
            };
            let row = InstanceRow {
                pid: instance.pid,
                address: instance.address.clone(),
                since_ms: instance.since_ms,
                version: instance.version.clone(),
                incarnation,
                direct_address: instance.direct_address.clone(),
                node: instance.node.clone(),
                isolates: true,
            };
            if stored.as_ref() != Some(&row) {
                tx.put(&INSTANCES, &key, &row, None);
            }

            let mut hosted = apps_of(&tx, &instance.id).await?;
            for (key, row) in &wanted {
                if hosted.remove(key).as_ref() != Some(row) {
                    tx.put(&APPS, key, row, None);
                    let (_, namespace, app_id) = key;
                    tx.put(&KNOWN_APPS, &(namespace.clone(), app_id.clone()), &(), None);
                }
            }
            hosted.keys().for_each(|key| tx.delete(&APPS, key));
            Ok(())
        };
        self.transact(body).await
    }

    /// Deregisters the process `id` and its apps.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn withdraw(&self, id: &str) -> Result<(), RegistryError> {
        self.transact(async |tx: Tx| remove(&tx, id).await).await
    }

    /// Removes a dead process, if its row is unchanged since it was read. Returns whether it was removed.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn remove_dead(&self, dead: &RegisteredProcess) -> Result<bool, RegistryError> {
        let id = &dead.instance.id;
        let body = async |tx: Tx| {
            let row = tx.get(&INSTANCES, &(id.clone(),)).await?;
            let same = row.is_some_and(|(_, value)| value.revision == dead.revision);
            if same {
                remove(&tx, id).await?;
            }
            Ok(same)
        };
        self.transact(body).await
    }

    /// Every process with its apps, ordered by process id.
    ///
    /// # Errors
    /// When the store cannot be read, or holds too many rows.
    pub async fn processes(&self) -> Result<Vec<RegisteredProcess>, RegistryError> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut processes = BTreeMap::new();
        for entry in rows(&*snapshot, INSTANCES.range(&())).await? {
            let (id,) = INSTANCES.decode_key(&entry.key)?;
            let row = INSTANCES.decode(entry.value.bytes)?;
            let InstanceRow {
                pid,
                address,
                since_ms,
                version,
                incarnation,
                direct_address,
                node,
                ..
            } = row;

            let instance =
                Instance { id: id.clone(), pid, address, since_ms, version, direct_address, node };
            let revision = entry.value.revision;
            let process = RegisteredProcess { instance, incarnation, apps: Vec::new(), revision };
            processes.insert(id, process);
        }

        for entry in rows(&*snapshot, APPS.range(&())).await? {
            let (instance, namespace, id) = APPS.decode_key(&entry.key)?;
            let row = APPS.decode(entry.value.bytes)?;
            if let Some(process) = processes.get_mut(&instance) {
                process.apps.push(row.into_app(namespace, id));
            }
        }
        Ok(processes.into_values().collect())
    }

    /// The ids of the processes whose release does not keep created namespaces apart.
    ///
    /// # Errors
    /// As [`Self::processes`].
    pub async fn without_isolation(&self) -> Result<Vec<String>, RegistryError> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut ids = Vec::new();
        for entry in rows(&*snapshot, INSTANCES.range(&())).await? {
            if !INSTANCES.decode(entry.value.bytes)?.isolates {
                ids.push(INSTANCES.decode_key(&entry.key)?.0);
            }
        }
        Ok(ids)
    }

    /// Whether every app that has ever run has a row that [`Self::known_app`] reads.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn knows_all_apps(snapshot: &dyn Snapshot) -> Result<bool, StoreFault> {
        let Some(starts) = snapshot.get(&STARTS.key(&(String::new(),))).await? else {
            return Ok(true);
        };
        Ok(STARTS.decode(starts.bytes)?.knows_all_apps)
    }

    /// The incarnation from which on no process has had a release before 0.5. It changes only when such a process registers, so it
    /// shows later that one has run.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn upgraded_since(snapshot: &dyn Snapshot) -> Result<u64, StoreFault> {
        let stored = snapshot.get(&STARTS.key(&(String::new(),))).await?;
        let starts =
            stored.map(|value| STARTS.decode(value.bytes)).transpose()?.unwrap_or_default();
        Ok(starts.upgraded_since.unwrap_or(starts.count + 1))
    }

    /// The namespace and the id of an app, if `key` records that it has run.
    #[must_use]
    pub fn known_app(key: &[u8]) -> Option<(String, String)> {
        KNOWN_APPS.decode_key(key).ok()
    }

    /// Whether `app` has been registered here.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn knows(&self, app: AppName<'_>) -> Result<bool, StoreFault> {
        // The default namespace is stored as the runtime was given it.
        let spellings =
            [app.namespace(), non_default_namespace(app.namespace()).unwrap_or_default()];
        let keys =
            spellings.map(|namespace| KNOWN_APPS.key(&(namespace.to_owned(), app.id().to_owned())));
        let rows = self.space.snapshot(Level::Linearizable).await?.get_many(&keys).await?;
        Ok(rows.iter().any(Option::is_some))
    }

    /// The namespace of the app that `write` registers, if it does.
    #[must_use]
    pub fn registered_namespace(write: &Write) -> Option<String> {
        let Write::Put { key, .. } = write else { return None };
        let (_instance, namespace, _id) = APPS.decode_key(key).ok()?;
        Some(namespace)
    }

    /// The keys that [`Self::processes`] and [`Self::watch`] read.
    #[must_use]
    pub fn range() -> KeyRange {
        watched_range()
    }

    /// A watch that fires when processes register, leave, or change their apps.
    #[must_use]
    pub fn watch(&self) -> Watch {
        self.space.watch(watched_range())
    }

    async fn transact<T, F, Fut>(&self, body: F) -> Result<T, RegistryError>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<RegistryError>>>,
    {
        let deadline = Deadline::after(&**self.space.world(), COMMIT_TIMEOUT);
        let done = self.space.transact(deadline, body).await;
        Ok(done.map_err(TransactError::into_error)?.0)
    }
}

async fn next_incarnation(tx: &Tx) -> Result<u64, TransactError<RegistryError>> {
    let key = (String::new(),);
    let first = StartsRow { count: 0, knows_all_apps: true, upgraded_since: None };
    let mut starts = tx.get(&STARTS, &key).await?.map_or(first, |(row, _)| row);
    starts.count += 1;
    starts.upgraded_since.get_or_insert(starts.count);
    tx.put(&STARTS, &key, &starts, None);
    Ok(starts.count)
}

type Hosted = BTreeMap<(String, String, String), AppRow>;

async fn apps_of(tx: &Tx, id: &str) -> Result<Hosted, TransactError<RegistryError>> {
    let mut range = APPS.range(&(id.to_owned(),));
    let mut hosted = Hosted::new();
    loop {
        let page: Page = tx.scan(&range, ROWS_MAX, Direction::Forward).await?;
        if let Some(last) = page.entries.last() {
            range = range.after(&last.key);
        }
        for entry in page.entries {
            hosted.insert(APPS.decode_key(&entry.key)?, APPS.decode(entry.value.bytes)?);
        }

        if !page.more {
            return Ok(hosted);
        }
        if hosted.len() > ROWS_MAX {
            return Err(TransactError::Refused(RegistryError::TooMany));
        }
    }
}

async fn remove(tx: &Tx, id: &str) -> Result<(), TransactError<RegistryError>> {
    tx.making_room();
    for key in apps_of(tx, id).await?.keys() {
        tx.delete(&APPS, key);
    }
    tx.delete(&INSTANCES, &(id.to_owned(),));
    Ok(())
}

async fn rows(
    snapshot: &dyn Snapshot,
    mut range: KeyRange,
) -> Result<Vec<outrigger_keyspace::Entry>, RegistryError> {
    let mut rows = Vec::new();
    loop {
        let page = snapshot.scan(&range, ROWS_MAX, Direction::Forward).await?;
        rows.extend(page.entries);
        match rows.last() {
            _ if rows.len() > ROWS_MAX => return Err(RegistryError::TooMany),
            Some(last) if page.more => range = range.after(&last.key),
            _ => return Ok(rows),
        }
    }
}
