//! Writes the pieces of an envelope's JSON. Nearly all of them are strings without escapes, which only have to be copied. Everything else
//! is left to `serde_json`.

use outrigger_kernel::Wall;
use outrigger_resources::json::scan::plain_length;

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
