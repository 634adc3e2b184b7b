//! `outrigger namespace restore`: the backup is unpacked into a temporary store, from which one range is copied.

use super::{Named, copy_progress};
use crate::cli::{
    backup::{KeyArgs, client, failed, failure, note_skipped},
    restore::{PointArgs, note_remains},
    store::{audit, check_confirmed, store_failed},
};
use outrigger_backups::{
    RestoreOptions, Staged,
    tables::{self, RESTORE, STATUS},
};
use outrigger_command::{Context, Outcome, failure::Failure, output};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_namespaces::{
    catalog,
    erasure::UNPACKED_BACKUPS,
    tables::{Granted, Phase, prefix_of},
    transfer,
};
use outrigger_node::BLOCKS;
use std::{fs, path::PathBuf};

const WHAT: &str = "restored from";

#[derive(Debug, clap::Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    pub(super) named: Named,
    /// The folder or URL that backups of this store were taken to.
    location: String,
    #[command(flatten)]
    point: PointArgs,
    /// Confirm that the namespace's present data is replaced.
    #[arg(long)]
    yes: bool,
    /// Accept a backup that was taken of another store.
    #[arg(long)]
    from_other_store: bool,
    /// Unpack the backup below this folder, which needs room for the whole store [default: the data folder].
    #[arg(long, value_name = "DIR")]
    scratch_dir: Option<PathBuf>,
    #[command(flatten)]
    key: KeyArgs,
}

pub(super) async fn run(args: &RestoreArgs, store: &Space, context: &Context) -> Outcome {
    let Named { name, common } = &args.named;
    let namespace = catalog::get(store, name).await.map_err(store_failed)?;
    if namespace.phase() != Phase::Deleted {
        let range = store.under(prefix_of(namespace.own_range(name)?));
        common.data.check_stopped(&range, |_| true, context).await?;
        check_confirmed(args.yes, format!("this replaces all data of the namespace {name}"))?;
    }

    let scratch = args.scratch_dir.clone().map_or_else(|| common.data.folder(context), Ok)?;
    let folder = scratch.join(UNPACKED_BACKUPS).join(name);
    // An interrupted restore leaves it behind.
    drop(fs::remove_dir_all(&folder));
    let restored = restore_through(folder.clone(), args, store, context).await;
    drop(fs::remove_dir_all(folder));

    let staged = restored?;
    note_skipped(&staged.skipped);
    note_remains(staged.unfinished, staged.missing.map(|missing| missing.to_string()).as_deref());
    for grant in namespace.grants.iter().filter(|grant| grant.to == *name) {
        if let Some(Granted::Topic(topic)) = &grant.granted {
            output::note(&format!(
                "the events that {} has published to {topic} since the backup are not copied again",
                grant.from
            ));
        }
    }

    if namespace.phase() == Phase::Deleted {
        output::note(
            "its quotas, grants, tokens and API keys were deleted with it: make them anew",
        );
    }

    let last = staged.restored.last;
    args.named.done(&format!(
        "is as it was at revision {}, {}",
        last.revision,
        output::time(last.time.0)
    ))
}

async fn restore_through(
    folder: PathBuf,
    args: &RestoreArgs,
    store: &Space,
    context: &Context,
) -> Result<Staged, Failure> {
    let name = &args.named.name;
    let unusable = || failed(&args.location, WHAT);
    let mut options = RestoreOptions::default();
    options.namespace = Some(name.clone());

    let staging = args.key.source(&args.location, WHAT, context)?.stage(
        args.point.goal(),
        options,
        folder,
        client(context),
        &BLOCKS,
    );
    let staged = staging.await.map_err(|error| failure(&args.location, WHAT, &error))?;
    // Events are ordered by revision, so new ones would sort before those of the backup, and never be delivered.
    if staged.restored.last.revision > store.latest_revision().await.map_err(store_failed)? {
        return Err(unusable().why("it is ahead of this store, so it is a backup of another one"));
    }

    match provenance(store, staged.source_id).await.map_err(store_failed)? {
        Provenance::Foreign if !args.from_other_store => {
            return Err(unusable()
                .why("it is a backup of another store")
                .help("check the location; to take that store's data, add --from-other-store"));
        }
        Provenance::Unknown => {
            output::note("there is no record of whether this is a backup of this store")
        }
        Provenance::Own | Provenance::Foreign => {}
    }

    let engine = staged.open(store.world()).map_err(|error| unusable().why(error))?;
    let backup = Space::new(engine.clone(), context.world.clone());
    if catalog::get(&backup, name).await.map_err(store_failed)?.phase() != Phase::Isolated {
        engine.close().await;
        return Err(unusable()
            .why(format!("at that point it has no isolated namespace {name}"))
            .help("choose another point with --time"));
    }
    audit(store, "RestoreNamespace", context).await;
    mark_restored(store).await.map_err(store_failed)?;

    let left_out =
        transfer::restore(store, &backup, &BLOCKS, name, &mut copy_progress(&*context.world)).await;
    engine.close().await;
    for dataset in left_out? {
        output::note(&format!("{dataset} is not restored: it fills itself from the other sites"));
    }
    Ok(staged)
}

/// Whose a backup is.
enum Provenance {
    /// This store's, or that of a store from which this one was restored.
    Own,
    Foreign,
    /// The backup has no id, or this store was restored from one that has none. Backups of releases before 0.4 have no id.
    Unknown,
}

async fn provenance(store: &Space, source_id: u64) -> Result<Provenance, StoreFault> {
    if source_id == 0 {
        return Ok(Provenance::Unknown);
    }
    let status = tables::read(store, &STATUS).await?.unwrap_or_default();
    Ok(if status.id == source_id || status.lineage.contains(&source_id) {
        Provenance::Own
    } else if status.is_lineage_partial {
        Provenance::Unknown
    } else {
        Provenance::Foreign
    })
}

/// Runtimes look for work that waits for an operator only in a store that has the row of a restore.
async fn mark_restored(store: &Space) -> Result<(), StoreFault> {
    // With that row and no lineage, 0.4 would take the provenance of every foreign backup for unknown from now on.
    tables::store_id(store).await?;
    tables::remember_id(store).await?;
    tables::update(store, &RESTORE, |_| ()).await.map(drop)
}
