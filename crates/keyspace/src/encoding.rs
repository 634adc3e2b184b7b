//! Order-preserving encoding of tuples as keys.
//!
//! | part | bytes |
//! |---|---|
//! | unsigned integer | big-endian, fixed width |
//! | string, bytes | the bytes with `00` written as `00 ff`, then the terminator `00 01` |
//! | stamp | 10 bytes, big-endian |
//!
//! The terminator sorts below every continuation, so `("a", ...) < ("ab", ...)`, and no encoded string is a prefix of
//! another one: a prefix of parts is a prefix of bytes and of nothing else.

use crate::Stamp;
use bytes::Bytes;
use outrigger_kernel::StorageName;

/// A stored key does not have the shape its table declares.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored key is damaged: {0}")]
pub struct Corrupt(pub &'static str);

/// One component of a key.
pub trait KeyPart: Sized {
    /// Appends the encoding of `self`.
    fn write(&self, out: &mut Vec<u8>);
    /// Reads one part.
    ///
    /// # Errors
    /// [`Corrupt`] when the bytes are not an encoding of this part.
    fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt>;
}

/// The bytes of a key not read yet.
#[derive(Debug)]
pub struct KeyReader<'a>(&'a [u8]);

impl<'a> KeyReader<'a> {
    /// Reads `bytes` from the start.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Whether all bytes are read.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], Corrupt> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(Corrupt("too short"))?;
        self.0 = rest;
        Ok(*head)
    }

    fn take_escaped(&mut self) -> Result<Vec<u8>, Corrupt> {
        let mut out = Vec::new();
        loop {
            let plain = find_zero(self.0).ok_or(Corrupt("too short"))?;
            let (head, rest) = self.0.split_at(plain);
            // Growing an empty vector costs more than allocating it with its size.
            if out.is_empty() {
                out = head.to_vec();
            } else {
                out.extend_from_slice(head);
            }
            self.0 = rest;
            match self.take::<2>()? {
                [_, 0xff] => out.push(0),
                [_, 0x01] => return Ok(out),
                _ => return Err(Corrupt("bad escape")),
            }
        }
    }
}

macro_rules! integer_parts {
    ($($integer:ty),*) => {$(
        impl KeyPart for $integer {
            #[inline]
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }
            fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt> {
                Ok(Self::from_be_bytes(reader.take()?))
            }
        }
    )*};
}
integer_parts!(u8, u16, u32, u64);

fn write_escaped(mut bytes: &[u8], out: &mut Vec<u8>) {
    while let Some(zero) = find_zero(bytes) {
        out.extend_from_slice(&bytes[..=zero]);
        out.push(0xff);
        bytes = &bytes[zero + 1..];
    }
    out.extend_from_slice(bytes);
    out.extend_from_slice(&[0, 1]);
}

/// The position of the first zero. Looks at eight bytes at a time, since names and ids are in nearly every key.
fn find_zero(bytes: &[u8]) -> Option<usize> {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x01; 8]);
    const HIGH_BITS: u64 = u64::from_ne_bytes([0x80; 8]);
    let mut rest = bytes;
    while let Some((word, after)) = rest.split_first_chunk() {
        let word = u64::from_ne_bytes(*word);
        // Unless a byte is zero, the subtraction sets no high bit that was clear.
        if word.wrapping_sub(LOW_BITS) & !word & HIGH_BITS != 0 {
            break;
        }
        rest = after;
    }
    rest.iter().position(|byte| *byte == 0).map(|at| bytes.len() - rest.len() + at)
}

impl KeyPart for String {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        write_escaped(self.as_bytes(), out);
    }
    fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt> {
        Self::from_utf8(reader.take_escaped()?).map_err(|_| Corrupt("not UTF-8"))
    }
}

/// Encoded as its text is.
impl KeyPart for StorageName {
    fn write(&self, out: &mut Vec<u8>) {
        write_escaped(self.as_bytes(), out);
    }
    fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt> {
        String::read(reader).map(Self::from_text)
    }
}

impl KeyPart for Bytes {
    fn write(&self, out: &mut Vec<u8>) {
        write_escaped(self, out);
    }
    fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt> {
        Ok(reader.take_escaped()?.into())
    }
}

impl KeyPart for Stamp {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bytes());
    }
    fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt> {
        Ok(Self::from_bytes(reader.take()?))
    }
}

/// The parts of a key (or its first few: a prefix).
pub trait KeyTuple: Sized {
    /// Appends the encoding of all parts.
    fn write(&self, out: &mut Vec<u8>);
    /// Reads all parts.
    ///
    /// # Errors
    /// [`Corrupt`] when the bytes are not an encoding of this tuple.
    fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt>;
}

macro_rules! tuples {
    ($(($($part:ident $index:tt),*))*) => {$(
        impl<$($part: KeyPart),*> KeyTuple for ($($part,)*) {
            fn write(&self, out: &mut Vec<u8>) {
                $(self.$index.write(out);)*
                let _ = out;
            }
            fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt> {
                let _ = &reader;
                Ok(($($part::read(reader)?,)*))
            }
        }
    )*};
}
tuples! { () (A 0) (A 0, B 1) (A 0, B 1, C 2) (A 0, B 1, C 2, D 3) (A 0, B 1, C 2, D 3, E 4) }

#[cfg(test)]
mod tests {
    use super::{KeyReader, find_zero, write_escaped};
    use proptest::{collection::vec, prelude::*, sample::select};

    proptest! {
        #[test]
        fn escaping_by_words_equals_escaping_by_bytes(
            bytes in vec(select(&[0, 1, 1, 2, b'a', 0x7f, 0x80, 0x80, 0x81, 0xfe, 0xff, 0xff][..]), 0..40),
        ) {
            prop_assert_eq!(find_zero(&bytes), bytes.iter().position(|byte| *byte == 0));
            let escape = |byte: &u8| if *byte == 0 { vec![0, 0xff] } else { vec![*byte] };
            let mut written = Vec::new();
            write_escaped(&bytes, &mut written);
            prop_assert_eq!(&written, &Vec::from_iter(bytes.iter().flat_map(escape).chain([0, 1])));
            prop_assert_eq!(KeyReader::new(&written).take_escaped(), Ok(bytes));
        }
    }
}
