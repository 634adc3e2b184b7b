//! Table layout for the terminal: text that is too long wraps within its column. If that would break words, the widest
//! columns go below their rows.

use std::io::{IsTerminal, stdout};

/// The separator between columns.
const GAP: &str = "  ";
/// What stands before a cell that is below its row.
const INDENT: &str = "    ";
/// No column is made narrower than this.
const WIDTH_MIN: usize = 12;

/// The maximum line width: the terminal's, else `COLUMNS`. `None` means that lines are not wrapped.
pub(super) fn max_width() -> Option<usize> {
    if stdout().is_terminal()
        && let Some((width, _)) = terminal_size::terminal_size()
    {
        return Some(usize::from(width.0));
    }
    std::env::var("COLUMNS").ok()?.parse().ok()
}

/// Lays out `rows`, which all have the same number of cells, as lines. The first row has the titles.
pub(super) fn lines(rows: &[Vec<String>], max_width: Option<usize>) -> Vec<String> {
    let max_width = max_width.unwrap_or(usize::MAX);
    let mut beside: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).collect();
    let mut below = Vec::new();
    let longest = |column: usize, length: fn(&str) -> usize| {
        rows.iter().map(|row| length(&row[column])).max().unwrap_or_default()
    };
    let cell_width = |text: &str| text.chars().count();
    let word_width =
        |text: &str| text.split(' ').map(|word| word.chars().count()).max().unwrap_or_default();
    let widths = loop {
        let widths =
            widths(beside.iter().map(|column| longest(*column, cell_width)).collect(), max_width);
        let fits = widths.iter().map(|width| width + GAP.len()).sum::<usize>()
            <= max_width.saturating_add(GAP.len())
            && beside
                .iter()
                .zip(&widths)
                .all(|(column, width)| longest(*column, word_width) <= *width);
        if fits {
            break widths;
        }

        match (1..beside.len()).max_by_key(|at| longest(beside[*at], cell_width)) {
            Some(widest) => below.push(beside.remove(widest)),
            None => break widths,
        }
    };

    // Errors and reasons are the last columns, and matter most.
    below.sort_unstable_by(|a, b| b.cmp(a));
    let mut lines = Vec::new();
    for (number, row) in rows.iter().enumerate() {
        let wrapped: Vec<Vec<&str>> =
            beside.iter().zip(&widths).map(|(column, width)| wrap(&row[*column], *width)).collect();
        let height = wrapped.iter().map(Vec::len).max().unwrap_or_default();
        for at in 0..height {
            let pieces = wrapped.iter().zip(&widths).map(|(cell, width)| {
                format!("{:<width$}", cell.get(at).copied().unwrap_or_default(), width = *width)
            });
            lines.push(pieces.collect::<Vec<_>>().join(GAP).trim_end().to_owned());
        }

        for column in below.iter().filter(|column| number > 0 && !row[**column].is_empty()) {
            let text = format!("{}: {}", rows[0][*column].to_lowercase(), row[*column]);
            let pieces = wrap(&text, max_width.saturating_sub(INDENT.len()));
            lines.extend(pieces.into_iter().map(|piece| format!("{INDENT}{piece}")));
        }
    }
    lines
}

/// Each column is as wide as its longest cell; if the table does not fit, the widest columns shrink.
fn widths(mut widths: Vec<usize>, max_width: usize) -> Vec<usize> {
    let max_width = max_width.saturating_sub(GAP.len() * widths.len().saturating_sub(1));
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
    fn columns_go_below_their_row_before_words_are_broken() {
        let rows = [
            ["AT", "EVENT", "DATA", "ERROR"],
            [
                "2026-03-01T09:30:12.000Z",
                "failed",
                r#"{"account":9007199254740993}"#,
                "the bank has refused the card",
            ],
            ["2026-03-01T09:30:13.000Z", "ended", "", ""],
        ];

        let expected = r#"AT                        EVENT
2026-03-01T09:30:12.000Z  failed
    error: the bank has refused the card
    data: {"account":9007199254740993}
2026-03-01T09:30:13.000Z  ended"#;
        assert_eq!(
            lines(&rows.map(|row| row.map(str::to_owned).to_vec()), Some(50)).join("\n"),
            expected
        );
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
