//! Backups of running engines, restored to any commit, and damaged in every way.

use super::{BackupError, Goal, restore, verify};
use crate::{
    Local, OpenError, Options,
    tests::{clock, get, now, open, put, put_until, text, write},
};
use bytes::Bytes;
use outrigger_keyspace::{
    CommitId, Direction, Entry, KeyRange, KeySpace, Level, ReadError, Transaction, Write,
    conformance::Clock,
};
use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// An engine in one folder, its backups in another, and further folders for restored stores.
struct Fixture {
    folder: tempfile::TempDir,
    clock: Arc<Clock>,
    engine: Arc<Local>,
    restored: u32,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let clock = clock();
        let engine = open(&folder.path().join("origin"), &clock);
        Self { folder, clock, engine, restored: 0 }
    }

    fn backup(&self) -> PathBuf {
        self.folder.path().join("backup")
    }

    async fn take(&self) -> Result<u64, ReadError> {
        self.engine.checkpoint(&self.backup()).await
    }

    fn restore(&mut self, goal: Goal) -> Result<(PathBuf, super::Restored), BackupError> {
        self.restored += 1;
        let to = self.folder.path().join(format!("restored-{}", self.restored));
        let restored = restore(&self.backup(), &to, goal, &*self.clock, &Options::default())?;
        Ok((to, restored))
    }

    async fn restored(&mut self, goal: Goal) -> Arc<Local> {
        let (to, _) = self.restore(goal).unwrap();
        open(&to, &self.clock)
    }

    /// The files of the backup, with their contents.
    fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let names = fs::read_dir(self.backup()).unwrap().map(|entry| entry.unwrap().file_name());
        let names = names.map(|name| name.into_string().unwrap()).filter(|name| name != "lock");
        names.map(|name| (name.clone(), fs::read(self.backup().join(name)).unwrap())).collect()
    }
}

async fn all(engine: &Local) -> Vec<Entry> {
    let snapshot = engine.snapshot(Level::Linearizable).await.unwrap();
    snapshot.scan(&KeyRange::all(), usize::MAX, Direction::Forward).await.unwrap().entries
}

#[tokio::test]
async fn a_restored_store_equals_the_backup() {
    let mut fixture = Fixture::new();
    let soon = now(&fixture.clock).plus(Duration::from_secs(1));
    for i in 0..100 {
        write(&fixture.engine, vec![put(&format!("k/{i:03}"), &"x".repeat(40_000))]).await.unwrap();
    }
    let last = write(&fixture.engine, vec![put_until("e", soon), put("k/050", "y")]).await.unwrap();
    let before = all(&fixture.engine).await;
    assert_eq!(fixture.take().await, Ok(last.revision));
    write(&fixture.engine, vec![put("k/050", "z")]).await.unwrap();

    let copy = fixture.restored(Goal::Latest).await;
    assert_eq!(all(&copy).await, before, "values, revisions and expiries");
    let next = write(&copy, vec![put("more", "1")]).await.unwrap();
    assert!(
        next.revision > last.revision + (1 << 39),
        "what was committed after the backup is passed"
    );
    fixture.clock.advance_ms(1_000);
    assert_eq!(get(&copy, "e").await, None);
}

#[tokio::test]
async fn later_backups_are_incremental_and_any_commit_can_be_restored() {
    let mut fixture = Fixture::new();
    let mut history = Vec::new();
    let mut kept = BTreeMap::new();
    for round in 0..4 {
        for step in 0..6 {
            fixture.clock.advance_ms(10);
            let key = format!("{}", (round * 7 + step * 5) % 9);
            let writes = match step {
                3 => vec![Write::DeleteRange { range: KeyRange::new("2", "5") }],
                4 => vec![Write::Add { key: Bytes::from("n"), delta: 2 }, put(&key, "v")],
                _ => vec![put(&key, &format!("{round}.{step}"))],
            };
            let committed = write(&fixture.engine, writes).await.unwrap();
            history.push((committed, all(&fixture.engine).await));
        }

        let (last, _) = history.last().unwrap();
        assert_eq!(fixture.take().await, Ok(last.revision));
        let files = fixture.files();
        for (name, bytes) in kept.iter().filter(|(name, _)| *name != "BACKUP") {
            assert_eq!(files.get(name), Some(bytes), "a part is never changed");
        }
        assert_eq!(files.len(), kept.len().max(1) + 1);
        assert_eq!(fixture.take().await, Ok(last.revision), "nothing new");
        assert_eq!(fixture.files(), files);
        kept = files;
    }

    for (committed, rows) in &history[5..] {
        for goal in [Goal::Revision(committed.revision), Goal::Time(committed.time)] {
            let (to, restored) = fixture.restore(goal).unwrap();
            assert_eq!(restored.last, *committed);
            assert_eq!(&all(&open(&to, &fixture.clock)).await, rows, "{goal:?}");
        }
    }

    let verified = verify(&fixture.backup()).unwrap();
    assert!(verified.is_backup);
    assert_eq!((verified.commits, verified.revision), (18, history.last().unwrap().0.revision));
}

#[tokio::test]
async fn a_goal_outside_the_backup_fails_with_the_available_range() {
    let mut fixture = Fixture::new();
    write(&fixture.engine, vec![put("a", "1")]).await.unwrap();
    let first = write(&fixture.engine, vec![put("a", "2")]).await.unwrap();
    fixture.take().await.unwrap();
    fixture.clock.advance_ms(10);

    let last = write(&fixture.engine, vec![put("a", "3")]).await.unwrap();
    fixture.take().await.unwrap();
    for goal in [
        Goal::Revision(first.revision - 1),
        Goal::Revision(last.revision + 1),
        Goal::Time(outrigger_kernel::Wall(first.time.0 - 1)),
    ] {
        match fixture.restore(goal) {
            Err(BackupError::NotHeld { held, .. }) => {
                assert!(held.contains(&format!("revisions {}", first.revision)), "{held}");
                assert!(held.contains(&format!("to {}", last.revision)), "{held}");
            }
            other => panic!("{goal:?}: {other:?}"),
        }
        assert!(!fixture.folder.path().join(format!("restored-{}", fixture.restored)).exists());
    }
    let between = Goal::Time(outrigger_kernel::Wall(last.time.0 - 1));
    assert_eq!(fixture.restore(between).unwrap().1.last, first);
}

/// Without the log since the last backup, the whole map is written again, and the commits in between cannot be
/// restored.
#[tokio::test]
async fn a_full_backup_is_taken_when_the_log_is_gone() {
    let mut fixture = Fixture::new();
    let options = Options { log_bytes_kept: 0, layer_bytes_max: 64 * 1024, ..Options::default() };
    fixture.engine.close().await;
    let origin = fixture.folder.path().join("origin");
    fixture.engine = Local::open(&origin, fixture.clock.clone(), options).unwrap();
    let first = write(&fixture.engine, vec![put("a", "1")]).await.unwrap();
    fixture.take().await.unwrap();
    for i in 0..200 {
        write(&fixture.engine, vec![put(&format!("{}", i % 10), &"x".repeat(60_000))])
            .await
            .unwrap();
    }

    let rows = || fixture.files().keys().filter(|name| name.starts_with("rows")).count();
    let mut rounds = 0;
    while rows() < 2 {
        // The checkpointer releases the log in the background.
        write(&fixture.engine, vec![put("b", &"x".repeat(60_000))]).await.unwrap();
        fixture.take().await.unwrap();
        rounds += 1;
        assert!(rounds < 10_000, "the log is kept for ever");
    }
    assert_eq!(fixture.restore(Goal::Revision(first.revision)).unwrap().1.last, first);
    let copy = fixture.restored(Goal::Latest).await;
    assert_eq!(all(&copy).await, all(&fixture.engine).await);
}

#[tokio::test]
async fn a_second_restore_of_one_backup_continues_above_the_first() {
    let mut fixture = Fixture::new();
    write(&fixture.engine, vec![put("a", "1")]).await.unwrap();
    fixture.take().await.unwrap();
    let first = fixture.restored(Goal::Latest).await;
    let issued = write(&first, vec![put("a", "2")]).await.unwrap();
    fixture.clock.advance_ms(1);
    let second = fixture.restored(Goal::Latest).await;
    assert!(write(&second, vec![put("a", "3")]).await.unwrap().revision > issued.revision);
}

#[tokio::test]
async fn a_second_restore_to_a_later_point_continues_above_the_first() {
    const DAY_MS: u64 = 86_400_000;
    let mut fixture = Fixture::new();
    fixture.clock.advance_ms(DAY_MS);
    let early = write(&fixture.engine, vec![put("a", "1")]).await.unwrap();
    fixture.take().await.unwrap();
    fixture.clock.advance_ms(DAY_MS);
    write(&fixture.engine, vec![put("a", "2")]).await.unwrap();
    fixture.take().await.unwrap();

    let first = fixture.restored(Goal::Revision(early.revision)).await;
    let issued = write(&first, vec![put("a", "3")]).await.unwrap();
    fixture.clock.advance_ms(1_000);
    let second = fixture.restored(Goal::Latest).await;
    assert!(write(&second, vec![put("a", "4")]).await.unwrap().revision > issued.revision);
}

#[tokio::test]
async fn a_full_backup_is_taken_when_an_earlier_file_was_deleted() {
    let mut fixture = Fixture::new();
    write(&fixture.engine, vec![put("a", "1")]).await.unwrap();
    fixture.take().await.unwrap();
    fs::remove_file(fixture.backup().join("rows-000001")).unwrap();
    for key in ["b", "c"] {
        write(&fixture.engine, vec![put(key, "2")]).await.unwrap();
        fixture.take().await.unwrap();
    }
    assert_eq!(Vec::from_iter(fixture.files().keys()), ["BACKUP", "plans-000003", "rows-000002"]);
    let copy = fixture.restored(Goal::Latest).await;
    assert_eq!(all(&copy).await, all(&fixture.engine).await);
}

#[tokio::test]
async fn a_time_between_two_full_backups_restores_the_earlier_one() {
    let mut fixture = Fixture::new();
    let first = write(&fixture.engine, vec![put("a", "1")]).await.unwrap();
    fixture.take().await.unwrap();

    // While its file is unavailable, the next backup is a full one.
    let file = fixture.backup().join("rows-000001");
    let aside = fixture.folder.path().join("aside");
    fs::rename(&file, &aside).unwrap();
    fixture.clock.advance_ms(10);
    write(&fixture.engine, vec![put("a", "2")]).await.unwrap();
    fixture.take().await.unwrap();
    fs::rename(&aside, &file).unwrap();
    assert!(fixture.files().contains_key("rows-000002"));
    let between = Goal::Time(first.time.plus(Duration::from_millis(5)));
    assert_eq!(fixture.restore(between).unwrap().1.last, first);
}

#[tokio::test]
async fn every_flipped_byte_of_a_backup_is_found() {
    let mut fixture = Fixture::new();
    write(&fixture.engine, vec![put("a", "1"), put("b", "two")]).await.unwrap();
    fixture.take().await.unwrap();
    let id = Some(CommitId([7; 16]));
    let named = Transaction { id, writes: vec![put("c", "3")], ..Transaction::default() };
    fixture.engine.commit(named).await.unwrap();
    fixture.take().await.unwrap();
    let files = fixture.files();
    assert_eq!(files.keys().collect::<Vec<_>>(), ["BACKUP", "plans-000002", "rows-000001"]);

    for (name, bytes) in &files {
        let path = fixture.backup().join(name);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            fs::write(&path, &flipped).unwrap();
            let found = verify(&fixture.backup());
            assert!(found.is_err(), "{name} byte {at}: {found:?}");

            let target = fixture.folder.path().join("never");
            let restored = restore(
                &fixture.backup(),
                &target,
                Goal::Latest,
                &*fixture.clock,
                &Options::default(),
            );
            assert!(restored.is_err(), "{name} byte {at}");
            assert!(!target.join("FORMAT").exists());
        }
        fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        assert!(verify(&fixture.backup()).is_err(), "{name} cut short");

        fs::remove_file(&path).unwrap();
        assert!(verify(&fixture.backup()).is_err(), "{name} gone");
        fs::write(&path, bytes).unwrap();
    }
    assert!(verify(&fixture.backup()).is_ok());
    let copy = fixture.restored(Goal::Latest).await;
    assert_eq!(text(&copy, "c").await.as_deref(), Some("3"));
}

#[tokio::test]
async fn folders_with_other_content_are_left_untouched() {
    let fixture = Fixture::new();
    write(&fixture.engine, vec![put("a", "1")]).await.unwrap();
    let unavailable = |taken: Result<u64, ReadError>, why: &str| match taken {
        Err(ReadError::Unavailable(message)) => assert!(message.contains(why), "{message}"),
        other => panic!("{other:?}"),
    };
    let busy = fixture.folder.path().join("busy");
    fs::create_dir(&busy).unwrap();
    fs::write(busy.join("letter"), "dear").unwrap();
    unavailable(fixture.engine.checkpoint(&busy).await, "letter");
    assert!(!busy.join("lock").exists());

    fixture.take().await.unwrap();
    let other = open(&fixture.folder.path().join("other"), &fixture.clock);
    unavailable(other.checkpoint(&fixture.backup()).await, "another store");

    let occupied =
        restore(&fixture.backup(), &busy, Goal::Latest, &*fixture.clock, &Options::default());
    assert!(matches!(occupied, Err(BackupError::Folder(OpenError::Occupied { .. }))));
    let nothing = fixture.folder.path().join("nothing");
    assert!(matches!(verify(&nothing), Err(BackupError::Absent { .. })));
    assert!(!nothing.exists());
    for (name, _) in fixture.files() {
        let mode = fs::metadata(fixture.backup().join(name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
    assert_eq!(fs::metadata(fixture.backup()).unwrap().permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn a_newer_backup_is_refused() {
    let fixture = Fixture::new();
    write(&fixture.engine, vec![put("a", "1")]).await.unwrap();
    fixture.take().await.unwrap();
    let path = fixture.backup().join("BACKUP");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace("outrigger-backup 1 ", "outrigger-backup 2 ")).unwrap();
    assert!(matches!(verify(&fixture.backup()), Err(BackupError::Newer { found: 2, known: 1 })));
}

#[tokio::test]
async fn a_store_is_verified_to_the_last_byte() {
    let fixture = Fixture::new();
    write(&fixture.engine, vec![put("a", "1"), put("b", &"x".repeat(100_000))]).await.unwrap();
    let origin = fixture.folder.path().join("origin");
    assert!(matches!(verify(&origin), Err(BackupError::Folder(OpenError::InUse { .. }))));
    fixture.engine.close().await;
    let verified = verify(&origin).unwrap();
    assert_eq!((verified.is_backup, verified.rows), (false, 2));

    for name in names(&origin).iter().filter(|name| name.starts_with("run-")) {
        let path = origin.join(name);
        let bytes = fs::read(&path).unwrap();
        for at in (0..bytes.len()).step_by(997) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0x10;
            fs::write(&path, flipped).unwrap();
            assert!(verify(&origin).is_err(), "{name} byte {at}");
        }
        fs::write(&path, bytes).unwrap();
    }
    assert_eq!(verify(&origin).unwrap(), verified);
}

fn names(folder: &Path) -> Vec<String> {
    let names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
    names.map(|name| name.into_string().unwrap()).collect()
}

/// An interrupted restore is no store yet, and verifying it changes nothing.
#[test]
fn verifying_an_unfinished_store_changes_nothing() {
    let disk = outrigger_sim::disk::SimDisk::new(1);
    let parts = ["NEW", "log-00000000000000000001", "index.new", "run-00000000000000000001"];
    for name in parts {
        let file = outrigger_kernel::disk::Disk::create(&disk, name).unwrap();
        file.write_at(b"half", 0).unwrap();
    }
    let before = (disk.steps(), disk.fingerprint());
    let error = crate::Local::verify_on(std::sync::Arc::new(disk.clone())).unwrap_err();
    assert!(error.to_string().contains("never finished"), "{error}");
    assert_eq!((disk.steps(), disk.fingerprint()), before);
}
