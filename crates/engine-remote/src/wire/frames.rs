//! Length-prefixed framing.

use super::Malformed;
use crate::limits::FRAME_BYTES_MAX;
use bytes::{Buf, Bytes, BytesMut};

const LENGTH_BYTES: usize = 4;

/// Appends a frame whose contents `fill` writes.
pub(crate) fn frame(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    fill(out);
    let length = out.len() - start - LENGTH_BYTES;
    // The contents were checked against their limits before; the peer would reject an oversized frame.
    let length = u32::try_from(length).unwrap_or(u32::MAX);
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// The next frame in `inbox`, if all of it has arrived.
pub(crate) fn take_frame(inbox: &mut BytesMut) -> Result<Option<Bytes>, Malformed> {
    let Some(length) = inbox.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
    if length > FRAME_BYTES_MAX {
        return Err(Malformed("a frame exceeds the size limit"));
    }
    if inbox.len() < LENGTH_BYTES + length {
        return Ok(None);
    }
    inbox.advance(LENGTH_BYTES);
    Ok(Some(inbox.split_to(length).freeze()))
}
