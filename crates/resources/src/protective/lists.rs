//! Lists as people write them: in YAML, in JSON, in lines, or with commas, semicolons or blanks between the items.

use super::items::{Item, NeverMatches};
use serde_json::Value;

/// An item of a list that can never match.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("has \"{text}\", which cannot match as meant: {why}")]
pub(crate) struct BadItem {
    text: String,
    why: NeverMatches,
}

/// Checks one item.
pub(crate) fn checked(text: &str, item: Item) -> Result<String, BadItem> {
    let text = text.to_owned();
    match item.check(&text) {
        Ok(()) => Ok(text),
        Err(why) => Err(BadItem { text, why }),
    }
}

/// The items of `text`, each checked. A list that `denies` gets both readings of `a b` if that can also be one name.
pub(crate) fn split(text: &str, item: Item, denies: bool) -> Result<Vec<String>, BadItem> {
    let mut items = Vec::new();
    for piece in pieces(text) {
        // A name with blanks never has a colon before one: that is a line of a mapping.
        if piece.contains(": ") {
            return Err(BadItem { text: piece, why: NeverMatches::Character(':') });
        }
        if denies && piece.contains('*') {
            return Err(BadItem { text: piece, why: NeverMatches::Wildcard });
        }

        let words: Vec<&str> =
            piece.split([' ', '\t', '|']).filter(|word| !matches!(*word, "" | "-")).collect();
        let is_one = words.len() < 2 || item.may_have_blanks();
        if is_one {
            items.push(checked(&piece, item)?);
        }
        if !is_one || denies && words.len() > 1 {
            for word in words {
                items.push(checked(word, item)?);
            }
        }
    }
    Ok(items)
}

/// The parts of `text` between commas, semicolons and line breaks, without brackets, quotes and the dashes of a YAML list.
pub(crate) fn pieces(text: &str) -> Vec<String> {
    // A list that is the value of a component's entry arrives as JSON.
    if let Ok(Value::Array(items)) = serde_json::from_str(text) {
        return items.iter().flat_map(|item| pieces(&plain(item))).collect();
    }
    let text = text.trim();
    let text = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let bare = |piece: &str| {
        let piece = piece.trim();
        piece.strip_prefix("- ").unwrap_or(piece).trim().trim_matches(['"', '\'']).to_owned()
    };
    text.split([',', ';', '\n']).map(bare).filter(|piece| !piece.is_empty()).collect()
}

/// A JSON value as text, without the quotes of a string.
pub(crate) fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}
