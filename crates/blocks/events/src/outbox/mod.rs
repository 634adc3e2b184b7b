//! The outbox of an embedded state store: events that are committed with its state, and then [relayed](crate::relay) to their broker.

mod app_queues;
mod cipher;
mod encrypted;
mod names;
mod relay;

pub use app_queues::OutboxQueues;
pub use cipher::{Cipher, CipherError};
pub(crate) use names::OUTBOX;
pub use relay::Relay;
