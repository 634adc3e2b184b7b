//! The tables of the groups.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0330` | store, group | [`GroupRow`]: since when its members are the same |
//! | `0x0331` | store, group, member | [`MemberRow`]: what a member brings, and the session it depends on |
//! | `0x0332` | store, group, slot | [`SlotRow`]: a slot's range, its owner and its epoch |
//!
//! Nothing here is written while nothing changes hands: whether a member lives is its session's business.

use super::records::{GroupRow, MemberRow, SlotRow};
use outrigger_keyspace::Table;

pub(super) const GROUPS: Table<(String, String), GroupRow> = Table::new(0x0330);
pub(super) const MEMBERS: Table<(String, String, String), MemberRow> = Table::new(0x0331);
pub(super) const SLOTS: Table<(String, String, u32), SlotRow> = Table::new(0x0332);

#[cfg(test)]
mod tests {
    use super::{GROUPS, MEMBERS, SLOTS};

    #[test]
    fn keys_are_where_they_always_were() {
        let text = |text: &str| text.to_owned();
        assert_eq!(&GROUPS.key(&(text("s"), text("g")))[..2], [3, 0x30]);
        assert_eq!(&MEMBERS.key(&(text("s"), text("g"), text("m")))[..2], [3, 0x31]);
        assert_eq!(&SLOTS.key(&(text("s"), text("g"), 7))[..2], [3, 0x32]);
    }
}
