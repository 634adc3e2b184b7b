//! Conformance tests of limits: exceeding one is an error that names it, and changes nothing.

use super::suite::{Fixture, key, put};
use crate::{
    CommitError, Transaction, Write,
    limits::{
        KEY_BYTES_MAX, OVERHEAD_BYTES, STAMPED_WRITES_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX,
    },
};
use bytes::Bytes;

fn of(bytes: usize) -> Bytes {
    Bytes::from(vec![b'k'; bytes])
}

fn put_bytes(key: Bytes, value: Bytes) -> Write {
    Write::Put { key, value, expires_at: None }
}

fn stamped_bytes(prefix: Bytes, suffix: Bytes, value: Bytes) -> Write {
    Write::PutStamped { prefix, suffix, value, expires_at: None }
}

pub(super) async fn each_bound_has_its_own_error_and_no_effect(fixture: &Fixture) {
    let long = KEY_BYTES_MAX + 1;
    let large = VALUE_BYTES_MAX + 1;
    let many = STAMPED_WRITES_MAX + 1;
    let cases = [
        (vec![put_bytes(Bytes::new(), of(1))], CommitError::KeyEmpty),
        (vec![Write::Delete { key: Bytes::new() }], CommitError::KeyEmpty),
        (vec![put_bytes(of(long), of(1))], CommitError::KeyTooLong { bytes: long }),
        (vec![Write::Delete { key: of(long) }], CommitError::KeyTooLong { bytes: long }),
        (vec![Write::Add { key: of(long), delta: 1 }], CommitError::KeyTooLong { bytes: long }),
        (
            vec![stamped_bytes(of(KEY_BYTES_MAX - 10), of(1), of(1))],
            CommitError::KeyTooLong { bytes: long },
        ),
        (vec![put_bytes(of(1), of(large))], CommitError::ValueTooLarge { bytes: large }),
        (
            vec![stamped_bytes(of(1), Bytes::new(), of(large))],
            CommitError::ValueTooLarge { bytes: large },
        ),
        (
            vec![stamped_bytes(of(1), Bytes::new(), Bytes::new()); many],
            CommitError::TooManyStamped { count: many },
        ),
    ];

    for (mut writes, expected) in cases {
        writes.push(put("witness", "1"));
        let outcome = fixture.try_write(writes).await;
        fixture.check_eq(outcome.map(|_| ()), Err(expected), "each bound has its own error");
    }

    let everything = crate::KeyRange::all();
    fixture.check_eq(
        fixture.keys(&everything).await,
        Vec::new(),
        "a refused commit changes nothing",
    );
    fixture.check_eq(fixture.snapshot().await.revision(), 0, "a refused commit takes no revision");
}

pub(super) async fn the_bound_itself_is_within_bounds(fixture: &Fixture) {
    fixture.write(vec![put_bytes(of(KEY_BYTES_MAX), of(VALUE_BYTES_MAX))]).await;
    let stamped = of(KEY_BYTES_MAX - crate::Stamp::BYTES);
    let committed = fixture.write(vec![stamped_bytes(stamped.clone(), Bytes::new(), of(1))]).await;
    let snapshot = fixture.snapshot().await;
    let value = fixture.expect_ok(snapshot.get(&of(KEY_BYTES_MAX)).await);
    fixture.check_eq(
        value.map(|value| value.bytes.len()),
        Some(VALUE_BYTES_MAX),
        "the longest key",
    );

    let longest = [&stamped[..], &committed.stamp(0).to_bytes()].concat();
    fixture.check(
        fixture.expect_ok(snapshot.get(&longest).await).is_some(),
        "the longest stamped key",
    );
    let many = vec![stamped_bytes(key("s"), Bytes::new(), Bytes::new()); STAMPED_WRITES_MAX];
    fixture.write(many).await;
}

pub(super) async fn a_transaction_is_bounded_as_a_whole(fixture: &Fixture) {
    let half = TRANSACTION_BYTES_MAX / 2;
    let exactly = |extra: usize| {
        let first = put_bytes(key("a"), of(half - OVERHEAD_BYTES - 1));
        let second = put_bytes(key("b"), of(half - OVERHEAD_BYTES - 1));
        let read_keys = if extra == 0 { Vec::new() } else { vec![of(extra)] };
        Transaction { read_keys, writes: vec![first, second], ..Transaction::default() }
    };
    let outcome = fixture.engine.commit(exactly(1)).await.map(|_| ());
    let bytes = TRANSACTION_BYTES_MAX + OVERHEAD_BYTES + 1;
    fixture.check_eq(outcome, Err(CommitError::TransactionTooLarge { bytes }), "reads count too");
    fixture.check_eq(fixture.snapshot().await.revision(), 0, "a refused commit takes no revision");
    fixture.expect_ok(fixture.engine.commit(exactly(0)).await);
}
