//! Layers, checked against a plain map from each key to its last write.

use super::{Cell, Layer};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{
    Committed, KeyRange, Value,
    sequencer::{Change, Plan},
};
use proptest::prelude::*;
use std::collections::BTreeMap;

/// One step of a plan over one-byte keys.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Put(u8),
    Delete(u8),
    Clear(u8, Option<u8>),
}

pub(crate) fn steps(count: usize) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0..40_u8).prop_map(Step::Put),
        3 => (0..40_u8).prop_map(Step::Delete),
        1 => (0..40_u8, 0..40_u8).prop_map(|(a, b)| Step::Clear(a.min(b), Some(a.max(b)))),
        1 => (30..40_u8).prop_map(|a| Step::Clear(a, None)),
    ];
    proptest::collection::vec(step, 0..count)
}

pub(crate) fn key(byte: u8) -> Bytes {
    Bytes::copy_from_slice(&[byte])
}

pub(crate) fn value(revision: u64) -> Value {
    Value { bytes: Bytes::from(revision.to_string()), revision, expires_at: None }
}

pub(crate) fn plan(revision: u64, step: &Step) -> Plan {
    let committed = Committed { revision, time: Wall(revision) };
    let mut clears = Vec::new();
    let mut changes = Vec::new();
    match *step {
        Step::Put(byte) => changes.push(Change { key: key(byte), value: Some(value(revision)) }),
        Step::Delete(byte) => changes.push(Change { key: key(byte), value: None }),
        Step::Clear(from, to) => {
            clears.push(KeyRange { start: key(from), end: to.map(key) });
        }
    }
    Plan { committed, id: None, clears, changes }
}

type Model = BTreeMap<u8, Option<u64>>;

fn apply_to_model(model: &mut Model, revision: u64, step: &Step) {
    match *step {
        Step::Put(byte) => {
            model.insert(byte, Some(revision));
        }
        Step::Delete(byte) => {
            model.insert(byte, None);
        }
        Step::Clear(from, to) => {
            for byte in from..to.unwrap_or(60) {
                model.insert(byte, None);
            }
        }
    }
}

fn check_invariants(layer: &Layer) -> Result<(), TestCaseError> {
    let cells: Vec<_> = layer.iter().collect();
    for pair in cells.windows(2) {
        let [(_, cell), (next, _)] = pair else { unreachable!() };
        if let Cell::Deleted { end } = cell {
            prop_assert!(
                end.as_ref().is_some_and(|end| end <= next),
                "an extent reaches over a cell"
            );
        }
    }

    let bytes: usize = layer.iter().map(|(key, cell)| super::cost(key.len(), cell)).sum();
    prop_assert!(bytes <= layer.bytes(), "more is seen than there is");
    Ok(())
}

proptest! {
    #[test]
    fn a_layer_returns_the_last_write_of_each_key(steps in steps(60)) {
        let mut layer = Layer::default();
        let mut model = Model::new();
        for (step, revision) in steps.iter().zip(1..) {
            layer.apply(&plan(revision, step));
            apply_to_model(&mut model, revision, step);
            check_invariants(&layer)?;
        }
        for byte in 0..50 {
            let found = layer.get(&[byte]).map(|known| known.map(|value| value.revision));
            prop_assert_eq!(found, model.get(&byte).copied(), "key {}", byte);
        }
    }

    #[test]
    fn the_last_counter_is_never_stale(steps in steps(60), counters: u64) {
        let mut layer = Layer::default();
        for (step, at) in steps.iter().zip(0..) {
            // A value is its revision in decimal, so eight digits give it the length of a counter.
            let is_counter = counters >> at & 1 == 1;
            layer.apply(&plan(if is_counter { 10_000_000 + at } else { 1 + at }, step));
            if let (Step::Put(byte), true) = (step, is_counter) {
                prop_assert_eq!(layer.last_counter(&[*byte]), Some(&value(10_000_000 + at)));
            }
            for byte in 0..40 {
                if let Some(value) = layer.last_counter(&[byte]) {
                    prop_assert_eq!(layer.get(&[byte]), Some(Some(value)));
                }
            }
        }
    }

    #[test]
    fn a_range_yields_the_cells_that_cover_it(steps in steps(40), from in 0..45_u8, to in 0..45_u8) {
        let mut layer = Layer::default();
        for (step, revision) in steps.iter().zip(1..) {
            layer.apply(&plan(revision, step));
        }
        let range = KeyRange::new(key(from), key(to));
        let cells: Vec<_> = layer.range(&range).collect();
        for byte in from..to {
            let is_covered = cells.iter().any(|(start, cell)| match cell {
                Cell::Live(_) => start[..] == [byte],
                Cell::Deleted { end } => {
                    start[..] <= [byte][..] && super::before_end(&[byte], end.as_deref())
                }
            });
            prop_assert_eq!(is_covered, layer.get(&[byte]).is_some());
        }
        if from >= to {
            prop_assert!(cells.is_empty());
        }
    }

    #[test]
    fn folding_changes_nothing_visible(steps in steps(60), from in 0..40_u8, to in 0..40_u8) {
        let mut layer = Layer::default();
        for (step, revision) in steps.iter().zip(1..) {
            layer.apply(&plan(revision, step));
        }
        let before = layer.clone();
        let range = KeyRange::new(key(from), key(to));
        let has_live = (from..to).any(|byte| matches!(layer.get(&[byte]), Some(Some(_))));
        prop_assert_eq!(layer.fold(&range), !has_live);
        check_invariants(&layer)?;
        for byte in 0..50 {
            let found = layer.get(&[byte]);
            if (from..to).contains(&byte) && !has_live {
                prop_assert_eq!(found, Some(None));
            } else {
                prop_assert_eq!(found, before.get(&[byte]));
            }
        }
    }
}

#[test]
fn a_cleared_range_is_one_cell() {
    let mut layer = Layer::default();
    for byte in 0..40 {
        layer.apply(&plan(u64::from(byte) + 1, &Step::Put(byte)));
    }
    layer.apply(&plan(50, &Step::Clear(0, Some(40))));
    assert_eq!(layer.iter().count(), 1);
    let small = layer.bytes();
    layer.apply(&plan(51, &Step::Delete(7)));
    assert_eq!(layer.bytes(), small, "deleting what is gone costs nothing");
}

#[test]
fn a_put_splits_an_extent_that_starts_in_an_earlier_leaf() {
    // Some of these extents reach from the end of one leaf over the place of the next leaf's first keys.
    for from in 0..80 {
        let mut layer = Layer::default();
        let mut model = Model::new();
        let filling = (0..120).map(Step::Put);
        let splitting = [from + 7, from + 4, from + 9, from].map(Step::Put);
        let steps = filling.chain([Step::Clear(from, Some(from + 10))]).chain(splitting);
        for (step, revision) in steps.zip(1..) {
            layer.apply(&plan(revision, &step));
            apply_to_model(&mut model, revision, &step);
            if revision <= 120 {
                continue;
            }
            check_invariants(&layer).unwrap();
            for byte in 0..125 {
                let found = layer.get(&[byte]).map(|known| known.map(|value| value.revision));
                assert_eq!(found, model.get(&byte).copied(), "key {byte}, cleared from {from}");
            }
        }
    }
}

/// Enough keys for a tree of three levels.
const MANY_KEYS: u16 = 2_000;
/// The first revision whose [`value`] has the length of a counter.
const FIRST_COUNTER: u64 = 10_000_000;

fn wide_key(number: u16) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// One step over [`MANY_KEYS`].
#[derive(Clone, Debug)]
enum WideStep {
    CountHot,
    Count(u16),
    Put(u16),
    Delete(u16),
    Clear(u16, u16),
}

fn wide_steps() -> impl Strategy<Value = Vec<WideStep>> {
    let step = prop_oneof![
        40 => Just(WideStep::CountHot),
        5 => (0..MANY_KEYS).prop_map(WideStep::Count),
        50 => (0..MANY_KEYS).prop_map(WideStep::Put),
        4 => (0..MANY_KEYS).prop_map(WideStep::Delete),
        1 => (0..MANY_KEYS, 1..20_u16).prop_map(|(from, count)| WideStep::Clear(from, from + count)),
    ];
    proptest::collection::vec(step, 4_000..6_000)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_hot_counter_is_never_stale_while_nodes_split(steps in wide_steps(), hot in 0..MANY_KEYS) {
        let mut layer = Layer::default();
        let mut model = BTreeMap::new();
        for (step, at) in steps.iter().zip(1..) {
            let mut put = |number: u16, revision: u64| {
                layer.put(&wide_key(number), &value(revision));
                model.insert(number, value(revision));
            };
            match *step {
                WideStep::CountHot => put(hot, FIRST_COUNTER + at),
                WideStep::Count(number) => put(number, FIRST_COUNTER + at),
                WideStep::Put(number) => put(number, at),
                WideStep::Delete(number) => {
                    layer.delete(&wide_key(number));
                    model.remove(&number);
                }
                WideStep::Clear(from, to) => {
                    layer.clear(&KeyRange { start: wide_key(from), end: Some(wide_key(to)) });
                    model.retain(|number, _| !(from..to).contains(number));
                }
            }

            prop_assert_eq!(layer.get(&wide_key(hot)).flatten(), model.get(&hot));
            let counter = layer.last_counter(&wide_key(hot));
            if counter.is_some() || matches!(step, WideStep::CountHot) {
                prop_assert_eq!(counter, model.get(&hot));
            }
        }

        check_invariants(&layer)?;
        for number in 0..MANY_KEYS {
            prop_assert_eq!(layer.get(&wide_key(number)).flatten(), model.get(&number), "key {}", number);
        }
    }
}

#[test]
fn a_counter_that_has_split_a_full_leaf_at_its_end_is_replaced() {
    let mut layer = Layer::default();
    let last_value = |number: u16| value(FIRST_COUNTER + 1 + u64::from(number));
    for number in 0..MANY_KEYS {
        layer.put(&wide_key(number), &value(FIRST_COUNTER));
        layer.put(&wide_key(number), &last_value(number));
    }

    assert_eq!(layer.iter().count(), usize::from(MANY_KEYS));
    for number in 0..MANY_KEYS {
        assert_eq!(layer.get(&wide_key(number)), Some(Some(&last_value(number))));
    }
}
