//! Misspelt keywords. JSON Schema ignores a keyword that it does not know, so `maximun` would check nothing.
//!
//! Documents are full of harmless keywords of other tools. So only a key that is one slip of the hand away from a keyword that
//! constrains a request counts as a typo.

use serde_json::Value;

/// The keywords of a schema that constrain a value, but for `if`, `then`, `else` and `not`, which too many words resemble.
pub(crate) const OF_SCHEMA: &str = "$ref type enum const format pattern required dependentRequired multipleOf \
    uniqueItems minimum maximum exclusiveMinimum exclusiveMaximum minLength maxLength minItems maxItems \
    minProperties maxProperties minContains maxContains allOf anyOf oneOf items prefixItems contains \
    propertyNames properties patternProperties additionalProperties dependentSchemas unevaluatedProperties \
    unevaluatedItems";
pub(crate) const OF_OPERATION: &str = "parameters requestBody";
/// Those of a parameter, a request body and a media type.
pub(crate) const OF_INPUT: &str = "required schema content";
/// Words in their own right that are close to a keyword.
const HARMLESS: [&str; 6] = ["cost", "num", "href", "xref", "context", "xtype"];

/// Refuses a key of `object` that is a near miss of one of `keywords`.
pub(crate) fn check(object: &Value, keywords: &str) -> Result<(), String> {
    for (key, value) in object.as_object().into_iter().flatten() {
        let Some(keyword) = meant(key, keywords) else { continue };
        // In a schema, `required: true` means nothing however it is spelt.
        let is_void = keyword == "required" && keywords == OF_SCHEMA && !value.is_array();
        if object.get(keyword).is_none() && !is_void {
            return Err(crate::bounded(format_args!(
                "{key} checks nothing: write {keyword}, or x-{key} if it is an extension"
            )));
        }
    }
    Ok(())
}

fn meant<'a>(key: &str, keywords: &'a str) -> Option<&'a str> {
    let is_extension = key.starts_with("x-")
        || key.starts_with(['@', '_'])
        || (key.starts_with('$') && !key.to_ascii_lowercase().starts_with("$r"));
    if is_extension || HARMLESS.contains(&key) || keywords.split(' ').any(|it| it == key) {
        return None;
    }
    let letters = key.replace(['_', '-'], "");
    keywords.split(' ').find(|it| is_within_one_edit(letters.as_bytes(), it.as_bytes()))
}

/// Whether the words differ, apart from case, at most by a letter that is wrong, missing, added, or swapped with the next.
fn is_within_one_edit(one: &[u8], other: &[u8]) -> bool {
    let same = one.iter().zip(other).take_while(|(a, b)| a.eq_ignore_ascii_case(b)).count();
    let one = &one[same..];
    let other = &other[same..];
    let same = one
        .iter()
        .rev()
        .zip(other.iter().rev())
        .take_while(|(a, b)| a.eq_ignore_ascii_case(b))
        .count();
    match (&one[..one.len() - same], &other[..other.len() - same]) {
        ([] | [_], [] | [_]) => true,
        ([first, second], swapped) => swapped.eq_ignore_ascii_case(&[*second, *first]),
        _ => false,
    }
}
