//! Random watches and changes against a model that looks at every range for every change.
//!
//! Readers are of two kinds. A *lazy* reader polls now and then and cancels the wait at once. An *eager* reader polls
//! inside the wake-up itself and waits again, so a double wake-up is counted twice.

use super::{super::Registry, key};
use crate::{KeyRange, Watch};
use bytes::Bytes;
use futures_util::FutureExt;
use outrigger_kernel::World;
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{
    pin::pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Wake, Waker},
};

const KEYS: [&[u8]; 8] = [b"a", b"a\0", b"ab", b"ab\xff", b"abc", b"ac", b"b", b"\xff"];

struct Eager {
    watch: Mutex<Watch>,
    /// Every reported revision, in order.
    reported: Mutex<Vec<u64>>,
}

/// A watch holds its reader's waker, so the waker must not hold the watch.
struct EagerWaker(Weak<Eager>);

impl Eager {
    fn park(self: &Arc<Self>) {
        let waker = Waker::from(Arc::new(EagerWaker(Arc::downgrade(self))));
        let mut watch = self.watch.lock();
        while let Poll::Ready(revision) =
            pin!(watch.changed()).poll(&mut Context::from_waker(&waker))
        {
            self.reported.lock().push(revision);
        }
    }
}

impl Wake for EagerWaker {
    fn wake(self: Arc<Self>) {
        if let Some(reader) = self.0.upgrade() {
            reader.park();
        }
    }
}

struct Lazy {
    watch: Watch,
    /// The last revision that touched the range and was not yet reported.
    unreported: Option<u64>,
}

/// Plays `rounds` of changes and readers that come and go.
///
/// # Panics
/// When a watch is woken needlessly, twice, or not at all.
pub(crate) fn random_watching(seed: u64, rounds: u64) {
    let world = SimWorld::new(seed);
    let below = |bound: usize| usize::try_from(world.random()).unwrap_or(usize::MAX) % bound;
    let registry = Registry::default();
    let mut lazy: Vec<(KeyRange, Lazy)> = Vec::new();
    let mut eager: Vec<(KeyRange, Arc<Eager>)> = Vec::new();
    let mut revision = 0;
    for _ in 0..rounds {
        for _ in 0..below(4) {
            let range = range(&below);
            let watch = registry.watch(range.clone());
            if below(2) == 0 {
                lazy.push((range, Lazy { watch, unreported: None }));
            } else {
                let watch = Mutex::new(watch);
                let reported = Mutex::default();
                let reader = Arc::new(Eager { watch, reported });
                reader.park();
                eager.push((range, reader));
            }
        }

        let mut changed = Vec::new();
        let mut cleared = Vec::new();
        for _ in 0..=below(3) {
            revision += 1;
            changed.extend((0..below(3)).map(|_| (revision, key(KEYS[below(8)]))));
            cleared.extend((0..below(4) / 3).map(|_| (revision, range(&below))));
        }
        registry.notify(changed.iter().map(|(r, k)| (*r, k)), cleared.iter().map(|(r, c)| (*r, c)));

        let touching = |range: &KeyRange| last_touching(range, &changed, &cleared);
        for (range, reader) in &eager {
            let reported = std::mem::take(&mut *reader.reported.lock());
            let expected: Vec<u64> = touching(range).into_iter().collect();
            assert_eq!(reported, expected, "one wake-up for all that {range:?} was touched by");
        }

        for (range, reader) in &mut lazy {
            reader.unreported = touching(range).or(reader.unreported);
            if below(3) == 0 {
                let reported = reader.watch.changed().now_or_never();
                assert_eq!(reported, reader.unreported.take(), "{range:?}");
                assert_eq!(reader.watch.changed().now_or_never(), None, "told once");
            }
        }
        for _ in 0..below(4) {
            drop((!lazy.is_empty()).then(|| lazy.swap_remove(below(lazy.len()))));
            drop((!eager.is_empty()).then(|| eager.swap_remove(below(eager.len()))));
        }
    }
    drop((lazy, eager));
    assert!(format!("{registry:?}").starts_with("Registry(0 ranges, 0 "), "{registry:?}");
}

fn range(below: &impl Fn(usize) -> usize) -> KeyRange {
    let end = |at: usize| Bytes::from_static(KEYS[at]);
    match below(6) {
        0 => KeyRange::prefix(end(below(8))),
        1 => KeyRange { start: end(below(8)), end: None },
        2 => KeyRange::all(),
        3 => KeyRange { end: Some([KEYS[below(8)], b"\0"].concat().into()), start: end(below(8)) },
        _ => KeyRange { start: end(below(8)), end: Some(end(below(8))) },
    }
}

fn last_touching(
    range: &KeyRange,
    changed: &[(u64, Bytes)],
    cleared: &[(u64, KeyRange)],
) -> Option<u64> {
    // A clear and a range overlap if some key lies in both.
    let possible = |key: &&[u8]| range.contains(key);
    let keys = changed.iter().filter(|(_, key)| range.contains(key)).map(|(revision, _)| *revision);
    let clears = cleared.iter().filter(|(_, clear)| {
        let ends: [&[u8]; 2] = [&clear.start, &range.start];
        ends.iter().filter(|key| possible(key)).any(|key| clear.contains(key))
    });
    keys.chain(clears.map(|(revision, _)| *revision)).max()
}

#[tokio::test]
async fn each_watch_is_woken_once_per_notification_that_touches_it() {
    for seed in 0..20 {
        random_watching(seed, 300);
    }
}
