//! Table layout for the terminal: text that is too long wraps within its column.

use std::io::{IsTerminal, stdout};

/// What stands between two columns.
const GAP: &str = "  ";
/// No column is made narrower than this.
const WIDTH_MIN: usize = 12;

/// How many characters a line may have: those of the terminal, or what `COLUMNS` says. Programs get whole lines.
pub(super) fn room() -> Option<usize> {
    let terminal = || terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
    let said = || std::env::var("COLUMNS").ok()?.parse().ok();
    stdout().is_terminal().then(terminal).flatten().or_else(said)
}

/// The lines of a table of `rows`, which all have as many cells.
pub(super) fn lines(rows: &[Vec<String>], room: Option<usize>) -> Vec<String> {
    let widths = widths(rows, room.unwrap_or(usize::MAX));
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

/// As wide as the longest cell; where that is too much, the widest columns give way.
fn widths(rows: &[Vec<String>], room: usize) -> Vec<usize> {
    let columns = rows.first().map_or(0, Vec::len);
    let length = |at: usize| rows.iter().map(|row| row[at].chars().count()).max();
    let mut widths: Vec<usize> = (0..columns).map(|at| length(at).unwrap_or_default()).collect();
    let room = room.saturating_sub(GAP.len() * columns.saturating_sub(1));
    while widths.iter().sum::<usize>() > room {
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
        // A blank right after the column is as good as one within.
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
