//! Conformance tests of expiry: time enters a commit as data, and a due key is absent for all readers from the same
//! revision on.

use super::suite::{Fixture, add, counter, key, keys, put, put_until};
use crate::{CommitError, Direction, KeyRange, Level, Transaction, Write};
use outrigger_kernel::World;
use std::time::Duration;

pub(super) async fn a_key_is_absent_once_it_is_due(fixture: &Fixture) {
    fixture
        .write(vec![
            put_until("a", "1", fixture.in_ms(100)),
            put_until("b", "1", fixture.in_ms(101)),
            put("c", "1"),
        ])
        .await;
    fixture.clock.advance_ms(99);

    let before = fixture.pinned().await;
    let value = fixture.get("a").await;
    fixture.check_eq(
        value.and_then(|v| v.expires_at),
        fixture.in_ms(1),
        "a value knows its expiry",
    );
    fixture.clock.advance_ms(1);
    fixture.check_eq(fixture.get("a").await, None, "a key is absent from the instant it is due");

    let all = KeyRange::all();
    fixture.check_eq(fixture.keys(&all).await, keys(&["b", "c"]), "a scan does not find it");
    let snapshot = fixture.snapshot().await;
    let many = fixture.expect_ok(snapshot.get_many(&keys(&["a", "b"])).await);
    fixture.check_eq(
        many.iter().map(Option::is_some).collect(),
        vec![false, true],
        "nor does get_many",
    );

    let old = fixture.expect_ok(before.scan(&all, 9, Direction::Forward).await).entries.len();
    fixture.check_eq(old, 3, "a snapshot from before still holds it");
    fixture.check(snapshot.revision() > before.revision(), "its absence has a revision of its own");
    fixture.clock.advance_ms(1);
    let after = fixture.write(vec![put("x", "1")]).await;
    let local = fixture.expect_ok(fixture.engine.snapshot(Level::AtLeast(after.revision)).await);
    fixture.check_eq(
        fixture.expect_ok(local.get(b"b").await),
        None,
        "a commit after the expiry makes it absent",
    );
}

pub(super) async fn expiry_follows_the_last_write(fixture: &Fixture) {
    fixture
        .write(vec![
            put_until("longer", "1", fixture.in_ms(50)),
            put_until("forever", "1", fixture.in_ms(50)),
            put_until("shorter", "1", fixture.in_ms(500)),
            put_until("gone", "1", fixture.in_ms(50)),
            Write::Put { key: key("n"), value: counter(3), expires_at: fixture.in_ms(50) },
            put_until("past", "1", Some(fixture.clock.wall())),
        ])
        .await;
    fixture.check_eq(fixture.get("past").await, None, "what is due when it is put is never there");
    fixture
        .write(vec![
            put_until("longer", "2", fixture.in_ms(100)),
            put("forever", "2"),
            put_until("shorter", "2", fixture.in_ms(50)),
            Write::Delete { key: key("gone") },
            add("n", 1),
        ])
        .await;
    fixture.write(vec![put("gone", "2")]).await;
    fixture.clock.advance_ms(50);

    let all = KeyRange::all();
    let expected = keys(&["forever", "gone", "longer"]);
    fixture.check_eq(fixture.keys(&all).await, expected, "the last write decides about expiry");
    fixture.write(vec![add("n", 1)]).await;
    let sum = fixture.get("n").await.map(|value| value.bytes);
    fixture.check_eq(sum, Some(counter(1)), "an expired counter counts as 0");
    fixture.clock.advance_ms(1_000_000);
    fixture.check_eq(
        fixture.keys(&all).await,
        keys(&["forever", "gone", "n"]),
        "what has none stays",
    );
}

pub(super) async fn expiry_counts_as_a_change(fixture: &Fixture) {
    fixture.write(vec![put_until("a", "1", fixture.in_ms(100)), put("b", "1")]).await;
    let read_revision = fixture.snapshot().await.revision();
    let reading = |read_keys: &[&str], read_ranges: &[KeyRange]| Transaction {
        read_revision,
        read_keys: keys(read_keys),
        read_ranges: read_ranges.to_vec(),
        writes: vec![put("witness", "1")],
        ..Transaction::default()
    };
    fixture.clock.advance_ms(100);
    for transaction in [reading(&["a"], &[]), reading(&[], &[KeyRange::prefix("a")])] {
        let outcome = fixture.engine.commit(transaction).await.map(|_| ());
        fixture.check_eq(outcome, Err(CommitError::Conflict), "what was read has expired since");
    }
    fixture.expect_ok(fixture.engine.commit(reading(&["b"], &[KeyRange::prefix("b")])).await);

    let mut watch = fixture.engine.watch(KeyRange::prefix("c"));
    fixture.write(vec![put_until("c", "1", fixture.in_ms(10))]).await;
    let written = watch.changed().await;
    fixture.clock.advance_ms(10);
    let after = fixture.write(vec![put("x", "1")]).await;
    let expired = watch.changed().await;
    fixture.check(expired > written, "expiry wakes the watch");
    fixture
        .check(expired <= after.revision, "expiry happens before the commit that comes after it");
}

pub(super) async fn a_clock_that_jumps_back_resurrects_nothing(fixture: &Fixture) {
    fixture.write(vec![put_until("a", "1", fixture.in_ms(100))]).await;
    fixture.clock.advance_ms(100);
    fixture.check_eq(fixture.get("a").await, None, "it is due");
    fixture.clock.jump_wall_ms(-1_000);
    fixture.check_eq(fixture.get("a").await, None, "a clock that jumps back resurrects nothing");
    fixture.write(vec![put_until("a", "2", fixture.in_ms(500))]).await;
    fixture.check_eq(fixture.get("a").await, None, "due by the time already reached");
    fixture.write(vec![put_until("a", "3", fixture.in_ms(1_500))]).await;
    fixture.check_eq(fixture.text("a").await.as_deref(), Some("3"), "and not due by that time");
}

pub(super) async fn a_clock_that_jumps_back_keeps_nothing_for_longer(fixture: &Fixture) {
    fixture.write(vec![put_until("before", "1", fixture.in_ms(10_000))]).await;
    fixture.clock.jump_wall_ms(-3_600_000);
    fixture.check(fixture.get("before").await.is_some(), "it is not due yet");
    let lifetime = fixture.engine.now().plus(Duration::from_secs(10));
    fixture.write(vec![put_until("after", "1", Some(lifetime))]).await;
    for _ in 0..9 {
        fixture.clock.advance_ms(1_000);
        fixture.check(fixture.get("after").await.is_some(), "a lifetime is what was asked for");
    }
    fixture.clock.advance_ms(3_000);
    let left = fixture.keys(&KeyRange::all()).await;
    fixture.check_eq(left, keys(&[]), "time goes on in a store though the clock has gone back");
}

pub(super) async fn many_keys_fall_due_at_once(fixture: &Fixture) {
    let due = fixture.in_ms(10);
    for batch in 0..3 {
        let writes = (0..4_000).map(|i| put_until(&format!("t/{batch}/{i}"), "v", due)).collect();
        fixture.write(writes).await;
    }
    fixture.write(vec![put_until("t/9", "v", fixture.in_ms(11))]).await;
    fixture.clock.advance_ms(10);
    fixture.check_eq(
        fixture.keys(&KeyRange::prefix("t/")).await,
        keys(&["t/9"]),
        "all that is due is gone",
    );
}
