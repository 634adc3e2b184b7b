//! Binary encoding of plans and values, as stored in log frames, index rows and backups.
//!
//! Numbers are written seven bits a byte, low bits first ("varint"), with no needless byte at the end, so that every
//! record has exactly one form. Derivable data is not written: a value's revision is its plan's, and within one frame a
//! plan's revision and time are encoded as the difference to the plan before.
//!
//! ```text
//!   plan    revision - base | time - base (zigzag) | flags | [id: 16 bytes] | [clears] | changes
//!   clears  count | each: length start | 0, or length + 1 and end
//!   changes count | each: key length * 4 + kind | key | [length, bytes] | [expiry - time (zigzag)]
//!   value   flags | revision | [expiry] | bytes to the end, or in the index: file | at | length | checksum
//! ```
//!
//! A put costs eleven bytes beside its key and value, the second in a frame six.
//!
//! Invariant: a decoder survives any input. Its memory is bounded by a multiple of its input, and it rejects bytes that
//! an encoder would not have written: a valid checksum is no reason to trust a length.

use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{
    CommitId, Committed, KeyRange, Value,
    sequencer::{Change, Plan},
};

/// A decoding error, with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a record is malformed: {0}")]
pub(crate) struct Malformed(pub(crate) &'static str);

/// The revision and time that the next plan of a frame is encoded relative to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeltaBase {
    /// The revision of the previous plan; for the first plan, its own revision.
    pub(crate) revision: u64,
    /// The time of the plan before; zero for the first.
    pub(crate) time: Wall,
}

const PLAN_HAS_ID: u8 = 1;
const PLAN_HAS_CLEARS: u8 = 2;
const VALUE_HAS_EXPIRY: u8 = 1;
const VALUE_IS_SEPARATED: u8 = 2;

/// Most items that memory is reserved for before they are read: an item in memory is larger than its encoding.
const RESERVED_MAX: usize = 1024;

const CHANGE_DELETED: u64 = 0;
const CHANGE_LIVE: u64 = 1;
const CHANGE_EXPIRING: u64 = 2;

/// Appends `plan` in its standalone encoding, without a base.
pub(crate) fn encode_plan(plan: &Plan, out: &mut Vec<u8>) {
    encode_plan_after(plan, &mut DeltaBase::default(), out);
}

/// Decodes a standalone plan that fills all of `bytes`.
///
/// # Errors
/// When the bytes are not such a plan.
pub(crate) fn decode_plan(bytes: &[u8]) -> Result<Plan, Malformed> {
    let mut rest = bytes;
    let plan = decode_plan_after(&mut rest, &mut DeltaBase::default())?;
    if rest.is_empty() { Ok(plan) } else { Err(Malformed("unexpected bytes after a single plan")) }
}

/// Appends `plan` relative to `base`, and makes it the next base.
pub(crate) fn encode_plan_after(plan: &Plan, base: &mut DeltaBase, out: &mut Vec<u8>) {
    let Committed { revision, time } = plan.committed;
    put_number(revision.wrapping_sub(base.revision), out);
    put_number(zigzag(time.0.wrapping_sub(base.time.0)), out);
    *base = DeltaBase { revision, time };

    let id_flag = if plan.id.is_some() { PLAN_HAS_ID } else { 0 };
    let clears_flag = if plan.clears.is_empty() { 0 } else { PLAN_HAS_CLEARS };
    out.push(id_flag | clears_flag);
    if let Some(CommitId(id)) = &plan.id {
        out.extend_from_slice(id);
    }

    if !plan.clears.is_empty() {
        put_length(plan.clears.len(), out);
        for KeyRange { start, end } in &plan.clears {
            put_bytes(start, out);
            match end {
                None => put_number(0, out),
                Some(end) => {
                    put_length(end.len() + 1, out);
                    out.extend_from_slice(end);
                }
            }
        }
    }

    put_length(plan.changes.len(), out);
    for Change { key, value } in &plan.changes {
        let kind = match value {
            None => CHANGE_DELETED,
            Some(Value { expires_at: None, .. }) => CHANGE_LIVE,
            Some(Value { expires_at: Some(_), .. }) => CHANGE_EXPIRING,
        };
        put_number((key.len() as u64) << 2 | kind, out);
        out.extend_from_slice(key);

        let Some(value) = value else { continue };
        debug_assert_eq!(value.revision, revision, "a value's revision is its plan's");
        put_bytes(&value.bytes, out);
        if let Some(expires_at) = value.expires_at {
            put_number(zigzag(expires_at.0.wrapping_sub(time.0)), out);
        }
    }
}

/// Takes a plan off the front of `bytes`, and makes it the next base.
///
/// # Errors
/// When the bytes do not begin with a plan.
pub(crate) fn decode_plan_after(
    bytes: &mut &[u8],
    base: &mut DeltaBase,
) -> Result<Plan, Malformed> {
    let revision = base.revision.wrapping_add(take_number(bytes)?);
    let time = Wall(base.time.0.wrapping_add(unzigzag(take_number(bytes)?)));
    *base = DeltaBase { revision, time };

    let flags = take_flags(bytes, PLAN_HAS_ID | PLAN_HAS_CLEARS)?;
    let id = if flags & PLAN_HAS_ID == 0 { None } else { Some(CommitId(take_array(bytes)?)) };
    let clears = if flags & PLAN_HAS_CLEARS == 0 { Vec::new() } else { take_clears(bytes)? };
    let count = take_count(bytes, 1)?;
    let mut changes = Vec::with_capacity(count.min(RESERVED_MAX));
    for _ in 0..count {
        let head = take_number(bytes)?;
        let key = take_copy(bytes, head >> 2)?;
        let kind = head & 3;
        if kind > CHANGE_EXPIRING {
            return Err(Malformed("a change of an unknown kind"));
        }

        let value = if kind == CHANGE_DELETED {
            None
        } else {
            let length = take_number(bytes)?;
            let value = take_copy(bytes, length)?;
            let expires_at = match kind {
                CHANGE_EXPIRING => Some(Wall(time.0.wrapping_add(unzigzag(take_number(bytes)?)))),
                _ => None,
            };
            Some(Value { bytes: value, revision, expires_at })
        };
        changes.push(Change { key, value });
    }
    Ok(Plan { committed: Committed { revision, time }, id, clears, changes })
}

fn take_clears(bytes: &mut &[u8]) -> Result<Vec<KeyRange>, Malformed> {
    let count = take_count(bytes, 2)?;
    if count == 0 {
        return Err(Malformed("an empty list of cleared ranges"));
    }

    let mut clears = Vec::with_capacity(count.min(RESERVED_MAX));
    for _ in 0..count {
        let length = take_number(bytes)?;
        let start = take_copy(bytes, length)?;
        let end = match take_number(bytes)?.checked_sub(1) {
            None => None,
            Some(length) => Some(take_copy(bytes, length)?),
        };
        clears.push(KeyRange { start, end });
    }
    Ok(clears)
}

/// Appends `value`: its head, then its bytes.
pub(crate) fn encode_value(value: &Value, out: &mut Vec<u8>) {
    encode_inline_head(value.revision, value.expires_at, out);
    out.extend_from_slice(&value.bytes);
}

/// Reads a value, whose bytes go to the end.
///
/// # Errors
/// When the bytes do not begin with a value's head.
pub(crate) fn decode_value(bytes: &[u8]) -> Result<Value, Malformed> {
    match decode_stored(bytes)? {
        (value, None) => Ok(value),
        (_, Some(_)) => Err(Malformed("a value that is stored outside its record")),
    }
}

/// The position of a separated value in a value file of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValuePointer {
    pub(crate) file: u64,
    pub(crate) at: u64,
    pub(crate) bytes: u64,
    pub(crate) checksum: u64,
}

/// Decodes a row of the index: a value, or a value without its bytes and the pointer to them.
///
/// # Errors
/// When the bytes do not begin with a value's head.
pub(crate) fn decode_stored(bytes: &[u8]) -> Result<(Value, Option<ValuePointer>), Malformed> {
    let (ValueHead { revision, expires_at, is_separated }, mut rest) = decode_head(bytes)?;
    if !is_separated {
        return Ok((Value { bytes: Bytes::copy_from_slice(rest), revision, expires_at }, None));
    }

    let pointer = ValuePointer {
        file: take_number(&mut rest)?,
        at: take_number(&mut rest)?,
        bytes: take_number(&mut rest)?,
        checksum: u64::from_le_bytes(take_array(&mut rest)?),
    };
    if !rest.is_empty() {
        return Err(Malformed("unexpected bytes after a value pointer"));
    }
    Ok((Value { bytes: Bytes::new(), revision, expires_at }, Some(pointer)))
}

/// The pointer to a row's value, if the value is separated.
pub(crate) fn pointer_of(payload: &[u8]) -> Option<ValuePointer> {
    let is_separated = payload.first().is_some_and(|flags| flags & VALUE_IS_SEPARATED != 0);
    if is_separated { decode_stored(payload).ok().and_then(|(_, pointer)| pointer) } else { None }
}

/// Appends the row of a separated value.
pub(crate) fn encode_separated(
    revision: u64,
    expires_at: Option<Wall>,
    pointer: &ValuePointer,
    out: &mut Vec<u8>,
) {
    encode_head(ValueHead { revision, expires_at, is_separated: true }, out);
    for number in [pointer.file, pointer.at, pointer.bytes] {
        put_number(number, out);
    }
    out.extend_from_slice(&pointer.checksum.to_le_bytes());
}

/// Appends the head of a value whose bytes follow it.
pub(crate) fn encode_inline_head(revision: u64, expires_at: Option<Wall>, out: &mut Vec<u8>) {
    encode_head(ValueHead { revision, expires_at, is_separated: false }, out);
}

/// Appends a value's head: flags, revision and expiry.
fn encode_head(head: ValueHead, out: &mut Vec<u8>) {
    let ValueHead { revision, expires_at, is_separated } = head;
    let separated = if is_separated { VALUE_IS_SEPARATED } else { 0 };
    out.push(separated | if expires_at.is_some() { VALUE_HAS_EXPIRY } else { 0 });
    put_number(revision, out);
    if let Some(Wall(at)) = expires_at {
        put_number(at, out);
    }
}

/// The metadata of a value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValueHead {
    pub(crate) revision: u64,
    pub(crate) expires_at: Option<Wall>,
    pub(crate) is_separated: bool,
}

/// Decodes a head written by [`encode_head`]; also returns the bytes that follow it.
///
/// # Errors
/// When the bytes do not begin with a value's head.
pub(crate) fn decode_head(bytes: &[u8]) -> Result<(ValueHead, &[u8]), Malformed> {
    let mut rest = bytes;
    let flags = take_flags(&mut rest, VALUE_HAS_EXPIRY | VALUE_IS_SEPARATED)?;
    let revision = take_number(&mut rest)?;
    let expires_at = match flags & VALUE_HAS_EXPIRY {
        0 => None,
        _ => Some(Wall(take_number(&mut rest)?)),
    };
    let is_separated = flags & VALUE_IS_SEPARATED != 0;
    Ok((ValueHead { revision, expires_at, is_separated }, rest))
}

/// Zigzag encoding: small differences of either sign become small numbers.
fn zigzag(difference: u64) -> u64 {
    (difference << 1) ^ (0_u64.wrapping_sub(difference >> 63))
}

fn unzigzag(number: u64) -> u64 {
    (number >> 1) ^ (0_u64.wrapping_sub(number & 1))
}

fn put_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_length(length: usize, out: &mut Vec<u8>) {
    put_number(length as u64, out);
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_length(bytes.len(), out);
    out.extend_from_slice(bytes);
}

fn take_byte(bytes: &mut &[u8]) -> Result<u8, Malformed> {
    let (first, rest) = bytes.split_first().ok_or(Malformed("it ends early"))?;
    *bytes = rest;
    Ok(*first)
}

fn take_flags(bytes: &mut &[u8], known: u8) -> Result<u8, Malformed> {
    let flags = take_byte(bytes)?;
    if flags & !known == 0 { Ok(flags) } else { Err(Malformed("an unknown flag")) }
}

fn take_number(bytes: &mut &[u8]) -> Result<u64, Malformed> {
    let mut number = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = take_byte(bytes)?;
        if shift == 63 && byte > 1 {
            break;
        }

        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            let needless = byte == 0 && shift > 0;
            return if needless {
                Err(Malformed("a number with a needless byte"))
            } else {
                Ok(number)
            };
        }
    }
    Err(Malformed("a number of more than 64 bits"))
}

/// Reads a count of items of at least `each` bytes, checked so that the memory reserved for them is bounded by the
/// input.
fn take_count(bytes: &mut &[u8], each: u64) -> Result<usize, Malformed> {
    let count = take_number(bytes)?;
    if count > bytes.len() as u64 / each {
        return Err(Malformed("a count is too large for the remaining bytes"));
    }
    Ok(count as usize)
}

fn take_slice<'a>(bytes: &mut &'a [u8], length: u64) -> Result<&'a [u8], Malformed> {
    let length = usize::try_from(length).map_err(|_| Malformed("it ends early"))?;
    let (taken, rest) = bytes.split_at_checked(length).ok_or(Malformed("it ends early"))?;
    *bytes = rest;
    Ok(taken)
}

fn take_copy(bytes: &mut &[u8], length: u64) -> Result<Bytes, Malformed> {
    take_slice(bytes, length).map(Bytes::copy_from_slice)
}

fn take_array<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], Malformed> {
    let (taken, rest) = bytes.split_first_chunk::<N>().ok_or(Malformed("it ends early"))?;
    *bytes = rest;
    Ok(*taken)
}

#[cfg(test)]
mod tests;
