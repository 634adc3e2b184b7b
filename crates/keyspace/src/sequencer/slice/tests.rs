//! The sorted forms of a full slice give the same results as a linear scan.

use super::{ENTRIES_MAX, Slice, WALKS_MAX};
use crate::KeyRange;

#[test]
fn disjoint_clears_are_found_up_to_their_bounds() {
    let mut slice = Slice::default();
    for clear in [KeyRange::new("m", "p"), KeyRange::new("b", "d"), KeyRange::new("f", "h")] {
        slice.push_clear(1, &clear);
    }
    slice.seal();

    let cases = [
        (("a", "b"), false),
        (("a", "b\0"), true),
        (("d", "f"), false),
        (("d", "f\0"), true),
        (("cz", "e"), true),
        (("h", "m"), false),
        (("h", "m\0"), true),
        (("p", "z"), false),
        (("a", "z"), true),
    ];
    for ((from, to), changed) in cases {
        assert_eq!(slice.has_changed(&KeyRange::new(from, to), 0), changed, "{from}..{to}");
    }

    for (key, cleared) in [("a", false), ("b", true), ("d", false), ("m", true), ("p", false)] {
        assert_eq!(slice.has_cleared(key.as_bytes(), 0), cleared, "{key}");
    }
}

#[test]
fn a_sorted_slice_agrees_with_a_linear_scan() {
    let mut slice = Slice::default();
    for (number, key) in (1..).zip(["m", "c", "x", "c\0", "f"]) {
        slice.push_key(number, key.as_bytes());
    }
    while !slice.is_full() {
        slice.push_key(99, b"m");
    }
    assert_eq!(slice.keys.len(), ENTRIES_MAX);

    slice.seal();
    let cases = [
        (("a", "c"), false),
        (("c", "c\0"), true),
        (("c\0", "c\0\0"), true),
        (("c\0\0", "f"), false),
        (("f", "f\0"), true),
        (("m", "n"), true),
        (("n", "x"), false),
        (("x", "y"), true),
        (("x\0", "z"), false),
    ];

    for round in 0..=WALKS_MAX {
        for ((from, to), changed) in cases {
            let range = KeyRange::new(from, to);
            assert_eq!(slice.has_changed(&range, 0), changed, "{from}..{to} in round {round}");
        }
    }
    assert!(slice.sorted.is_some(), "what is walked often is sorted");
}

#[test]
fn keys_are_stored_without_their_common_prefix_and_still_compare_whole() {
    let keys = [
        "topic/orders/log/7",
        "topic/orders/log/3",
        "topic/orders/log",
        "topic/orders/log/30",
        "group/orders/ack/5",
        "group/orders/ack/1",
        "group/or",
        "z",
    ];
    let mut slice = Slice::default();
    for (revision, key) in (1..).zip(keys) {
        slice.push_key(revision, key.as_bytes());
    }
    slice.seal();
    assert_eq!(slice.bytes, b"topic/orders/log/7/3/30group/orders/ack/5/1z");

    // Bounds within the prefix, at its end, and after it.
    let others = [
        "",
        "topic",
        "topic/orders/lof",
        "topic/orders/log/",
        "topic/orders/log/4",
        "topic/p",
        "zz",
    ];
    let bounds = || keys.into_iter().chain(others);
    for (start, end) in bounds().flat_map(|start| bounds().map(move |end| (start, end))) {
        if start >= end {
            continue;
        }
        for since in 0..keys.len() {
            let changed = keys[since..].iter().any(|key| (start..end).contains(key));
            let found = slice.has_changed(&KeyRange::new(start, end), since as u64);
            assert_eq!(found, changed, "{start}..{end} after {since}");
        }
    }
    assert!(slice.sorted.is_some(), "the sorted form was used too");
}
