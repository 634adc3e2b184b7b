//! Large requests travel in pieces, each sent when the one before has arrived.
//!
//! Sent whole, a request would fill the queues of a slow link, so that heartbeats come too late and the leader is replaced; and no
//! timeout would suit both slow links and dead ones. The size of a piece follows the speed of the link.

use crate::messages::Piece;
use outrigger_kernel::Mono;
use outrigger_keyspace::limits::TRANSACTION_BYTES_MAX;
use std::{collections::BTreeMap, io, time::Duration};

/// The largest request that is sent whole, and the size of the first piece.
pub(crate) const WHOLE_BYTES_MAX: usize = 64 << 10;
/// Fits the largest transaction after a full batch.
pub(crate) const MESSAGE_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + (16 << 20);
const PIECE_BYTES_MIN: usize = 4 << 10;
/// How much larger a piece may be than the one before.
const GROWTH_MAX: usize = 4;
/// A piece occupies the link for about an election timeout divided by this.
pub(crate) const PIECES_PER_TIMEOUT: u32 = 16;
/// A request whose next piece does not come within this time was given up.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The size of the piece after one of `size` bytes that `took` this long, so that the next takes about `aim`.
pub(crate) fn next_size(size: usize, took: Duration, aim: Duration) -> usize {
    let fitting = size as u128 * aim.as_micros() / took.as_micros().max(1);
    usize::try_from(fitting).unwrap_or(usize::MAX).clamp(PIECE_BYTES_MIN, size * GROWTH_MAX)
}

/// The requests of which some pieces have arrived.
#[derive(Default)]
pub(crate) struct Reassembly {
    /// By id: when the last piece arrived, and the bytes so far.
    partial: BTreeMap<u64, (Mono, Vec<u8>)>,
    /// When a piece of any request last arrived.
    pub(crate) last_arrival: Option<Mono>,
}

impl Reassembly {
    /// Adds a piece, and returns the request that it completes.
    pub(crate) fn add(&mut self, piece: &Piece, now: Mono) -> io::Result<Option<Vec<u8>>> {
        self.last_arrival = Some(now);
        let (_, mut bytes) = self.partial.remove(&piece.id).unwrap_or((now, Vec::new()));
        if piece.offset != bytes.len() || piece.total > MESSAGE_BYTES_MAX {
            return Err(io::Error::other("pieces of the request are missing, or it is too large"));
        }
        bytes.extend_from_slice(&piece.bytes);
        if bytes.len() >= piece.total {
            return Ok(Some(bytes));
        }
        self.partial.insert(piece.id, (now, bytes));
        Ok(None)
    }

    pub(crate) fn forget_idle(&mut self, now: Mono) {
        self.partial.retain(|_, (at, _)| now.since(*at) < IDLE_MAX);
    }
}
