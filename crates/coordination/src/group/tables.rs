//! The tables of the groups.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0330` | store, group | [`GroupRow`]: when its membership last changed |
//! | `0x0331` | store, group, member | [`MemberRow`]: a member's capacity, drain time and session |
//! | `0x0332` | store, group, slot | [`SlotRow`]: a slot's range, its owner and its epoch |
//!
//! Nothing here is written while no slot changes owner: a member's liveness is kept in its session.
//!
//! Records are protocol buffers, so that later releases can add fields; the number of a removed field is never reused.

use outrigger_keyspace::Table;

pub(super) const GROUPS: Table<(String, String), GroupRow> = Table::new(0x0330);
pub(super) const MEMBERS: Table<(String, String, String), MemberRow> = Table::new(0x0331);
pub(super) const SLOTS: Table<(String, String, u32), SlotRow> = Table::new(0x0332);

/// A group.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct GroupRow {
    /// When the current burst of joins began. All times are the store's, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub(super) burst_start_ms: u64,
    /// Until when assignment is postponed, to wait for more members.
    #[prost(uint64, tag = "2")]
    pub(super) settled_ms: u64,
    /// Since when it is known to have no members; 0 while it may have some.
    #[prost(uint64, tag = "3")]
    pub(super) abandoned_ms: u64,
}

/// A member.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct MemberRow {
    /// The membership lasts as long as this session.
    #[prost(string, tag = "1")]
    pub(super) session: String,
    /// Its weight.
    #[prost(uint32, tag = "2")]
    pub(super) capacity: u32,
    /// How long it may take to give up a slot that is to move.
    #[prost(uint64, tag = "3")]
    pub(super) drain_ms: u64,
    /// When it joined.
    #[prost(uint64, tag = "4")]
    pub(super) since_ms: u64,
}

/// A slot.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct SlotRow {
    /// The first hash of its range.
    #[prost(uint32, tag = "1")]
    pub(super) start: u32,
    /// Whether it is being merged into the one before it.
    #[prost(bool, tag = "2")]
    pub(super) joins: bool,
    /// The session of its owner; empty for none. Void once that session has ended.
    #[prost(string, tag = "3")]
    pub(super) session: String,
    /// The epoch; 0 means the revision that wrote this row.
    #[prost(uint64, tag = "4")]
    pub(super) epoch: u64,
    /// The deadline for its owner to give it up; 0 if it is not draining.
    #[prost(uint64, tag = "5")]
    pub(super) drain_until_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::{GROUPS, MEMBERS, SLOTS};

    #[test]
    fn key_encoding_is_stable() {
        let text = |text: &str| text.to_owned();
        assert_eq!(&GROUPS.key(&(text("s"), text("g")))[..2], [3, 0x30]);
        assert_eq!(&MEMBERS.key(&(text("s"), text("g"), text("m")))[..2], [3, 0x31]);
        assert_eq!(&SLOTS.key(&(text("s"), text("g"), 7))[..2], [3, 0x32]);
    }
}
