//! A stored value as a query sees it. A part that a JSON tree cannot hold must not hide the others.

use outrigger_resources::json::Json;
use serde::de::IgnoredAny;

/// How deep a query can look.
const DEPTH_MAX: usize = 127;

/// Null for a value that is no JSON.
pub(super) fn read(value: &[u8]) -> Json {
    let mended = || {
        serde_json::from_slice::<IgnoredAny>(value).ok()?;
        serde_json::from_str(&mend(&String::from_utf8_lossy(value))).ok()
    };
    serde_json::from_slice(value).ok().or_else(mended).unwrap_or(Json::NULL)
}

/// Well-formed JSON with U+FFFD for half a surrogate pair, and null for what is nested too deeply.
fn mend(mut rest: &str) -> String {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let mut mended = String::new();
    let mut depth = 0;
    let mut is_in_text = false;
    while let Some(first) = rest.chars().next() {
        let (length, mut instead) = match (first, unit(rest)) {
            (_, Some(0xd800..0xdc00)) if matches!(unit(&rest[6..]), Some(0xdc00..0xe000)) => {
                (12, None)
            }
            (_, Some(0xd800..0xe000)) => (6, Some("\u{fffd}")),
            ('\\', _) => (2, None),
            _ => (first.len_utf8(), None),
        };
        is_in_text ^= first == '"';
        depth += usize::from(!is_in_text && matches!(first, '[' | '{'));

        let closes = !is_in_text && matches!(first, ']' | '}');
        if depth > DEPTH_MAX {
            instead = Some(if closes && depth == DEPTH_MAX + 1 { "null" } else { "" });
        }
        depth -= usize::from(closes);
        mended.push_str(instead.unwrap_or(&rest[..length]));
        rest = &rest[length..];
    }
    mended
}
