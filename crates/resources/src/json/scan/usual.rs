//! Checks strings, objects and arrays of the usual kind (RFC 8259), in a half to three quarters of the instructions that `serde_json` takes.
//!
//! It only ever accepts. What is invalid, deeply nested, or has an escape with `\u` or an unusual name, is left to `serde_json`.

use super::{end_of_plain_string, is_space, plain_length};

/// How many objects and arrays may be open at once.
const DEPTH_MAX: usize = 32;
/// How many bytes the processor compares at once.
const BLOCK_BYTES: usize = 16;

/// Where the value ends that begins at `start`, if it is a usual one.
#[inline]
pub(super) fn end_of_value(json: &[u8], start: usize) -> Option<usize> {
    match json.get(start)? {
        b'"' => end_of_string(json, start + 1),
        b'{' | b'[' => end_of_container(json, start),
        // Whether the others are valid depends on what follows them.
        _ => None,
    }
}

#[inline]
fn end_of_container(json: &[u8], start: usize) -> Option<usize> {
    // The closing brackets that are due, innermost last.
    let mut closers = [0; DEPTH_MAX];
    let mut depth = 0;
    let mut at = start;
    loop {
        // A value begins at `at`.
        match *json.get(at)? {
            opener @ (b'{' | b'[') => {
                let closer = if opener == b'{' { b'}' } else { b']' };
                at = after_space(json, at + 1);
                if json.get(at) != Some(&closer) {
                    *closers.get_mut(depth)? = closer;
                    depth += 1;
                    at = start_of_item(json, at, closer)?;
                    continue;
                }
                at += 1;
            }
            _ => at = end_of_scalar(json, at)?,
        }

        // A value ends at `at`, and so may the containers around it.
        loop {
            let Some(&closer) = closers[..depth].last() else { return Some(at) };
            at = after_space(json, at);
            let next = *json.get(at)?;
            if next == b',' {
                at = start_of_item(json, after_space(json, at + 1), closer)?;
                break;
            }
            if next != closer {
                return None;
            }
            depth -= 1;
            at += 1;
        }
    }
}

/// Where the value of the item at `at` begins, in the container that ends with `closer`. In an object, a name comes first.
#[inline]
fn start_of_item(json: &[u8], at: usize, closer: u8) -> Option<usize> {
    if closer == b']' {
        return Some(at);
    }
    // `serde_json` reserves a name that begins so.
    if json.get(at + 1) == Some(&b'$') {
        return None;
    }
    let colon = after_space(json, end_of_plain_string(json, at)?);
    (json.get(colon) == Some(&b':')).then(|| after_space(json, colon + 1))
}

#[inline]
fn end_of_scalar(json: &[u8], at: usize) -> Option<usize> {
    match json.get(at..)? {
        [b'"', ..] => end_of_string(json, at + 1),
        [b't', b'r', b'u', b'e', ..] => Some(at + "true".len()),
        [b'f', b'a', b'l', b's', b'e', ..] => Some(at + "false".len()),
        [b'n', b'u', b'l', b'l', ..] => Some(at + "null".len()),
        _ => end_of_number(json, at),
    }
}

/// Where the string ends whose content begins at `at`.
#[inline]
fn end_of_string(json: &[u8], mut at: usize) -> Option<usize> {
    loop {
        let (blocks, _) = json.get(at..)?.as_chunks();
        at += blocks.iter().take_while(|block| is_plain(block)).count() * BLOCK_BYTES;
        at += plain_length(json.get(at..)?);
        match json.get(at..)? {
            [b'"', ..] => return Some(at + 1),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => at += 2,
            _ => return None,
        }
    }
}

/// Whether all bytes stand for themselves in a string. Without a branch for each, the compiler uses vector instructions.
#[inline]
fn is_plain(block: &[u8; BLOCK_BYTES]) -> bool {
    let is_special = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    !block.iter().fold(false, |found, byte| found | is_special(*byte))
}

/// After a leading zero, it leaves further digits to the caller, who expects none.
#[inline]
fn end_of_number(json: &[u8], mut at: usize) -> Option<usize> {
    if json.get(at) == Some(&b'-') {
        at += 1;
    }
    at = if json.get(at) == Some(&b'0') { at + 1 } else { end_of_digits(json, at)? };
    if json.get(at) == Some(&b'.') {
        at = end_of_digits(json, at + 1)?;
    }
    match json.get(at..)? {
        [b'e' | b'E', b'+' | b'-', ..] => end_of_digits(json, at + 2),
        [b'e' | b'E', ..] => end_of_digits(json, at + 1),
        _ => Some(at),
    }
}

/// There has to be at least one.
#[inline]
fn end_of_digits(json: &[u8], at: usize) -> Option<usize> {
    let count = json.get(at..)?.iter().take_while(|byte| byte.is_ascii_digit()).count();
    (count > 0).then_some(at + count)
}

#[inline]
fn after_space(json: &[u8], mut at: usize) -> usize {
    while json.get(at).copied().is_some_and(is_space) {
        at += 1;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::{DEPTH_MAX, end_of_value};
    use serde_json::value::RawValue;

    /// Between them, they have every kind of value in every place.
    const SAMPLES: [&str; 5] = [
        r#"{"a":[1,-0,10.5,2e3,-3.25E-1,4e+0],"b":{"c":null,"d":{}},"e":[[],[true,false]]}"#,
        r#"[ { "more than eight" : "\"\\\/\b\f\n\r\t" , "" : [ ] } , "$", { } ]"#,
        "{\r\n\t\"a\": \"\u{e9}\"\n}",
        "[0]",
        r#""a string that fills two blocks, \n and then another one""#,
    ];

    fn is_accepted(json: &[u8]) -> bool {
        end_of_value(json, 0) == Some(json.len())
    }

    /// What is accepted at the start of `json` has to be valid.
    fn assert_sound(json: &[u8]) {
        // The callers have checked the encoding.
        let Ok(text) = str::from_utf8(json) else { return };
        if let Some(end) = end_of_value(json, 0) {
            assert!(serde_json::from_str::<&RawValue>(&text[..end]).is_ok(), "{text:?}");
        }
    }

    #[test]
    fn the_usual_is_accepted_and_what_follows_is_not_read() {
        for sample in SAMPLES {
            assert!(is_accepted(sample.as_bytes()), "{sample}");
            let within = format!("x{sample},{{");
            assert_eq!(end_of_value(within.as_bytes(), 1), Some(1 + sample.len()));
        }
    }

    #[test]
    fn no_change_of_one_byte_is_accepted_unless_serde_accepts_it() {
        for sample in SAMPLES.map(str::as_bytes) {
            for at in 0..sample.len() {
                let (before, rest) = sample.split_at(at);
                assert_eq!(end_of_value(before, 0), None);
                assert_sound(&[before, &rest[1..]].concat());
                for byte in 0..=0x7f {
                    assert_sound(&[before, &[byte], rest].concat());
                    assert_sound(&[before, &[byte], &rest[1..]].concat());
                }
            }
        }
    }

    #[test]
    fn deep_nesting_is_left_to_serde() {
        let nested = |depth| format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
        assert!(is_accepted(nested(DEPTH_MAX).as_bytes()));
        assert_eq!(end_of_value(nested(DEPTH_MAX + 1).as_bytes(), 0), None);
    }
}
