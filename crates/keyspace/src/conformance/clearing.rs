//! Conformance tests of range deletes: one step whatever their size, a conflict for readers of gaps too, and no key comes
//! back.

use super::suite::{Fixture, add, counter, delete, key, keys, put, put_until};
use crate::{CommitError, Direction, KeyRange, Snapshot, Transaction, Write};
use std::sync::Arc;

fn clear(from: &str, to: &str) -> Write {
    Write::DeleteRange { range: KeyRange::new(key(from), key(to)) }
}

pub(super) async fn a_huge_range_goes_in_one_commit(fixture: &Fixture) {
    const COUNT: usize = 100_000;
    for first in (0..COUNT).step_by(5_000) {
        let rows = (first..first + 5_000).map(|i| put(&format!("q/{i:06}"), "row"));
        fixture.write(rows.collect()).await;
    }
    fixture.write(vec![put("q", "before"), put("q0", "after")]).await;

    let range = KeyRange::prefix("q/");
    let before = fixture.pinned().await;
    let mut watch = fixture.engine.watch(KeyRange::new("q/050000", "q/050000\0"));
    let cleared = fixture.write(vec![Write::DeleteRange { range: range.clone() }]).await;
    fixture.check_eq(watch.changed().await, cleared.revision, "a clear wakes the watches in it");
    fixture.check_eq(fixture.keys(&range).await, Vec::new(), "a clear takes all of its range");
    fixture.check_eq(fixture.get("q/099999").await, None, "a clear takes the last key too");
    fixture.check_eq(
        fixture.keys(&KeyRange::all()).await,
        keys(&["q", "q0"]),
        "and nothing beside it",
    );
    fixture.check_eq(
        count(fixture, &before, &range).await,
        COUNT,
        "an older snapshot still sees the rows",
    );
    fixture.write(vec![put("q/050000", "again")]).await;
    fixture.check_eq(
        fixture.keys(&range).await,
        keys(&["q/050000"]),
        "what is put later is all there is",
    );
    fixture.check_eq(
        count(fixture, &before, &range).await,
        COUNT,
        "an older snapshot never changes",
    );
}

async fn count(fixture: &Fixture, snapshot: &Arc<dyn Snapshot>, range: &KeyRange) -> usize {
    let mut rest = range.clone();
    let mut found = 0;
    loop {
        let page = fixture.expect_ok(snapshot.scan(&rest, usize::MAX, Direction::Forward).await);
        found += page.entries.len();
        match page.entries.last() {
            Some(last) if page.more => rest = rest.after(&last.key),
            _ => return found,
        }
    }
}

pub(super) async fn a_clear_conflicts_with_every_reader_of_its_range(fixture: &Fixture) {
    fixture.write(vec![put("d", "1"), put("x", "1")]).await;
    let read_revision = fixture.pinned().await.revision();
    fixture.write(vec![clear("c", "f")]).await;

    let reading = async |read_keys: &[&str], read_ranges: &[KeyRange]| {
        let read_keys = keys(read_keys);
        let read_ranges = read_ranges.to_vec();
        let writes = vec![put("~", "1")];
        let transaction =
            Transaction { read_revision, read_keys, read_ranges, writes, ..<_>::default() };
        fixture.engine.commit(transaction).await.map(|_| ())
    };

    let conflict = || Err(CommitError::Conflict);
    for inside in ["c", "d", "e", "ez"] {
        let outcome = reading(&[inside], &[]).await;
        fixture.check_eq(outcome, conflict(), "a clear changes every key in it, present or absent");
    }
    for outside in ["b", "bz", "f", "x"] {
        let outcome = reading(&[outside], &[]).await;
        fixture.check_eq(outcome, Ok(()), "a clear changes nothing outside");
    }

    let ranges = [("a", "cc"), ("ca", "cb"), ("ez", "z"), ("a", "z"), ("c", "f")];
    for (from, to) in ranges {
        let outcome = reading(&[], &[KeyRange::new(key(from), key(to))]).await;
        fixture.check_eq(outcome, conflict(), "a clear changes every range that reaches into it");
    }
    for (from, to) in [("a", "c"), ("f", "z"), ("d", "d"), ("e", "d")] {
        let outcome = reading(&[], &[KeyRange::new(key(from), key(to))]).await;
        fixture.check_eq(outcome, Ok(()), "a clear changes no range beside it, and no empty one");
    }

    let fresh = fixture.pinned().await.revision();
    let read_keys = keys(&["d"]);
    let writes = vec![put("d", "2")];
    let later = Transaction { read_revision: fresh, read_keys, writes, ..<_>::default() };
    fixture.expect_ok(fixture.engine.commit(later).await);
}

pub(super) async fn a_clear_takes_what_came_before_it_and_nothing_after(fixture: &Fixture) {
    let ends = fixture.in_ms(50);
    fixture
        .write(vec![
            put("a", "old"),
            put("b", "old"),
            Write::Put { key: key("n"), value: counter(40), expires_at: ends },
            put("text", "no counter"),
        ])
        .await;
    fixture
        .write(vec![
            put("c", "1"),
            put("a", "1"),
            clear("a", "z"),
            put("b", "2"),
            add("n", 2),
            add("text", 1),
            clear("c", "d"),
            delete("e"),
            put("d", "2"),
            clear("d", "d\0"),
            clear("bb", "c"),
        ])
        .await;
    fixture.check_eq(
        fixture.keys(&KeyRange::all()).await,
        keys(&["b", "n", "text"]),
        "writes and clears take effect in their order",
    );
    fixture.check_eq(fixture.text("b").await.as_deref(), Some("2"), "a put after a clear stays");

    let n = fixture.get("n").await.map(|value| (value.bytes, value.expires_at));
    fixture.check_eq(
        n,
        Some((counter(2), None)),
        "an add after a clear begins anew, without an expiry",
    );
    fixture.clock.advance_ms(60);
    fixture
        .check(fixture.get("n").await.is_some(), "and does not vanish when the old one would have");
    let text = fixture.get("text").await.map(|value| value.bytes);
    fixture.check_eq(text, Some(counter(1)), "what is cleared first may become a counter");
}

pub(super) async fn what_expired_in_a_clear_stays_dead(fixture: &Fixture) {
    let names = ["forever", "gone", "later", "same", "sooner"];
    fixture.write(names.map(|name| put_until(name, "1", fixture.in_ms(100))).to_vec()).await;
    fixture.write(vec![Write::DeleteRange { range: KeyRange::all() }]).await;

    let mut watch = fixture.engine.watch(KeyRange::prefix("gone"));
    fixture
        .write(vec![
            put("forever", "2"),
            put_until("later", "2", fixture.in_ms(200)),
            put_until("same", "2", fixture.in_ms(100)),
            put_until("sooner", "2", fixture.in_ms(50)),
        ])
        .await;
    let all = KeyRange::all();
    fixture.clock.advance_ms(50);

    let expected = keys(&["forever", "later", "same"]);
    fixture.check_eq(
        fixture.keys(&all).await,
        expected,
        "the last put decides about expiry, not the clear",
    );
    fixture.clock.advance_ms(50);
    fixture.check_eq(
        fixture.keys(&all).await,
        keys(&["forever", "later"]),
        "what was put again after a clear does not vanish at the old time",
    );
    fixture.clock.advance_ms(100);
    fixture.check_eq(fixture.keys(&all).await, keys(&["forever"]), "and does vanish at its own");
    fixture.write(vec![put("x", "1")]).await;
    let woken = futures_util::FutureExt::now_or_never(watch.changed());
    fixture.check_eq(woken, None, "what a clear took does not expire as well");
}

pub(super) async fn clears_add_up(fixture: &Fixture) {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let fill = async || fixture.write(names.map(|name| put(name, "1")).to_vec()).await;
    type Case<'a> = (&'a [(&'a str, &'a str)], &'a [&'a str]);

    let cases: [Case<'_>; 7] = [
        (&[("b", "d"), ("c", "f")], &["a", "f", "g", "h"]),
        (&[("c", "f"), ("b", "d")], &["a", "f", "g", "h"]),
        (&[("b", "c"), ("c", "d")], &["a", "d", "e", "f", "g", "h"]),
        (&[("b", "g"), ("c", "d")], &["a", "g", "h"]),
        (&[("c", "d"), ("b", "g")], &["a", "g", "h"]),
        (&[("a", "b"), ("e", "f"), ("c", "d"), ("b", "g")], &["g", "h"]),
        (&[("g", "b"), ("d", "d")], &names),
    ];
    for (clears, left) in cases {
        fill().await;
        fixture.write(clears.iter().map(|(from, to)| clear(from, to)).collect()).await;
        let promise = format!("clears of one transaction add up: {clears:?}");
        fixture.check_eq(fixture.keys(&KeyRange::all()).await, keys(left), &promise);
        let backward = fixture.scan(&KeyRange::all(), Direction::Backward).await;
        fixture.check_eq(backward.len(), left.len(), "backward as well");
    }

    let many = (0..2_000).map(|i| clear(&format!("b{i}"), &format!("b{i}\0"))).collect();
    fill().await;
    fixture.write(many).await;
    fixture.check_eq(fixture.keys(&KeyRange::all()).await, keys(&names), "a gap may be cleared");
}

pub(super) async fn a_clear_of_nothing_changes_nothing(fixture: &Fixture) {
    let first = fixture.write(vec![put("a", "1")]).await;
    let nothing = fixture.write(vec![clear("b", "a"), clear("a", "a")]).await;
    fixture.check_eq(nothing.revision, first.revision, "an empty range takes no revision");
    let mut watch = fixture.engine.watch(KeyRange::all());
    let gap = fixture.write(vec![clear("b", "c")]).await;
    fixture.check(gap.revision > first.revision, "a range without rows is a range all the same");
    fixture.check_eq(watch.changed().await, gap.revision, "and wakes the watch on it");
    fixture.check_eq(fixture.text("a").await.as_deref(), Some("1"), "what lies outside stays");
}
