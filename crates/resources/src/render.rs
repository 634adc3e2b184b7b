//! Renders a diagnostic for a person: position, message, the source line with a caret, and the remedy.

use crate::issue::{Issue, Origin, masked};

/// The maximum number of characters shown of a line.
const WIDTH: usize = 120;

/// Formats an issue as a compiler would. `source` is the text of the issue's file; if it does not have the issue's
/// line, the excerpt is left out.
#[must_use]
pub fn render(issue: &Issue, source: &str) -> String {
    let mut text = format!("{}[{}]: {}\n", issue.severity, issue.code, issue.message);
    text.push_str(&format!("  --> {}\n", issue.origin));
    if let Some(lines) = excerpt(&issue.origin, source) {
        let margin = " ".repeat(issue.origin.line.to_string().len());
        text.push_str(&format!(" {margin} |\n {}\n", lines.replace('\n', "\n ")));
    }
    if !issue.remedy.is_empty() {
        text.push_str(&format!("  help: {}\n", issue.remedy));
    }
    text
}

/// The line at `origin` with its number, and a caret below it; `None` for a file as a whole.
#[must_use]
pub fn excerpt(origin: &Origin, source: &str) -> Option<String> {
    let (line, column, length) = marked(origin, source)?;
    let number = origin.line.to_string();
    let margin = " ".repeat(number.len());
    let caret = format!("{}{}", " ".repeat(column), "^".repeat(length));
    Some(format!("{number} | {line}\n{margin} | {caret}"))
}

/// The line's text, and the caret's column and length.
fn marked(origin: &Origin, source: &str) -> Option<(String, usize, usize)> {
    let index = usize::try_from(origin.line.checked_sub(1)?).ok()?;
    let column = usize::try_from(origin.column.saturating_sub(1)).ok()?;
    let line: Vec<char> = masked(source.lines().nth(index)?).chars().collect();
    let column = column.min(line.len());
    // Of a long line, show the part around the caret.
    let start = if column < WIDTH { 0 } else { column - WIDTH / 2 };
    let shown = &line[start..line.len().min(start + WIDTH)];
    let column = column - start;
    let word = shown.iter().skip(column).take_while(|c| !c.is_whitespace() && **c != ':').count();
    // Control characters would move the cursor, or worse; each becomes one blank, so that the caret stays right.
    let shown = shown.iter().map(|c| if c.is_control() { ' ' } else { *c }).collect::<String>();
    Some((shown.trim_end().to_owned(), column, word.max(1)))
}

#[cfg(test)]
mod tests {
    use super::render;
    use crate::load::parse;
    use std::path::Path;

    #[test]
    fn a_line_and_a_caret() {
        let source = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: store\n\
                      spec:\n  type: state.redis\n  verison: v1\n";
        let (resources, issues) = parse(Path::new("dir/store.yaml"), source.as_bytes());
        assert_eq!((resources.len(), issues.len()), (1, 1));
        assert_eq!(
            render(&issues[0], source),
            "warning[OUTR-0113]: spec.verison is not known and has no effect\n\
             \x20 --> dir/store.yaml:7:3\n\
             \x20  |\n 7 |   verison: v1\n   |   ^^^^^^^\n\
             \x20 help: Did you mean version?\n"
        );
    }

    #[test]
    fn passwords_and_keys_are_hidden() {
        let line = "{url: http://ann:p@ss@host/a, value: 000102030405060708090a0b0c0d0e0f}";
        assert_eq!(
            super::masked(line),
            format!("{{url: http://********@host/a, value: {}}}", "*".repeat(32))
        );
    }

    #[test]
    fn missing_source_and_long_lines_are_handled() {
        let (_, issues) = parse(Path::new("x.yaml"), b"a: [");
        assert!(!render(&issues[0], "").contains('^'));
        let long = format!("a: {}\x1b[31m", "x".repeat(500));
        let (_, issues) = parse(Path::new("x.yaml"), long.as_bytes());
        let shown = render(&issues[0], &long);
        assert!(!shown.contains('\x1b') && shown.lines().all(|line| line.len() < 200), "{shown}");
    }
}
