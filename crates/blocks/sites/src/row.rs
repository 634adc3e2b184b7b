//! [`Row`]: what a version belongs to: a value, a counter, or a member of a set or a map.

use outrigger_state::counter_of;

/// What has versions: a state key, or a member of a set or map.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Row {
    #[prost(uint32, tag = "1")]
    pub(crate) kind: u32,
    #[prost(string, tag = "2")]
    pub(crate) key: String,
    #[prost(string, tag = "3")]
    pub(crate) member: String,
}

impl Row {
    pub(crate) const STATE: u8 = 0;
    pub(crate) const SET: u8 = 1;
    pub(crate) const MAP: u8 = 2;
    /// The rows with which sites agree on their writer.
    pub(crate) const ROLE: u8 = 3;

    pub(crate) fn new(kind: u8, key: &str, member: &str) -> Self {
        Self { kind: kind.into(), key: key.to_owned(), member: member.to_owned() }
    }

    /// The row of a state key.
    #[must_use]
    pub fn state(key: &str) -> Self {
        Self::new(Self::STATE, key, "")
    }

    pub(crate) fn kind(&self) -> u8 {
        u8::try_from(self.kind).unwrap_or(u8::MAX)
    }

    /// Whether it is a stripe of a counter, whose versions are the subtotals of their sites.
    pub(crate) fn is_counter(&self) -> bool {
        self.kind() == Self::STATE && counter_of(&self.key).is_some()
    }
}
