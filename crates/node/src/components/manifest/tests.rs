//! Which changes of an embedded store its manifest shows.

use super::{Manifest, ROWS_PER_PAGE};
use outrigger_kernel::{Wall, World};
use outrigger_keyspace::{Level, Space, Write, memory::Memory};
use outrigger_sim::SimWorld;
use outrigger_state::Row;
use std::{sync::Arc, time::Duration};

const LIFETIME: Duration = Duration::from_secs(60);

fn entry(key: &str) -> Row {
    Row::Entry(key.to_owned())
}

async fn save(manifest: &Manifest, rows: &[(Row, Option<Wall>)]) {
    let put = |(row, expires_at): &(Row, Option<Wall>)| Write::Put {
        key: row.stored_key("store"),
        value: "v".into(),
        expires_at: *expires_at,
    };
    manifest.write(rows.iter().map(put).collect()).await.unwrap();
}

/// A row whose last change the location of `manifest` lacks, and whether that is a deletion.
async fn uncopied(manifest: &Manifest) -> Option<(Row, bool)> {
    let here = [manifest.location.clone()];
    let found = manifest.find_uncopied(&here, |_| true).await.unwrap();
    found.map(|it| (it.row, it.is_deletion))
}

async fn delete(manifest: &Manifest, row: &Row) {
    manifest.write(vec![Write::Delete { key: row.stored_key("store") }]).await.unwrap();
}

/// The manifest of a store with several pages of rows, all of which are copied.
async fn copied() -> Manifest {
    let world: Arc<dyn World> = SimWorld::new(1);
    let space = Space::new(Memory::new(Arc::clone(&world)), world);
    let mut rows =
        Vec::from_iter((0..2 * ROWS_PER_PAGE).map(|it| (entry(&format!("a{it}")), None)));
    rows.push((entry("order"), None));
    rows.push((entry("session"), Some(space.now().plus(LIFETIME))));
    rows.push((Row::Counter("order".to_owned()), None));

    let mut manifest = Manifest {
        space,
        name: "store".to_owned(),
        type_name: "state.mongodb".to_owned(),
        location: "db".to_owned(),
        is_marked: false,
        has_moved: false,
        began_at: 0,
    };
    save(&manifest, &rows).await;
    manifest.begin().await.unwrap();
    manifest.note_copied(&rows).await.unwrap();
    assert_eq!(uncopied(&manifest).await, None);
    manifest
}

#[tokio::test(start_paused = true)]
async fn a_write_is_uncopied_until_a_later_copy_has_finished_it() {
    for row in [entry("order"), entry("new"), Row::Counter("order".to_owned())] {
        let mut manifest = copied().await;
        let rows = [(row.clone(), None)];
        save(&manifest, &rows).await;
        manifest.note_copied(&rows).await.unwrap();
        assert_eq!(uncopied(&manifest).await, Some((row.clone(), false)));

        manifest.begin().await.unwrap();
        manifest.note_copying(&rows).await.unwrap();
        assert_eq!(uncopied(&manifest).await, Some((row, false)));
        manifest.note_copied(&rows).await.unwrap();
        assert_eq!(uncopied(&manifest).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_is_uncopied_but_an_expiry_is_not() {
    for row in [entry("order"), entry("session"), Row::Counter("order".to_owned())] {
        let manifest = copied().await;
        delete(&manifest, &row).await;
        assert_eq!(uncopied(&manifest).await, Some((row.clone(), true)));
        manifest.note_deleted(&[row]).await.unwrap();
        manifest.space.world().sleep(2 * LIFETIME).await;
        assert_eq!(uncopied(&manifest).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_row_may_be_at_each_location_until_a_later_copy_there() {
    let mut manifest = copied().await;
    let rows = [(entry("late"), None)];
    let row = rows[0].0.clone();
    for _ in 0..2 {
        manifest.location = "the same db".to_owned();
        save(&manifest, &rows).await;
        manifest.note_copying(&rows).await.unwrap();
        delete(&manifest, &row).await;

        manifest.location = "db".to_owned();
        assert_eq!(uncopied(&manifest).await, Some((row.clone(), true)));
        manifest.note_deleted(std::slice::from_ref(&row)).await.unwrap();
        assert_eq!(uncopied(&manifest).await, None);
    }
    save(&manifest, &rows).await;
    assert_eq!(uncopied(&manifest).await, Some((row, false)));
}

#[tokio::test(start_paused = true)]
async fn a_write_is_copied_if_one_of_the_named_locations_has_it() {
    let mut manifest = copied().await;
    let rows = [(entry("cars||7"), None)];
    save(&manifest, &rows).await;
    manifest.location = "db2".to_owned();
    manifest.begin().await.unwrap();
    manifest.note_copied(&rows).await.unwrap();
    let all = manifest.locations().await.unwrap();
    assert!(manifest.find_uncopied(&all, |_| true).await.unwrap().is_none());
    assert!(manifest.find_uncopied(&all[..1], |_| true).await.unwrap().is_some());
    assert!(manifest.find_uncopied(&all[..1], |key| key != "cars||7").await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn each_location_is_listed_once() {
    let mut manifest = copied().await;
    manifest.location = "db2".to_owned();
    assert_eq!(manifest.locations().await.unwrap(), ["db"]);
    manifest.begin().await.unwrap();
    assert_eq!(manifest.locations().await.unwrap(), ["db", "db2"]);
}

/// A copy and its move may be made by different releases.
#[tokio::test(start_paused = true)]
async fn the_stored_form_is_as_released() {
    let manifest = copied().await;
    let key = manifest.key_of(&entry("order"), "db");
    let snapshot = manifest.space.snapshot(Level::Linearizable).await.unwrap();
    let note = snapshot.get(&key).await.unwrap().unwrap();
    assert_eq!(
        format!("{key:x}"),
        "150173746f7265000173746174652e6d6f6e676f6462000164620001e487c9ea39c95f1c7b55ba778e20c3c70001"
    );
    assert_eq!(format!("{:x}", note.bytes), "0a0e010073746f726500016f726465721002");
}
