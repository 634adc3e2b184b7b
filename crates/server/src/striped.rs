//! [`Striped`]: a value that every request updates, spread over the threads, so that cores do not contend for it.

use std::sync::{
    OnceLock,
    atomic::{AtomicUsize, Ordering},
};

/// Enough for a runtime's workers and its other threads. Further threads share a stripe, which is only slower.
const STRIPES: usize = 8;

static THREADS_SEEN: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS_SEEN.fetch_add(1, Ordering::Relaxed) % STRIPES;
}

/// Each thread allocates its own stripe when it first needs it. The allocator has pages for each thread, so stripes share no cache line.
#[derive(Debug)]
pub(crate) struct Striped<T>([OnceLock<Box<T>>; STRIPES]);

impl<T> Default for Striped<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T> Striped<T> {
    /// The stripe of this thread.
    pub(crate) fn local(&self, make: impl FnOnce() -> T) -> &T {
        self.0[STRIPE.with(|stripe| *stripe)].get_or_init(|| Box::new(make()))
    }

    /// The stripes that have been used.
    pub(crate) fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter().filter_map(|stripe| stripe.get().map(|value| &**value))
    }
}

#[cfg(test)]
#[test]
fn no_update_is_lost_with_more_threads_than_stripes() {
    let count = Striped::default();
    std::thread::scope(|scope| {
        for _ in 0..3 * STRIPES {
            scope.spawn(|| count.local(AtomicUsize::default).fetch_add(1, Ordering::Relaxed));
        }
    });
    assert_eq!(count.all().map(|it| it.load(Ordering::Relaxed)).sum::<usize>(), 3 * STRIPES);
}
