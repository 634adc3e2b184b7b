//! Server messages: responses, each with the id of its request, and unsolicited notifications.

use outrigger_kernel::Wall;
use outrigger_keyspace::wire::{Malformed, Reader, Wire, layout};
use outrigger_keyspace::{CommitError, Committed, Page, ReadError, Value};

/// A message from the server. `revision` is the snapshot's.
///
/// `Values` has the values of the first requested keys; the client requests the rest again. `Gone` means that the
/// snapshot is not pinned here, or has expired. The first frame of a connection is `Heartbeat` or `Refused`. After
/// `Leaving` the server reads nothing more; the requests that it has read are complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Pinned { id: u64, revision: u64 },
    Value { id: u64, revision: u64, value: Option<Value> },
    Values { id: u64, revision: u64, values: Vec<Option<Value>> },
    Page { id: u64, revision: u64, page: Page },
    Gone { id: u64 },
    ReadFailed { id: u64, error: ReadError },
    Committed { id: u64, committed: Committed },
    CommitFailed { id: u64, error: CommitError },
    Copied { id: u64, revision: u64 },
    Changed { watch: u64, revision: u64 },
    Heartbeat { heartbeat: Heartbeat },
    Refused { why: String },
    Leaving {},
}

layout! { Response, "unknown kind of response":
    1 Pinned { id, revision }
    2 Value { id, revision, value }
    3 Values { id, revision, values }
    4 Page { id, revision, page }
    5 Gone { id }
    6 ReadFailed { id, error }
    7 Committed { id, committed }
    8 CommitFailed { id, error }
    9 Copied { id, revision }
    10 Changed { watch, revision }
    11 Heartbeat { heartbeat }
    12 Refused { why }
    13 Leaving {}
}

/// The highest tag of a response to a request. In these responses the request id comes first.
const LAST_WITH_ID: u8 = 9;

/// The engine's current state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    pub(crate) now: Wall,
    pub(crate) revision: u64,
    pub(crate) status: Option<EngineStatus>,
}

/// The part of an engine's status that is expensive to obtain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EngineStatus {
    pub(crate) durable: bool,
    pub(crate) disk_bytes: u64,
    pub(crate) failed: Option<String>,
}

layout! { Heartbeat { now, revision, status } }
layout! { EngineStatus { durable, disk_bytes, failed } }

impl Response {
    /// The id of the request that a frame responds to, if any.
    pub(crate) fn id_of(frame: &[u8]) -> Result<Option<u64>, Malformed> {
        let mut frame = Reader(frame);
        match frame.take::<u8>()? {
            1..=LAST_WITH_ID => frame.take().map(Some),
            _ => Ok(None),
        }
    }
}

impl Heartbeat {
    /// The time from a holder that does not know the store's yet.
    pub(crate) const TIME_UNKNOWN: Wall = Wall(0);
}
