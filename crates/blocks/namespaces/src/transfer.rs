//! Fills the range of a namespace: from the common range when it is created, or from a backup.
//!
//! ```text
//!   a new range -> copy one snapshot -> one commit makes it the namespace's -> delete the originals
//! ```
//!
//! Up to that commit nothing else has changed, and a command that was interrupted starts over. After it, the command goes on deleting.

use crate::{
    NamespaceError,
    catalog::{self, Filled},
    plan::{Action, Choice, Plan},
    removal::delete_rows,
    split_topic,
    survey::{Rows, Survey, size},
    tables::{COMMON, Grant, Originals, Phase, prefix_of},
};
use outrigger_coordination::LockMove;
use outrigger_keyspace::{Entry, Space, StoreFault, Write};
use outrigger_server::{
    Blocks,
    ownership::{Mobility, Owner, Ownership},
};
use std::{collections::BTreeSet, sync::Arc};

/// Is told how many bytes have been copied, and of how many.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// Creates the namespace `name` in the whole `store`, with the data that a [`Plan`] gives it, or completes its creation.
///
/// # Errors
/// If the plan cannot be carried out, its data is still being written, or the store fails.
pub async fn create(
    store: &Space,
    blocks: &Blocks,
    name: &str,
    choices: &[Choice],
    progress: Progress<'_>,
) -> Result<(), NamespaceError> {
    create_with_grants(store, blocks, name, choices, &[], progress).await
}

/// Like [`create`], and makes `grants` in the same commit. Each gives `name` a topic of `default` that the `choices` copy.
///
/// # Errors
/// Also if such a topic gets an event during the copy, which the new namespace would miss.
pub async fn create_with_grants(
    store: &Space,
    blocks: &Blocks,
    name: &str,
    choices: &[Choice],
    grants: &[Grant],
    progress: Progress<'_>,
) -> Result<(), NamespaceError> {
    if catalog::get(store, name).await?.phase() != Phase::Isolated {
        let range = catalog::begin_range(store, name, COMMON).await?;
        let filled = fill_from_common(store, blocks, name, range, choices, grants, progress).await;
        let ended = match filled {
            Ok(filled) => catalog::end_creation(store, name, range, &filled, grants).await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            // This changes nothing if a commit with an unknown outcome has ended the creation after all.
            catalog::end_range(store, name, range, None).await?;
            return Err(error);
        }
        split_topic::count_missed(store, range, grants).await?;
    }
    delete_originals(store, blocks, name).await
}

async fn fill_from_common(
    store: &Space,
    blocks: &Blocks,
    name: &str,
    range: u32,
    choices: &[Choice],
    grants: &[Grant],
    progress: Progress<'_>,
) -> Result<Filled, NamespaceError> {
    let mut rows = Rows::of(store, COMMON, blocks).await?;
    let plan = Plan::read(store, &mut rows, name, choices).await?;
    plan.check()?;
    let taken = plan.datasets.values().filter(|(_, action)| *action != Action::Leave);
    let total = taken.map(|(extent, _)| extent.bytes).sum();
    if total == 0 {
        return Ok(Filled { was_in_use: plan.was_in_use, originals: None });
    }

    let is_taken = |entry: &Entry, row: &Ownership| {
        plan.takes(row) && !split_topic::arrives_later(entry, grants)
    };
    let source = Rows::at(Arc::clone(&rows.snapshot), COMMON, blocks);
    copy(source, &store.under(prefix_of(range)), is_taken, grants, |done| progress(done, total))
        .await?;

    let revision = rows.snapshot.revision();
    let now = Survey::of(store, COMMON, blocks).await?;
    for (dataset, (copied, _)) in
        plan.datasets.iter().filter(|(_, (_, action))| *action == Action::Move)
    {
        let extent = now.0.get(dataset).cloned().unwrap_or_default();
        // Topics are trimmed by any runtime. But a key of state that is gone was deleted by an app, and must not come back.
        let has_lost_rows =
            dataset.kind == "state" && extent.permanent_bytes < copied.permanent_bytes;
        if extent.last_revision > revision || has_lost_rows {
            return Err(NamespaceError::InUse(dataset.to_string()));
        }
    }
    let datasets = plan.departing();
    Ok(Filled { was_in_use: plan.was_in_use, originals: Some(Originals { revision, datasets }) })
}

/// Deletes from the common range what has moved into that of `name`.
///
/// # Errors
/// When the store fails.
pub async fn delete_originals(
    store: &Space,
    blocks: &Blocks,
    name: &str,
) -> Result<(), NamespaceError> {
    let namespace = catalog::get(store, name).await?;
    let Some(Originals { revision, datasets }) = namespace.originals else { return Ok(()) };
    let datasets = BTreeSet::from_iter(datasets);
    let has_moved = |entry: &Entry, row: &Ownership| {
        let group = row.group.as_ref().map(|group| row.dataset.name_of_group(group));
        let mut names = group.into_iter().chain([row.dataset.to_string()]);
        entry.value.revision <= revision && names.any(|name| datasets.contains(&name))
    };
    delete_rows(store, COMMON, blocks, has_moved).await?;
    Survey::of(store, namespace.range, blocks).await?.record(store, namespace.range).await?;
    catalog::update(store, name, |namespace| namespace.originals = None).await
}

/// Replaces the data of `name` in the whole `store` with what it has in the whole store `backup`. Returns the datasets that are left out.
///
/// # Errors
/// If the namespace was not created in both, or a store fails. Nothing has changed then.
pub async fn restore(
    store: &Space,
    backup: &Space,
    blocks: &Blocks,
    name: &str,
    progress: Progress<'_>,
) -> Result<Vec<String>, NamespaceError> {
    let saved = catalog::get(backup, name).await?;
    let source = saved.own_range(name)?;
    let current = catalog::get(store, name).await?;
    if current.phase() != Phase::Deleted {
        let present = Survey::of(store, current.own_range(name)?, blocks).await?;
        if let Some(dataset) = replicated(&present).next() {
            return Err(NamespaceError::Replicated(dataset));
        }
    }

    let survey = Survey::of(backup, source, blocks).await?;
    let total = survey.bytes();
    let range = catalog::begin_range(store, name, current.range).await?;
    let target = store.under(prefix_of(range));
    let filling = async {
        // Revoked tokens and keys stay revoked, locks keep their holders, and the audit trail stays whole.
        let is_current = |_: &Entry, row: &Ownership| {
            row.dataset.owner == Owner::Store || row.mobility == Mobility::Credentials
        };
        let is_data = |entry: &Entry, row: &Ownership| {
            !is_current(entry, row) && row.mobility != Mobility::Fixed
        };
        copy(Rows::of(backup, source, blocks).await?, &target, is_data, &[], |done| {
            progress(done, total)
        })
        .await?;
        if current.phase() == Phase::Isolated {
            copy(Rows::of(store, current.range, blocks).await?, &target, is_current, &[], drop)
                .await?;
        }
        survey.record(store, range).await?;
        Ok::<_, StoreFault>(Filled { was_in_use: saved.was_in_use, originals: None })
    };

    let filled = filling.await;
    catalog::end_range(store, name, range, filled.as_ref().ok()).await?;
    filled?;
    Ok(replicated(&survey).collect())
}

fn replicated(survey: &Survey) -> impl Iterator<Item = String> {
    let fixed = survey.0.iter().filter(|(_, extent)| extent.mobility == Mobility::Fixed);
    fixed.map(|(dataset, _)| dataset.to_string())
}

async fn copy(
    mut source: Rows,
    target: &Space,
    is_taken: impl Fn(&Entry, &Ownership) -> bool,
    grants: &[Grant],
    mut progress: impl FnMut(u64),
) -> Result<(), StoreFault> {
    let mut done = 0;
    let mut locks = LockMove::default();
    while let Some(page) = source.next_page().await? {
        let mut writes = Vec::new();
        for (entry, row) in page {
            if !is_taken(&entry, &row) && !locks.needs(&entry.key) {
                continue;
            }
            done += size(&entry);

            // Tokens and etags are revisions, and the copy gets a new one. A damaged row is copied as it is.
            let pinned =
                locks.copy(&entry).transpose().or_else(|| source.pin_revision(&entry).transpose());
            let changed =
                pinned.and_then(Result::ok).or_else(|| split_topic::with_sender(&entry, grants));
            writes.push(Write::Put {
                key: entry.key,
                value: changed.unwrap_or(entry.value.bytes),
                expires_at: entry.value.expires_at,
            });
        }

        if !writes.is_empty() {
            target.write(writes).await?;
            progress(done);
        }
    }
    Ok(())
}
