//! A heartbeat: one small message from each node to each other one, which also answers the other's last.
//!
//! The answer costs nothing more, and gives both nodes two things: the four times that say how far their clocks are apart
//! ([`super::skew`]), and whether they are heard at all ([`super::self_check`]).

use outrigger_kernel::Wall;
use prost::Message;

/// The longest heartbeat that is read.
pub const HEARTBEAT_BYTES_MAX: usize = 256;

/// What travels. Protocol-buffer fields, so that later releases can add some.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Heartbeat {
    /// Who sends it.
    #[prost(string, tag = "1")]
    pub(super) from: String,
    /// Which of its lives it is in.
    #[prost(uint64, tag = "2")]
    pub(super) incarnation: u64,
    /// When it was sent, by the sender's wall clock in milliseconds.
    #[prost(fixed64, tag = "3")]
    pub(super) sent: u64,
    /// What the receiver's last heartbeat said of when it was sent; 0 for none.
    #[prost(fixed64, tag = "4")]
    pub(super) heard: u64,
    /// When that one came.
    #[prost(fixed64, tag = "5")]
    pub(super) came: u64,
}

impl Heartbeat {
    /// Reads one; nothing where the bytes are none.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let fits = bytes.len() <= HEARTBEAT_BYTES_MAX;
        fits.then(|| Self::decode(bytes).ok())
            .flatten()
            .filter(|heartbeat| !heartbeat.from.is_empty())
    }

    /// As it travels.
    #[must_use]
    pub fn write(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// The last heartbeat of the receiver that the sender has heard: when it was sent, and when it came.
    pub(super) fn answers(&self) -> Option<(Wall, Wall)> {
        (self.heard != 0).then_some((Wall(self.heard), Wall(self.came)))
    }
}
