//! Reads and writes the pieces of an envelope's JSON. Nearly all of them are strings without escapes, which only have to be found or
//! copied. Everything else is left to `serde_json`.

use outrigger_kernel::Wall;
use serde::Deserialize;
use serde_json::value::RawValue;

/// A word whose bytes are all 1.
const ONES: u64 = u64::MAX / 0xff;

/// How many bytes at the start of `text` stand for themselves in a JSON string.
#[inline]
fn plain_length(text: &[u8]) -> usize {
    let mut rest = text;
    // Eight bytes at a time. A subtraction sets the top bit of the first byte that is too small for it, and of none before that.
    while let Some((word, later)) = rest.split_first_chunk() {
        let word = u64::from_le_bytes(*word);
        let controls = word.wrapping_sub(ONES * u64::from(b' '));
        let quotes = (word ^ (ONES * u64::from(b'"'))).wrapping_sub(ONES);
        let backslashes = (word ^ (ONES * u64::from(b'\\'))).wrapping_sub(ONES);
        let special = (controls | quotes | backslashes) & !word & (ONES << 7);
        if special != 0 {
            return text.len() - rest.len() + special.trailing_zeros() as usize / 8;
        }
        rest = later;
    }
    let is_special = |byte: &u8| matches!(byte, ..b' ' | b'"' | b'\\');
    text.len() - rest.len() + rest.iter().position(is_special).unwrap_or(rest.len())
}

/// Where the string without escapes ends that begins at `start`, if one does.
#[inline]
pub(super) fn end_of_plain_string(json: &[u8], start: usize) -> Option<usize> {
    let content = json.get(start..)?.strip_prefix(b"\"")?;
    let length = plain_length(content);
    (content.get(length) == Some(&b'"')).then_some(start + length + 2)
}

/// Where the valid value ends that begins exactly at `start`, if one does.
pub(super) fn end_of_value(json: &str, start: usize) -> Option<usize> {
    let rest = json.get(start..)?;
    let value = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(rest)).ok()?.get();
    (value.as_ptr() == rest.as_ptr()).then_some(start + value.len())
}

/// Writes `text` as a JSON string.
pub(super) fn write_string(text: &str, out: &mut Vec<u8>) {
    if plain_length(text.as_bytes()) == text.len() {
        write_plain_string(text.as_bytes(), out);
    } else {
        serde_json::to_writer(out, text).expect("a string can be written to memory");
    }
}

/// The same for a text that needs no escapes.
#[inline]
pub(super) fn write_plain_string(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(text);
    out.push(b'"');
}

/// Writes `at` in RFC 3339 form, with milliseconds unless they are zero. `Display` takes several times as long.
pub(super) fn write_time(at: Wall, out: &mut Vec<u8>) {
    let instant =
        i64::try_from(at.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let Some(instant) = instant else {
        return out.extend_from_slice(jiff::Timestamp::MAX.to_string().as_bytes());
    };

    let time = jiff::tz::Offset::UTC.to_datetime(instant);
    let mut text = *b"0000-00-00T00:00:00.000";
    write_digits(time.year(), &mut text[..4]);
    write_digits(time.month().into(), &mut text[5..7]);
    write_digits(time.day().into(), &mut text[8..10]);
    write_digits(time.hour().into(), &mut text[11..13]);
    write_digits(time.minute().into(), &mut text[14..16]);
    write_digits(time.second().into(), &mut text[17..19]);
    write_digits(time.millisecond(), &mut text[20..]);
    let trimmed = match &text[..] {
        [rest @ .., b'.', b'0', b'0', b'0'] | [rest @ .., b'0', b'0'] | [rest @ .., b'0'] => rest,
        whole => whole,
    };
    out.extend_from_slice(trimmed);
    out.push(b'Z');
}

#[inline]
fn write_digits(number: i16, digits: &mut [u8]) {
    let mut rest = number.unsigned_abs();
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
}

#[cfg(test)]
mod tests {
    use super::{write_string, write_time};
    use outrigger_kernel::Wall;
    use proptest::prelude::*;

    #[test]
    fn every_character_is_written_as_by_serde_in_every_place() {
        for character in ('\0'..='\u{17f}').chain(['\u{2028}', '\u{1f600}']) {
            for place in 0..=18 {
                let mut text = "!".repeat(18);
                text.insert(place, character);
                let mut written = Vec::new();
                write_string(&text, &mut written);
                assert_eq!(written, serde_json::to_vec(&text).unwrap(), "{text:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn times_are_written_as_by_jiff(second in 0..253_402_207_200_u64, part in 0..1_000_u64) {
            for ms in [part, part / 10 * 10, part / 100 * 100, 0].map(|part| second * 1_000 + part) {
                let mut written = Vec::new();
                write_time(Wall(ms), &mut written);
                let instant = jiff::Timestamp::from_millisecond(ms.try_into().unwrap()).unwrap();
                prop_assert_eq!(String::from_utf8(written).unwrap(), instant.to_string());
            }
        }
    }
}
