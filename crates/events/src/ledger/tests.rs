//! Tests of the set of acknowledged messages and its stored form.

use super::AckSet;
use crate::tables::{Span, pack, unpack};
use outrigger_keyspace::Stamp;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// A log with gaps: every third revision, now and then two messages in one commit.
fn stamp(ordinal: u64) -> Stamp {
    Stamp { revision: 5 + ordinal / 2 * 3, index: u16::try_from(ordinal % 2).unwrap() }
}

fn one(ordinal: u64) -> Span {
    Span::of(stamp(ordinal))
}

#[test]
fn the_example_of_the_doc_comment() {
    let mut set = AckSet::new(Stamp::default());
    for ordinal in [4, 0, 6, 1, 3, 7] {
        set.settle(ordinal, one(ordinal));
    }
    assert_eq!(set.floor(), stamp(1));
    let spans: Vec<Span> = set.spans().collect();
    let span = |first, last| Span { first: stamp(first), last: stamp(last) };
    assert_eq!(spans, [span(3, 4), span(6, 7)]);
    set.settle(2, one(2));
    assert_eq!((set.floor(), set.runs.len()), (stamp(4), 1));
    set.settle(5, one(5));
    assert_eq!((set.floor(), set.runs.len()), (stamp(7), 0));
}

#[test]
fn damaged_runs_are_refused() {
    let floor = Stamp { revision: 10, index: 0 };
    for bad in [
        &[1, 0, 0][..],
        &[0, 0, 0, 0],
        &[1, 70_000, 0, 0],
        &[1, 5, 0, 4],
        &[u64::MAX, 0, 0, 0],
        &[1, 0, 0, 0, 0, 0, 0, 0],
    ] {
        assert!(unpack(floor, bad).is_err(), "{bad:?}");
    }
    assert_eq!(unpack(floor, &[]).unwrap(), []);
}

proptest! {
    /// In any order of settling, the set holds exactly the settled messages, in the fewest runs, and its stored
    /// form round-trips.
    #[test]
    fn matches_a_model_set(order in proptest::collection::vec(0..40_u64, 0..120)) {
        let mut set = AckSet::new(Stamp::default());
        let mut model = BTreeSet::new();
        for ordinal in order {
            set.settle(ordinal, one(ordinal));
            model.insert(ordinal);
            let below = (0..).take_while(|ordinal| model.contains(ordinal)).last();
            prop_assert_eq!(set.floor(), below.map(stamp).unwrap_or_default());
            let mut spans: Vec<Span> = Vec::new();
            let mut previous = None;
            for &above in model.iter().filter(|&&o| below.is_none_or(|below| o > below)) {
                match spans.last_mut() {
                    Some(span) if previous == Some(above - 1) => span.last = stamp(above),
                    _ => spans.push(one(above)),
                }
                previous = Some(above);
            }
            let got: Vec<Span> = set.spans().collect();
            prop_assert_eq!(&got, &spans);
            prop_assert_eq!(set.runs.len(), spans.len());
            let packed = pack(set.floor(), set.spans());
            prop_assert_eq!(unpack(set.floor(), &packed).unwrap(), got);
        }
    }
}
