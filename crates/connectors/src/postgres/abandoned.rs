//! Counts the writes that nobody waits for any more, so that later ones do not overtake them.

use tokio::sync::watch;

/// Counts the abandoned writes that are being cancelled.
#[derive(Default)]
pub(super) struct Abandoned(watch::Sender<usize>);

impl Abandoned {
    pub(super) fn add(&self) -> AbandonedWrite {
        self.0.send_modify(|count| *count += 1);
        AbandonedWrite(self.0.clone())
    }

    /// Waits until there is none, so that none overwrites what comes next.
    pub(super) async fn ended(&self) {
        if *self.0.borrow() > 0 {
            drop(self.0.subscribe().wait_for(|count| *count == 0).await);
        }
    }
}

/// One of them.
pub(super) struct AbandonedWrite(watch::Sender<usize>);

impl Drop for AbandonedWrite {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}
