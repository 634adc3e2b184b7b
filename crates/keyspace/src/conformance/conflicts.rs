//! Conformance tests of conflicts: a commit is accepted if and only if nothing it read has changed since it read it.

use super::suite::{Fixture, add, delete, key, put};
use crate::{
    CommitError, Committed, Direction, KeyRange, TransactError, Transaction, Write,
    limits::TRANSACTION_AGE_MAX,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, whole_millis};
use std::time::Duration;

type CommitResult = Result<Committed, CommitError>;

/// Commits `writes` as a transaction that read `read_keys` and `read_ranges` at `read_revision`.
async fn commit(
    fixture: &Fixture,
    read_revision: u64,
    read_keys: &[&str],
    read_ranges: &[KeyRange],
    writes: Vec<Write>,
) -> CommitResult {
    let read_keys = read_keys.iter().map(|text| key(text)).collect();
    let read_ranges = read_ranges.to_vec();
    fixture
        .engine
        .commit(Transaction {
            read_revision,
            read_keys,
            read_ranges,
            writes,
            ..Transaction::default()
        })
        .await
}

#[track_caller]
fn refused(fixture: &Fixture, outcome: CommitResult, promise: &str) {
    fixture.check_eq(outcome.map(|_| ()), Err(CommitError::Conflict), promise);
}

pub(super) async fn a_lost_update_is_refused(fixture: &Fixture) {
    let first = fixture.write(vec![put("a", "1"), put("b", "1")]).await.revision;
    let winner = fixture.expect_ok(commit(fixture, first, &["a"], &[], vec![put("a", "2")]).await);
    let loser = commit(fixture, first, &["a"], &[], vec![put("a", "3"), put("b", "3")]).await;
    refused(fixture, loser, "of two that read the same value, the second is refused");
    fixture.check_eq(fixture.text("a").await.as_deref(), Some("2"), "the first one's value stands");
    fixture.check_eq(
        fixture.text("b").await.as_deref(),
        Some("1"),
        "a refused commit changes nothing",
    );
    fixture.expect_ok(commit(fixture, winner.revision, &["a"], &[], vec![put("a", "4")]).await);

    let absent = fixture.snapshot().await.revision();
    fixture.write(vec![put("new", "1")]).await;
    let late = commit(fixture, absent, &["new"], &[], vec![put("x", "1")]).await;
    refused(fixture, late, "absence was read, and is no more");
    let revision = fixture.get("a").await.map_or(0, |value| value.revision);
    fixture.write(vec![put("a", "4")]).await;
    let late = commit(fixture, revision, &["a"], &[], vec![put("x", "1")]).await;
    refused(fixture, late, "a put of the same bytes is a change");
}

pub(super) async fn phantoms_are_refused(fixture: &Fixture) {
    fixture.write(vec![put("r/1", "1"), put("r/5", "1"), put("s", "1")]).await;
    let range = KeyRange::prefix("r/");
    let elsewhere = KeyRange::new("r/2", "r/5");
    for (write, inside) in [
        (put("r/3", "1"), true),
        (delete("r/3"), true),
        (delete("r/1"), false),
        (put("r/5", "2"), false),
        (Write::DeleteRange { range: KeyRange::new("r/5", "z") }, false),
    ] {
        let read = fixture.snapshot().await.revision();
        fixture.write(vec![write.clone()]).await;
        let witness = || vec![put("witness", "1")];
        let outcome = commit(fixture, read, &[], std::slice::from_ref(&range), witness()).await;
        refused(fixture, outcome, &format!("a range that was read has changed: {write:?}"));
        let outcome = commit(fixture, read, &[], std::slice::from_ref(&elsewhere), witness()).await;
        fixture.check_eq(
            outcome.is_err(),
            inside,
            &format!("only a change inside counts: {write:?}"),
        );
    }

    let read = fixture.snapshot().await.revision();
    fixture.write(vec![put("r/9", "1")]).await;
    let empty = [KeyRange::new("r/9", "r/9"), KeyRange::new("z", "a")];
    let outcome = commit(fixture, read, &[], &empty, vec![put("w", "1")]).await;
    fixture.check(outcome.is_ok(), "nothing changes in an empty range");
}

pub(super) async fn write_skew_is_refused(fixture: &Fixture) {
    fixture.write(vec![put("on-call/ann", "1"), put("on-call/bob", "1")]).await;
    let range = KeyRange::prefix("on-call/");
    let snapshot = fixture.snapshot().await;
    let on_call =
        fixture.expect_ok(snapshot.scan(&range, 9, Direction::Forward).await).entries.len();
    fixture.check_eq(on_call, 2, "both are on call");
    let read = snapshot.revision();
    let range = std::slice::from_ref(&range);
    fixture.expect_ok(commit(fixture, read, &[], range, vec![delete("on-call/ann")]).await);
    let second = commit(fixture, read, &[], range, vec![delete("on-call/bob")]).await;
    refused(fixture, second, "the last one may not leave: that was decided on two");
}

pub(super) async fn blind_writes_never_conflict(fixture: &Fixture) {
    fixture.write(vec![put("a", "1")]).await;
    fixture.write(vec![put("a", "2")]).await;
    for read_revision in [0, 1, u64::MAX] {
        let outcome = commit(fixture, read_revision, &[], &[], vec![put("a", "3")]).await;
        fixture.check(outcome.is_ok(), "nothing read, nothing to conflict with");
    }
}

pub(super) async fn adds_conflict_with_readers_only(fixture: &Fixture) {
    let read = fixture.write(vec![add("n", 1), put("text", "abc")]).await.revision;
    fixture.expect_ok(commit(fixture, read, &["text"], &[], vec![add("n", 1)]).await);
    fixture.expect_ok(commit(fixture, read, &["text"], &[], vec![add("n", 1)]).await);
    let value = fixture.get("n").await.map(|value| value.bytes);
    fixture.check_eq(
        value,
        Some(Bytes::copy_from_slice(&3_i64.to_le_bytes())),
        "adds do not conflict",
    );

    let reader = commit(fixture, read, &["n"], &[], vec![put("x", "1")]).await;
    refused(fixture, reader, "a reader of the counter conflicts with an add");
    let outcome = fixture.try_write(vec![put("x", "1"), add("text", 1)]).await;
    fixture.check_eq(outcome.map(|_| ()), Err(CommitError::NotACounter), "text is not a counter");
    fixture.check_eq(fixture.text("x").await, None, "a refused commit changes nothing");
}

pub(super) async fn a_commit_without_writes_judges_its_reads(fixture: &Fixture) {
    let first = fixture.write(vec![put("a", "1")]).await.revision;
    let fine = fixture.expect_ok(commit(fixture, first, &["a"], &[], Vec::new()).await);
    fixture.check_eq(fine.revision, first, "a commit that changes nothing takes no revision");
    fixture.write(vec![put("a", "2")]).await;
    let stale = commit(fixture, first, &["a"], &[], Vec::new()).await;
    refused(fixture, stale, "what it read has changed");
}

pub(super) async fn a_transaction_may_take_its_time_but_not_forever(fixture: &Fixture) {
    let first = fixture.write(vec![put("a", "1"), put("b", "1")]).await.revision;
    fixture.write(vec![put("a", "2")]).await;
    let age_ms = whole_millis(TRANSACTION_AGE_MAX);
    fixture.clock.advance_ms(age_ms - 1);
    fixture.write(vec![put("c", "1")]).await;

    let slow = commit(fixture, first, &["b"], &[], vec![put("d", "1")]).await;
    fixture.check(slow.is_ok(), "a transaction may take as long as the bound says");
    let conflict = commit(fixture, first, &["a"], &[], vec![put("d", "1")]).await;
    refused(fixture, conflict, "what changed within the bound is still known");
    for _ in 0..3 {
        fixture.clock.advance_ms(age_ms + 1);
        fixture.write(vec![put("c", "2")]).await;
    }

    let outcome = commit(fixture, first, &["a"], &[], vec![put("d", "1")]).await;
    let honest = matches!(outcome, Err(CommitError::TooOld { .. } | CommitError::Conflict));
    fixture.check(honest, "a change may be forgotten, but then the reader is refused");
}

pub(super) async fn transact_runs_again_until_it_fits(fixture: &Fixture) {
    fixture.write(vec![add("n", 0)]).await;
    let deadline = || Deadline::after(&*fixture.clock, Duration::from_secs(60));
    let increment = async |_: u32| {
        let body = async |tx: crate::Tx| {
            let value = tx.get_raw(&key("n")).await?;
            let bytes = value.and_then(|value| <[u8; 8]>::try_from(&value.bytes[..]).ok());
            let next = i64::from_le_bytes(bytes.unwrap_or_default()) + 1;
            // Lets the other tasks read the same value first.
            tokio::task::yield_now().await;
            let value = Bytes::copy_from_slice(&next.to_le_bytes());
            tx.write(Write::Put { key: key("n"), value, expires_at: None });
            Ok::<_, TransactError<std::convert::Infallible>>(())
        };
        fixture.expect_ok(fixture.space.transact(deadline(), body).await);
    };
    futures_util::future::join_all((0..8).map(increment)).await;

    let sum = fixture.get("n").await.map(|value| value.bytes);
    fixture.check_eq(
        sum,
        Some(Bytes::copy_from_slice(&8_i64.to_le_bytes())),
        "no increment is lost",
    );

    let before = fixture.snapshot().await.revision();
    let (found, read) = fixture.expect_ok(
        fixture
            .space
            .transact(deadline(), async |tx| {
                Ok::<_, TransactError<std::convert::Infallible>>(tx.get_raw(&key("n")).await?)
            })
            .await,
    );
    fixture.check(found.is_some(), "a transaction that only reads is answered");
    fixture.check_eq(read.revision, before, "a transaction that only reads takes no revision");
}
