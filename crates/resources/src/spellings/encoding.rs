//! Text decoding of files: UTF-8, UTF-16, and the byte order marks that editors and shells write.

use crate::yaml::Position;
use std::borrow::Cow;

/// Bytes that are not text in a recognised encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not UTF-8 (line {line}, column {column}): save it as UTF-8")]
pub struct NotText {
    /// The line of the first invalid byte.
    pub line: u32,
    /// Its column in characters.
    pub column: u32,
}

/// The text of a file: UTF-8 with or without a byte order mark, or UTF-16 with one, as Windows writes it. Other encodings
/// cannot be told from each other, so they are refused rather than garbled.
///
/// # Errors
/// [`NotText`] with the position of the first invalid byte.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let wide = |to_unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes[2..].as_chunks::<2>();
        let units = pairs.iter().map(|pair| to_unit(*pair));
        let read: Result<String, _> = char::decode_utf16(units).collect();
        match read {
            Ok(text) if rest.is_empty() => Ok(Cow::Owned(text)),
            _ => Err(NotText { line: 1, column: 1 }),
        }
    };
    match bytes {
        [0xff, 0xfe, ..] => return wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => return wide(u16::from_be_bytes),
        _ => {}
    }

    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    // Text never has a zero byte; UTF-16 without a mark has one in every other place.
    let zero = bytes.iter().take(1024).position(|byte| *byte == 0);
    let text = match (std::str::from_utf8(bytes), zero) {
        (Ok(text), None) => return Ok(Cow::Borrowed(text)),
        (Ok(_), Some(zero)) => zero,
        (Err(error), _) => error.valid_up_to(),
    };
    let Position { line, column } = position_after(bytes, text);
    Err(NotText { line, column })
}

/// Line and column of the byte at `end`.
fn position_after(source: &[u8], end: usize) -> Position {
    let before = &source[..end.min(source.len())];
    let line_start = before.iter().rposition(|b| *b == b'\n').map_or(0, |newline| newline + 1);
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX).saturating_add(1);
    let characters = String::from_utf8_lossy(&before[line_start..]).chars().count();
    let newlines = before.iter().filter(|b| **b == b'\n').count();
    Position { line: count(newlines), column: count(characters) }
}

#[cfg(test)]
mod tests {
    use super::{NotText, position_after, text};
    use crate::yaml::Position;

    #[test]
    fn one_text_in_its_encodings() {
        let clean = "city: Z\u{fc}rich \u{1f600}\n";
        let wide = |mark: u16, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            std::iter::once(mark).chain(clean.encode_utf16()).flat_map(bytes).collect()
        };
        for saved in [
            clean.as_bytes().to_vec(),
            format!("\u{feff}{clean}").into_bytes(),
            wide(0xfeff, u16::to_le_bytes),
            wide(0xfeff, u16::to_be_bytes),
        ] {
            assert_eq!(text(&saved).unwrap(), clean);
        }

        let unmarked: Vec<u8> = "a: b".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(text(&unmarked), Err(NotText { line: 1, column: 2 }));
        assert_eq!(text(b"a: b\nc: Z\xfcrich"), Err(NotText { line: 2, column: 5 }));
        assert!(text(b"\xff\xfe\x00").is_err());
    }

    #[test]
    fn positions_of_bytes() {
        assert_eq!(position_after(b"ab\nc\xff", 4), Position { line: 2, column: 2 });
        assert_eq!(position_after(b"\xff", 0), Position { line: 1, column: 1 });
    }
}
