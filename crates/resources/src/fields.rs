//! Walking a mapping field by field: the fields that were read are remembered, so that unknown ones can be reported.
//!
//! A reader opens a mapping as [`Fields`], asks for the fields it knows and calls [`Fields::finish`]. Wrong types and
//! missing fields go to the [`Report`]; the reader goes on with `None`.

pub(crate) use crate::report::Report;
use crate::{
    codes,
    issue::{Issue, Severity, printable},
    mention::Noun,
    protection::keys::{self, UnknownKey},
    spellings::{self, nearest},
    yaml::{Node, Position, Scalar, Value},
};
use std::{collections::BTreeMap, fmt::Display, ops::RangeInclusive, sync::Arc, time::Duration};

#[cfg(test)]
thread_local! {
    /// Every field that a reader has asked for, with the path of its mapping: all fields that a file can have.
    pub(crate) static ASKED: std::cell::RefCell<std::collections::BTreeSet<(String, &'static str)>> =
        std::cell::RefCell::default();
}

/// A mapping being read.
pub(crate) struct Fields<'n> {
    node: &'n Node,
    /// The path from the document's root, for messages: `spec.metadata[0]`.
    path: String,
    asked: Vec<&'static str>,
    used: Vec<bool>,
}

impl<'n> Fields<'n> {
    /// Opens a mapping. Null counts as an empty mapping; any other type is reported.
    pub(crate) fn open(report: &mut Report, node: &'n Node, path: String) -> Option<Self> {
        let used = match &node.value {
            Value::Map(entries) => vec![false; entries.len()],
            _ if node.is_null() => Vec::new(),
            _ => {
                wrong_type(report, node, &path, "a mapping");
                return None;
            }
        };
        Some(Self { node, path, asked: Vec::new(), used })
    }

    /// Where the mapping begins.
    pub(crate) fn position(&self) -> Position {
        self.node.position
    }

    /// The mapping's path, for messages.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// The path of the field `name`, for messages.
    pub(crate) fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }

    /// The position of the value of `name`, or of the mapping if the field is absent.
    pub(crate) fn position_of(&self, name: &str) -> Position {
        self.index(name).map_or(self.node.position, |(_, node)| node.position)
    }

    /// The value of `name`; `None` when it is absent or null.
    pub(crate) fn get(&mut self, name: &'static str) -> Option<&'n Node> {
        self.asked.push(name);
        #[cfg(test)]
        ASKED.with_borrow_mut(|asked| asked.insert((self.path.clone(), name)));
        let (index, node) = self.index(name)?;
        self.used[index] = true;
        (!node.is_null()).then_some(node)
    }

    /// Whether the field `name` is present, even as null.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.index(name).is_some()
    }

    /// Whether `name` is a scalar other than null.
    pub(crate) fn is_text(&self, name: &str) -> bool {
        let node = self.index(name).map(|(_, node)| node);
        node.is_some_and(|node| !node.is_null() && matches!(node.value, Value::Scalar(_)))
    }

    /// Finds a field, ignoring case as Dapr does; an exact match takes precedence.
    fn index(&self, name: &str) -> Option<(usize, &'n Node)> {
        let Value::Map(entries) = &self.node.value else { return None };
        let exact = entries.iter().position(|entry| entry.key == name);
        let index =
            exact.or_else(|| entries.iter().position(|e| e.key.eq_ignore_ascii_case(name)))?;
        Some((index, &*entries[index].node))
    }

    fn scalar(
        &mut self,
        report: &mut Report,
        name: &'static str,
        wanted: &str,
    ) -> Option<(&'n Scalar, Position)> {
        let node = self.get(name)?;
        match &node.value {
            Value::Scalar(scalar) => Some((scalar, node.position)),
            _ => {
                wrong_type(report, node, &self.path_of(name), wanted);
                None
            }
        }
    }

    /// Reads a string. Numbers and booleans count as their text, an empty string as absent.
    pub(crate) fn text(&mut self, report: &mut Report, name: &'static str) -> Option<&'n str> {
        let (scalar, _) = self.scalar(report, name, "a text")?;
        Some(scalar.text.as_str()).filter(|text| !text.is_empty())
    }

    /// As [`Self::text`], owned.
    pub(crate) fn string(&mut self, report: &mut Report, name: &'static str) -> Option<String> {
        self.text(report, name).map(str::to_owned)
    }

    /// Reads a required string. If it is missing, reports that and returns an empty string.
    pub(crate) fn required(&mut self, report: &mut Report, name: &'static str) -> String {
        let errors = report.errors();
        let text = self.string(report, name);
        if text.is_none() && report.errors() == errors {
            self.missing(report, name);
        }
        text.unwrap_or_default()
    }

    /// Records that the value of `name`, if there is one, refers to a `noun`.
    pub(crate) fn mention(&self, report: &mut Report, name: &'static str, noun: Noun) {
        self.mention_within(report, name, noun, None);
    }

    /// The same for a topic or a secret, which is in the component `within`.
    pub(crate) fn mention_within(
        &self,
        report: &mut Report,
        name: &'static str,
        noun: Noun,
        within: Option<&str>,
    ) {
        let Some((_, node)) = self.index(name) else { return };
        if let Some(text) = node.text().filter(|text| !text.is_empty()) {
            report.mention(noun, text, name, node.position).within = within.map(str::to_owned);
        }
    }

    /// Reports that `name` is missing.
    pub(crate) fn missing(&self, report: &mut Report, name: &str) {
        let message = format!("{} is missing", self.path_of(name));
        let issue =
            Issue::error(codes::MISSING_FIELD, report.origin(self.position_of(name)), message);
        report.push(self.suggest_misspelt_key(issue, name));
    }

    /// If an unread key resembles the missing field `name`, points `issue` at that key and names it as the cause.
    pub(crate) fn suggest_misspelt_key(&self, mut issue: Issue, name: &str) -> Issue {
        let Value::Map(entries) = &self.node.value else { return issue };
        let unread = entries.iter().zip(&self.used).filter(|(_, used)| !**used);
        let mut similar = unread.filter(|(entry, _)| nearest(&entry.key, [name]).is_some());
        let Some((entry, _)) = similar.next() else { return issue };
        (issue.origin.line, issue.origin.column) =
            (entry.key_position.line, entry.key_position.column);
        issue.message += &printable(format!(", but there is {}", self.path_of(&entry.key)));
        issue.did_you_mean(Some(name))
    }

    /// Reads a boolean.
    pub(crate) fn switch(&mut self, report: &mut Report, name: &'static str) -> Option<bool> {
        let (scalar, position) = self.scalar(report, name, "true or false")?;
        let switch = spellings::switch(&scalar.text).ok();
        if switch.is_none() {
            let message =
                format!("{} needs true or false, not \"{}\"", self.path_of(name), scalar.text);
            report.error(codes::WRONG_TYPE, position, message);
        }
        switch
    }

    /// Reads an integer within `range`.
    pub(crate) fn integer<N>(
        &mut self,
        report: &mut Report,
        name: &'static str,
        range: RangeInclusive<N>,
    ) -> Option<N>
    where
        N: TryFrom<i64> + PartialOrd + Display,
    {
        let (scalar, position) = self.scalar(report, name, "a whole number")?;
        let path = self.path_of(name);
        let Some(number) = scalar.as_integer() else {
            let message = format!("{path} needs a whole number, not \"{}\"", scalar.text);
            report.error(codes::WRONG_TYPE, position, message);
            return None;
        };
        let fitting = N::try_from(number).ok().filter(|n| range.contains(n));
        if fitting.is_none() {
            let from = range.start();
            let to = range.end();
            let message = format!("{path} must be between {from} and {to}, not {number}");
            report.error(codes::BAD_VALUE, position, message);
        }
        fitting
    }

    /// Reads a number.
    pub(crate) fn number(&mut self, report: &mut Report, name: &'static str) -> Option<f64> {
        let (scalar, position) = self.scalar(report, name, "a number")?;
        let number = scalar.as_number();
        if number.is_none() {
            let message = format!("{} needs a number, not \"{}\"", self.path_of(name), scalar.text);
            report.error(codes::WRONG_TYPE, position, message);
        }
        number
    }

    /// Reads a percentage, with or without `%`. A bare value below 1 gets a warning, unless `small_is_usual`.
    pub(crate) fn percent(
        &mut self,
        report: &mut Report,
        name: &'static str,
        small_is_usual: bool,
    ) -> Option<f64> {
        let (scalar, position) = self.scalar(report, name, "a percentage")?;
        let path = self.path_of(name);
        let percent = spellings::percent(&scalar.text)
            .map_err(|bad| report.error(codes::WRONG_TYPE, position, format!("{path}: {bad}")))
            .ok()?;
        if !small_is_usual && percent > 0.0 && percent < 1.0 && !scalar.text.contains('%') {
            let message = format!("{path} is {percent} %, less than one in a hundred");
            let issue =
                Issue::new(Severity::Warning, codes::NO_UNIT, report.origin(position), message);
            report.push(issue.remedy(format!(
                "Write {} for that share of the whole, or {percent}% if it is meant.",
                percent * 100.0
            )));
        }
        Some(percent)
    }

    /// Reads a duration; a bare number counts in `unit`, or is an error if there is none.
    pub(crate) fn duration(
        &mut self,
        report: &mut Report,
        name: &'static str,
        unit: Option<Duration>,
    ) -> Option<Duration> {
        let (scalar, position) = self.scalar(report, name, "a duration")?;
        read_duration(report, scalar, position, &self.path_of(name), unit)
    }

    /// The keys of the nested mapping `name`, with their positions.
    pub(crate) fn key_positions(&self, name: &str) -> Vec<(&'n str, Position)> {
        match self.index(name).map(|(_, node)| &node.value) {
            Some(Value::Map(entries)) => {
                entries.iter().map(|entry| (entry.key.as_str(), entry.key_position)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Reads one of the words in `choices`, ignoring case.
    pub(crate) fn choice<T: Copy>(
        &mut self,
        report: &mut Report,
        name: &'static str,
        choices: &[(&'static str, T)],
    ) -> Option<T> {
        let text = self.text(report, name)?;
        if let Some((_, value)) = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)) {
            return Some(*value);
        }
        let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
        let path = self.path_of(name);
        let choices_text = alternatives(&words);
        let message = format!("{path} must be {choices_text}, not \"{text}\"");
        let issue = Issue::error(codes::BAD_VALUE, report.origin(self.position_of(name)), message);
        report.push(issue.did_you_mean(nearest(text, words)));
        None
    }

    /// Reads a list of strings. A single string counts as a list of one.
    pub(crate) fn texts(&mut self, report: &mut Report, name: &'static str) -> Option<Vec<String>> {
        let node = self.get(name)?;
        if let Some(items) = report.protections.list_at(node.position) {
            return Some(items.clone());
        }

        let items = match &node.value {
            Value::Scalar(scalar) => return Some(vec![scalar.text.clone()]),
            Value::List(items) => items,
            Value::Map(_) => {
                wrong_type(report, node, &self.path_of(name), "a list");
                return None;
            }
        };

        let mut texts = Vec::new();
        for (i, item) in items.iter().enumerate() {
            match &item.value {
                Value::Scalar(scalar) => texts.push(scalar.text.clone()),
                _ => wrong_type(report, item, &format!("{}[{i}]", self.path_of(name)), "a text"),
            }
        }
        Some(texts)
    }

    /// Reads a mapping of strings.
    pub(crate) fn text_map(
        &mut self,
        report: &mut Report,
        name: &'static str,
    ) -> Option<BTreeMap<String, String>> {
        let mut texts = BTreeMap::new();
        keys::refuse_swallowed(report, self.get(name)?, &self.path_of(name));
        for (key, node, path) in self.entries(report, name)? {
            match &node.value {
                Value::Scalar(scalar) if scalar.is_null() => {
                    texts.insert(key.to_owned(), String::new());
                }
                Value::Scalar(scalar) => {
                    texts.insert(key.to_owned(), scalar.text.clone());
                }
                _ => wrong_type(report, node, &path, "a text"),
            }
        }
        Some(texts)
    }

    /// The keys, values and paths of a mapping whose keys are user-chosen names.
    pub(crate) fn entries(
        &mut self,
        report: &mut Report,
        name: &'static str,
    ) -> Option<Vec<(&'n str, &'n Node, String)>> {
        let node = self.get(name)?;
        let Value::Map(entries) = &node.value else {
            wrong_type(report, node, &self.path_of(name), "a mapping");
            return None;
        };
        let path = self.path_of(name);
        let with_path = entries
            .iter()
            .map(|entry| (entry.key.as_str(), &*entry.node, format!("{path}.{}", entry.key)));
        Some(with_path.collect())
    }

    /// Opens a nested mapping.
    pub(crate) fn object(&mut self, report: &mut Report, name: &'static str) -> Option<Fields<'n>> {
        let node = self.get(name)?;
        Fields::open(report, node, self.path_of(name))
    }

    /// Opens a list of nested mappings.
    pub(crate) fn objects(
        &mut self,
        report: &mut Report,
        name: &'static str,
    ) -> Option<Vec<Fields<'n>>> {
        let node = self.get(name)?;
        let path = self.path_of(name);
        let Value::List(items) = &node.value else {
            wrong_type(report, node, &path, "a list");
            return None;
        };
        let open =
            |(i, item): (usize, &'n Arc<Node>)| Fields::open(report, item, format!("{path}[{i}]"));
        Some(items.iter().enumerate().filter_map(open).collect())
    }

    /// Like [`Self::finish`] for a `spec`; also reports an `auth` that was misplaced in it.
    pub(crate) fn finish_spec(mut self, report: &mut Report) {
        if let Some((index, node)) = self.index("auth") {
            self.used[index] = true;
            keys::refuse_swallowed(report, node, "spec.auth");
            let message = "spec.auth has no effect: auth belongs beside spec";
            let origin = report.origin(node.position);
            let issue = Issue::new(Severity::Warning, codes::UNKNOWN_FIELD, origin, message);
            report.push(issue.remedy("Move auth to the top level of the document."));
        }
        self.finish(report);
    }

    /// Marks the first unread field whose key passes `test` as read and returns it, so that the caller can report it.
    pub(crate) fn take_unread(
        &mut self,
        test: impl Fn(&str) -> bool,
    ) -> Option<(&'n str, Position)> {
        let Value::Map(entries) = &self.node.value else { return None };
        let (entry, used) =
            entries.iter().zip(&mut self.used).find(|(entry, used)| !**used && test(&entry.key))?;
        *used = true;
        Some((&entry.key, entry.key_position))
    }

    /// Reports the fields that were not read.
    pub(crate) fn finish(self, report: &mut Report) {
        let Value::Map(entries) = &self.node.value else { return };
        for (entry, _) in entries.iter().zip(&self.used).filter(|(_, used)| !**used) {
            let path = self.path_of(&entry.key);
            let near = nearest(&entry.key, self.asked.iter().copied());
            let origin = report.origin(entry.key_position);
            let unknown = UnknownKey { mapping: self.node.position, entry, path: &path, near };
            let issue = match (report.strict, keys::refusal(report, &unknown)) {
                (Some(code), lost) => {
                    let issue =
                        Issue::error(code, origin, format!("{path} is not known at this place"));
                    match lost {
                        Some(lost) => issue.remedy(lost.remedy),
                        None => issue.did_you_mean(near),
                    }
                }
                (None, Some(lost)) => lost,
                (None, None) => {
                    let message = format!("{path} is not known and has no effect");
                    Issue::new(Severity::Warning, codes::UNKNOWN_FIELD, origin, message)
                        .did_you_mean(near)
                }
            };
            report.push(issue);
        }
    }
}

/// `a, b or c`.
pub(crate) fn alternatives(words: &[&str]) -> String {
    match words {
        [all @ .., last] if !all.is_empty() => format!("{} or {last}", all.join(", ")),
        _ => words.concat(),
    }
}

pub(crate) fn read_duration(
    report: &mut Report,
    scalar: &Scalar,
    position: Position,
    path: &str,
    unit: Option<Duration>,
) -> Option<Duration> {
    if scalar.text.is_empty() {
        return None;
    }
    let text = scalar.text.trim();
    let parsed = match unit {
        Some(unit) => spellings::duration_or(text, unit),
        None => spellings::duration(text),
    };

    // Elsewhere a bare number has a traditional unit; in policies people mistake it for seconds.
    let bare = text != "0" && text.bytes().all(|byte| byte.is_ascii_digit());
    if bare && parsed.is_ok() && path.starts_with("spec.policies.") {
        let message = format!("{path}: {text} has no unit and counts as {text}ms");
        let issue = Issue::new(Severity::Warning, codes::NO_UNIT, report.origin(position), message);
        report.push(issue.remedy(format!("Write {text}ms, or {text}s if seconds are meant.")));
    }
    parsed.map_err(|bad| report.error(codes::BAD_DURATION, position, format!("{path}: {bad}"))).ok()
}

pub(crate) fn wrong_type(report: &mut Report, node: &Node, path: &str, wanted: &str) {
    let path = if path.is_empty() { "the document" } else { path };
    let message = format!("{path} needs {wanted}, not {}", node.describe());
    report.error(codes::WRONG_TYPE, node.position, message);
}
