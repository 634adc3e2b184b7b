//! Patterns as people write them for JavaScript.

use crate::{POST, answer, load, taking};
use serde_json::json;

#[test]
fn patterns_need_not_be_valid_in_unicode_mode() {
    for (pattern, fits, misfit) in [
        (r"^[\w-.]+$", "a-b.c", "a/b"),
        (r"^[+-\d]+$", "+-1", ","),
        (r"^(?!\.)[\w-\.]+\@[a-c]{2}$", "a-b@bc", ".a@bc"),
        (r"^{\d{2}}$", "{12}", "12"),
        (r"^[\<\>]\i$", "<i", "i"),
        (r"^a[^]$", "a\n", "a"),
        (r"^(a|bc){2,2147483648}$", "abca", "a"),
        (r"^a|[]", "a", "b"),
        (r"^[\040-\176]$", "~", "\n"),
        (r"^[\p{L}-_]$", "\u{e9}", "1"),
        (r"^[\uD800\uDC00-\uDBFF\uDFFF]$", "\u{1f600}", "a"),
        (r"^[\p{L}\p{N}]{1,2048}$", "a", "-"),
    ] {
        let schema = json!({"pattern": pattern, "patternProperties": {pattern: false}});
        let contract = load(&taking("3.1.0", &format!("A: {schema}"))).unwrap();
        assert_eq!(answer(&contract, POST, &json!(fits).to_string()), "ok", "{pattern}");
        assert_eq!(answer(&contract, POST, &json!(misfit).to_string()), "400 body", "{pattern}");
        assert_ne!(answer(&contract, POST, &json!({fits: 1}).to_string()), "ok", "{pattern}");
    }
}

#[test]
fn an_escape_of_another_dialect_is_not_taken_for_a_letter() {
    assert!(load(&taking("3.1.0", r"A: {pattern: '\Qa.b\E'}")).unwrap_err().contains("Qa.b"));
}

#[test]
fn a_pattern_may_count_far() {
    let contract = load(&taking("3.1.0", "A: {pattern: '^0x[0-9a-fA-F]{262144}$'}")).unwrap();
    assert_eq!(answer(&contract, POST, &format!("\"0x{}\"", "a".repeat(262_144))), "ok");
    assert_eq!(answer(&contract, POST, "\"0xa\""), "400 body");
}
