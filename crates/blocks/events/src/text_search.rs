//! Searches a payload for text, as it is stored or as JSON is displayed.

use crate::envelope::Envelope;
use bytes::Bytes;
use outrigger_resources::spellings;

/// Whether `payload` has `text`, or the data that it has in Base64.
pub(crate) fn contains(payload: &Bytes, text: &str) -> bool {
    let decoded = || spellings::base64(Envelope::parse(payload).ok()?.text("data_base64")?);
    has_text(payload, text) || decoded().is_some_and(|data| has_text(&data, text))
}

/// Whether `payload` has `text`, whatever JSON's escapes of letters and the space after a member's name.
fn has_text(payload: &[u8], text: &str) -> bool {
    let payload = String::from_utf8_lossy(payload);
    payload.contains(text) || normalised(&payload).contains(&normalised(text))
}

fn normalised(mut json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    while let Some(at) = json.find('\\') {
        out.push_str(&json[..at]);
        json = &json[at..];
        // A short escape, a code point, or a surrogate pair.
        let decoded = [2, 6, 12].into_iter().find_map(|length| {
            let text: String =
                serde_json::from_str(&format!("\"{}\"", json.get(..length)?)).ok()?;
            Some((text, length))
        });
        let (text, length) = decoded.unwrap_or_else(|| ("\\".to_owned(), 1));
        out.push_str(&text);
        json = &json[length..];
    }
    (out + json).replace("\": ", "\":")
}

#[cfg(test)]
#[test]
fn text_is_found_as_it_is_displayed() {
    assert!(contains(&r#"{"data_base64":"Sm9uZXM="}"#.into(), "Jones"));
    let payload = br#"{"id":239,"n":"M\u00fcller \ud83d\ude00 a\/b \\u0041"} \"#;
    for text in ["M\u{fc}ller \u{1f600} a/b", r#""id": 239"#, r"M\u00fc"] {
        assert!(has_text(payload, text), "{text}");
    }
    assert!(!has_text(payload, "A") && !has_text(payload, r#""id": 238"#));
}
