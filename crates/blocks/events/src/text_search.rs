//! Searches a payload for text, as it is stored or as JSON is displayed.

/// Whether `payload` has `text`, whatever JSON's escapes of letters and the space after a member's name.
pub(crate) fn contains(payload: &[u8], text: &str) -> bool {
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
    let payload = br#"{"id":239,"n":"M\u00fcller \ud83d\ude00 a\/b \\u0041"} \"#;
    for text in ["M\u{fc}ller \u{1f600} a/b", r#""id": 239"#, r"M\u00fc"] {
        assert!(contains(payload, text), "{text}");
    }
    assert!(!contains(payload, "A") && !contains(payload, r#""id": 238"#));
}
