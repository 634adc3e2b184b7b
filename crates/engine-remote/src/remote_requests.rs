//! Request filter for clients on other hosts: what they may ask of the holder of a folder.

use crate::{
    limits::FRAME_BYTES_MAX,
    wire::{self, GREETING_BYTES},
};
use bytes::{Bytes, BytesMut};
use std::io;

/// Looks through what a client on another host sends to the holder of a folder. It may read and write; a copy of the data on the
/// disk of the holder is for that host to make.
#[derive(Debug, Default)]
pub struct RemoteRequests {
    peer_version: bool,
    inbox: BytesMut,
}

impl RemoteRequests {
    /// What goes on to the holder, now that `piece` has come: whole frames, as they are.
    ///
    /// # Errors
    /// When the client asks for something that it may not have, or does not speak the protocol.
    pub fn admit(&mut self, piece: &[u8]) -> io::Result<Bytes> {
        self.inbox.extend_from_slice(piece);
        let mut end = if self.peer_version { 0 } else { GREETING_BYTES };
        while let Some(length) = self.inbox.get(end..).and_then(|rest| rest.first_chunk::<4>()) {
            let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
            if length > FRAME_BYTES_MAX {
                return Err(io::Error::other("a frame is longer than any can be"));
            }
            let Some(frame) = self.inbox.get(end + 4..end + 4 + length) else { break };
            if wire::is_for_a_copy(frame) {
                return Err(io::Error::other("another host asks for a copy on this disk"));
            }
            end += 4 + length;
        }
        if self.inbox.len() < end {
            return Ok(Bytes::new());
        }
        self.peer_version = true;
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
    fn requests_pass_as_they_are_but_for_copies() {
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
