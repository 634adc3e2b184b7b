//! Conformance tests of idempotent commits: resent under the same id, they get the same result and change nothing.

use super::suite::{Fixture, add, counter, key, keys, put, stamped};
use crate::{
    CommitError, CommitId, Committed, Durability, KeyRange, Transaction, Write,
    limits::COMMIT_ID_AGE_MAX,
};
use futures_util::future::join_all;

fn named(fixture: &Fixture, writes: Vec<Write>) -> Transaction {
    Transaction { writes, id: Some(CommitId::random(&*fixture.clock)), ..Transaction::default() }
}

async fn commit(fixture: &Fixture, transaction: &Transaction) -> Committed {
    fixture.expect_ok(fixture.engine.commit(transaction.clone()).await)
}

async fn sum(fixture: &Fixture) -> Option<bytes::Bytes> {
    fixture.get("n").await.map(|value| value.bytes)
}

pub(super) async fn a_repeated_commit_is_applied_once(fixture: &Fixture) {
    let once = named(fixture, vec![add("n", 1), stamped("log/", "", "line")]);
    let first = commit(fixture, &once).await;
    let mut watch = fixture.engine.watch(KeyRange::all());
    for _ in 0..3 {
        fixture.check_eq(
            commit(fixture, &once).await,
            first,
            "a repeat is answered as the first time",
        );
    }

    let relaxed = Transaction { durability: Durability::Relaxed, ..once.clone() };
    fixture.check_eq(commit(fixture, &relaxed).await, first, "whatever it promises");
    fixture.check_eq(sum(fixture).await, Some(counter(1)), "and changes nothing");
    let lines = fixture.keys(&KeyRange::prefix("log/")).await.len();
    fixture.check_eq(lines, 1, "not a stamped write either");
    let woken = futures_util::FutureExt::now_or_never(watch.changed());
    fixture.check_eq(woken, None, "and wakes no watch");

    let other = named(fixture, once.writes.clone());
    fixture.check(
        commit(fixture, &other).await.revision > first.revision,
        "another name is another one",
    );
    for _ in 0..2 {
        commit(fixture, &Transaction { id: None, ..once.clone() }).await;
    }

    fixture.check_eq(sum(fixture).await, Some(counter(4)), "without a name each one counts");
    fixture.check_eq(
        commit(fixture, &once).await,
        first,
        "other commits in between change nothing about it",
    );
    fixture.check_eq(sum(fixture).await, Some(counter(4)), "and it is still not applied again");
}

pub(super) async fn a_repeat_is_known_whatever_changed_since(fixture: &Fixture) {
    let read_revision = fixture.write(vec![put("a", "1")]).await.revision;
    let read_keys = keys(&["a"]);
    let read_ranges = vec![KeyRange::prefix("a")];
    let writes = vec![put("a", "2"), add("n", 1)];
    let update = named(fixture, writes);
    let update = Transaction { read_revision, read_keys, read_ranges, ..update };
    let first = commit(fixture, &update).await;
    let outcome = fixture.engine.commit(update.clone()).await;
    fixture.check_eq(outcome, Ok(first), "a repeat is not in conflict with its own first try");
    fixture.write(vec![put("a", "3")]).await;
    fixture.write(vec![put("n", "no counter any more")]).await;

    let outcome = fixture.engine.commit(update.clone()).await;
    fixture.check_eq(outcome, Ok(first), "nor with what came after");
    let age_ms = u64::try_from(COMMIT_ID_AGE_MAX.as_millis()).unwrap_or(0);
    for part in 0..4 {
        fixture.clock.advance_ms(age_ms / 4);
        fixture.write((0..200).map(|i| put(&format!("other/{part}/{i}"), "1")).collect()).await;
        let outcome = fixture.engine.commit(update.clone()).await;
        fixture.check_eq(outcome, Ok(first), "it is known for as long as promised");
    }
    fixture.check_eq(fixture.text("a").await.as_deref(), Some("3"), "and never applied again");
}

pub(super) async fn concurrent_repeats_are_applied_once(fixture: &Fixture) {
    for round in 1..=10 {
        let once = named(fixture, vec![add("n", 1)]);
        let others = async |i: u32| fixture.write(vec![put(&format!("other/{i}"), "1")]).await;
        let repeats = join_all((0..16).map(|_| commit(fixture, &once)));
        let (answers, _) = futures_util::future::join(repeats, join_all((0..16).map(others))).await;
        let all_equal = answers.iter().all(|answer| *answer == answers[0]);
        fixture.check(all_equal, "the same commit sent again has the same answer");
        fixture.check_eq(
            sum(fixture).await,
            Some(counter(round)),
            "of concurrent repeats one is applied",
        );
    }
}

pub(super) async fn a_refused_commit_runs_again(fixture: &Fixture) {
    let old = fixture.write(vec![put("a", "1"), put("n", "text")]).await.revision;
    let new = fixture.write(vec![put("a", "2")]).await.revision;
    let id = Some(CommitId::random(&*fixture.clock));
    let read_keys = keys(&["a"]);
    let attempt = |read_revision, writes| {
        let read_keys = read_keys.clone();
        let transaction = Transaction { read_revision, read_keys, writes, id, ..<_>::default() };
        fixture.engine.commit(transaction)
    };
    let outcome = attempt(old, vec![put("b", "1")]).await;
    fixture.check_eq(outcome, Err(CommitError::Conflict), "it read what has changed");

    let outcome = attempt(new, vec![add("n", 1)]).await;
    fixture.check_eq(
        outcome,
        Err(CommitError::NotACounter),
        "a refusal is not an outcome to repeat",
    );

    let empty = Write::Delete { key: key("") };
    fixture.check_eq(
        attempt(new, vec![empty]).await,
        Err(CommitError::KeyEmpty),
        "nor is this one",
    );

    let accepted = fixture.expect_ok(attempt(new, vec![put("b", "2")]).await);
    fixture.check_eq(fixture.text("b").await.as_deref(), Some("2"), "after refusals it runs again");
    let outcome = attempt(old, vec![put("b", "3")]).await;
    fixture.check_eq(outcome, Ok(accepted), "once accepted, it is done");
    fixture.check_eq(
        fixture.text("b").await.as_deref(),
        Some("2"),
        "and nothing else happens by its name",
    );
}
