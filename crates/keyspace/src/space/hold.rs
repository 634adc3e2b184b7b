//! Whether a restored store is on hold. Whatever sends stored work out, or deletes it, waits here before it begins.

use super::Space;

/// What the clones of a [`Space`] know about a hold on their store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hold {
    /// Work goes out.
    #[default]
    Released,
    /// The store has not been reached yet.
    Unknown,
    /// No work goes out.
    Held,
}

impl Space {
    /// Whether the store is on hold.
    #[must_use]
    pub fn hold(&self) -> Hold {
        *self.availability.hold.borrow()
    }

    /// Tells all clones what the store says.
    pub fn set_hold(&self, hold: Hold) {
        self.availability.hold.send_replace(hold);
    }

    /// Waits until the store is known not to be on hold.
    pub async fn until_released(&self) {
        drop(self.availability.hold.subscribe().wait_for(|hold| *hold == Hold::Released).await);
    }

    /// The same for work that needs no store, and so begins while that is unreachable.
    pub async fn while_held(&self) {
        if self.hold() == Hold::Held {
            self.until_released().await;
        }
    }
}
