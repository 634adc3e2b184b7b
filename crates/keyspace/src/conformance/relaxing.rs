//! Conformance tests of relaxed durability: it weakens the guarantee after a power cut, and no other.

use super::suite::{Fixture, add, counter, key, keys, put};
use crate::{CommitError, Durability, KeyRange, Level, Space, Transaction, Write};
use futures_util::future::join_all;

fn of(durability: Durability, writes: Vec<Write>) -> Transaction {
    Transaction { durability, writes, ..Transaction::default() }
}

pub(super) async fn a_relaxed_commit_is_seen_at_once_and_judged_as_any(fixture: &Fixture) {
    let mut watch = fixture.engine.watch(KeyRange::prefix("a"));
    let relaxed = of(Durability::Relaxed, vec![put("a", "1")]);
    let first = fixture.expect_ok(fixture.engine.commit(relaxed.clone()).await);
    fixture.check_eq(fixture.text("a").await.as_deref(), Some("1"), "what was answered is seen");
    fixture.check_eq(watch.changed().await, first.revision, "and wakes");
    let at_least = fixture.expect_ok(fixture.engine.snapshot(Level::AtLeast(first.revision)).await);
    fixture.check(at_least.revision() >= first.revision, "and has its place in the order");

    let stale = Transaction { read_keys: keys(&["a"]), read_revision: 0, ..relaxed };
    let outcome = fixture.engine.commit(stale).await;
    fixture.check_eq(
        outcome,
        Err(CommitError::Conflict),
        "a relaxed commit is refused as any other",
    );
    let flushed = fixture.write(vec![put("b", "1")]).await;
    fixture.check(flushed.revision > first.revision, "what comes after it comes after it");
    fixture.check(flushed.time >= first.time, "in time, too");
}

pub(super) async fn relaxed_and_flushed_commits_share_one_order(fixture: &Fixture) {
    const EACH: u64 = 25;
    let writer = async |number: u64| {
        let mut last = 0;
        for step in 0..EACH {
            let relaxed = (number + step).is_multiple_of(2);
            let durability = if relaxed { Durability::Relaxed } else { Durability::Flush };
            let name = format!("w/{number}");
            let writes = vec![put(&name, &step.to_string()), add("n", 1)];
            let revision =
                fixture.expect_ok(fixture.engine.commit(of(durability, writes)).await).revision;
            fixture.check(revision > last, "a writer's commits are in the order it sent them");
            last = revision;

            let snapshot = fixture.snapshot().await;
            let found = fixture.expect_ok(snapshot.get(name.as_bytes()).await);
            let found = found.map(|value| (value.bytes, value.revision));
            fixture.check_eq(
                found,
                Some((key(&step.to_string()), last)),
                "each sees its own last one",
            );
        }
    };
    join_all((0..8).map(writer)).await;

    let sum = fixture.get("n").await.map(|value| value.bytes);
    let all = i64::try_from(8 * EACH).unwrap_or(0);
    fixture.check_eq(sum, Some(counter(all)), "none is lost and none is done twice");
}

pub(super) async fn a_space_decides_for_all_its_commits(fixture: &Fixture) {
    let space = Space::new(fixture.engine.clone(), fixture.clock.clone());
    fixture.check_eq(
        space.durability(),
        Durability::Flush,
        "nothing is relaxed unless that is asked for",
    );
    let relaxed = space.with_durability(Durability::Relaxed);
    fixture.check_eq(relaxed.durability().name(), "relaxed", "and then it says so");
    fixture.expect_ok(relaxed.write(vec![put("a", "1")]).await);

    let deadline =
        outrigger_kernel::Deadline::after(&*fixture.clock, std::time::Duration::from_secs(60));
    let body = async |tx: crate::Tx| {
        let found = tx.get_raw(&key("a")).await?;
        tx.write(put("b", "2"));
        Ok::<_, crate::TransactError<std::convert::Infallible>>(found.is_some())
    };
    let (found, _) = fixture.expect_ok(relaxed.transact(deadline, body).await);
    fixture.check(found, "a relaxed space sees what it wrote");
    fixture.check_eq(fixture.text("b").await.as_deref(), Some("2"), "and so do all others");
}
