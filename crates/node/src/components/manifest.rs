//! [`Manifest`]: which rows of a stand-in `state copy` has copied to its external system, and as of which revision.
//!
//! The [move](super::moves) is refused unless the copy is complete and current. The external systems of stand-ins cannot list their
//! keys, so `--prune` also finds the deleted rows here.
//!
//! Notes are kept by location, since each app may have its own database. A database names its location in a [`CopyMark`]. One without
//! a mark goes by its address, which has many spellings. So a row that was copied to any location may be in each, until a copy there
//! has seen that it is gone.

use super::{
    backend::Backend,
    choices::{self, is_state_store},
};
use crate::Node;
use bytes::Bytes;
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{
    Direction, KeyRange, Level, Page, Record, Snapshot, Space, StoreFault, Table, Write,
};
use outrigger_resources::{Body, Component};
use outrigger_server::{factory::unusable, idempotency::digest};
use outrigger_settings::app::AppSettings;
use outrigger_state::{AnyStore, ApplyError, CopyMark, EncryptionMark, Row};
use std::{slice, time::Duration};

/// By a component's name and type, the location of the copy, and the digest of a row's key, which may be as long as a key can be.
const NOTES: Table<(String, String, String, Bytes), Note> = Table::new(0x1501);
/// Stands in place of a digest in the note which says that a copy has begun. It sorts first.
const BEGUN: Bytes = Bytes::new();

/// How long the notes stay. A move does not delete them, since each app checks them at its own start.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);
const ROWS_PER_PAGE: usize = 250;
const MARK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Note {
    /// Empty in a note that is not about a row.
    #[prost(bytes = "bytes", tag = "1")]
    stored_key: Bytes,
    /// The external system has all writes of the row up to this revision. 0 while it is being copied, and in a tombstone.
    #[prost(uint64, tag = "2")]
    copied_as_of: u64,
    /// Whether the row is gone from both stores. That outdates the older notes of other locations.
    #[prost(bool, tag = "3")]
    is_tombstone: bool,
    /// In the note about an app's actors: how the keys of their copies begin.
    #[prost(string, tag = "4")]
    actor_prefix: String,
}

/// The last change of a row.
#[derive(Debug)]
pub(super) struct RowChange {
    pub(super) row: Row,
    pub(super) is_deletion: bool,
    /// That of the write. A deletion leaves no revision, so it has that of a note from when the row existed.
    revision: u64,
}

impl RowChange {
    /// Whether a location has this change, by its `note` of the row, which was written at the revision `noted_at`.
    fn is_copied(&self, note: &Note, noted_at: u64) -> bool {
        if self.is_deletion {
            note.is_tombstone && noted_at > self.revision
        } else {
            note.copied_as_of >= self.revision
        }
    }
}

/// The notes of the copies of one component to one location.
#[derive(Debug)]
pub struct Manifest {
    space: Space,
    name: String,
    type_name: String,
    location: String,
    /// Whether `location` is from the mark of the database, and not its address.
    is_marked: bool,
    /// Whether an app uses the external system already.
    has_moved: bool,
    /// The revision at which the copy of this process began.
    began_at: u64,
}

impl Node {
    /// The manifest for a copy of the embedded data of the state store `name` to `target`, which is the component of that name. `None` if
    /// no move awaits that copy.
    pub async fn manifest_for_move(
        &self,
        app: &AppSettings,
        name: &str,
        target: &AnyStore,
    ) -> Result<Option<Manifest>, Failure> {
        let Some(component) = &self.state_component(app, name) else { return Ok(None) };
        let space = self.engines.space(Backend::Engine)?;
        let mut manifest = Manifest::of(&space, component, target);
        // After one app has recorded the move, another may still be refused for its copy.
        let is_awaited = choices::is_embedded(&space, component).await?
            || !manifest.locations().await.map_err(|error| unusable(component, &error))?.is_empty();
        if !is_awaited {
            return Ok(None);
        }
        manifest.locate(target).await.map_err(|error| unusable(component, &error))?;
        manifest.has_moved = !self.moved_apps(app, name).is_empty();
        Ok(Some(manifest))
    }

    /// The storage names of the apps that, by the data folder, have moved the state store `name` to its external system.
    #[must_use]
    pub fn moved_apps(&self, app: &AppSettings, name: &str) -> Vec<String> {
        let Some(component) = self.state_component(app, name) else { return Vec::new() };
        self.engines.served_externally().endings(&choices::moved_line(&component, ""))
    }

    fn state_component(&self, app: &AppSettings, name: &str) -> Option<Component> {
        let loaded = self.resources.read(&app.resources);
        // The command ignores scopes, if the app has no component of that name.
        let of_any_app = loaded.resources.iter().filter_map(|resource| match &resource.body {
            Body::Component(component) => Some(&**component),
            _ => None,
        });
        let mut all = loaded.components(&app.id, &app.namespace).into_iter().chain(of_any_app);
        all.find(|component| component.head.name == name && is_state_store(component)).cloned()
    }
}

impl Manifest {
    /// The location is the address of `target`, until [`Self::locate`] has found a mark.
    pub(super) fn of(space: &Space, component: &Component, target: &AnyStore) -> Self {
        let (name, type_name) = choices::key(component);
        let location = target.location().unwrap_or_default().to_owned();
        Self {
            space: space.clone(),
            name,
            type_name,
            location,
            is_marked: false,
            has_moved: false,
            began_at: 0,
        }
    }

    pub(super) async fn locate(&mut self, target: &AnyStore) -> Result<(), ApplyError> {
        if let Some(location) = CopyMark::new(target, &self.name).location().await? {
            self.location = location;
            self.is_marked = true;
        }
        Ok(())
    }

    /// Gives `target` its mark, if it has none.
    pub async fn mark(&mut self, target: &AnyStore) -> Result<(), ApplyError> {
        if self.is_marked {
            return Ok(());
        }

        let world = self.space.world();
        // If the database took no mark before the move, the notes and the journal under its address protect the writes of the apps.
        let location = if self.has_moved && self.locations().await?.contains(&self.location) {
            self.location.clone()
        } else {
            format!("{} (copy {:016x})", self.location, world.random())
        };
        let deadline = Deadline::after(&**world, MARK_TIMEOUT);
        if CopyMark::new(target, &self.name).set(&location, deadline).await? {
            self.location = location;
            self.is_marked = true;
        }
        Ok(())
    }

    /// What identifies the database.
    #[must_use]
    pub fn location(&self) -> &str {
        &self.location
    }

    /// Notes that a copy begins. From now on, a move needs a complete one.
    pub async fn begin(&mut self) -> Result<(), StoreFault> {
        let begun = self.put(BEGUN, &Note::default(), None);
        self.began_at = self.space.write(vec![begun]).await?.revision;
        Ok(())
    }

    /// The locations to which the component has been copied, be it this one or others.
    pub(super) async fn locations(&self) -> Result<Vec<String>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut rest = self.range();
        let mut locations = Vec::new();
        while let Some(first) = snapshot.scan(&rest, 1, Direction::Forward).await?.entries.pop() {
            let (name, type_name, location, _) = NOTES.decode_key(&first.key)?;
            locations.push(location.clone());
            let Some(next) = NOTES.range(&(name, type_name, location)).end else { break };
            rest.start = next;
        }
        Ok(locations)
    }

    /// Notes that `rows`, each with its expiry, may be in the external system from now on.
    pub async fn note_copying(&self, rows: &[(Row, Option<Wall>)]) -> Result<(), StoreFault> {
        // The embedded rows no longer change, and what apps write to the external system does not outdate their copies.
        if self.has_moved {
            return Ok(());
        }
        self.note(rows, 0).await
    }

    /// Notes that the external system has `rows` as they were when the copy began, or later.
    pub async fn note_copied(&self, rows: &[(Row, Option<Wall>)]) -> Result<(), StoreFault> {
        self.note(rows, self.began_at).await
    }

    async fn note(
        &self,
        rows: &[(Row, Option<Wall>)],
        copied_as_of: u64,
    ) -> Result<(), StoreFault> {
        let put = |(row, expires_at): &(Row, Option<Wall>)| {
            let stored_key = row.stored_key(&self.name);
            // A note that expires with its row is not taken for a deletion.
            let note = Note { stored_key, copied_as_of, ..Note::default() };
            self.put(digest([&*note.stored_key]), &note, *expires_at)
        };
        self.write(rows.iter().map(put).collect()).await
    }

    /// Notes that the external system does not have `rows` either.
    pub async fn note_deleted(&self, rows: &[Row]) -> Result<(), StoreFault> {
        let put = |row: &Row| {
            let stored_key = row.stored_key(&self.name);
            let note = Note { stored_key, is_tombstone: true, ..Note::default() };
            self.put(digest([&*note.stored_key]), &note, None)
        };
        self.write(rows.iter().map(put).collect()).await
    }

    /// Notes that the actors whose keys begin with `in_source` have been copied to keys that begin with `in_target`.
    pub async fn note_actors(&self, in_source: &str, in_target: &str) -> Result<(), StoreFault> {
        let note = Note { actor_prefix: in_target.to_owned(), ..Note::default() };
        self.write(vec![self.put(digest_of_actors(in_source), &note, None)]).await
    }

    /// The `in_target` of the last [`Self::note_actors`] for `in_source`.
    pub(super) async fn actor_prefix(&self, in_source: &str) -> Result<Option<String>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let found = snapshot.get(&self.key(&self.location, digest_of_actors(in_source))).await?;
        Ok(found.map(|value| NOTES.decode(value.bytes)).transpose()?.map(|note| note.actor_prefix))
    }

    /// The notes of all locations, as a cursor for [`Self::next_deleted`].
    #[must_use]
    pub fn notes(&self) -> Option<KeyRange> {
        Some(self.range())
    }

    /// Takes a page off `notes`, and returns those of its rows that the embedded store no longer has, while this location may.
    /// `None` after the last page.
    pub async fn next_deleted(
        &self,
        notes: &mut Option<KeyRange>,
    ) -> Result<Option<Vec<Row>>, StoreFault> {
        let Some(deletions) = self.next_deletions(notes).await? else { return Ok(None) };
        let uncopied = self.uncopied(deletions, slice::from_ref(&self.location)).await?;
        Ok(Some(uncopied.into_iter().map(|change| change.row).collect()))
    }

    /// A change that none of `locations` has, of a row whose key `counts`.
    pub(super) async fn find_uncopied(
        &self,
        locations: &[String],
        counts: impl Fn(&str) -> bool,
    ) -> Result<Option<RowChange>, StoreFault> {
        let counted = |mut changes: Vec<RowChange>| {
            // A mark is about the store that has it.
            changes.retain(|change| {
                counts(change.row.key()) && !EncryptionMark::owns(change.row.key())
            });
            changes
        };

        // Deletions come first, because their remedy also copies the writes.
        let mut notes = self.notes();
        while let Some(deletions) = self.next_deletions(&mut notes).await? {
            if let Some(found) = self.uncopied(counted(deletions), locations).await?.pop() {
                return Ok(Some(found));
            }
        }

        for mut rows in Row::ranges(&self.name).map(Some) {
            while let Some(writes) = self.next_writes(&mut rows).await? {
                if let Some(found) = self.uncopied(counted(writes), locations).await?.pop() {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    /// Takes a page off `notes`, and returns the deletions of its rows. `None` after the last page.
    async fn next_deletions(
        &self,
        notes: &mut Option<KeyRange>,
    ) -> Result<Option<Vec<RowChange>>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let Some(page) = take_page(&*snapshot, notes).await? else { return Ok(None) };
        let mut keys = Vec::new();
        let mut revisions = Vec::new();
        for entry in page.entries {
            let note = NOTES.decode(entry.value.bytes)?;
            if !note.stored_key.is_empty() && !note.is_tombstone {
                keys.push(note.stored_key);
                revisions.push(entry.value.revision);
            }
        }

        let found = snapshot.get_many(&keys).await?;
        let mut deletions = Vec::new();
        for ((key, revision), found) in keys.iter().zip(revisions).zip(found) {
            if found.is_none() {
                deletions.push(RowChange { row: Row::at(key)?, is_deletion: true, revision });
            }
        }
        Ok(Some(deletions))
    }

    /// Takes a page off `rows`, and returns their last writes. `None` after the last page.
    async fn next_writes(
        &self,
        rows: &mut Option<KeyRange>,
    ) -> Result<Option<Vec<RowChange>>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let Some(page) = take_page(&*snapshot, rows).await? else { return Ok(None) };
        let mut writes = Vec::new();
        for entry in page.entries {
            let revision = entry.value.revision;
            writes.push(RowChange { row: Row::at(&entry.key)?, is_deletion: false, revision });
        }
        Ok(Some(writes))
    }

    /// Those of `changes` that none of `locations` has.
    async fn uncopied(
        &self,
        mut changes: Vec<RowChange>,
        locations: &[String],
    ) -> Result<Vec<RowChange>, StoreFault> {
        for location in locations {
            if changes.is_empty() {
                break;
            }

            let keys =
                Vec::from_iter(changes.iter().map(|change| self.key_of(&change.row, location)));
            let notes = self.space.snapshot(Level::Linearizable).await?.get_many(&keys).await?;
            let mut left = Vec::new();
            for (change, note) in changes.into_iter().zip(notes) {
                let is_copied = match note {
                    Some(note) => change.is_copied(&NOTES.decode(note.bytes)?, note.revision),
                    None => false,
                };
                if !is_copied {
                    left.push(change);
                }
            }
            changes = left;
        }
        Ok(changes)
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), StoreFault> {
        if !writes.is_empty() {
            self.space.write(writes).await?;
        }
        Ok(())
    }

    fn put(&self, digest: Bytes, note: &Note, expires_at: Option<Wall>) -> Write {
        let latest = self.space.now().plus(KEPT_FOR);
        let expires_at = Some(expires_at.map_or(latest, |expiry| expiry.min(latest)));
        let key = self.key(&self.location, digest);
        Write::Put { key, value: note.encode_record(), expires_at }
    }

    /// The key of the note of `row` at `location`.
    fn key_of(&self, row: &Row, location: &str) -> Bytes {
        self.key(location, digest([&*row.stored_key(&self.name)]))
    }

    fn key(&self, location: &str, digest: Bytes) -> Bytes {
        NOTES.key(&(self.name.clone(), self.type_name.clone(), location.to_owned(), digest))
    }

    fn range(&self) -> KeyRange {
        NOTES.range(&(self.name.clone(), self.type_name.clone()))
    }
}

fn digest_of_actors(prefix: &str) -> Bytes {
    digest([b"actors".as_slice(), prefix.as_bytes()])
}

/// Reads the first page of `rest`, and leaves what follows it.
async fn take_page(
    snapshot: &dyn Snapshot,
    rest: &mut Option<KeyRange>,
) -> Result<Option<Page>, StoreFault> {
    let Some(range) = rest.take() else { return Ok(None) };
    let page = snapshot.scan(&range, ROWS_PER_PAGE, Direction::Forward).await?;
    if page.more {
        *rest = page.entries.last().map(|last| range.after(&last.key));
    }
    Ok(Some(page))
}

#[cfg(test)]
mod tests;
