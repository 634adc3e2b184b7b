//! The settings of an embedded broker.

use std::time::Duration;

/// Limits and times of a broker. The comment of each field ends with its default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerSettings {
    /// How long a consumer may take for a verdict before the delivery counts as failed. Unlimited.
    pub delivery_timeout: Duration,
    /// How long messages of a topic without groups are kept, unless they are dead letters. 7 days.
    pub retention: Duration,
    /// How many messages a dispatcher reads ahead; at most [`crate::limits::WINDOW_MAX`]. 2048.
    pub window_messages: usize,
    /// How many bytes of messages a dispatcher reads ahead; may be exceeded by one page. 8 MiB.
    pub window_bytes: usize,
    /// How many bytes of messages one group may have in flight; may be exceeded by one message. 32 MiB.
    pub in_flight_bytes: usize,
    /// How many failed messages of one group may wait for a retry (stored, with a few hundred bytes of memory each);
    /// beyond, no new messages are read. 1,000,000.
    pub parked_max: usize,
    /// How many messages of one group may wait in memory for others of their key. At most, and by
    /// default, [`crate::limits::HELD_MAX`].
    pub held_max: usize,
    /// Whether messages are stored, for future groups, while their topic has no subscription. Yes.
    pub keeps_without_subscribers: bool,
    /// How long the sweeper collects requests before it deletes the front of a log. 1 s.
    pub sweep_pause: Duration,
    /// For the copies of an external broker's dead letters, which all namespaces store together: the namespace whose copies
    /// are listed, redriven and discarded. None.
    pub copies_of: Option<String>,
}

impl Default for BrokerSettings {
    fn default() -> Self {
        Self {
            delivery_timeout: Duration::MAX,
            retention: Duration::from_secs(7 * 24 * 60 * 60),
            window_messages: 2_048,
            window_bytes: 8 * 1024 * 1024,
            in_flight_bytes: 32 * 1024 * 1024,
            parked_max: 1_000_000,
            copies_of: None,
            held_max: crate::limits::HELD_MAX,
            keeps_without_subscribers: true,
            sweep_pause: Duration::from_secs(1),
        }
    }
}
