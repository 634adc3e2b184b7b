//! [`Term`]: values as bytes that have the same order. It is stored, and the PostgreSQL connector computes the same bytes in SQL.
//!
//! | value | bytes |
//! |---|---|
//! | null, false, true | `01`, `02`, `03` |
//! | a negative number | `04`, 32767 minus exponent in two bytes, 9 minus each digit, `ff` |
//! | zero | `05` |
//! | a positive number | `06`, 32768 + exponent in two bytes, the digits, `00` |
//! | a string | `07`, its bytes with `00` as `00 ff`, then `00 01` |
//! | a list, an object | `08`, `09` |
//!
//! The values of several fields follow each other. A term is *cut* at its maximum length, and after a list, an object or an exponent
//! that does not fit. A smaller term always has smaller values, but the values of one cut term can differ. No term begins with another.

use crate::{
    indexed::Index,
    query::{Comparable, Decimal, indexed_value},
};
use outrigger_keyspace::KeyRange;
use std::cmp::Reverse;

const NULL: u8 = 1;
const FALSE: u8 = 2;
const TRUE: u8 = 3;
const NEGATIVE: u8 = 4;
const ZERO: u8 = 5;
const POSITIVE: u8 = 6;
const TEXT: u8 = 7;
const LIST: u8 = 8;
const OBJECT: u8 = 9;

/// The term of an entry, or what the terms of several begin with.
#[derive(Clone, Debug, Default)]
pub(super) struct Term {
    pub(super) bytes: Vec<u8>,
    pub(super) is_cut: bool,
}

impl Term {
    /// The term in `index` of the value `data`.
    pub(super) fn of(index: &Index, data: &[u8]) -> Self {
        index.fields().fold(Self::default(), |term, field| term.with(&indexed_value(data, field)))
    }

    /// The same with `value` as its next field.
    pub(super) fn with(mut self, value: &Comparable) -> Self {
        if self.is_cut {
            return self;
        }
        match value {
            Comparable::Null => self.bytes.push(NULL),
            Comparable::Bool(truth) => self.bytes.push(if *truth { TRUE } else { FALSE }),
            Comparable::Number(number) => self.push_number(number),
            Comparable::Text(text) => self.push_text(text),
            Comparable::List(_) => self.cut_after(LIST),
            Comparable::Object(_) => self.cut_after(OBJECT),
        }
        self.is_cut |= self.bytes.len() >= Index::TERM_BYTES_MAX;
        self.bytes.truncate(Index::TERM_BYTES_MAX);
        self
    }

    /// The first bytes after all terms that begin with this one.
    pub(super) fn end(&self) -> Vec<u8> {
        let end = KeyRange::prefix(self.bytes.clone()).end;
        end.map_or_else(|| Index::UNORDERED.to_vec(), Vec::from)
    }

    /// The start and the end of the terms whose next field has the type of `bound`, which is a number or a string.
    pub(super) fn type_range(&self, bound: &Comparable) -> (Vec<u8>, Vec<u8>) {
        let (first, last) = if matches!(bound, Comparable::Number(_)) {
            (NEGATIVE, POSITIVE)
        } else {
            (TEXT, TEXT)
        };
        let with_tag = |tag: u8| [self.bytes.as_slice(), &[tag]].concat();
        (with_tag(first), with_tag(last + 1))
    }

    fn cut_after(&mut self, tag: u8) {
        self.bytes.push(tag);
        self.is_cut = true;
    }

    fn push_text(&mut self, text: &str) {
        self.bytes.reserve(text.len().min(Index::TERM_BYTES_MAX) + 3);
        self.bytes.push(TEXT);
        for byte in text.bytes().take(Index::TERM_BYTES_MAX) {
            self.bytes.push(byte);
            if byte == 0 {
                self.bytes.push(0xff);
            }
        }
        self.bytes.extend([0, 1]);
    }

    fn push_number(&mut self, number: &Decimal) {
        let ((exponent, digits), is_negative) = match number {
            Decimal::Zero => return self.bytes.push(ZERO),
            Decimal::Negative(Reverse(magnitude)) => (magnitude, true),
            Decimal::Positive(magnitude) => (magnitude, false),
        };
        let biased = exponent.saturating_sub(i16::MIN.into()).clamp(0, u16::MAX.into()) as u16;
        self.bytes.push(if is_negative { NEGATIVE } else { POSITIVE });
        self.bytes.extend((if is_negative { !biased } else { biased }).to_be_bytes());
        if biased == u16::MIN || biased == u16::MAX {
            self.is_cut = true;
            return;
        }

        let digits = digits.bytes().take(Index::TERM_BYTES_MAX);
        if is_negative {
            // The digits of a page token can be any text.
            self.bytes.extend(digits.map(|digit| (b'0' + b'9').wrapping_sub(digit)).chain([0xff]));
        } else {
            self.bytes.extend(digits.chain([0]));
        }
    }
}
