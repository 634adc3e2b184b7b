//! What operators and other blocks do with an embedded broker besides publishing and subscribing.
//!
//! These methods of [`Broker`](crate::Broker) work through the store. A dispatcher learns of them by a [notice](crate::groups::notice), in
//! whichever process it runs.

pub(crate) mod dead_letters;
mod groups;
pub(crate) mod history;
pub(crate) mod replay;
mod skip;
