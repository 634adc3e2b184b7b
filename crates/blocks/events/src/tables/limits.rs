//! The tables of [topic limits](crate::topic_limits).
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0230` | broker, app | [`AppLimits`]: the limits that the app's component sets; expires |
//! | `0x0231` | broker, topic | [`Drops`]: what the topic has dropped at its limit |
//! | `0x0232` | broker, topic | a counter: how many of those were in flight, and were handled after all |

use super::{StoredStamp, Tally};
use outrigger_kernel::StorageName;
use outrigger_keyspace::Table;

pub(crate) const LIMITS: Table<(String, StorageName), AppLimits> = Table::new(0x0230);
pub(crate) const DROPS: Table<(String, String), Drops> = Table::new(0x0231);
pub(crate) const HANDLED_LATE: Table<(String, String), Tally> = Table::new(0x0232);

/// The limits of one app.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct AppLimits {
    #[prost(message, repeated, tag = "1")]
    pub(crate) topics: Vec<TopicLimit>,
    /// When an instance of the app last wrote them.
    #[prost(uint64, tag = "2")]
    pub(crate) written_at_ms: u64,
}

/// How much a topic may hold, and what happens then.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct TopicLimit {
    #[prost(string, tag = "1")]
    pub(crate) topic: String,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) events_max: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) bytes_max: Option<u64>,
    #[prost(uint64, optional, tag = "4")]
    pub(crate) age_ms_max: Option<u64>,
    #[prost(enumeration = "WhenFull", tag = "5")]
    pub(crate) when_full: i32,
    /// How long a publisher waits for room.
    #[prost(uint64, tag = "6")]
    pub(crate) wait_ms_max: u64,
}

/// What happens at a limit. If apps disagree, the lowest number applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum WhenFull {
    Refuse = 0,
    Wait = 1,
    DropOldest = 2,
}

/// What a topic has dropped. It is no part of the trim record, which earlier releases write back without unknown fields.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Drops {
    /// No message up to this one is delivered any more, unless it is or was a dead letter.
    #[prost(message, required, tag = "1")]
    pub(crate) through: StoredStamp,
    /// How many of them were unhandled, once for each group. It includes those of [`HANDLED_LATE`].
    #[prost(uint64, tag = "2")]
    pub(crate) count: u64,
    /// When the count last grew.
    #[prost(uint64, tag = "3")]
    pub(crate) last_at_ms: u64,
    /// The revision at which the last drop has seen the groups. The count ignores what they have committed since.
    #[prost(uint64, tag = "4")]
    pub(crate) counted_at_revision: u64,
}
