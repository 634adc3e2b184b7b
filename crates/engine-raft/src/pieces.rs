//! Large requests travel in pieces, each sent when the one before has arrived.
//!
//! Sent whole, a request would fill the queues of a slow link, so that heartbeats come too late and the leader is replaced; and no
//! timeout would suit both slow links and dead ones. The size of a piece follows the speed of the link.

use crate::{
    messages::{Envelope, Piece, Rejection, Reply, Request},
    network::{Network, Timeout},
    records::encode,
};
use bytes::Bytes;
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
const PIECES_PER_TIMEOUT: u32 = 16;
/// A request whose next piece does not come within this time was given up.
const IDLE_MAX: Duration = Duration::from_secs(30);

impl Network {
    /// Sends the encoded `request` in pieces. The timeout applies to each.
    pub(crate) async fn send_in_pieces(
        &self,
        (address, node): (&str, u64),
        timeout: Timeout,
        request: Bytes,
    ) -> io::Result<Reply> {
        let id = self.world.random();
        let total = request.len();
        let send = async |offset: usize, end: usize| {
            let piece = Piece { id, total, offset, bytes: request.slice(offset..end) };
            let envelope =
                Envelope { cluster: self.cluster, node, request: Request::Piece { piece } };
            let began = self.world.mono();
            let timeout = for_handling(timeout, end);
            let reply = self.send(address, timeout, encode(&envelope)).await;
            reply.map(|reply| (reply, self.world.mono().since(began)))
        };
        let unsent = |error| io::Error::new(io::ErrorKind::NotConnected, error);
        // An empty piece measures the round trip.
        let round_trip = match send(0, 0).await {
            Ok((_, took)) => took.min(self.election_timeout / 4),
            Err(error) if matches!(Rejection::of(&error), Some(Rejection::NewerRequest(_))) => {
                return self.send(address, for_handling(timeout, total), request.into()).await;
            }
            Err(error) => return Err(unsent(error)),
        };
        let aim = round_trip + self.election_timeout / PIECES_PER_TIMEOUT;
        let mut offset = 0;
        let mut size = WHOLE_BYTES_MAX;
        while offset + size < total {
            let (_, took) = send(offset, offset + size).await.map_err(unsent)?;
            offset += size;
            let fitting = size as u128 * aim.as_micros() / took.as_micros().max(1);
            let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
            size = fitting.clamp(PIECE_BYTES_MIN, size * GROWTH_MAX);
        }
        Ok(send(offset, total).await?.0)
    }
}

/// Adds the time to decode and store a request: one second for 10 MB.
fn for_handling(timeout: Timeout, bytes: usize) -> Timeout {
    Timeout { length: timeout.length + Duration::from_micros(bytes as u64 / 10), ..timeout }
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
