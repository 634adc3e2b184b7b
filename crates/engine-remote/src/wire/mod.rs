//! The wire protocol between the processes that share a data folder.
//!
//! Both sides begin with eight magic bytes and the version of the protocol, in 12 bytes that no version will ever change; a
//! server that speaks another version says so and hangs up. After that everything is a frame: its length in 4 bytes, little
//! endian, a tag, and the fields that belong to the tag. Requests carry an id that their answer repeats, so answers come in any
//! order. Numbers are varints, byte strings have their length in front, counters and ids of commits have a fixed width.
//!
//! Both programs on a socket are the same binary or a neighbouring release of it, and of the same user. The bytes are not
//! trusted all the same: whatever comes, decoding ends with a value within its bounds or an error.

mod frames;
mod request;
mod response;
#[cfg(test)]
mod tests;

pub(crate) use frames::{frame, take_frame};
pub(crate) use outrigger_keyspace::wire::Malformed;
pub(crate) use request::{Commit, Read, ReadAt, Request};
pub(crate) use response::{EngineStatus, Heartbeat, Response};

use outrigger_keyspace::wire::{Reader, Wire};

/// The version of the protocol after the first 12 bytes.
pub(crate) const VERSION: u32 = 1;
/// Bytes of a greeting.
pub(crate) const GREETING_BYTES: usize = 12;

const MAGIC: [u8; 8] = *b"outrigKS";

/// The first bytes of either side.
pub(crate) fn greeting(version: u32) -> [u8; GREETING_BYTES] {
    let mut bytes = [0; GREETING_BYTES];
    bytes[..8].copy_from_slice(&MAGIC);
    bytes[8..].copy_from_slice(&version.to_le_bytes());
    bytes
}

/// The version that the other side speaks, if it speaks this protocol at all.
pub(crate) fn peer_version(bytes: [u8; GREETING_BYTES]) -> Result<u32, Malformed> {
    let [magic @ .., a, b, c, d] = bytes;
    if magic != MAGIC {
        return Err(Malformed("the other side does not speak this protocol"));
    }
    Ok(u32::from_le_bytes([a, b, c, d]))
}

/// Whether a frame is a checkpoint request.
pub(crate) fn is_checkpoint(frame: &[u8]) -> bool {
    frame.first() == Some(&request::CHECKPOINT_TAG)
}

fn take_whole<T: Wire>(frame: &[u8]) -> Result<T, Malformed> {
    let mut frame = Reader(frame);
    let message = frame.take()?;
    if frame.0.is_empty() { Ok(message) } else { Err(Malformed("a frame has trailing bytes")) }
}

impl Response {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        Wire::put(self, out);
    }

    /// Decodes a frame.
    pub(crate) fn take(frame: &[u8]) -> Result<Self, Malformed> {
        take_whole(frame)
    }
}

impl Request {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        Wire::put(self, out);
    }

    /// Decodes a frame.
    pub(crate) fn take(frame: &[u8]) -> Result<Self, Malformed> {
        take_whole(frame)
    }
}

/// Decodes `bytes` as frames of either side until one is incomplete or too long, and checks round trips. For fuzzing.
#[doc(hidden)]
pub fn read_anything(bytes: &[u8]) {
    let mut inbox = bytes::BytesMut::from(bytes);
    while let Ok(Some(frame)) = take_frame(&mut inbox) {
        check_round_trip::<Request>(&frame);
        check_round_trip::<Response>(&frame);
    }
}

fn check_round_trip<T: Wire + PartialEq + std::fmt::Debug>(frame: &[u8]) {
    if let Ok(message) = take_whole::<T>(frame) {
        let mut written = Vec::new();
        message.put(&mut written);
        assert_eq!(take_whole(&written), Ok(message), "read, written, and read differently");
    }
}
