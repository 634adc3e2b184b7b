//! [`Manifest`]: which rows of a stand-in `state copy` has copied to its external system, and as of which revision.
//!
//! The [move](super::moves) is refused unless the copy is complete and current. The external systems of stand-ins cannot list their
//! keys, so `--prune` also finds the deleted rows here.

use super::{backend::Backend, moves::is_state_store, stand_in};
use crate::{Node, settings::app::AppSettings, state_stores::app_of_actor};
use bytes::Bytes;
use outrigger_command::failure::Failure;
use outrigger_kernel::Wall;
use outrigger_keyspace::{
    Direction, KeyRange, Level, Page, Record, Snapshot, Space, StoreFault, Table, Write,
};
use outrigger_resources::{Body, Component};
use outrigger_server::{factory::unusable, idempotency::digest};
use outrigger_state::{AnyStore, Row};
use std::time::Duration;

/// By a component's name and type, the location of the copy, and the digest of a row's key, which may be as long as a key can be.
const NOTES: Table<(String, String, String, Bytes), Note> = Table::new(0x1501);
/// Stands in place of a digest in the note which says that a copy has begun. It sorts first.
const BEGUN: Bytes = Bytes::new();

/// How long the notes stay. A move does not delete them, since each app checks them at its own start.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);
const ROWS_PER_PAGE: usize = 250;

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Note {
    #[prost(bytes = "bytes", tag = "1")]
    stored_key: Bytes,
    /// The external system has all writes of the row up to this revision. 0 while it is being copied.
    #[prost(uint64, tag = "2")]
    copied_as_of: u64,
}

/// A row whose last change has not been copied.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Uncopied {
    pub(super) row: Row,
    pub(super) is_deleted: bool,
}

/// The notes of the copies of one component to one location.
#[derive(Debug)]
pub struct Manifest {
    space: Space,
    name: String,
    type_name: String,
    location: String,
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
        let loaded = self.resources.read(&app.resources);
        // The command ignores scopes, if the app has no component of that name.
        let of_any_app = loaded.resources.iter().filter_map(|resource| match &resource.body {
            Body::Component(it) => Some(&**it),
            _ => None,
        });
        let component = (loaded.components(&app.id, &app.namespace).into_iter().chain(of_any_app))
            .find(|it| it.head.name == name && is_state_store(it));
        let Some(component) = component else { return Ok(None) };
        let space = self.engines.space(Backend::Engine)?;
        let manifest = Manifest::of(&space, component, location_of(target));
        // After one app has recorded the move, another may still be refused for its copy.
        let is_awaited = stand_in::is_embedded(&space, component).await?
            || !manifest.locations().await.map_err(|it| unusable(component, &it))?.is_empty();
        Ok(is_awaited.then_some(manifest))
    }
}

/// The server and the database of `store`, if it names them.
pub(super) fn location_of(store: &AnyStore) -> &str {
    match store {
        AnyStore::External(store) => store.location().unwrap_or_default(),
        AnyStore::Embedded(_) => "",
    }
}

impl Manifest {
    pub(super) fn of(space: &Space, component: &Component, location: &str) -> Self {
        let (name, type_name) = stand_in::key(component);
        Self { space: space.clone(), name, type_name, location: location.to_owned(), began_at: 0 }
    }

    /// Notes that a copy begins. From now on, a move needs a complete one.
    pub async fn begin(&mut self) -> Result<(), StoreFault> {
        let begun = self.put(BEGUN, &Note::default(), None);
        self.began_at = self.space.write(vec![begun]).await?.revision;
        Ok(())
    }

    pub(super) async fn has_begun(&self) -> Result<bool, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        Ok(snapshot.get(&self.key(BEGUN)).await?.is_some())
    }

    /// The locations to which the component has been copied, be it this one or others.
    pub(super) async fn locations(&self) -> Result<Vec<String>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut rest = NOTES.range(&(self.name.clone(), self.type_name.clone()));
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
            self.put(digest([&*stored_key]), &Note { stored_key, copied_as_of }, *expires_at)
        };
        self.write(rows.iter().map(put).collect()).await
    }

    /// Notes that the deletion of `rows` has been copied.
    pub async fn note_deleted(&self, rows: &[Row]) -> Result<(), StoreFault> {
        let delete = |row: &Row| Write::Delete { key: self.key_for(&row.stored_key(&self.name)) };
        self.write(rows.iter().map(delete).collect()).await
    }

    /// All notes, for [`Self::next_deleted`].
    #[must_use]
    pub fn notes(&self) -> Option<KeyRange> {
        Some(self.range().after(&self.key(BEGUN)))
    }

    /// Takes a page off `notes`, and returns those of its rows that the embedded store no longer has. `None` after the last page.
    pub async fn next_deleted(
        &self,
        notes: &mut Option<KeyRange>,
    ) -> Result<Option<Vec<Row>>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let Some(page) = take_page(&*snapshot, notes).await? else { return Ok(None) };
        let keys = page.entries.into_iter().map(|it| Ok(NOTES.decode(it.value.bytes)?.stored_key));
        let keys = keys.collect::<Result<Vec<_>, StoreFault>>()?;
        let found = snapshot.get_many(&keys).await?;
        let deleted = keys.iter().zip(found).filter(|(_, found)| found.is_none());
        Ok(Some(deleted.map(|(key, _)| Row::at(key)).collect::<Result<_, _>>()?))
    }

    /// Searches the rows that `counts` accepts. It is given the app of an actor's row, and `None` for any other.
    pub(super) async fn find_uncopied(
        &self,
        counts: impl Fn(Option<&str>) -> bool,
    ) -> Result<Option<Uncopied>, StoreFault> {
        let find_in = |rows: Vec<Row>| rows.into_iter().find(|row| counts(app_of_actor(row.key())));
        // Deletions come first, because their remedy also copies the writes.
        let mut notes = self.notes();
        while let Some(deleted) = self.next_deleted(&mut notes).await? {
            if let Some(row) = find_in(deleted) {
                return Ok(Some(Uncopied { row, is_deleted: true }));
            }
        }
        for mut rows in Row::ranges(&self.name).map(Some) {
            while let Some(written) = self.next_written(&mut rows).await? {
                if let Some(row) = find_in(written) {
                    return Ok(Some(Uncopied { row, is_deleted: false }));
                }
            }
        }
        Ok(None)
    }

    /// Takes a page off `rows`, and returns those whose last write has not been copied. `None` after the last page.
    async fn next_written(
        &self,
        rows: &mut Option<KeyRange>,
    ) -> Result<Option<Vec<Row>>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let Some(page) = take_page(&*snapshot, rows).await? else { return Ok(None) };
        let keys = Vec::from_iter(page.entries.iter().map(|it| self.key_for(&it.key)));
        let mut written = Vec::new();
        for (row, note) in page.entries.iter().zip(snapshot.get_many(&keys).await?) {
            let note = note.map(|it| NOTES.decode(it.bytes)).transpose()?;
            if note.is_none_or(|note| note.copied_as_of < row.value.revision) {
                written.push(Row::at(&row.key)?);
            }
        }
        Ok(Some(written))
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), StoreFault> {
        if !writes.is_empty() {
            self.space.write(writes).await?;
        }
        Ok(())
    }

    fn put(&self, digest: Bytes, note: &Note, expires_at: Option<Wall>) -> Write {
        let latest = self.space.now().plus(KEPT_FOR);
        let expires_at = Some(expires_at.map_or(latest, |it| it.min(latest)));
        Write::Put { key: self.key(digest), value: note.encode_record(), expires_at }
    }

    fn key_for(&self, stored_key: &[u8]) -> Bytes {
        self.key(digest([stored_key]))
    }

    fn key(&self, digest: Bytes) -> Bytes {
        NOTES.key(&(self.name.clone(), self.type_name.clone(), self.location.clone(), digest))
    }

    fn range(&self) -> KeyRange {
        NOTES.range(&(self.name.clone(), self.type_name.clone(), self.location.clone()))
    }
}

/// Reads the first page of `rest`, and leaves what follows it.
async fn take_page(
    snapshot: &dyn Snapshot,
    rest: &mut Option<KeyRange>,
) -> Result<Option<Page>, StoreFault> {
    let Some(range) = rest.take() else { return Ok(None) };
    let page = snapshot.scan(&range, ROWS_PER_PAGE, Direction::Forward).await?;
    *rest = page.entries.last().filter(|_| page.more).map(|last| range.after(&last.key));
    Ok(Some(page))
}

#[cfg(test)]
mod tests;
