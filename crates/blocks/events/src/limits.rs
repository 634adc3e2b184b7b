//! Size and count limits of this crate. Exceeding one is an error that names it and changes nothing.

use outrigger_keyspace::limits::{TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};
use std::time::Duration;

/// Longest name of a topic, a group or a broker, in bytes.
pub const NAME_BYTES_MAX: usize = 512;
/// Largest message: data, content type and metadata as stored. A value of the key space, less room for the notes that
/// a dead letter carries.
pub const MESSAGE_BYTES_MAX: usize = VALUE_BYTES_MAX - 16 * 1024;
/// Most messages in one bulk.
pub const BULK_MESSAGES_MAX: usize = 10_000;
/// Largest bulk: the sum of its messages as stored, with their keys. A transaction of the key space, less room for
/// counters and for what another block commits along with it.
pub const BULK_BYTES_MAX: usize = TRANSACTION_BYTES_MAX - 64 * 1024;
/// Most messages a dispatcher has in flight, to all consumers of its group.
pub const IN_FLIGHT_MAX: usize = 30_000;
/// Most messages a dispatcher reads ahead, whatever the settings.
pub const WINDOW_MAX: usize = 20_000;
/// Longest reason kept with a dead letter, in bytes; a longer one is truncated.
pub const REASON_BYTES_MAX: usize = 1024;
/// Most messages of one group that wait for others of their key in memory. Beyond, those behind a failing one
/// are moved to the store.
pub const HELD_MAX: usize = 20_000;
/// Most urgent messages of one group that may be taken from the log ahead of the read position.
pub const OVERTAKING_MAX: usize = 1_000;

/// The timeout of one transaction, including its retries after conflicts.
pub(crate) const COMMIT_WITHIN: Duration = Duration::from_secs(10);
