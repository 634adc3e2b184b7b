//! Finds habits that hide what code does: the name `it`, a condition in a combinator, and a conversion to a header that fails for
//! text outside ASCII. Tests may have them.

use super::{Source, text::is_generated, tokens::Tokens};
use std::path::Path;

const VAGUE_NAME: &str = "`it` says nothing: name what it holds";
const HIDDEN_CONDITION: &str = "this filter ignores its value: write the condition as an `if`";
const ASCII_HEADER: &str = "this refuses all letters outside ASCII: use `calls::header_value`";

pub(super) fn check(source: &Source) -> Vec<String> {
    if !source.is_rust() || !is_product_code(&source.path) {
        return Vec::new();
    }

    let tokens = Tokens::of(&source.text);
    let mut findings = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        if begins_with(&tokens, at, &["#", "[", "cfg", "(", "test", ")", "]"]) {
            let body = tokens.find(at, &["{", ";"]);
            at = tokens.after(body);
            continue;
        }

        let line = tokens.at(at).line;
        if tokens.text(at) == "it" {
            findings.push(format!("{}: line {line}: {VAGUE_NAME}", source.shown()));
        } else if begins_with(&tokens, at, &["filter", "(", "|", "_", "|"]) {
            findings.push(format!("{}: line {line}: {HIDDEN_CONDITION}", source.shown()));
        } else if is_ascii_conversion(&tokens, at) {
            findings.push(format!("{}: line {line}: {ASCII_HEADER}", source.shown()));
        }
        at += 1;
    }
    findings
}

fn is_product_code(path: &Path) -> bool {
    let is_test = path.iter().any(|part| part == "tests" || part == "tests.rs");
    let is_source = path.starts_with("crates") && path.iter().any(|part| part == "src");
    is_source && !is_test && !is_generated(path)
}

fn is_ascii_conversion(tokens: &Tokens<'_>, at: usize) -> bool {
    let is_call_of = |function| begins_with(tokens, at, &["HeaderValue", "::", function]);
    is_call_of("from_str") || is_call_of("try_from")
}

fn begins_with(tokens: &Tokens<'_>, at: usize, texts: &[&str]) -> bool {
    texts.iter().zip(at..).all(|(text, index)| tokens.text(index) == *text)
}

#[cfg(test)]
mod tests {
    use super::{ASCII_HEADER, HIDDEN_CONDITION, Source, VAGUE_NAME, check};

    fn findings(path: &str, text: &str) -> Vec<String> {
        check(&Source { path: path.into(), text: text.to_owned() })
    }

    #[test]
    fn the_habits_are_refused_outside_tests() {
        for (code, finding) in [
            ("let it = 1;", VAGUE_NAME),
            ("a.filter(|_| b)", HIDDEN_CONDITION),
            ("a.map(HeaderValue::try_from)", ASCII_HEADER),
        ] {
            let after_tests = format!("#[cfg(test)] mod tests {{ {code} }}\nfn f() {{ {code} }}");
            let expected = format!("crates/a/src/lib.rs: line 2: {finding}");
            assert_eq!(findings("crates/a/src/lib.rs", &after_tests), [expected]);
            assert!(findings("crates/a/src/tests/b.rs", code).is_empty());
        }
    }

    #[test]
    fn comments_texts_and_other_filters_are_allowed() {
        let code = "// it\nf(\"it\").filter(|item| item.is_ok());";
        assert!(findings("crates/a/src/lib.rs", code).is_empty());
    }
}
