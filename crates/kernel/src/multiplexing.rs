//! Marks code that runs in a task that many requests share, so that it does not block the thread on a disk.

use std::cell::Cell;

thread_local! {
    static IS_MULTIPLEXED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `poll`, which polls the futures of several requests in one task. [`is_multiplexed`] is true meanwhile.
pub fn multiplexed<T>(poll: impl FnOnce() -> T) -> T {
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_MULTIPLEXED.set(self.0);
        }
    }

    let _restore = Restore(IS_MULTIPLEXED.replace(true));
    poll()
}

/// Whether other requests wait for the running task, so that blocking it would hold them up.
#[must_use]
pub fn is_multiplexed() -> bool {
    IS_MULTIPLEXED.get()
}
