//! Output of commands: results on stdout in the requested format, failures on stderr.

use super::table;
use clap::ValueEnum;
use jiff::Timestamp;
use outrigger_resources::json::Json;
use serde::Serialize;
use std::io::{self, IsTerminal, Write};

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Columns for people.
    #[default]
    #[value(aliases = ["short", "wide"])]
    Table,
    /// One JSON document.
    Json,
    /// One JSON object per line.
    Jsonl,
    /// YAML.
    Yaml,
    /// Only the names, one per line.
    #[value(alias = "ids")]
    Name,
    /// `NAME=value` lines for a shell.
    Env,
}

/// `-o`, for commands that print results.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct OutputArgs {
    /// Output format.
    #[arg(short = 'o', long = "output", value_enum, default_value_t, value_name = "FORM")]
    format: OutputFormat,
    /// Short for `-o json`.
    #[arg(long, conflicts_with = "format")]
    json: bool,
}

impl OutputArgs {
    /// The format that was asked for.
    #[must_use]
    pub fn format(self) -> OutputFormat {
        if self.json { OutputFormat::Json } else { self.format }
    }
}

/// A column of a table: its title and the field it shows.
pub struct Column(pub &'static str, pub &'static str);

/// Prints `rows`, which are objects. The first column is the name.
pub fn rows(format: OutputFormat, columns: &[Column], rows: &[impl Serialize]) {
    let rows: Vec<Json> = rows.iter().map(Json::of).collect();
    match format {
        OutputFormat::Table => print_table(columns, &rows),
        OutputFormat::Json | OutputFormat::Yaml => document(format, &rows),
        OutputFormat::Jsonl => rows.iter().for_each(|row| line(&row.to_string())),
        OutputFormat::Name => {
            let name = columns.first().map_or("", |column| column.1);
            rows.iter().for_each(|row| line(&cell(&row[name])));
        }
        OutputFormat::Env => {
            for (index, row) in rows.iter().enumerate() {
                let suffix = if rows.len() > 1 { format!("_{index}") } else { String::new() };
                let Json::Object(fields) = row else { continue };
                for (field, value) in fields {
                    line(&format!("{}{suffix}={}", shell_name(field), shell_value(&cell(value))));
                }
            }
        }
    }
}

/// Prints the result of an action: `message` as the table format, else `done`, or only its field `name`.
pub fn done(format: OutputFormat, message: &str, name: &str, done: &impl Serialize) {
    match format {
        OutputFormat::Table => line(message),
        OutputFormat::Name => line(&cell(&Json::of(done)[name])),
        OutputFormat::Env => rows(format, &[], std::slice::from_ref(done)),
        format => document(format, done),
    }
}

/// Prints one object in full, with YAML as the table format. `name` is the field that holds its name.
pub fn detail(format: OutputFormat, name: &str, value: &impl Serialize) {
    match format {
        OutputFormat::Table => document(OutputFormat::Yaml, value),
        format => done(format, "", name, value),
    }
}

/// Prints one document: JSON indented for people and one line for programs, or YAML.
pub fn document(format: OutputFormat, value: &impl Serialize) {
    let is_for_people = io::stdout().is_terminal() || format == OutputFormat::Table;
    let text = match format {
        OutputFormat::Yaml => Ok(yaml(&Json::of(value))),
        _ if is_for_people && format != OutputFormat::Jsonl => serde_json::to_string_pretty(value),
        _ => serde_json::to_string(value),
    };
    line(text.unwrap_or_default().trim_end());
}

/// `value` as YAML. The serializer has no long numbers, so they pass it as words that begin with a unique mark.
fn yaml(value: &Json) -> String {
    let json = value.to_string();
    let mut mark = "digits_".to_owned();
    while json.contains(&mark) {
        mark.push('x');
    }
    let marked = value.to_value(&mut |digits| format!("{mark}{digits}").into());
    serde_saphyr::to_string(&marked).map_or(json, |yaml| yaml.replace(&mark, ""))
}

/// Prints bytes unchanged; on a terminal, adds a final newline if it is missing.
pub fn raw(bytes: &[u8]) {
    let mut out = io::stdout().lock();
    // A closed pipe (`| head -1`) is not an error.
    drop(out.write_all(bytes));
    if out.is_terminal() && !bytes.ends_with(b"\n") {
        drop(out.write_all(b"\n"));
    }
    drop(out.flush());
}

/// Prints one line to stdout.
pub fn line(text: &str) {
    drop(writeln!(io::stdout().lock(), "{text}"));
}

/// Prints one line to stderr.
pub fn note(text: &str) {
    drop(writeln!(io::stderr().lock(), "{text}"));
}

fn print_table(columns: &[Column], rows: &[Json]) {
    let titles = columns.iter().map(|column| column.0.to_owned()).collect();
    let body = rows.iter().map(|row| columns.iter().map(|column| cell(&row[column.1])).collect());
    let cells: Vec<Vec<String>> = std::iter::once(titles).chain(body).collect();
    table::lines(&cells, table::max_width()).iter().for_each(|text| line(text));
}

/// Formats a value for a table cell.
pub fn cell(value: &impl Serialize) -> String {
    Some(Json::of(value)).filter(|value| !value.is_null()).map(Json::into_text).unwrap_or_default()
}

/// A number of bytes, rounded for people.
pub fn size(bytes: u64) -> String {
    let units = [("TiB", 1_u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.1} {name}", bytes as f64 / unit as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats Unix milliseconds as an RFC 3339 timestamp.
pub fn time(millis: u64) -> String {
    let signed = i64::try_from(millis).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(signed).map_or_else(|_| millis.to_string(), |at| at.to_string())
}

/// The shell variable for a field: `httpPort` and `http.port` become `HTTP_PORT`.
fn shell_name(field: &str) -> String {
    let mut name = String::with_capacity(field.len() + 4);
    for c in field.chars() {
        match c {
            c if c.is_ascii_uppercase() && !name.is_empty() && !name.ends_with('_') => {
                name.push('_');
                name.push(c);
            }
            c if c.is_ascii_alphanumeric() => name.push(c.to_ascii_uppercase()),
            _ => name.push('_'),
        }
    }
    name
}

/// Prints a line that holds users' text: without control characters, and on a terminal wrapped between words. Further lines are
/// indented below the first.
pub fn text(text: &str) {
    let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stdout());
    let width = match terminal_size::terminal_size() {
        Some((width, _)) if is_terminal => usize::from(width.0).max(40),
        _ => usize::MAX,
    };
    for part in wrapped(text, width) {
        line(&part);
    }
}

fn wrapped(text: &str, width: usize) -> Vec<String> {
    let text = text.replace(char::is_control, " ");
    let indent = " ".repeat((text.len() - text.trim_start().len()).clamp(4, width / 2));
    let mut lines = vec![String::new()];
    for word in text.split_inclusive(' ') {
        match lines.last_mut() {
            Some(last)
                if last.trim().is_empty()
                    || last.chars().count() + word.trim_end().chars().count() <= width =>
            {
                last.push_str(word)
            }
            _ => lines.push(format!("{indent}{word}")),
        }
    }
    lines.iter().map(|line| line.trim_end().to_owned()).collect()
}

/// `text` as one word of a shell.
#[must_use]
pub fn shell_value(text: &str) -> String {
    let bare = |c: char| c.is_ascii_alphanumeric() || "-_./:@%+,".contains(c);
    if text.chars().all(bare) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::{shell_name, shell_value};

    #[test]
    fn shell_words() {
        assert_eq!(shell_name("httpPort"), "HTTP_PORT");
        assert_eq!(shell_name("app.max-concurrency"), "APP_MAX_CONCURRENCY");
        assert_eq!(shell_value("it's"), "'it'\\''s'");
        assert_eq!(shell_value("/a/b"), "/a/b");
    }
}
