//! The store over the memory engine and a simulated world.

use crate::{
    Action, ApplyError, Change, GetError, Signature, Store, Version, limits, tables::VersionRow,
};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::{Direction, Entry, KeyRange, Level, Record, Space, Write, memory::Memory};
use outrigger_sim::SimWorld;
use proptest::prelude::*;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::task::JoinSet;

fn fresh() -> Store {
    let world: Arc<dyn World> = SimWorld::new(1);
    Store::new(Space::new(Memory::new(Arc::clone(&world)), world), "test")
}

async fn apply(store: &Store, changes: &[Change]) -> Result<BTreeMap<String, Version>, ApplyError> {
    let deadline = Deadline::after(&**store.space().world(), Duration::from_secs(5));
    let signature = Signature { author: "ann".to_owned(), note: "why".to_owned() };
    store.apply(changes, &signature, deadline).await
}

/// The current values, as `key=value@version`.
async fn current(store: &Store, keys: &[&str]) -> Vec<String> {
    let keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
    formatted(store.get(&keys).await.unwrap())
}

fn formatted(versions: BTreeMap<String, Version>) -> Vec<String> {
    let show = |(key, version): (String, Version)| {
        format!("{key}={}@{}", version.value.unwrap_or_else(|| "-".to_owned()), version.number)
    };
    versions.into_iter().map(show).collect()
}

#[tokio::test(start_paused = true)]
async fn versions_keep_growing_across_a_deletion() {
    let store = fresh();
    apply(&store, &[Change::set("a", "1"), Change::set("b", "x")]).await.unwrap();
    apply(&store, &[Change::set("a", "2")]).await.unwrap();

    // Setting the current value is no change.
    assert_eq!(formatted(apply(&store, &[Change::set("a", "2")]).await.unwrap()), ["a=2@2"]);
    assert_eq!(
        formatted(apply(&store, &[Change::new("a", Action::Delete)]).await.unwrap()),
        ["a=-@3"]
    );
    assert_eq!(current(&store, &[]).await, ["b=x@1"]);
    assert_eq!(formatted(apply(&store, &[Change::set("a", "3")]).await.unwrap()), ["a=3@4"]);
    assert_eq!(current(&store, &["a", "none"]).await, ["a=3@4"]);
    assert_eq!(apply(&store, &[Change::new("none", Action::Delete)]).await.unwrap().len(), 0);

    let versions = store.history("a", 10).await.unwrap();
    let values: Vec<_> = versions.iter().map(|version| version.value.as_deref()).collect();
    assert_eq!(values, [Some("3"), None, Some("2"), Some("1")]);
    assert_eq!((versions[0].author.as_str(), versions[0].note.as_str()), ("ann", "why"));
    assert_eq!(store.history("a", 2).await.unwrap(), versions[..2]);
}

#[tokio::test(start_paused = true)]
async fn one_condition_that_fails_changes_nothing() {
    let store = fresh();
    apply(&store, &[Change::set("a", "1").if_version(0)]).await.unwrap();
    let late = [Change::set("b", "1"), Change::set("a", "2").if_version(7)];
    let refused = apply(&store, &late).await.unwrap_err();
    assert_eq!(refused, ApplyError::Version { key: "a".to_owned(), expected: 7, found: 1 });
    assert_eq!(current(&store, &[]).await, ["a=1@1"]);
    // A deleted key matches the expected version 0, whatever its number.
    apply(&store, &[Change::new("a", Action::Delete).if_version(1)]).await.unwrap();
    assert!(apply(&store, &[Change::set("a", "2").if_version(2)]).await.is_err());
    apply(&store, &[Change::set("a", "2").if_version(0)]).await.unwrap();
    assert_eq!(current(&store, &[]).await, ["a=2@3"]);
}

#[tokio::test(start_paused = true)]
async fn restore_and_forget() {
    let store = fresh();
    for value in ["1", "2"] {
        apply(&store, &[Change::set("a", value)]).await.unwrap();
    }

    let back = |version| [Change::new("a", Action::Restore { version })];
    assert_eq!(formatted(apply(&store, &back(1)).await.unwrap()), ["a=1@3"]);
    apply(&store, &[Change::new("a", Action::Delete)]).await.unwrap();
    for missing in [0, 4, 9] {
        let refused = apply(&store, &back(missing)).await.unwrap_err();
        assert!(matches!(refused, ApplyError::NoSuchVersion { version, .. } if version == missing));
    }
    assert_eq!(formatted(apply(&store, &back(2)).await.unwrap()), ["a=2@5"]);
    apply(&store, &[Change::new("a", Action::Forget)]).await.unwrap();
    assert!(store.history("a", 10).await.unwrap().is_empty());
    assert_eq!(formatted(apply(&store, &[Change::set("a", "new")]).await.unwrap()), ["a=new@1"]);
}

#[tokio::test(start_paused = true)]
async fn history_is_bounded() {
    let store = fresh();
    for n in 0..limits::HISTORY_MAX + 5 {
        apply(&store, &[Change::set("a", n.to_string())]).await.unwrap();
    }
    let versions = store.history("a", 1_000).await.unwrap();
    assert_eq!(versions.len() as u64, limits::HISTORY_MAX);
    assert_eq!(versions.last().unwrap().number, 6);
}

#[tokio::test(start_paused = true)]
async fn bounds_are_errors_that_change_nothing() {
    let store = fresh();
    let long = "x".repeat(limits::KEY_BYTES_MAX + 1);
    let large = "x".repeat(limits::VALUE_BYTES_MAX + 1);
    let full = "x".repeat(limits::VALUE_BYTES_MAX);
    let many = |n: usize, value: &str| -> Vec<Change> {
        (0..n).map(|n| Change::set(n.to_string(), value)).collect()
    };
    for changes in [
        vec![Change::set("", "v")],
        vec![Change::set(&long, "v")],
        vec![Change::set("a", &large)],
        vec![Change::set("a", "1"), Change::set("a", "2")],
        many(limits::CHANGES_MAX + 1, "v"),
        many(20, &full),
    ] {
        assert!(apply(&store, &changes).await.is_err());
    }
    assert!(current(&store, &[]).await.is_empty());

    apply(&store, &many(12, &full)).await.unwrap();
    let keys = vec!["k".to_owned(); limits::KEYS_MAX + 1];
    assert!(matches!(store.get(&keys).await, Err(GetError::TooManyKeys { .. })));
    for round in 0..7_u32 {
        let more = (0..10).map(|n| Change::set(format!("{round}-{n}"), &full));
        apply(&store, &more.collect::<Vec<_>>()).await.unwrap();
    }
    assert_eq!(store.get(&[]).await, Err(GetError::AnswerTooLarge));

    // A follower receives all keys, in several batches.
    let mut follower = store.follow_from_nothing(&[]);
    let mut seen = 0;
    while seen < 82 {
        seen += follower.changed().await.len();
    }
    assert_eq!(seen, 82);
}

#[tokio::test(start_paused = true)]
async fn stores_of_one_space_do_not_see_each_other() {
    let store = fresh();
    let other = Store::new(store.space().clone(), "other");
    let mut follower = other.follow(&[]).await.unwrap();
    apply(&store, &[Change::set("a", "1")]).await.unwrap();
    assert!(current(&other, &[]).await.is_empty());
    apply(&other, &[Change::set("b", "1")]).await.unwrap();
    assert_eq!(formatted(follower.changed().await), ["b=1@1"]);
}

#[tokio::test(start_paused = true)]
async fn followers_see_whole_commits_and_latest_values() {
    let store = fresh();
    apply(&store, &[Change::set("a", "1"), Change::set("b", "1")]).await.unwrap();
    let mut all = store.follow(&[]).await.unwrap();
    let mut one = store.follow(&["b".to_owned()]).await.unwrap();
    apply(&store, &[Change::set("a", "2"), Change::set("c", "1")]).await.unwrap();
    assert_eq!(formatted(all.changed().await), ["a=2@2", "c=1@1"]);

    apply(&store, &[Change::set("b", "2")]).await.unwrap();
    apply(&store, &[Change::set("b", "3")]).await.unwrap();
    assert_eq!(formatted(one.changed().await), ["b=3@3"]);
    assert_eq!(formatted(all.changed().await), ["b=3@3"]);
    apply(&store, &[Change::new("a", Action::Delete), Change::new("b", Action::Forget)])
        .await
        .unwrap();
    assert_eq!(formatted(all.changed().await), ["a=-@3", "b=-@0"]);
    apply(&store, &[Change::set("b", "4")]).await.unwrap();
    assert_eq!(formatted(one.changed().await), ["b=4@1"]);
    assert_eq!(formatted(all.changed().await), ["b=4@1"]);
}

#[tokio::test(start_paused = true)]
async fn follower_reads_only_the_changed_keys() {
    let store = fresh();
    let keys: Vec<Change> = (0..90).map(|key| Change::set(format!("k{key:02}"), "1")).collect();
    apply(&store, &keys).await.unwrap();
    let read = store.position().await.unwrap();
    apply(&store, &[Change::set("k07", "2")]).await.unwrap();
    apply(&store, &[Change::new("k08", Action::Forget), Change::set("k07", "3")]).await.unwrap();
    let (changed, next) = store.changed_after(&read).await.unwrap().unwrap();
    assert_eq!(Vec::from_iter(changed), ["k07", "k08"]);
    assert!(store.changed_after(&next).await.unwrap().unwrap().0.is_empty());

    // After too many changes, or too long a time, all keys have to be read again.
    for round in 0..12 {
        let keys = (0..90).map(|key| Change::set(format!("k{key:02}"), format!("r{round}")));
        apply(&store, &keys.collect::<Vec<_>>()).await.unwrap();
    }
    assert!(store.changed_after(&next).await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn followers_go_back_with_a_store_that_has_lost_commits() {
    let store = fresh();
    apply(&store, &[Change::set("kept", "1")]).await.unwrap();
    let snapshot = store.space().snapshot(Level::Linearizable).await.unwrap();
    let before = snapshot.scan(&KeyRange::all(), 100, Direction::Forward).await.unwrap().entries;
    let mut follower = store.follow(&[]).await.unwrap();
    apply(&store, &[Change::set("kept", "2"), Change::set("new", "1")]).await.unwrap();
    assert_eq!(follower.changed().await.len(), 2);

    let put = |row: Entry| Write::Put { key: row.key, value: row.value.bytes, expires_at: None };
    let clear = Write::DeleteRange { range: KeyRange::all() };
    store
        .space()
        .write([clear].into_iter().chain(before.into_iter().map(put)).collect())
        .await
        .unwrap();
    let changed = follower.read_changes().await.unwrap();
    assert_eq!((changed["kept"].value.as_deref(), &changed["new"].value), (Some("1"), &None));
}

#[tokio::test(start_paused = true)]
async fn key_set_again_after_forget_is_reported_despite_equal_version() {
    let store = fresh();
    apply(&store, &[Change::set("a", "old")]).await.unwrap();
    let mut follower = store.follow(&[]).await.unwrap();
    apply(&store, &[Change::new("a", Action::Forget)]).await.unwrap();
    apply(&store, &[Change::set("a", "new")]).await.unwrap();
    assert_eq!(formatted(follower.changed().await), ["a=new@1"]);
}

#[tokio::test(start_paused = true)]
async fn versions_are_stamped_and_advance_the_readers_clock() {
    let space = Memory::new(SimWorld::new(1));
    let at = |world: &Arc<SimWorld>| {
        let world: Arc<dyn World> = world.clone();
        Store::new(Space::new(space.clone(), world), "test")
    };
    let here = SimWorld::new(1);
    let there = SimWorld::new(2);
    let made = apply(&at(&here), &[Change::set("a", "1")]).await.unwrap();
    let stamp = made["a"].stamp;
    assert_eq!(here.hybrid().unwrap().last(), stamp);
    assert!(there.hybrid().unwrap().last() < stamp);
    assert_eq!(at(&there).get(&[]).await.unwrap()["a"].stamp, stamp);
    assert_eq!(there.hybrid().unwrap().last(), stamp);
}

#[test]
fn the_stored_form_of_a_version_is_as_released() {
    let row = VersionRow { number: 3, value: Some("x".to_owned()), ..VersionRow::default() };
    assert_eq!(&row.encode_record()[..], b"\x08\x03\x12\x01x");
}

#[tokio::test(start_paused = true)]
async fn one_of_several_racing_writers_wins() {
    let store = fresh();
    apply(&store, &[Change::set("a", "0")]).await.unwrap();
    let mut writers = JoinSet::new();
    for n in 0..8 {
        let store = store.clone();
        writers.spawn(async move {
            apply(&store, &[Change::set("a", format!("by {n}")).if_version(1)]).await.is_ok()
        });
    }
    let won = writers.join_all().await.into_iter().filter(|won| *won).count();
    assert_eq!(won, 1);
}

#[derive(Clone, Debug)]
enum Step {
    Apply(Vec<(u8, Option<u8>)>),
    Poll,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let change = (0..4_u8, prop::option::weighted(0.7, 0..3_u8));
    let step = prop_oneof![
        3 => prop::collection::vec(change, 1..4).prop_map(Step::Apply),
        1 => Just(Step::Poll),
    ];
    prop::collection::vec(step, 1..30)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// After any sets and deletes, a follower that polls now and then knows the current values.
    #[test]
    fn follower_converges_to_the_current_values(steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let store = fresh();
            let mut follower = store.follow(&[]).await.unwrap();
            let mut known = BTreeMap::new();
            let mut model = BTreeMap::new();
            for step in steps.into_iter().chain([Step::Apply(vec![(9, Some(1))]), Step::Poll]) {
                match step {
                    Step::Apply(changes) => {
                        let changes: BTreeMap<_, _> = changes.into_iter().collect();
                        let mut request = Vec::new();
                        for (key, value) in changes {
                            let key = key.to_string();
                            match value {
                                Some(value) => {
                                    model.insert(key.clone(), value.to_string());
                                    request.push(Change::set(key, value.to_string()));
                                }
                                None => {
                                    model.remove(&key);
                                    request.push(Change::new(key, Action::Delete));
                                }
                            }
                        }
                        apply(&store, &request).await.unwrap();
                    }
                    // Only if something has changed: otherwise it would wait for ever.
                    Step::Poll if known != model => {
                        for (key, version) in follower.changed().await {
                            match version.value {
                                Some(value) => known.insert(key, value),
                                None => known.remove(&key),
                            };
                        }
                        prop_assert_eq!(&known, &model);
                    }
                    Step::Poll => {}
                }
            }
            Ok(())
        })?;
    }
}
