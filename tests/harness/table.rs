//! The tables of `docs/reference/connectors.md`: what each system can do, as its tests have seen it.
//!
//! A suite runs the same cases on every system and records each result. [`Table::check`] compares that with the
//! page, so that a difference is either fixed or documented:
//!
//! ```text
//! let mut table = Table::of("State");
//! table.note("Redis", "etags", Ok(()));
//! table.note("Redis", "history", Err(anyhow!("..")));   // a `no`, unless the page says otherwise
//! table.check();
//! ```
//!
//! `WRITE_TABLES=1` writes the page instead. Columns stand in the order of their first note, rows too.

use crate::tools;
use anyhow::{Context, Result};
use std::{
    fmt::Write,
    fs,
    sync::{Mutex, PoisonError},
};

const PAGE: &str = "docs/reference/connectors.md";
const HEAD: &str = "# What each system can do\n\nWritten by the tests in `tests/connectors` with `WRITE_TABLES=1`.\n";

/// One table: a column for each system, and a row for each case.
#[derive(Debug)]
pub struct Table {
    block: &'static str,
    systems: Vec<String>,
    rows: Vec<(String, Vec<String>)>,
    /// The errors of failed cases, shown if the page expects them to pass.
    reasons: String,
}

impl Table {
    /// The table under the heading `block`.
    #[must_use]
    pub fn of(block: &'static str) -> Self {
        Self { block, systems: Vec::new(), rows: Vec::new(), reasons: String::new() }
    }

    /// Records the result of the case `what` on `system`.
    pub fn note(&mut self, system: &str, what: &str, outcome: Result<()>) {
        let cell = match outcome {
            Ok(()) => "yes",
            Err(reason) => {
                let _ = writeln!(self.reasons, "{system}, {what}: {reason:#}");
                "no"
            }
        };
        let column = self.systems.iter().position(|known| known == system).unwrap_or_else(|| {
            self.systems.push(system.to_owned());
            self.systems.len() - 1
        });
        let row = self.rows.iter().position(|(known, _)| known == what).unwrap_or_else(|| {
            self.rows.push((what.to_owned(), Vec::new()));
            self.rows.len() - 1
        });
        let cells = &mut self.rows[row].1;
        cells.resize(cells.len().max(column + 1), String::new());
        cells[column] = cell.to_owned();
    }

    /// Compares the table with the page, or writes it there.
    ///
    /// # Panics
    /// When they differ.
    pub fn check(&self) {
        let written = self.compare().expect("the page of the connectors");
        let block = self.block;
        let reasons = &self.reasons;
        assert!(
            written,
            "{PAGE} has another table under {block}. If what was seen is right, run the test with WRITE_TABLES=1.\n\
             {}\n{reasons}",
            self.render()
        );
    }

    /// Whether the page has this table.
    fn compare(&self) -> Result<bool> {
        // The tables of one page are checked concurrently.
        static PAGE_LOCK: Mutex<()> = Mutex::new(());
        let _alone = PAGE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let path = tools::root().join(PAGE);
        let page = fs::read_to_string(&path).unwrap_or_else(|_| HEAD.to_owned());
        let heading = format!("\n## {}\n", self.block);
        let table = self.render();
        let (before, after) = match page.split_once(&heading) {
            Some((before, rest)) => {
                let end = rest.find("\n## ").unwrap_or(rest.len());
                (before, rest.split_at(end))
            }
            None => (page.as_str(), ("", "")),
        };
        // Keep the hand-written text under the table.
        let old = after.0.trim_start_matches('\n');
        let length = old.split_inclusive('\n').take_while(|line| line.starts_with('|'));
        let (old, prose) = old.split_at(length.map(str::len).sum());
        if old == table {
            return Ok(true);
        }
        if std::env::var_os("WRITE_TABLES").is_none() {
            return Ok(false);
        }
        let page = format!("{before}{heading}\n{table}{prose}{}", after.1);
        fs::write(&path, page).with_context(|| path.display().to_string())?;
        Ok(true)
    }

    fn render(&self) -> String {
        let mut text = format!(
            "| |{}\n",
            self.systems.iter().map(|name| format!(" {name} |")).collect::<String>()
        );
        let _ = writeln!(text, "|---|{}", "---|".repeat(self.systems.len()));
        for (what, cells) in &self.rows {
            let cell = |column| cells.get(column).map_or("", String::as_str);
            let cells: String =
                (0..self.systems.len()).map(|column| format!(" {} |", cell(column))).collect();
            let _ = writeln!(text, "| {what} |{cells}");
        }
        text
    }
}
