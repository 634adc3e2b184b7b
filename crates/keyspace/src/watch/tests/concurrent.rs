//! Threads that concurrently write, wait, cancel waits and drop watches: no watch misses the last change.

use super::super::Registry;
use crate::KeyRange;
use bytes::Bytes;
use futures_util::FutureExt;
use std::{
    sync::{
        Barrier,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread,
};

const WRITERS: u64 = 2;
const READERS: u64 = 4;
const PUBLISHES: u64 = 3_000;

fn block_on<T>(body: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(body)
}

#[test]
fn no_watch_misses_the_last_change() {
    let registry = Registry::default();
    let revision = AtomicU64::new(0);
    let last: [AtomicU64; 4] = Default::default();
    let writing = AtomicUsize::new(usize::try_from(WRITERS).unwrap());

    // Nothing is written before all readers watch, or a late reader would wait for changes that are over.
    let start = Barrier::new(usize::try_from(WRITERS + READERS).unwrap());
    let keys: Vec<Bytes> = (0..4).map(|i| Bytes::from(format!("k{i}/x"))).collect();
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let registry = &registry;
            let revision = &revision;
            let last = &last;
            let writing = &writing;
            let keys = &keys;
            let start = &start;
            scope.spawn(move || {
                start.wait();
                for publish in 0..PUBLISHES {
                    let at = usize::try_from((publish * 7 + writer) % 4).unwrap();
                    let now = revision.fetch_add(1, Ordering::SeqCst) + 1;
                    // Make the change visible first, as an engine does; then notify.
                    last[at].fetch_max(now, Ordering::SeqCst);
                    if publish % 5 == 0 {
                        registry.notify([], [(now, &KeyRange::prefix(keys[at].clone()))]);
                    } else {
                        registry.notify([(now, &keys[at])], []);
                    }
                }
                writing.fetch_sub(1, Ordering::SeqCst);
                registry.notify(keys.iter().map(|key| (u64::MAX, key)), []);
            });
        }
        for reader in 0..READERS {
            let registry = &registry;
            let last = &last;
            let writing = &writing;
            let start = &start;
            scope.spawn(move || {
                let at = usize::try_from(reader % 4).unwrap();
                let range = || KeyRange::prefix(format!("k{at}/"));
                let mut watch = registry.watch(range());
                start.wait();

                let mut reported = 0;
                let mut calls = 0_u64;
                loop {
                    calls += 1;
                    // Some watches are replaced, and some waits are cancelled. In this order: a new watch may report an
                    // older revision than the old watch did.
                    if calls.is_multiple_of(64) {
                        watch = registry.watch(range());
                        reported = 0;
                        // A watch made after the end has nothing to wait for.
                        if writing.load(Ordering::SeqCst) == 0 {
                            break;
                        }
                    }

                    let cancelled = calls.is_multiple_of(3).then(|| watch.changed().now_or_never());
                    let now = match cancelled.flatten() {
                        Some(now) if now > reported => now,
                        _ => block_on(watch.changed()),
                    };
                    assert!(now > reported, "a wake-up tells something new");
                    reported = now;
                    if now == u64::MAX {
                        break;
                    }
                    assert!(last[at].load(Ordering::SeqCst) >= now, "what wakes is visible");
                }
            });
        }
    });
}
