//! The binary encoding of the key space's types, for engines that send them to other processes. The log of a cluster stores
//! it too, so a layout never changes.

use crate::{
    CommitError, CommitId, Committed, Durability, Entry, KeyRange, Page, ReadError, Transaction,
    Value, Write, limits,
    sequencer::{Change, Plan},
};
use bytes::Bytes;
use outrigger_kernel::Wall;

/// Most keys, ranges or writes in a list: each adds at least the overhead to a transaction's size.
const ITEMS_MAX: usize = limits::TRANSACTION_BYTES_MAX / limits::OVERHEAD_BYTES;
/// Longest text of an error, in bytes; longer text is truncated.
pub const TEXT_BYTES_MAX: usize = 4 * 1024;

/// A decoding error, with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

/// A type with a binary encoding. Decoding returns the encoded value or an error.
pub trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed>;
}

/// The unread rest of a frame.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take<T: Wire>(&mut self) -> Result<T, Malformed> {
        T::take(self)
    }

    fn slice(&mut self) -> Result<&'a [u8], Malformed> {
        let split = self.take().map(|length| self.0.split_at_checked(length))?;
        let (slice, rest) = split.ok_or(Malformed("a byte string is longer than its frame"))?;
        self.0 = rest;
        Ok(slice)
    }

    /// Reads a list of at most `max` items. Memory is reserved only for as many items as the frame can hold.
    pub fn list<T: Wire>(&mut self, max: usize) -> Result<Vec<T>, Malformed> {
        let count: usize = self.take()?;
        if count > max || count > self.0.len() {
            return Err(Malformed("a list is longer than its limit or its frame"));
        }
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(self.take()?);
        }
        Ok(items)
    }
}

/// Implements `Wire`. A struct is its fields in the given order; an enum is a tag byte, then the variant's fields.
#[doc(hidden)]
#[macro_export]
macro_rules! __wire_layout {
    ($type:ident { $($field:ident),* $(,)? }) => {
        impl Wire for $type {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }
            fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
                $(let $field = frame.take()?;)*
                Ok(Self { $($field),* })
            }
        }
    };
    ($type:ident, $unknown:tt: $($tag:literal $variant:ident { $($field:ident),* })*) => {
        impl Wire for $type {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant { $($field),* } => {
                        out.push($tag);
                        $($field.put(out);)*
                    })*
                }
            }
            fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
                match frame.take::<u8>()? {
                    $($tag => {
                        $(let $field = frame.take()?;)*
                        Ok(Self::$variant { $($field),* })
                    })*
                    _ => Err(Malformed($unknown)),
                }
            }
        }
    };
}
pub use __wire_layout as layout;

layout! { KeyRange { start, end } }
layout! { Value { revision, expires_at, bytes } }
layout! { Entry { key, value } }
layout! { Page { entries, more } }
layout! { Committed { revision, time } }
layout! { Change { key, value } }
layout! { Plan { committed, id, clears, changes } }
layout! { Transaction { id, read_revision, read_keys, read_ranges, writes, makes_room, durability } }
layout! { Durability, "unknown durability": 0 Flush {} 1 Relaxed {} }
layout! { Write, "unknown kind of write":
    0 Put { key, value, expires_at }
    1 Delete { key }
    2 DeleteRange { range }
    3 Add { key, delta }
    4 PutStamped { prefix, suffix, value, expires_at }
}

impl<const N: usize> Wire for [u8; N] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        let split = frame.0.split_first_chunk::<N>();
        let (first, rest) = split.ok_or(Malformed("a frame ends too early"))?;
        frame.0 = rest;
        Ok(*first)
    }
}

impl Wire for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        frame.take::<[u8; 1]>().map(|[byte]| byte)
    }
}

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        match frame.take::<u8>()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed("a flag is neither 0 nor 1")),
        }
    }
}

/// A varint: seven bits a byte, low bits first.
impl Wire for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        let mut number = *self;
        while number >= 0x80 {
            out.push((number & 0x7f) as u8 | 0x80);
            number >>= 7;
        }
        out.push(number as u8);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte: u8 = frame.take()?;
            let bits = Self::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                break;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Malformed("a number has more than 64 bits"))
    }
}

impl Wire for usize {
    fn put(&self, out: &mut Vec<u8>) {
        u64::try_from(*self).unwrap_or(u64::MAX).put(out);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        frame.take::<u64>().map(|number| Self::try_from(number).unwrap_or(Self::MAX))
    }
}

/// The delta of a counter: eight bytes.
impl Wire for i64 {
    fn put(&self, out: &mut Vec<u8>) {
        self.to_le_bytes().put(out);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        frame.take().map(Self::from_le_bytes)
    }
}

impl Wire for CommitId {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        frame.take().map(Self)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok((frame.take()?, frame.take()?))
    }
}

impl Wire for Wall {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        frame.take().map(Self)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        if frame.take()? { frame.take().map(Some) } else { Ok(None) }
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        self.iter().for_each(|item| item.put(out));
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        frame.list(ITEMS_MAX)
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        out.extend_from_slice(self);
    }
    /// Copies the bytes: a slice would keep the whole frame alive for as long as one of its keys is kept.
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        frame.slice().map(Self::copy_from_slice)
    }
}

/// The text of an error, truncated if it is too long.
impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        let end = self.floor_char_boundary(TEXT_BYTES_MAX);
        end.put(out);
        out.extend_from_slice(&self.as_bytes()[..end]);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        frame.slice().map(|text| Self::from_utf8_lossy(text).into_owned())
    }
}

impl Wire for ReadError {
    fn put(&self, out: &mut Vec<u8>) {
        let (tag, text) = match self {
            Self::Damaged(text) => (0, text),
            Self::Unavailable(text) => (1, text),
        };
        out.push(tag);
        text.put(out);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        match frame.take::<u8>()? {
            0 => frame.take().map(Self::Damaged),
            1 => frame.take().map(Self::Unavailable),
            _ => Err(Malformed("unknown kind of error")),
        }
    }
}

/// A tag, then either a number (0 where unused) or a text.
impl Wire for CommitError {
    fn put(&self, out: &mut Vec<u8>) {
        let mut number = |tag: u8, number: u64| {
            out.push(tag);
            number.put(out);
        };
        let (tag, text) = match self {
            Self::Conflict => return number(0, 0),
            Self::TooOld { read } => return number(1, *read),
            Self::KeyEmpty => return number(2, 0),
            Self::KeyTooLong { bytes } => return number(3, *bytes as u64),
            Self::ValueTooLarge { bytes } => return number(4, *bytes as u64),
            Self::TransactionTooLarge { bytes } => return number(5, *bytes as u64),
            Self::TooManyStamped { count } => return number(6, *count as u64),
            Self::NotACounter => return number(7, 0),
            Self::Full(text) => (8, text),
            Self::Unavailable(text) => (9, text),
            Self::Unknown(text) => (10, text),
        };
        out.push(tag);
        text.put(out);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        let tag: u8 = frame.take()?;
        match tag {
            8 => return frame.take().map(Self::Full),
            9 => return frame.take().map(Self::Unavailable),
            10 => return frame.take().map(Self::Unknown),
            _ => {}
        }

        let read = frame.take()?;
        let bytes = usize::try_from(read).unwrap_or(usize::MAX);
        Ok(match tag {
            0 => Self::Conflict,
            1 => Self::TooOld { read },
            2 => Self::KeyEmpty,
            3 => Self::KeyTooLong { bytes },
            4 => Self::ValueTooLarge { bytes },
            5 => Self::TransactionTooLarge { bytes },
            6 => Self::TooManyStamped { count: bytes },
            7 => Self::NotACounter,
            _ => return Err(Malformed("unknown kind of error")),
        })
    }
}
