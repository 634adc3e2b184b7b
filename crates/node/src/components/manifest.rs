//! [`Manifest`]: which rows of a stand-in `state copy` has copied to its external system, and as of which revision.
//!
//! The [move](super::moves) is refused unless the copy is complete and current. The external systems of stand-ins cannot list their
//! keys, so `--prune` also finds the deleted rows here.

use super::{backend::Backend, moves::is_state_store, stand_in};
use crate::{Node, leftovers::LEFT_BEHIND, settings::app::AppSettings, state_stores::app_of_actor};
use bytes::Bytes;
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::{AppName, Wall};
use outrigger_keyspace::{
    Direction, KeyRange, Level, Page, Record, Snapshot, Space, StoreFault, Table, Write,
};
use outrigger_resources::{Body, Component};
use outrigger_server::{factory::unusable, idempotency::digest};
use outrigger_state::Row;
use std::time::Duration;

/// By a component's name, its type, and the digest of a row's key, which may itself be as long as a key can be.
const NOTES: Table<(String, String, Bytes), Note> = Table::new(0x1501);
/// Stands in place of a digest in the note which says that a copy has begun. It sorts first.
const BEGUN: Bytes = Bytes::new();

/// How long the notes stay if no move follows.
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
    row: Row,
    is_deleted: bool,
}

/// The notes of one component.
#[derive(Debug)]
pub struct Manifest {
    space: Space,
    name: String,
    type_name: String,
    /// The revision at which the copy of this process began.
    began_at: u64,
}

impl Node {
    /// The manifest for a copy of the embedded data of the state store `name` to the component of that name. `None` if no move awaits
    /// that copy.
    pub async fn manifest_for_move(
        &self,
        app: &AppSettings,
        name: &str,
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
        let manifest = Manifest::of(&self.engines.space(Backend::Engine)?, component);
        // A move that is recorded, but was refused for its copy, has kept its manifest.
        let is_awaited = stand_in::is_embedded(&manifest.space, component).await?
            || manifest.has_begun().await.map_err(|fault| unusable(component, &fault))?;
        Ok(is_awaited.then_some(manifest))
    }
}

impl Manifest {
    pub(super) fn of(space: &Space, component: &Component) -> Self {
        let (name, type_name) = stand_in::key(component);
        Self { space: space.clone(), name, type_name, began_at: 0 }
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

    pub(super) async fn find_uncopied(&self) -> Result<Option<Uncopied>, StoreFault> {
        for mut rows in Row::ranges(&self.name).map(Some) {
            loop {
                let snapshot = self.space.snapshot(Level::Linearizable).await?;
                let Some(page) = take_page(&*snapshot, &mut rows).await? else { break };
                let keys = Vec::from_iter(page.entries.iter().map(|it| self.key_for(&it.key)));
                for (row, note) in page.entries.iter().zip(snapshot.get_many(&keys).await?) {
                    let note = note.map(|it| NOTES.decode(it.bytes)).transpose()?;
                    if note.is_none_or(|note| note.copied_as_of < row.value.revision) {
                        return Ok(Some(Uncopied { row: Row::at(&row.key)?, is_deleted: false }));
                    }
                }
            }
        }
        let mut notes = self.notes();
        while let Some(mut deleted) = self.next_deleted(&mut notes).await? {
            if let Some(row) = deleted.pop() {
                return Ok(Some(Uncopied { row, is_deleted: true }));
            }
        }
        Ok(None)
    }

    pub(super) async fn clear(&self) -> Result<(), StoreFault> {
        self.write(vec![Write::DeleteRange { range: self.range() }]).await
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
        NOTES.key(&(self.name.clone(), self.type_name.clone(), digest))
    }

    fn range(&self) -> KeyRange {
        NOTES.range(&(self.name.clone(), self.type_name.clone()))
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

/// The refusal of a move that would leave a change behind.
pub(super) fn not_copied(component: &Component, uncopied: &Uncopied) -> Failure {
    let name = &component.head.name;
    let mut copy = format!("outrigger state copy embedded:{name} {name}");
    if uncopied.is_deleted {
        copy.push_str(" --prune");
    }
    let key = uncopied.row.key();
    let remedy = match app_of_actor(key).map(AppName::from_storage_name) {
        Some(app) => format!(
            "run `NAMESPACE={} {copy} --app-id {}`, since each app copies its own actors",
            app.namespace(),
            app.id()
        ),
        None => format!("run `{copy}` until it succeeds, without --keep-existing"),
    };
    let change = if uncopied.is_deleted { "deletion" } else { "last write" };
    let what = format!("the copy of {name} in its external system is incomplete or out of date");
    Failure::new(LEFT_BEHIND, Exit::Failed, what)
        .why(format!("the {change} of {key:.200?} in the embedded store has not been copied"))
        .help(remedy)
        .help("or start with --allow-leftovers, to go on without the missing changes")
}

#[cfg(test)]
mod tests;
