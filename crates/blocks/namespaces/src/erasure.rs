//! `outrigger compact`: a request in the store, which each node serves with its own files and then reports. A node that is down serves it
//! when it returns.

use crate::{
    NamespaceError, catalog,
    tables::{self, ERASURE_REPORTS, ERASURE_REQUEST, ErasureReport},
    transfer,
};
use outrigger_keyspace::{Level, Record, Space, StoreFault, Watch, Write, replica::Erasure};
use outrigger_server::Blocks;
use outrigger_work::{RETRY_DELAY, Scan};
use std::{collections::BTreeMap, io::ErrorKind, path::Path, time::Duration};

/// The folder, in a data folder, below which the restore of a namespace unpacks its backup.
pub const UNPACKED_BACKUPS: &str = "restoring-namespaces";
const STEP_INTERVAL: Duration = Duration::from_millis(200);

/// The files of one node.
pub trait Storage: Send + Sync {
    /// The node's address; empty outside a cluster.
    fn address(&self) -> String;

    /// The addresses of all nodes.
    fn nodes(&self) -> Vec<String>;

    /// The data folder.
    fn folder(&self) -> &Path;

    /// Tells these files from others that the node has had.
    fn id(&self) -> u64;

    /// Begins to remove what was deleted or overwritten up to `revision`.
    fn begin(&self, revision: u64);

    /// Keeps that going, and returns how far it is.
    fn step(&self) -> Erasure;
}

/// Asks all nodes of the whole `store` to erase what has been deleted so far. Returns the number of the request.
///
/// # Errors
/// If a namespace is being filled and it may not cancel that, or the store fails.
pub async fn request(
    store: &Space,
    blocks: &Blocks,
    may_cancel: bool,
) -> Result<u64, NamespaceError> {
    // An interrupted command leaves copies of rows, which no delete through the API has reached.
    catalog::drop_unfinished(store, may_cancel).await?;
    for (name, _) in
        catalog::all(store).await?.iter().filter(|(_, namespace)| namespace.originals.is_some())
    {
        transfer::delete_originals(store, blocks, name).await?;
    }
    let put =
        Write::Put { key: ERASURE_REQUEST.key(&()), value: ().encode_record(), expires_at: None };
    Ok(store.write_making_room(vec![put]).await?.revision)
}

/// The number of the last request, which is its revision; 0 if there was none.
///
/// # Errors
/// When the store cannot be read.
pub async fn last_request(store: &Space, level: Level) -> Result<u64, StoreFault> {
    let request = store.snapshot(level).await?.get(&ERASURE_REQUEST.key(&())).await?;
    Ok(request.map_or(0, |request| request.revision))
}

/// Tells when there may be a new request.
#[must_use]
pub fn watch(store: &Space) -> Watch {
    store.watch(ERASURE_REQUEST.range(&()))
}

/// For each node, whether it has served `request`. It is empty until the first one has.
///
/// # Errors
/// When the store cannot be read.
pub async fn progress(store: &Space, request: u64) -> Result<BTreeMap<String, bool>, StoreFault> {
    let snapshot = store.snapshot(Level::Linearizable).await?;
    let reports =
        Scan::new(&*snapshot, &ERASURE_REPORTS, ERASURE_REPORTS.range(&())).rows().await?;
    let mut nodes = BTreeMap::new();
    for report in reports.into_iter().filter(|report| report.value.revision >= request) {
        for node in report.value.nodes {
            nodes.entry(node).or_default();
        }
        nodes.insert(report.key.0, true);
    }
    Ok(nodes)
}

/// Serves the requests in `store`, whose engine runs on `storage` in this process. Never returns.
pub async fn serve(store: Space, storage: Box<dyn Storage>) {
    let mut requests = watch(&store);
    loop {
        while serve_last(&store, &*storage).await.is_err() {
            store.world().sleep(RETRY_DELAY).await;
        }
        requests.changed().await;
    }
}

async fn serve_last(store: &Space, storage: &dyn Storage) -> Result<(), StoreFault> {
    let revision = last_request(store, Level::Local).await?;
    if revision == 0 {
        return Ok(());
    }
    let last = tables::read(store, &ERASURE_REPORTS, (storage.address(),)).await?;
    if last.revision >= revision && last.storage_id == storage.id() {
        return Ok(());
    }

    let key = ERASURE_REPORTS.key(&(storage.address(),));
    let unpacked = storage.folder().join(UNPACKED_BACKUPS);
    if let Err(error) = tokio::fs::remove_dir_all(&unpacked).await
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, folder = %unpacked.display(), "an unpacked backup cannot be erased");
        return Err(StoreFault::Unavailable(error.to_string()));
    }

    storage.begin(revision);
    loop {
        match storage.step() {
            // A log leaves its segment only when it is written.
            Erasure::InLog => drop(store.write(vec![Write::Delete { key: key.clone() }]).await),
            Erasure::InIndex => {}
            Erasure::Done => break,
        }
        store.world().sleep(STEP_INTERVAL).await;
    }

    let report = ErasureReport { revision, storage_id: storage.id(), nodes: storage.nodes() };
    store
        .write_making_room(vec![Write::Put {
            key,
            value: report.encode_record(),
            expires_at: None,
        }])
        .await?;
    tracing::info!(revision, "deleted data is erased from the files of the store");
    Ok(())
}
