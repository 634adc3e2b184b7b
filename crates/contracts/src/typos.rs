//! Misspelt keywords. JSON Schema ignores a keyword that it does not know, so `maximun` would check nothing.
//!
//! Documents are full of harmless keywords of other tools. So only a key that is one slip of the hand away from a keyword that
//! constrains a request counts as a typo.

use crate::error::Cause;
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
pub(crate) fn check(object: &Value, keywords: &str) -> Result<(), Cause> {
    for (key, value) in object.as_object().into_iter().flatten() {
        let Some(keyword) = meant(key, keywords) else { continue };
        // In a schema, `required: true` means nothing however it is spelt.
        let is_void = keyword == "required" && keywords == OF_SCHEMA && !value.is_array();
        if object.get(keyword).is_none() && !is_void {
            return Err(Cause::Typo { key: key.clone(), keyword: keyword.to_owned() });
        }
    }
    Ok(())
}

fn meant<'a>(key: &str, keywords: &'a str) -> Option<&'a str> {
    let is_extension = key.starts_with("x-")
        || key.starts_with(['@', '_'])
        || (key.starts_with('$') && !key.to_ascii_lowercase().starts_with("$r"));
    if is_extension || HARMLESS.contains(&key) || keywords.split(' ').any(|keyword| keyword == key)
    {
        return None;
    }
    let letters = key.replace(['_', '-'], "").to_ascii_lowercase();
    keywords.split(' ').find(|keyword| {
        keyword.len().abs_diff(letters.len()) <= 1
            && strsim::osa_distance(&letters, &keyword.to_ascii_lowercase()) <= 1
    })
}
