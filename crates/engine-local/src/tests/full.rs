//! A disk that other processes have filled to the last byte when the log needs another segment; and time steps at a
//! clean close.

use super::{clock, key, put, put_until};
use crate::{Driver, Local, Options};
use bytes::Bytes;
use futures_util::FutureExt;
use outrigger_kernel::{BoxFuture, Mono, TaskHandle, Wall, World};
use outrigger_keyspace::{
    CommitError, CommitId, Committed, KeyRange, KeySpace, Level, Snapshot, Transaction, Write,
};
use outrigger_sim::disk::{SimDisk, Survivors};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// No reserve: other processes may fill the whole disk.
fn options() -> Options {
    Options {
        log_first_bytes: 16 * 1024,
        log_max_bytes: 16 * 1024,
        reserve_bytes: Some(0),
        ..Options::default()
    }
}

/// A world whose clock advances by a millisecond whenever it is read.
#[derive(Debug, Default)]
struct Ticking(AtomicU64);

impl World for Ticking {
    fn wall(&self) -> Wall {
        Wall(1_000_000 + self.0.fetch_add(1, Ordering::Relaxed))
    }
    fn mono(&self) -> Mono {
        Mono::default()
    }
    fn random(&self) -> u64 {
        7
    }
    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
    fn spawn(&self, _: &'static str, _: BoxFuture<'static, ()>) -> TaskHandle {
        TaskHandle::new(|| ())
    }
}

fn open(disk: &SimDisk) -> (Arc<Local>, Driver) {
    Local::open_with_driver(Arc::new(disk.clone()), Arc::new(Ticking::default()), options())
        .unwrap()
}

fn commit(
    engine: &Arc<Local>,
    driver: &mut Driver,
    writes: Vec<Write>,
) -> Result<u64, CommitError> {
    let transaction = Transaction { writes, ..Transaction::default() };
    submit(engine, driver, transaction).map(|committed| committed.revision)
}

fn submit(
    engine: &Arc<Local>,
    driver: &mut Driver,
    transaction: Transaction,
) -> Result<Committed, CommitError> {
    let engine = engine.clone();
    // Unconstrained: a test that polls by itself never yields, so tokio's task budget would make the future pending.
    let pending = tokio::task::unconstrained(async move { engine.commit(transaction).await });
    let mut pending: BoxFuture<'_, _> = Box::pin(pending);
    assert_eq!((&mut pending).now_or_never(), None);
    while driver.turn() {}
    pending.now_or_never().unwrap()
}

/// Does the work of the checkpointer's thread.
fn checkpoint(driver: &mut Driver) {
    while driver.checkpoint() || driver.tidy() || driver.turn() {}
}

fn get(engine: &Local, at: &str) -> Option<Bytes> {
    let snapshot: Arc<dyn Snapshot> =
        engine.snapshot(Level::Local).now_or_never().unwrap().unwrap();
    let value = snapshot.get(at.as_bytes()).now_or_never().unwrap().unwrap();
    value.map(|value| value.bytes)
}

#[tokio::test]
async fn a_full_disk_at_the_end_of_a_segment_refuses_writes_and_takes_deletes() {
    // The disk runs full before the next segment is requested, while it is preallocated, and when it is ready.
    for written in [0, 1, 20, 40, 60, 100] {
        let disk = SimDisk::new(1);
        let (engine, mut driver) = open(&disk);
        let name = |number: usize| format!("k/{number:04}");
        let value = "v".repeat(200);
        for number in 0..written {
            commit(&engine, &mut driver, vec![put(&name(number), &value)]).unwrap();
        }

        // Not quite full: only another segment does not fit.
        disk.set_capacity(disk.used_bytes() + 12 * 1024);
        let mut taken = written;
        let refusal = loop {
            match commit(&engine, &mut driver, vec![put(&name(taken), &value)]) {
                Ok(_) => taken += 1,
                Err(refusal) => break refusal,
            }
            assert!(taken < 1_000, "the disk was never full");
        };
        assert!(matches!(&refusal, CommitError::Full(why) if why.contains("free some space")));
        assert_eq!(engine.failed(), None);
        assert!(get(&engine, &name(taken - 1)).is_some(), "reads go on");

        for number in 0..taken {
            let delete = vec![Write::Delete { key: key(&name(number)) }];
            commit(&engine, &mut driver, delete).unwrap();
            assert_eq!(get(&engine, &name(number)), None);
        }

        let all = Write::DeleteRange { range: KeyRange::prefix(Bytes::from_static(b"k/")) };
        commit(&engine, &mut driver, vec![all]).unwrap();
        // Deletes free space eventually: the data they made obsolete is removed with the next checkpoint.
        driver.seal();
        while driver.turn() || driver.checkpoint() {}

        // As soon as there is space, writes work again.
        disk.set_capacity(u64::MAX);
        for number in 0..300 {
            commit(&engine, &mut driver, vec![put(&name(number), &value)]).unwrap();
        }
        assert_eq!(engine.failed(), None);
        let (engine, _driver) = open(&disk.crash(Survivors::Nothing));
        assert!(get(&engine, &name(0)).is_some() && get(&engine, &name(299)).is_some());
    }
}

/// Whatever the commits, a store on a full disk rejects them and keeps running.
#[tokio::test]
async fn no_mixture_of_commits_stops_a_store_on_a_full_disk() {
    for seed in 0..60_usize {
        let disk = SimDisk::new(1);
        let (engine, mut driver) = open(&disk);
        let mut refused = 0;
        for number in 0..200 {
            let dice = (seed * 7_919 + number * 104_729) >> 3;
            if number == 20 + seed {
                disk.set_capacity(disk.used_bytes() + (seed as u64 % 5) * 4_096);
            }

            let at = format!("k/{:02}", dice % 40);
            let write = match dice % 7 {
                0 => Write::Delete { key: key(&at) },
                1 => put(&at, &"v".repeat(dice % 9_000)),
                2 => put_until(&at, Wall(1_000_000 + 1_000)),
                _ => put(&at, &"v".repeat(dice % 300)),
            };
            match commit(&engine, &mut driver, vec![write]) {
                Ok(_) => {}
                Err(CommitError::Full(_)) => refused += 1,
                Err(error) => panic!("seed {seed}, commit {number}: {error}"),
            }

            if dice % 50 == 0 {
                driver.seal();
                driver.turn();
                driver.checkpoint();
                driver.tidy();
            }
        }
        assert_eq!(engine.failed(), None);
        assert!(refused > 0, "seed {seed}: the disk was never full");
    }
}

/// Time steps are visible before they are in the log, including those right before the close.
#[tokio::test]
async fn a_clean_close_leaves_no_step_of_time_unwritten() {
    for keys in 1..40_u64 {
        let disk = SimDisk::new(1);
        let (engine, mut driver) = open(&disk);
        let due = |number| Wall(1_000_000 + 10 + number);
        let puts = (0..keys).map(|number| put_until(&format!("due/{number:02}"), due(number)));
        commit(&engine, &mut driver, puts.collect()).unwrap();
        let mut watch = engine.watch(KeyRange::all());
        driver.close();

        let reported = watch.changed().now_or_never().unwrap_or_default();
        drop(engine);
        let (engine, _driver) = open(&disk);
        let found = engine.status().revision;
        assert!(
            found >= reported && found < 10_000,
            "{keys} keys: {reported} was shown, {found} is there"
        );
    }
}

/// Rejected clients retry at once, so the store is never idle.
#[tokio::test]
async fn a_full_store_frees_its_own_log_while_it_is_written_to() {
    // First full for the log, which ends up using all remaining space; then full for all but deletes, with space for
    // the index.
    for (reserve, room, least) in [(0, 15, 200), (64, 72, 1_000)] {
        let disk = SimDisk::new(1);
        let clock = clock();
        let options = Options { reserve_bytes: Some(reserve * 1024), ..options() };
        let (engine, mut driver) =
            Local::open_with_driver(Arc::new(disk.clone()), clock.clone(), options).unwrap();

        // The same keys again and again: much log, little index.
        let write = |number: usize| match number % 10 {
            0 => Write::Delete { key: key(&format!("k/{:02}", number % 7)) },
            _ => put(&format!("k/{:02}", number % 7), &"v".repeat(200)),
        };
        for number in 0..400 {
            commit(&engine, &mut driver, vec![write(number)]).unwrap();
        }
        disk.set_capacity(disk.used_bytes() + room * 1024);

        let mut refused = 0;
        let mut taken = 0;
        for number in 0..2_000 {
            clock.advance_ms(20);
            match commit(&engine, &mut driver, vec![write(number)]) {
                Ok(_) => taken += usize::from(refused > 0 && number % 10 > 0),
                Err(CommitError::Full(_)) => refused += 1,
                Err(error) => panic!("commit {number}: {error}"),
            }
            checkpoint(&mut driver);
        }
        assert_eq!(engine.failed(), None);
        assert!(refused > 0, "never full");
        assert!(taken >= least, "{taken} puts after the first of {refused} refusals");
    }
}

/// The retained log is released without any checkpoint, even if an earlier process retained it.
#[tokio::test]
async fn the_retained_log_is_released_when_the_disk_is_full() {
    for reopens in [false, true] {
        let mut disk = SimDisk::new(1);
        let (mut engine, mut driver) = open(&disk);
        let write = |number: usize| vec![put(&format!("k/{:02}", number % 10), &"v".repeat(200))];
        for number in 0..400 {
            commit(&engine, &mut driver, write(number)).unwrap();
        }

        driver.seal();
        driver.turn();
        checkpoint(&mut driver);
        if reopens {
            drop((engine, driver));
            disk = disk.kill();
            (engine, driver) = open(&disk);
        }
        disk.set_capacity(disk.used_bytes() + 12 * 1024);

        let mut number = 0;
        while let Ok(_taken) = commit(&engine, &mut driver, write(number)) {
            number += 1;
            assert!(number < 1_000, "never full");
        }
        for number in 0..200 {
            commit(&engine, &mut driver, write(number)).unwrap();
        }
        assert_eq!(engine.failed(), None);
    }
}

/// Removing the expired keys needs more space than there is: it waits, and so do only the commits that depend on it.
#[tokio::test]
async fn a_time_step_without_space_rejects_only_dependent_commits() {
    let disk = SimDisk::new(1);
    let clock = clock();
    let (engine, mut driver) =
        Local::open_with_driver(Arc::new(disk.clone()), clock.clone(), options()).unwrap();
    let due = Wall(clock.wall().0 + 10);
    let long = |number: usize| format!("due/{number:02}/{}", "k".repeat(600));
    for number in 0..64 {
        commit(&engine, &mut driver, vec![put_until(&long(number), due)]).unwrap();
    }
    commit(&engine, &mut driver, vec![put("stays", "1"), put("goes", "1")]).unwrap();

    let named = Transaction {
        id: Some(CommitId([7; 16])),
        writes: vec![put("named", "1")],
        ..Transaction::default()
    };
    let done = submit(&engine, &mut driver, named.clone()).unwrap();
    disk.set_capacity(disk.used_bytes());
    let fill = || vec![put("fill", &"v".repeat(500))];
    while let Ok(_taken) = commit(&engine, &mut driver, fill()) {}
    clock.advance_ms(20);

    let reading = |at: &str, writes| Transaction {
        read_revision: done.revision,
        read_keys: vec![key(at)],
        writes,
        ..Transaction::default()
    };
    let delete = |at: &str| vec![Write::Delete { key: key(at) }];
    assert_eq!(submit(&engine, &mut driver, named), Ok(done));

    submit(&engine, &mut driver, Transaction::default()).unwrap();
    submit(&engine, &mut driver, reading("stays", Vec::new())).unwrap();
    submit(&engine, &mut driver, reading("stays", delete("goes"))).unwrap();
    commit(&engine, &mut driver, delete(&long(0))).unwrap();
    for refused in [
        reading("stays", fill()),
        reading(&long(1), Vec::new()),
        reading(&long(1), delete("stays")),
    ] {
        let refusal = submit(&engine, &mut driver, refused).unwrap_err();
        assert!(matches!(refusal, CommitError::Full(_)), "{refusal}");
    }
    assert_eq!(engine.failed(), None);
    assert!(get(&engine, "stays").is_some());
    assert_eq!(get(&engine, "goes"), None);

    disk.set_capacity(u64::MAX);
    clock.advance_ms(20);
    commit(&engine, &mut driver, fill()).unwrap();
    assert_eq!(get(&engine, &long(1)), None);
    let (engine, _driver) = open(&disk.crash(Survivors::Nothing));
    assert!(get(&engine, "stays").is_some());
    assert_eq!((get(&engine, "goes"), get(&engine, &long(63))), (None, None));
}

#[tokio::test]
async fn deleted_rows_free_their_space_while_small_commits_go_on() {
    let disk = SimDisk::new(1);
    let clock = clock();
    // The rows are fewer than a busy store lets lie.
    let options = Options { layer_bytes_max: 1 << 20, log_bytes_kept: 0, ..options() };
    let (engine, mut driver) =
        Local::open_with_driver(Arc::new(disk.clone()), clock.clone(), options).unwrap();
    for number in 0..300 {
        let row = put(&format!("row/{number}"), &"v".repeat(4_000));
        commit(&engine, &mut driver, vec![row]).unwrap();
        checkpoint(&mut driver);
    }
    assert!(disk.used_bytes() > 1_200_000);

    let clear = Write::DeleteRange { range: KeyRange::prefix("row/") };
    commit(&engine, &mut driver, vec![clear]).unwrap();
    for _ in 0..35 {
        clock.advance_ms(1_000);
        commit(&engine, &mut driver, vec![put("heartbeat", "v")]).unwrap();
        // Readers switch to the new index first, so that the old files can go.
        while driver.turn() || driver.checkpoint() || driver.tidy() {}
    }
    assert!(disk.used_bytes() < 200_000, "{} bytes", disk.used_bytes());
}
