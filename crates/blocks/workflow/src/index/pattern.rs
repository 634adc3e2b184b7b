//! The pattern of an error message: its words, without those that differ from one instance to the next. Pure.

use serde_json::Value;

/// Stands for one or more words that are data.
const PLACEHOLDER: &str = "#";
/// How many words of a message count.
const WORDS_MAX: usize = 100;
/// The largest input that is searched for data, and how many values are taken.
const INPUT_BYTES_MAX: usize = 256 << 10;
const VALUES_MAX: usize = 2_000;
/// From this length on, a word of hexadecimal digits is an id even if it has only letters.
const HEXADECIMAL_MIN: usize = 6;
/// After these words, a number from 400 to 599 is the status of a response. That tells one fault from another.
const BEFORE_STATUS: [&str; 7] = ["http", "status", "code", "error", "answered", "returned", "got"];

/// The values that belong to one instance, each as its words.
#[derive(Default)]
pub(super) struct Data(Vec<Vec<String>>);

impl Data {
    pub(super) fn add(&mut self, value: &str) {
        let value = Vec::from_iter(words(value).map(str::to_owned));
        if !value.is_empty() && self.0.len() < VALUES_MAX {
            self.0.push(value);
        }
    }

    /// Adds the strings of a JSON document, but not the names of its fields: a missing field is part of a bug.
    pub(super) fn add_json(&mut self, json: &str) {
        if json.len() > INPUT_BYTES_MAX {
            return;
        }
        let mut values = Vec::from_iter(serde_json::from_str::<Value>(json).ok());
        while let Some(value) = values.pop() {
            match value {
                Value::String(text) => self.add(&text),
                Value::Array(items) => values.extend(items),
                Value::Object(fields) => values.extend(fields.into_values()),
                _ => {}
            }
        }
    }

    pub(super) fn pattern(&self, message: &str) -> String {
        let words = Vec::from_iter(words(message));
        let mut pattern = Vec::new();
        let mut at = 0;
        while let Some(word) = words.get(at) {
            let rest = &words[at..];
            let is_next = |value: &&Vec<String>| {
                rest.get(..value.len()).is_some_and(|words| **value == words)
            };
            let value_length = self.0.iter().filter(is_next).map(Vec::len).max();
            let is_data = value_length.is_some() || is_variable(word) && !is_status(&words, at);
            if !is_data {
                pattern.push(*word);
            } else if pattern.last() != Some(&PLACEHOLDER) {
                pattern.push(PLACEHOLDER);
            }
            at += value_length.unwrap_or(1);
        }
        pattern.join(" ")
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_separator =
        |character: char| !character.is_alphanumeric() && !"-_.@".contains(character);
    let words = text.split(is_separator).map(|word| word.trim_matches(['.', '-']));
    words.filter(|word| !word.is_empty()).take(WORDS_MAX)
}

/// Whether `word` is a number, an id, a time or an address.
fn is_variable(word: &str) -> bool {
    word.contains(|character: char| character.is_ascii_digit() || character == '@')
        || word.len() >= HEXADECIMAL_MIN
            && word.chars().all(|character| character.is_ascii_hexdigit())
}

fn is_status(words: &[&str], at: usize) -> bool {
    let announces =
        |word: &str| BEFORE_STATUS.iter().any(|keyword| keyword.eq_ignore_ascii_case(word));
    // Python's `requests` begins with the status: `503 Server Error`.
    words[at].parse::<u16>().is_ok_and(|number| (400..600).contains(&number))
        && (at > 0 && announces(words[at - 1]) || at == 0 && words.get(2) == Some(&"Error"))
}
