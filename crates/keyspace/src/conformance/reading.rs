//! Conformance tests of reads: written keys are found, in order, in bounded pages, and a snapshot never changes.

use super::suite::{Fixture, delete, key, keys, put};
use crate::{
    Direction, KeyRange, Level, Snapshot, Write,
    limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX},
};
use bytes::Bytes;
use futures_util::FutureExt;
use std::sync::Arc;

pub(super) async fn what_is_put_is_read(fixture: &Fixture) {
    fixture.check_eq(fixture.get("a").await, None, "an empty map has no keys");
    fixture.check_eq(
        fixture.snapshot().await.scan(&KeyRange::all(), 10, Direction::Forward).await,
        Ok(crate::Page::default()),
        "an empty map has no entries",
    );
    let first = fixture.write(vec![put("a", "1"), put("b", "")]).await;
    let value = fixture.get("a").await;
    fixture.check_eq(value.as_ref().map(|v| v.bytes.clone()), Some(key("1")), "a put is read back");
    fixture.check_eq(value.map(|v| v.revision), Some(first.revision), "a value knows its revision");
    fixture.check_eq(fixture.text("b").await.as_deref(), Some(""), "an empty value is a value");

    let second = fixture.write(vec![put("a", "2"), delete("b")]).await;
    let snapshot = fixture.snapshot().await;
    let many = fixture.expect_ok(snapshot.get_many(&keys(&["b", "a", "none", "a"])).await);
    let found: Vec<_> = many.into_iter().map(|v| v.map(|v| (v.bytes, v.revision))).collect();
    let two = Some((key("2"), second.revision));
    fixture.check_eq(
        found,
        vec![None, two.clone(), None, two],
        "get_many keeps the order of its keys",
    );
}

pub(super) async fn keys_are_in_byte_order(fixture: &Fixture) {
    let sorted: Vec<Bytes> = [
        &b"\0"[..],
        b"\0\0",
        b"\0\x01",
        b"A",
        b"a",
        b"a\0",
        b"a\0\xff",
        b"a\x01",
        b"aa",
        b"b",
        b"\x7f",
        b"\x80",
        b"\xff",
        b"\xff\0",
        b"\xff\xff",
    ]
    .into_iter()
    .map(Bytes::from_static)
    .collect();

    // Written in another order than they sort in, and in two commits.
    for half in [1, 0] {
        let writes = sorted.iter().skip(half).step_by(2).rev().map(|key| Write::Put {
            key: key.clone(),
            value: key.clone(),
            expires_at: None,
        });
        fixture.write(writes.collect()).await;
    }

    let all = KeyRange::all();
    fixture.check_eq(fixture.keys(&all).await, sorted.clone(), "a scan is in byte order");
    let backward: Vec<Bytes> =
        fixture.scan(&all, Direction::Backward).await.into_iter().map(|e| e.key).collect();
    let reversed: Vec<Bytes> = sorted.into_iter().rev().collect();
    fixture.check_eq(backward, reversed, "a backward scan is in reverse byte order");
}

pub(super) async fn ranges_include_their_start_and_exclude_their_end(fixture: &Fixture) {
    fixture.write(["a", "b", "b\0", "ba", "c"].map(|k| put(k, k)).to_vec()).await;
    let cases: [(KeyRange, &[&str]); 9] = [
        (KeyRange::new("a", "c"), &["a", "b", "b\0", "ba"]),
        (KeyRange::new("aa", "b"), &[]),
        (KeyRange::new("b", "b\0"), &["b"]),
        (KeyRange::prefix("b"), &["b", "b\0", "ba"]),
        (KeyRange::prefix(Bytes::new()), &["a", "b", "b\0", "ba", "c"]),
        (KeyRange::all().after(b"b"), &["b\0", "ba", "c"]),
        (KeyRange { start: key("bb"), end: None }, &["c"]),
        (KeyRange::new("b", "b"), &[]),
        (KeyRange::new("c", "a"), &[]),
    ];

    for (range, expected) in cases {
        fixture.check_eq(
            fixture.keys(&range).await,
            keys(expected),
            "a range holds start to before end",
        );
        let backward = fixture.scan(&range, Direction::Backward).await;
        let backward: Vec<Bytes> = backward.into_iter().rev().map(|entry| entry.key).collect();
        fixture.check_eq(backward, keys(expected), "a range is the same backward");
    }
}

pub(super) async fn pages_are_bounded_and_say_whether_there_is_more(fixture: &Fixture) {
    fixture.write(["a", "b", "c"].map(|k| put(k, k)).to_vec()).await;
    let snapshot = fixture.snapshot().await;
    let all = KeyRange::all();
    for (limit, more) in [(0, true), (1, true), (2, true), (3, false), (4, false)] {
        for direction in [Direction::Forward, Direction::Backward] {
            let page = fixture.expect_ok(snapshot.scan(&all, limit, direction).await);
            fixture.check_eq(page.entries.len(), limit.min(3), "a page holds up to its limit");
            fixture.check_eq(page.more, more, "a page says whether there is more");
        }
    }

    let count = PAGE_ENTRIES_MAX + 1;
    let many = (0..count).map(|i| put(&format!("many/{i:06}"), "v")).collect();
    fixture.write(many).await;
    let snapshot = fixture.snapshot().await;
    let range = KeyRange::prefix("many/");
    let page = fixture.expect_ok(snapshot.scan(&range, usize::MAX, Direction::Forward).await);
    fixture.check_eq(
        (page.entries.len(), page.more),
        (PAGE_ENTRIES_MAX, true),
        "pages are bounded",
    );

    let last = page.entries.last().map(|entry| entry.key.clone()).unwrap_or_default();
    let rest = fixture.expect_ok(snapshot.scan(&range.after(&last), 9, Direction::Forward).await);
    fixture.check_eq(
        (rest.entries.len(), rest.more),
        (1, false),
        "the next page begins after the last",
    );
    pages_are_bounded_in_bytes(fixture).await;
}

async fn pages_are_bounded_in_bytes(fixture: &Fixture) {
    let big = Bytes::from(vec![7; PAGE_BYTES_MAX / 4 - "big/0".len()]);
    for i in 0..6 {
        let key = key(&format!("big/{i}"));
        fixture.write(vec![Write::Put { key, value: big.clone(), expires_at: None }]).await;
    }
    let snapshot = fixture.snapshot().await;
    let page =
        fixture.expect_ok(snapshot.scan(&KeyRange::prefix("big/"), 9, Direction::Backward).await);
    // Four entries fill the page exactly; the fifth takes it past the limit.
    fixture.check_eq((page.entries.len(), page.more), (5, true), "pages are bounded in bytes");
}

async fn everything(fixture: &Fixture, snapshot: &Arc<dyn Snapshot>) -> Vec<crate::Entry> {
    fixture.expect_ok(snapshot.scan(&KeyRange::all(), usize::MAX, Direction::Forward).await).entries
}

pub(super) async fn a_snapshot_never_changes(fixture: &Fixture) {
    let first = fixture.write(vec![put("a", "1"), put("b", "1"), put("c", "1")]).await;
    let snapshot = fixture.snapshot().await;
    let before = everything(fixture, &snapshot).await;
    for round in 0..40 {
        let writes = match round % 4 {
            0 => vec![put("a", "2"), put("d", "2")],
            1 => vec![delete("b")],
            2 => vec![Write::DeleteRange { range: KeyRange::all() }],
            _ => vec![Write::Add { key: key("n"), delta: 1 }],
        };
        fixture.write(writes).await;
    }

    fixture.check_eq(snapshot.revision(), first.revision, "a snapshot keeps its revision");
    fixture.check_eq(everything(fixture, &snapshot).await, before, "a snapshot keeps its contents");
    fixture.check(fixture.snapshot().await.revision() > first.revision, "a new snapshot is newer");
}

pub(super) async fn levels_are_as_fresh_as_they_say(fixture: &Fixture) {
    let first = fixture.write(vec![put("a", "1")]).await;
    for level in [Level::Linearizable, Level::AtLeast(first.revision), Level::AtLeast(0)] {
        let snapshot = fixture.expect_ok(fixture.engine.snapshot(level).await);
        fixture.check(snapshot.revision() >= first.revision, "a commit that was answered is seen");
    }

    let next = first.revision + 1;
    let waiting = fixture.engine.snapshot(Level::AtLeast(next));
    let ahead = async {
        fixture.write(vec![put("a", "2")]).await;
    };
    let (snapshot, ()) = futures_util::future::join(waiting, ahead).await;
    fixture
        .check(fixture.expect_ok(snapshot).revision() >= next, "a snapshot waits for its revision");
    let far = fixture.engine.snapshot(Level::AtLeast(u64::MAX)).now_or_never();
    fixture.check(far.is_none(), "a snapshot of the future waits");
}

pub(super) async fn odd_questions_have_plain_answers(fixture: &Fixture) {
    fixture.write(vec![put("a", "1")]).await;
    let snapshot = fixture.snapshot().await;
    let long = Bytes::from(vec![b'a'; 200_000]);
    fixture.check_eq(snapshot.get(b"").await, Ok(None), "there is no empty key");
    fixture.check_eq(snapshot.get(&long).await, Ok(None), "there is no endless key");
    fixture.check_eq(snapshot.get_many(&[]).await, Ok(Vec::new()), "no keys, no values");

    let many = snapshot.get_many(&[Bytes::new(), long.clone()]).await;
    fixture.check_eq(many, Ok(vec![None, None]), "get_many answers as get does");
    for range in [
        KeyRange { start: long.clone(), end: None },
        KeyRange { start: Bytes::new(), end: Some(long.clone()) },
        KeyRange::new(long.clone(), "a"),
    ] {
        for direction in [Direction::Forward, Direction::Backward] {
            let found = fixture.expect_ok(snapshot.scan(&range, 9, direction).await).entries.len();
            let expected = usize::from(range.contains(b"a"));
            fixture.check_eq(found, expected, "ranges may end at keys that cannot exist");
        }
    }
}

pub(super) async fn an_engine_says_what_it_is(fixture: &Fixture) {
    let committed = fixture.write(vec![put("a", "1")]).await;
    let status = fixture.engine.status();
    fixture.check(!status.engine.is_empty(), "an engine has a name");
    fixture.check(status.revision >= committed.revision, "status tells the last revision");
    fixture.check_eq(status.failed, None, "an engine that works has not failed");
}
