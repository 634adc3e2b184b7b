//! Request filter for clients on other hosts: what they may ask of the holder of a folder.

use crate::{
    limits::FRAME_BYTES_MAX,
    wire::{self, GREETING_BYTES},
};
use bytes::{Bytes, BytesMut};
use std::io;

/// Filters the byte stream from a client on another host to the holder of a folder. The client may read and write, but
/// not request a checkpoint on the holder's disk.
#[derive(Debug, Default)]
pub struct RemoteRequests {
    has_greeted: bool,
    inbox: BytesMut,
}

impl RemoteRequests {
    /// Adds `piece` to the stream, and returns the complete frames to forward to the holder, unchanged.
    ///
    /// # Errors
    /// If the client requests a checkpoint, or does not speak the protocol.
    pub fn admit(&mut self, piece: &[u8]) -> io::Result<Bytes> {
        self.inbox.extend_from_slice(piece);
        let mut end = if self.has_greeted { 0 } else { GREETING_BYTES };
        while let Some(length) = self.inbox.get(end..).and_then(|rest| rest.first_chunk::<4>()) {
            let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
            if length > FRAME_BYTES_MAX {
                return Err(io::Error::other("a frame exceeds the size limit"));
            }
            let Some(frame) = self.inbox.get(end + 4..end + 4 + length) else { break };
            if wire::is_checkpoint(frame) {
                return Err(io::Error::other(
                    "another host may not request a backup to this host's disk",
                ));
            }
            end += 4 + length;
        }

        if self.inbox.len() < end {
            return Ok(Bytes::new());
        }
        self.has_greeted = true;
        Ok(self.inbox.split_to(end).freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::RemoteRequests;
    use crate::wire::{self, Request};

    fn sent(requests: &[Request]) -> Vec<u8> {
        let mut bytes = wire::greeting(wire::VERSION).to_vec();
        for request in requests {
            wire::frame(&mut bytes, |out| request.put(out));
        }
        bytes
    }

    #[test]
    fn requests_pass_unchanged_except_checkpoints() {
        let bytes = sent(&[
            Request::Heartbeat { status: true },
            Request::Release { snapshot: 7 },
            Request::Unwatch { watch: 1 << 40 },
        ]);
        for cut in [1, 3, 12, 13, bytes.len()] {
            let mut requests = RemoteRequests::default();
            let pieces = bytes.chunks(cut).map(|piece| requests.admit(piece).unwrap());
            assert_eq!(pieces.collect::<Vec<_>>().concat(), bytes, "in pieces of {cut}");
        }

        let copy = Request::Checkpoint { id: 1, path: b"/tmp/x".to_vec() };
        assert!(RemoteRequests::default().admit(&sent(&[copy])).is_err());
        assert!(RemoteRequests::default().admit(&[0xff; 64]).is_err());
    }
}
