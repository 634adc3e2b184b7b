//! A heartbeat: one small message from each node to each other one, which also echoes the other's last heartbeat.
//!
//! The echo costs no extra message, and gives both nodes two things: the four timestamps that measure their clock skew
//! ([`super::skew`]), and whether their own heartbeats arrive ([`super::self_check`]).

use outrigger_kernel::Wall;
use prost::Message;

/// The longest heartbeat that is accepted, in bytes.
pub const HEARTBEAT_BYTES_MAX: usize = 256;

/// The wire message. A protocol buffer, so that later releases can add fields.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Heartbeat {
    /// The sender's id.
    #[prost(string, tag = "1")]
    pub(super) from: String,
    /// The sender's incarnation number.
    #[prost(uint64, tag = "2")]
    pub(super) incarnation: u64,
    /// When it was sent, by the sender's wall clock in milliseconds.
    #[prost(fixed64, tag = "3")]
    pub(super) sent: u64,
    /// The `sent` time of the last heartbeat from the receiver; 0 for none.
    #[prost(fixed64, tag = "4")]
    pub(super) echo_sent: u64,
    /// When that heartbeat arrived at the sender.
    #[prost(fixed64, tag = "5")]
    pub(super) echo_received: u64,
}

impl Heartbeat {
    /// Decodes a heartbeat; `None` if the bytes are invalid.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > HEARTBEAT_BYTES_MAX {
            return None;
        }
        Self::decode(bytes).ok().filter(|heartbeat| !heartbeat.from.is_empty())
    }

    /// Encodes the heartbeat.
    #[must_use]
    pub fn write(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// The echoed heartbeat of the receiver: when it was sent, and when it arrived.
    pub(super) fn echo(&self) -> Option<(Wall, Wall)> {
        (self.echo_sent != 0).then_some((Wall(self.echo_sent), Wall(self.echo_received)))
    }
}
