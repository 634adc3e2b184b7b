//! Topics in another system, on top of its [connector](crate::connector); and [`AnyBroker`], which is such a broker or the embedded one.
//!
//! ```text
//!   system --Reader::next--> messages.rs --driver/--> consumer
//!      ^                     waiting, failed             |
//!      +--Reader::settle--------- done <-----------------+ verdicts
//! ```

mod any;
mod dead_letters;
mod deduplication;
mod driver;
mod groups;
pub(crate) mod held;
mod messages;
pub(crate) mod prefixed;
mod served_groups;
mod stored_events;

pub use any::{AnyBroker, External, ForgetError};
pub use stored_events::StoredIn;
