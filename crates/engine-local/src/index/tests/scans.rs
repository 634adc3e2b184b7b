//! Which scans have the runs drained, although nothing is dead.

use super::{
    Direction, Index, IndexOptions, KeyRange, Map, OPTIONS, SMALL, SimDisk, Sizes, apply, apply_to,
    check, create, key, maintain, on, plan, put, rows,
};

const RUNS: u64 = 6;
const KEYS: u64 = 6_000;
const SIZES: Sizes = Sizes { runs_max: 32, table_bytes: 1 << 20, step_bytes: 50_000, ..SMALL };

/// An index whose runs all span the whole range of keys, and are too few for a fold.
fn interleaved(disk: &SimDisk) -> (Index, Map) {
    let mut index = create(disk);
    index.sizes = SIZES;

    let mut map = Map::new();
    for run in 0..RUNS {
        let revision = run + 1;
        let numbers = (0..KEYS).filter(|number| number % RUNS == run);
        let puts = numbers.map(|number| put(number, revision, 100)).collect();
        let plan = plan(revision, Vec::new(), puts);
        apply_to(&mut map, &plan);
        apply(&index, &[plan], revision).unwrap();
    }
    maintain(&index);
    assert_eq!(runs_above_base(&index), RUNS);
    (index, map)
}

fn runs_above_base(index: &Index) -> u64 {
    index.view().runs().len() as u64 - 1
}

fn scan_one(index: &Index, number: u64) {
    let range = KeyRange::new(key(number), key(number + 1));
    assert_eq!(rows(&index.view(), &range, Direction::Forward).unwrap().len(), 1);
}

#[test]
fn many_scans_at_scattered_keys_have_the_runs_drained() {
    let disk = SimDisk::new(1);
    let (index, map) = interleaved(&disk);
    assert!(index.has_many_runs());
    let mut scattered = (0..).map(|step| step * 2_311 % KEYS);

    for number in scattered.by_ref().take(50) {
        scan_one(&index, number);
    }
    maintain(&index);
    assert_eq!(runs_above_base(&index), RUNS);

    for number in scattered.take(1_000) {
        scan_one(&index, number);
    }
    maintain(&index);
    assert_eq!(runs_above_base(&index), 0);
    assert!(!index.has_many_runs());
    check(&index.view(), &map, KEYS);
}

#[test]
fn scans_of_cached_blocks_cause_no_drain() {
    let disk = SimDisk::new(1);
    drop(interleaved(&disk));
    // A cache that is large enough for each run's block to have a slot of its own.
    let options = IndexOptions { cache_bytes: 128 << 20, ..OPTIONS };
    let mut index = Index::open(on(&disk), options).unwrap();
    index.sizes = SIZES;
    assert!(index.has_many_runs());

    for _ in 0..5_000 {
        scan_one(&index, KEYS / 2);
    }
    maintain(&index);
    assert_eq!(runs_above_base(&index), RUNS);
}
