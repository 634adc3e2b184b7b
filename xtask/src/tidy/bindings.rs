//! Finds statements such as `let (a, b) = (x, y);`, whose reader has to count to see which name gets which value.

use super::{Source, text::is_generated, tokens::Tokens};

/// Copies of released code, which never change.
const RELEASED: &str = "tests/released";

pub(super) fn check(source: &Source) -> Vec<String> {
    if !source.is_rust() || is_generated(&source.path) || source.path.starts_with(RELEASED) {
        return Vec::new();
    }

    let tokens = Tokens::of(&source.text);
    let mut findings = Vec::new();
    for at in 0..tokens.len() {
        if tokens.text(at) == "let" && binds_several_values(&tokens, at + 1) {
            let line = tokens.at(at).line;
            findings
                .push(format!("{}: line {line}: give each binding its own `let`", source.shown()));
        }
    }
    findings
}

fn binds_several_values(tokens: &Tokens<'_>, pattern: usize) -> bool {
    if !is_tuple(tokens, pattern) {
        return false;
    }
    let equals = tokens.find(pattern, &["=", ";"]);
    let value = equals + 1;
    // `if let` and `let .. else` test several values at once. There, no semicolon follows the tuple.
    tokens.text(equals) == "=" && is_tuple(tokens, value) && tokens.text(tokens.after(value)) == ";"
}

/// Whether parentheses with two or more elements open at `open`.
fn is_tuple(tokens: &Tokens<'_>, open: usize) -> bool {
    if tokens.text(open) != "(" {
        return false;
    }
    let comma = tokens.find(open + 1, &[","]);
    tokens.text(comma) == "," && tokens.text(comma + 1) != ")"
}

#[cfg(test)]
mod tests {
    use super::{Source, check};

    fn findings(path: &str, text: &str) -> Vec<String> {
        check(&Source { path: path.into(), text: text.to_owned() })
    }

    #[test]
    fn several_values_in_one_let_are_refused() {
        for statement in [
            "let (a, b) = (x, y);",
            "let (mut a, _): (u8, Vec<u8>) = (f(1, 2), vec![]);",
            "let (a, (b, c)) =\n    (\n x,\n pair(),\n);",
        ] {
            let text = format!("fn f() {{\n{statement}\n}}");
            assert_eq!(findings("a.rs", &text), ["a.rs: line 2: give each binding its own `let`"]);
            assert!(findings("tests/released/a.rs", &text).is_empty());
        }
    }

    #[test]
    fn taking_one_value_apart_and_testing_several_are_allowed() {
        for statement in [
            "let (a, b) = pair(x, y);",
            "let pair = (x, y);",
            "let (a, b) = (x, y).into();",
            "let (a, b) = if c { (x, y) } else { (y, x) };",
            "let (a, b); (a, b) = (x, y);",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (Some(a), 1) = (x, y) {};",
            "// let (a, b) = (x, y);",
            "f(\"let (a, b) = (x, y);\");",
        ] {
            assert!(findings("a.rs", statement).is_empty(), "{statement}");
        }
    }
}
