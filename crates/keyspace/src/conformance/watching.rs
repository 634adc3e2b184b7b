//! Conformance tests of watches: no change is missed, whatever the timing, and a change is visible when its watch wakes.

use super::suite::{Fixture, add, delete, put, stamped};
use crate::{KeyRange, Level, Watch, Write};
use futures_util::FutureExt;

fn woken(watch: &mut Watch) -> Option<u64> {
    watch.changed().now_or_never()
}

pub(super) async fn a_change_wakes_the_watches_on_it(fixture: &Fixture) {
    fixture.write(vec![put("a/1", "0")]).await;
    let mut here = fixture.engine.watch(KeyRange::prefix("a/"));
    let mut also = fixture.engine.watch(KeyRange::new("a", "b"));
    let mut exact = fixture.engine.watch(KeyRange::new("a/1", "a/1\0"));
    let mut all = fixture.engine.watch(KeyRange::all());
    let mut elsewhere = fixture.engine.watch(KeyRange::prefix("b/"));
    let first = fixture.write(vec![put("a/1", "1")]).await.revision;
    let last = fixture.write(vec![put("a/1", "2"), put("a/1", "3")]).await.revision;
    for watch in [&mut here, &mut also, &mut exact, &mut all] {
        // The first wake-up may come for either commit, but the last commit is reported eventually.
        let mut reported = watch.changed().await;
        fixture.check(reported >= first, "what came before the watch does not wake it");
        while reported < last {
            reported = watch.changed().await;
        }
        fixture.check_eq(reported, last, "a wake-up tells the revision of the change");
        fixture.check_eq(woken(watch), None, "no change, no wake-up");
    }
    fixture.check_eq(woken(&mut elsewhere), None, "a change elsewhere wakes no watch");
}

pub(super) async fn every_kind_of_write_wakes(fixture: &Fixture) {
    fixture.write(vec![put("w/old", "1")]).await;
    let mut watch = fixture.engine.watch(KeyRange::prefix("w/"));
    for write in [
        put("w/a", "1"),
        delete("w/a"),
        add("w/n", 1),
        stamped("w/", "", "1"),
        Write::DeleteRange { range: KeyRange::all() },
    ] {
        let revision = fixture.write(vec![put("other", "1"), write.clone()]).await.revision;
        let reported = watch.changed().await;
        fixture.check_eq(reported, revision, &format!("every kind of write wakes: {write:?}"));
    }
}

pub(super) async fn what_wakes_is_visible(fixture: &Fixture) {
    let mut watch = fixture.engine.watch(KeyRange::prefix("a"));
    let reader = async {
        for _ in 0..20 {
            let reported = watch.changed().await;
            let snapshot = fixture.expect_ok(fixture.engine.snapshot(Level::Local).await);
            fixture.check(snapshot.revision() >= reported, "what a wake-up tells of is visible");
            if fixture.expect_ok(snapshot.get(b"a").await).is_some_and(|value| value.bytes == "20")
            {
                return;
            }
        }
        fixture.check(false, "twenty changes wake twenty times at most");
    };

    let writer = async {
        for i in 1..=20 {
            fixture.write(vec![put("a", &i.to_string())]).await;
            tokio::task::yield_now().await;
        }
    };
    futures_util::future::join(reader, writer).await;
}

pub(super) async fn nothing_is_missed_when_a_wait_is_given_up(fixture: &Fixture) {
    let mut watch = fixture.engine.watch(KeyRange::prefix("a"));
    for round in 0..10 {
        fixture.check_eq(woken(&mut watch), None, "nothing has changed yet");
        let revision = fixture.write(vec![put("a", &round.to_string())]).await.revision;
        fixture.check_eq(watch.changed().await, revision, "a wait that was given up loses nothing");
    }
}

pub(super) async fn a_waiting_task_is_woken(fixture: &Fixture) {
    let mut watches: Vec<Watch> =
        (0..100).map(|i| fixture.engine.watch(KeyRange::prefix(format!("k/{}", i % 10)))).collect();
    let waiting = futures_util::future::join_all(watches.iter_mut().map(Watch::changed));
    let writing = async {
        tokio::task::yield_now().await;
        let writes = (0..10).map(|i| put(&format!("k/{i}/x"), "1")).collect();
        fixture.write(writes).await.revision
    };
    let (reported, revision) = futures_util::future::join(waiting, writing).await;
    fixture.check_eq(reported, vec![revision; 100], "every waiting watch is woken once");
}

pub(super) async fn a_slow_reader_is_told_of_all_at_once(fixture: &Fixture) {
    let mut slow = fixture.engine.watch(KeyRange::prefix("s/"));
    let mut last = 0;
    for round in 0..500 {
        let writes = vec![put(&format!("s/{}", round % 7), "1"), put("elsewhere", "1")];
        last = fixture.write(writes).await.revision;
    }

    let mut reported = slow.changed().await;
    let mut calls = 1;
    while reported < last {
        let next = slow.changed().await;
        fixture.check(next > reported, "every wake-up tells something new");
        (reported, calls) = (next, calls + 1);
    }
    fixture.check_eq(reported, last, "the last change is told");
    fixture.check(calls <= 2, "changes that were not waited for fold into one wake-up");
    fixture.check_eq(woken(&mut slow), None, "and nothing is told twice");
}

pub(super) async fn no_watch_misses_the_last_change(fixture: &Fixture) {
    const WRITERS: usize = 6;
    const EACH: usize = 25;
    let ended = |value: &[u8]| value == b"end";
    let writer = async |number: usize| {
        for step in 0..EACH {
            let at = format!("n/{number}/{}", step % 3);
            match step % 5 {
                4 => {
                    let range = KeyRange::prefix(format!("n/{number}/"));
                    fixture.write(vec![Write::DeleteRange { range }]).await;
                }
                _ => drop(fixture.write(vec![put(&at, "1")]).await),
            }
            tokio::task::yield_now().await;
        }
        fixture.write(vec![put(&format!("n/{number}/end"), "end")]).await;
    };

    // Some readers just wait, some cancel each wait at first, and some replace their watch.
    let reader = async |number: usize| {
        let range = KeyRange::prefix(format!("n/{}/", number % WRITERS));
        let last = format!("n/{}/end", number % WRITERS);
        let mut watch = fixture.engine.watch(range.clone());
        for turn in 0_usize.. {
            // Watch first, then read: any change after the read wakes the watch.
            if number % 3 == 2 && turn % 4 == 3 {
                watch = fixture.engine.watch(range.clone());
            }

            let snapshot = fixture.snapshot().await;
            let found = fixture.expect_ok(snapshot.get(last.as_bytes()).await);
            if found.is_some_and(|value| ended(&value.bytes)) {
                return turn;
            }
            if number % 3 == 1 {
                tokio::task::yield_now().await;
                if woken(&mut watch).is_some() {
                    continue;
                }
            }
            watch.changed().await;
        }
        0
    };

    let writing = futures_util::future::join_all((0..WRITERS).map(writer));
    let reading = futures_util::future::join_all((0..3 * WRITERS).map(reader));
    let (turns, _) = futures_util::future::join(reading, writing).await;
    let most = turns.into_iter().max().unwrap_or(0);
    fixture.check(most <= 3 * (EACH + 2), "no watch is woken more often than something changed");
}
