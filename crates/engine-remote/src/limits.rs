//! Limits on what one end of a connection can make the other buffer. They follow from the limits on transactions and pages
//! (`keyspace::limits`).

use outrigger_keyspace::limits;
use std::time::Duration;

/// Maximum frame size: fits the largest page (which ends with the entry that exceeds its limit) and the largest
/// transaction, each with the codec's overhead.
pub(crate) const FRAME_BYTES_MAX: usize =
    limits::PAGE_BYTES_MAX + limits::VALUE_BYTES_MAX + 1024 * 1024;
/// Maximum number of keys in one request; a client splits larger reads.
pub(crate) const MANY_KEYS_MAX: usize = limits::PAGE_ENTRIES_MAX;
/// Maximum total size of the keys in one request.
pub(crate) const MANY_BYTES_MAX: usize = 1024 * 1024;

/// Maximum number of connections of a server.
pub(crate) const CONNECTIONS_MAX: usize = 256;
/// Maximum number of unanswered requests of a connection; at the limit the server stops reading.
pub(crate) const REQUESTS_MAX: usize = 1_024;
/// Maximum total size of unanswered requests; at the limit the server stops reading.
pub(crate) const REQUEST_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum size of the responses buffered for a slow client; at the limit the server pauses its work for that client.
pub(crate) const UNSENT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of snapshots of a connection.
pub(crate) const SNAPSHOTS_MAX: usize = 4_096;
/// Maximum number of watches of a connection; a client wakes further watches by itself.
pub(crate) const WATCHES_MAX: usize = 4_096;

/// Heartbeat interval of an active client.
pub(crate) const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// Heartbeat interval of an idle client. The timeout of a call that starts meanwhile is reported up to this much later.
pub(crate) const IDLE_HEARTBEAT_EVERY: Duration = Duration::from_secs(5);
/// Idle timeout of a snapshot.
pub(crate) const SNAPSHOT_IDLE: Duration = Duration::from_secs(60);
/// Timeout of a request, over all attempts. Half of the time for which engines remember a commit's id, so a commit
/// resent within it is always recognised.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// For how many further commits a commit's id is guaranteed to be remembered.
pub(crate) const REMEMBERED_COMMITS: u64 = 56_000;
/// How long opening waits for a holder that does not respond.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a connection's handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const _: () = assert!(REMEMBERED_COMMITS < limits::COMMIT_IDS_MAX as u64);
const _: () = assert!(REQUEST_TIMEOUT.as_secs() * 2 <= limits::COMMIT_ID_AGE_MAX.as_secs());
const _: () = assert!(FRAME_BYTES_MAX > limits::TRANSACTION_BYTES_MAX);
