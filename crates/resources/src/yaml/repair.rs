//! Tolerance for common YAML mistakes: re-indents multi-line quoted strings that other parsers accept, and explains syntax
//! errors whose cause is not where the parser reports them.

use super::{Position, hidden::hidden_character, syntax_error::SyntaxError};
use crate::codes;

/// The maximum number of times a file is re-indented and parsed again.
pub(super) const ROUNDS_MAX: usize = 16;
/// Deeper than people indent.
const INDENT: usize = 64;

/// Indents the lines of a quoted scalar, from `line` to the next line that has a quote; leading blanks in such lines
/// are insignificant. Returns `None` if the lines are indented already.
pub(super) fn indented(source: &str, line: usize) -> Option<String> {
    let indent = " ".repeat(INDENT);
    let mut text = String::with_capacity(source.len().saturating_add(1024));
    let mut inside = true;
    for (number, content) in (1..).zip(source.split_inclusive('\n')) {
        if number < line || !inside || content.trim().is_empty() {
            text.push_str(content);
            continue;
        }
        if content.starts_with(&indent) {
            return None;
        }
        text.push_str(&indent);
        text.push_str(content.trim_start_matches([' ', '\t']));
        inside = !content.contains(['"', '\'']);
    }
    Some(text)
}

/// Replaces a syntax error with its real cause, if that is a hidden character or an unfilled template.
pub(super) fn explained(source: &str, syntax_error: SyntaxError) -> SyntaxError {
    let line = usize::try_from(syntax_error.position.line).unwrap_or(usize::MAX);
    let near = (1..).zip(source.lines()).skip(line.saturating_sub(3)).take(3);
    let mut lines: Vec<(u32, &str)> = near.collect();
    lines.retain(|(number, _)| *number <= syntax_error.position.line);
    for (number, text) in lines.into_iter().rev() {
        if let Some((column, hidden)) = misplaced(text) {
            let message = format!("{hidden} is where an ordinary space is required");
            let position = Position { line: number, column };
            return SyntaxError { code: codes::HIDDEN_CHARACTER, position, message };
        }
        if number == syntax_error.position.line && text.contains("{{") {
            let message = "{{ }} is a template that was not filled in".to_owned();
            return SyntaxError { code: codes::UNFILLED, message, ..syntax_error };
        }
    }
    syntax_error
}

/// The first character that looks like a blank, in a place where a blank has a meaning.
fn misplaced(line: &str) -> Option<(u32, &'static str)> {
    let mut before = None;
    for (column, c) in (1..).zip(line.chars()) {
        if let Some(hidden) = hidden_character(c)
            && before.is_none_or(|c| ":-,{[?".contains(c))
        {
            return Some((column, hidden));
        }
        if !c.is_whitespace() {
            before = Some(c);
        }
    }
    None
}
