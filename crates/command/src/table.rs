//! Table layout for the terminal: text that is too long wraps within its column.

use std::io::{IsTerminal, stdout};

/// The separator between columns.
const GAP: &str = "  ";
/// No column is made narrower than this.
const WIDTH_MIN: usize = 12;

/// The maximum line width: the terminal's, else `COLUMNS`. `None` means that lines are not wrapped.
pub(super) fn max_width() -> Option<usize> {
    let terminal = || terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
    let from_variable = || std::env::var("COLUMNS").ok()?.parse().ok();
    stdout().is_terminal().then(terminal).flatten().or_else(from_variable)
}

/// Lays out `rows`, which all have the same number of cells, as lines.
pub(super) fn lines(rows: &[Vec<String>], max_width: Option<usize>) -> Vec<String> {
    let widths = widths(rows, max_width.unwrap_or(usize::MAX));
    let mut lines = Vec::new();
    for row in rows {
        let wrapped: Vec<Vec<&str>> =
            row.iter().zip(&widths).map(|(text, width)| wrap(text, *width)).collect();
        let height = wrapped.iter().map(Vec::len).max().unwrap_or_default();
        for at in 0..height {
            let pieces = wrapped.iter().zip(&widths).map(|(cell, width)| {
                format!("{:<width$}", cell.get(at).copied().unwrap_or_default(), width = *width)
            });
            lines.push(pieces.collect::<Vec<_>>().join(GAP).trim_end().to_owned());
        }
    }
    lines
}

/// Each column is as wide as its longest cell; if the table does not fit, the widest columns shrink.
fn widths(rows: &[Vec<String>], max_width: usize) -> Vec<usize> {
    let columns = rows.first().map_or(0, Vec::len);
    let length = |at: usize| rows.iter().map(|row| row[at].chars().count()).max();
    let mut widths: Vec<usize> = (0..columns).map(|at| length(at).unwrap_or_default()).collect();
    let max_width = max_width.saturating_sub(GAP.len() * columns.saturating_sub(1));
    while widths.iter().sum::<usize>() > max_width {
        match widths.iter_mut().max() {
            Some(widest) if *widest > WIDTH_MIN => *widest -= 1,
            _ => break,
        }
    }
    widths
}

/// Breaks at blanks, and within a word that is wider than the column.
fn wrap(text: &str, width: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut rest = text;
    while let Some((end, _)) = rest.char_indices().nth(width.max(1)) {
        // A blank right after the column's last character is a valid break too.
        let within =
            if rest[end..].starts_with(' ') { end } else { rest[..end].rfind(' ').unwrap_or(0) };
        let end = if within == 0 { end } else { within };
        lines.push(rest[..end].trim_end());
        rest = rest[end..].trim_start();
    }
    lines.push(rest);
    lines
}

#[cfg(test)]
mod tests {
    use super::{lines, wrap};

    #[test]
    fn one_long_cell_does_not_widen_every_row() {
        let rows = [
            vec!["PART", "DOES", "FROM"],
            vec![
                "retry",
                "up to 2 times, with waits that double from 50ms to 5s",
                "retries.careful",
            ],
        ];
        let rows = rows.map(|row| row.into_iter().map(str::to_owned).collect::<Vec<_>>());
        let expected = "\
PART   DOES                         FROM
retry  up to 2 times, with waits    retries.careful
       that double from 50ms to 5s";
        assert_eq!(lines(&rows, Some(51)).join("\n"), expected);
        assert_eq!(lines(&rows, None).len(), 2);
    }

    #[test]
    fn words_without_blanks_are_broken() {
        assert_eq!(wrap("/a/long/path", 5), ["/a/lo", "ng/pa", "th"]);
        assert_eq!(
            wrap("\u{e4}\u{f6}\u{fc} \u{e4}\u{f6}\u{fc}", 3),
            ["\u{e4}\u{f6}\u{fc}", "\u{e4}\u{f6}\u{fc}"]
        );
        assert_eq!(wrap("", 3), [""]);
    }
}
