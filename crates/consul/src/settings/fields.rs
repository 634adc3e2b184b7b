//! Reads one mapping of the settings. Names are not case-sensitive, since Dapr reads them with Go's JSON decoder.
//!
//! No error quotes a value, which could be a token.

use outrigger_resources::spellings;
use serde_json::{Map, Value};
use std::time::Duration;

/// A setting or a variable is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// An unknown name is close to a known one. Ignoring it could switch off a filter or TLS.
    #[error("there is no setting {written}; did you mean {meant}?")]
    Misspelt {
        /// The path of the unknown setting.
        written: String,
        /// The known name.
        meant: &'static str,
    },
    /// A value is not allowed.
    #[error("{setting} must {rule}")]
    Invalid {
        /// The path of the setting, or the name of the variable.
        setting: String,
        /// What it must be.
        rule: &'static str,
    },
}

impl SettingsError {
    pub(super) fn invalid(setting: impl Into<String>, rule: &'static str) -> Self {
        Self::Invalid { setting: setting.into(), rule }
    }
}

/// The known settings of a mapping, under their usual spelling. Reading one removes it.
pub(super) struct Fields {
    /// The path of the mapping with a trailing dot; empty at the top.
    prefix: String,
    entries: Map<String, Value>,
}

impl Fields {
    /// Keeps the entries of `given` that are `known`, and adds the paths of the others to `ignored`.
    pub(super) fn new(
        path: &str,
        given: Option<Value>,
        known: &[&'static str],
        ignored: &mut Vec<String>,
    ) -> Result<Self, SettingsError> {
        let given = match given {
            None => Map::new(),
            Some(Value::Object(given)) => given,
            Some(_) => return Err(SettingsError::invalid(path, "be a mapping")),
        };

        let prefix = if path.is_empty() { String::new() } else { format!("{path}.") };
        let mut entries = Map::new();
        for (key, value) in given {
            let written = format!("{prefix}{key}");
            match spellings::nearest(&key, known.iter().copied()) {
                None => ignored.push(written),
                Some(meant) if !meant.eq_ignore_ascii_case(&key) => {
                    return Err(SettingsError::Misspelt { written, meant });
                }
                Some(_) if value.is_null() => {}
                Some(name) => {
                    entries.insert(name.to_owned(), value);
                }
            }
        }
        Ok(Self { prefix, entries })
    }

    pub(super) fn path_of(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    pub(super) fn invalid(&self, name: &str, rule: &'static str) -> SettingsError {
        SettingsError::invalid(self.path_of(name), rule)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    pub(super) fn take(&mut self, name: &str) -> Option<Value> {
        self.entries.remove(name)
    }

    /// The settings that have not been read.
    pub(super) fn into_rest(self) -> Map<String, Value> {
        self.entries
    }

    /// The mapping `name`, which is empty if it is not set.
    pub(super) fn section(
        &mut self,
        name: &str,
        known: &[&'static str],
        ignored: &mut Vec<String>,
    ) -> Result<Self, SettingsError> {
        Self::new(&self.path_of(name), self.take(name), known, ignored)
    }

    /// A string. An empty one counts as not set.
    pub(super) fn text(&mut self, name: &str) -> Result<Option<String>, SettingsError> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let text = as_text(&value).ok_or_else(|| self.invalid(name, "be a string"))?;
        Ok(Some(text).filter(|text| !text.is_empty()))
    }

    pub(super) fn switch(&mut self, name: &str) -> Result<bool, SettingsError> {
        let Some(text) = self.text(name)? else { return Ok(false) };
        spellings::switch(&text).map_err(|_| self.invalid(name, "be true or false"))
    }

    /// A duration. A number counts nanoseconds, as in Dapr, and zero means that it is not set.
    pub(super) fn duration(&mut self, name: &str) -> Result<Option<Duration>, SettingsError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let duration = match text.parse() {
            Ok(nanoseconds) => Duration::from_nanos(nanoseconds),
            Err(_) => spellings::duration(&text)
                .map_err(|_| self.invalid(name, "be a duration such as 30s"))?,
        };
        Ok(Some(duration).filter(|duration| !duration.is_zero()))
    }

    pub(super) fn list(&mut self, name: &str) -> Result<Vec<Value>, SettingsError> {
        match self.take(name) {
            None => Ok(Vec::new()),
            Some(Value::Array(items)) => Ok(items),
            Some(_) => Err(self.invalid(name, "be a list")),
        }
    }

    pub(super) fn texts(&mut self, name: &str) -> Result<Vec<String>, SettingsError> {
        let texts: Option<_> = self.list(name)?.iter().map(as_text).collect();
        texts.ok_or_else(|| self.invalid(name, "be a list of strings; put numbers in quotes"))
    }

    /// A mapping of any names to strings.
    pub(super) fn pairs(&mut self, name: &str) -> Result<Vec<(String, String)>, SettingsError> {
        let Some(value) = self.take(name) else { return Ok(Vec::new()) };
        let pair = |(key, value): (&String, &Value)| Some((key.clone(), as_text(value)?));
        let pairs = value.as_object().and_then(|entries| entries.iter().map(pair).collect());
        pairs.ok_or_else(|| self.invalid(name, "be a mapping of strings; put numbers in quotes"))
    }
}

/// The text of a scalar. That of a fraction is lost, since YAML reads `1.10` as 1.1.
fn as_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Null => Some(String::new()),
        Value::Bool(switch) => Some(switch.to_string()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        _ => None,
    }
}
