//! The settings of policies as rows of tables. A row gives the key, the type with its bounds, the field that holds the
//! value, and the description. Parsing, the JSON Schema and the tables of the reference page all derive from the rows;
//! a setting's default is that of the struct that holds it.

use crate::{
    codes,
    fields::{Fields, Report, alternatives},
    yaml::Position,
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

/// A bare number in this kind counts milliseconds.
pub(super) const UNIT: Option<Duration> = Some(Duration::from_millis(1));
pub(super) const PERCENT: RangeInclusive<f64> = 0.0..=100.0;
pub(super) const COUNTS: RangeInclusive<i64> = 1..=1_000_000;
/// The maximum number of headers that a policy names.
pub(super) const HEADERS_MAX: usize = 16;

/// A settings struct that is described by a table of rows.
pub(super) trait SettingsTable: Default + 'static {
    const ROWS: &'static [Setting<Self>];

    /// Reports conflicting settings, and computes the values that depend on several of them.
    fn complete(&mut self, _report: &mut Report, _given: &Section<'_>) {}
}

pub(super) struct Setting<T: 'static> {
    /// The key, prefixed with its mapping's key if it is nested: `ejection.interval`. The mapping's row must come
    /// first.
    pub(super) key: &'static str,
    pub(super) means: &'static str,
    /// The default as text; empty to show the struct's default value. [`REQUIRED`] marks a required setting.
    pub(super) default: &'static str,
    /// Returns the field for the value. When parsing, it is called only for settings that are given, so it may create
    /// optional parents.
    pub(super) slot: fn(&mut T) -> Slot<'_>,
}

pub(super) const REQUIRED: &str = "required";

/// Builds rows, each from a doc comment, `"key"`, an optional `or "default as text"`, and `=> slot`.
macro_rules! settings {
    ($($(#[doc = $means:literal])+ $key:literal $(or $default:literal)? => $slot:expr,)+) => {
        &[$($crate::resiliency::setting::Setting {
            key: $key,
            means: concat!($($means),+),
            default: concat!($($default)?),
            slot: $slot,
        }),+]
    };
}
pub(super) use settings;

/// The field that holds a setting's value, with its type and bounds.
pub(super) enum Slot<'a> {
    Time(&'a mut Duration),
    /// A duration that is not zero.
    Span(&'a mut Duration),
    /// A percentage in files, stored as a share from 0 to 1.
    Percent(&'a mut f64, RangeInclusive<f64>),
    Number(&'a mut f64, RangeInclusive<f64>),
    Whole(&'a mut dyn Whole, RangeInclusive<i64>),
    Switch(&'a mut bool),
    Word(Box<dyn Word + 'a>),
    Text(&'a mut String, Check),
    Texts(&'a mut Vec<String>, Check),
    /// Codes and ranges of them, `429,500-599`.
    Statuses(&'a mut Vec<RangeInclusive<u16>>, RangeInclusive<u16>),
    /// Headers by name, in lower case.
    Headers(&'a mut BTreeMap<String, String>),
    /// The key of a per-caller limit.
    By(&'a mut Option<KeyBy>),
    /// Settings with rows of their own.
    Mapping,
}

/// A validator for a string, and the message for a string that fails it.
#[derive(Clone, Copy)]
pub(super) struct Check(pub(super) fn(&str) -> bool, pub(super) &'static str);

pub(super) const ANY: Check = Check(|_| true, "");
pub(super) const NAME: Check = Check(is_header_name, "is not a valid name");
pub(super) const HEADER: Check = Check(is_header_name, "cannot be the name of a header");

/// An integer field of any width.
pub(super) trait Whole {
    fn get(&self) -> i64;
    fn set(&mut self, number: i64);
}

impl<N: Copy + TryFrom<i64> + TryInto<i64>> Whole for N {
    fn get(&self) -> i64 {
        (*self).try_into().unwrap_or(i64::MAX)
    }

    fn set(&mut self, number: i64) {
        *self = N::try_from(number).unwrap_or(*self);
    }
}

/// One of several words, each of which stands for a value.
pub(super) trait Word {
    fn words(&self) -> Vec<&'static str>;
    fn set(&mut self, index: usize);
    fn get(&self) -> Option<&'static str>;
}

struct OneOf<'a, T: 'static>(&'a mut T, &'static [(&'static str, T)]);

impl<T: Clone + PartialEq> Word for OneOf<'_, T> {
    fn words(&self) -> Vec<&'static str> {
        self.1.iter().map(|(word, _)| *word).collect()
    }

    fn set(&mut self, index: usize) {
        self.0.clone_from(&self.1[index].1);
    }

    fn get(&self) -> Option<&'static str> {
        self.1.iter().find(|(_, value)| value == self.0).map(|(word, _)| *word)
    }
}

impl<'a> Slot<'a> {
    pub(super) fn word<T>(to: &'a mut T, words: &'static [(&'static str, T)]) -> Self
    where
        T: Clone + PartialEq,
    {
        Self::Word(Box::new(OneOf(to, words)))
    }

    /// A nested mapping. Evaluating the argument creates the struct that holds its settings.
    pub(super) fn mapping<T>(_settings: &mut T) -> Self {
        Self::Mapping
    }

    /// Reads the field `name` into the slot. Returns whether it had a valid value.
    fn read(self, report: &mut Report, fields: &mut Fields<'_>, name: &'static str) -> bool {
        fn put<T>(to: &mut T, value: Option<T>) -> bool {
            value.map(|value| *to = value).is_some()
        }
        match self {
            Self::Time(to) => put(to, fields.duration(report, name, UNIT)),
            Self::Span(to) => {
                let span = fields.duration(report, name, UNIT);
                if span.is_some_and(|span| span.is_zero()) {
                    refuse(report, fields, name, "must be longer than zero");
                }
                put(to, span.filter(|span| !span.is_zero()))
            }
            Self::Percent(to, range) => {
                let small_is_usual = !range.contains(&0.0) || fields.path().contains(".faults.");
                let percent = fields.percent(report, name, small_is_usual);
                put(
                    to,
                    within(report, fields, name, &range, percent).map(|percent| percent / 100.0),
                )
            }
            Self::Number(to, range) => {
                let number = fields.number(report, name);
                put(to, within(report, fields, name, &range, number))
            }
            Self::Whole(to, range) => {
                fields.integer(report, name, range).map(|whole| to.set(whole)).is_some()
            }
            Self::Switch(to) => put(to, fields.switch(report, name)),
            Self::Word(mut to) => {
                let words: Vec<_> = to.words().into_iter().zip(0..).collect();
                fields.choice(report, name, &words).map(|index| to.set(index)).is_some()
            }
            Self::Text(to, check) => {
                let text = fields
                    .string(report, name)
                    .filter(|text| accept(report, fields, name, check, std::slice::from_ref(text)));
                put(to, text)
            }
            Self::Texts(to, check) => {
                let texts = fields.texts(report, name);
                put(to, texts.filter(|texts| accept(report, fields, name, check, texts)))
            }
            Self::Statuses(to, range) => put(to, statuses(report, fields, name, &range)),
            Self::Headers(to) => put(to, headers(report, fields, name)),
            Self::By(to) => {
                *to = read_by(report, fields, name);
                to.is_some()
            }
            Self::Mapping => true,
        }
    }

    /// The slot's JSON Schema.
    pub(super) fn schema(&self) -> Value {
        match self {
            Self::Time(_) | Self::Span(_) => json!({"$ref": "#/$defs/duration"}),
            Self::Percent(_, range) | Self::Number(_, range) => {
                json!({"type": "number", "minimum": range.start(), "maximum": range.end()})
            }
            Self::Whole(_, range) => {
                json!({"type": "integer", "minimum": range.start(), "maximum": range.end()})
            }
            Self::Switch(_) => json!({"type": "boolean"}),
            Self::Word(word) => json!({"enum": word.words()}),
            Self::Text(..) => json!({"type": "string"}),
            Self::Texts(..) => json!({"type": ["array", "string"], "items": {"type": "string"}}),
            Self::Statuses(..) => json!({"type": ["string", "integer"]}),
            Self::Headers(_) => {
                json!({"type": "object", "additionalProperties": {"type": "string"}})
            }
            Self::By(_) => json!({"$ref": "#/$defs/keyBy"}),
            Self::Mapping => json!({"type": "object", "additionalProperties": false}),
        }
    }

    /// The slot's type and bounds, for the reference page.
    pub(super) fn kind(&self) -> String {
        match self {
            Self::Time(_) | Self::Span(_) => "duration".to_owned(),
            Self::Percent(_, range) => format!("{} to {} %", range.start(), range.end()),
            Self::Number(_, range) => format!("{} to {}", range.start(), range.end()),
            Self::Whole(_, range) => format!("{} to {}", range.start(), size(*range.end())),
            Self::Switch(_) => "`true`, `false`".to_owned(),
            Self::Word(word) => format!("`{}`", word.words().join("`, `")),
            Self::Text(..) => "text".to_owned(),
            Self::Texts(..) => "list of texts".to_owned(),
            Self::Statuses(_, range) => format!("codes, {} to {}", range.start(), range.end()),
            Self::Headers(_) => "headers".to_owned(),
            Self::By(_) => "[`by`](#by)".to_owned(),
            Self::Mapping => "mapping".to_owned(),
        }
    }

    /// The slot's current value, for the reference page.
    pub(super) fn shown(&self) -> String {
        match self {
            Self::Time(time) | Self::Span(time) if time.is_zero() => "0".to_owned(),
            Self::Time(time) | Self::Span(time) => format!("{time:?}"),
            Self::Percent(share, _) => ((**share * 1e6).round() / 1e4).to_string(),
            Self::Number(number, _) => number.to_string(),
            Self::Whole(whole, _) => size(whole.get()),
            Self::Switch(switch) => format!("`{switch}`"),
            Self::Word(word) => word.get().map(|word| format!("`{word}`")).unwrap_or_default(),
            _ => String::new(),
        }
    }
}

fn size(number: i64) -> String {
    match number {
        whole if whole > 0 && whole % (1 << 20) == 0 => format!("{} MiB", whole >> 20),
        whole => whole.to_string(),
    }
}

/// A mapping that was read: which settings are given, and where.
pub(super) struct Section<'n> {
    fields: Fields<'n>,
    /// The nested mappings, by their keys.
    inner: Vec<(&'static str, Fields<'n>)>,
    usable: Vec<&'static str>,
}

/// Reads the settings of a mapping.
pub(super) fn read<T: SettingsTable>(report: &mut Report, fields: Fields<'_>) -> T {
    let mut section = Section { fields, inner: Vec::new(), usable: Vec::new() };
    let mut settings = T::default();
    for row in T::ROWS {
        let (fields, name) = match row.key.split_once('.') {
            None => (&mut section.fields, row.key),
            Some((mapping, name)) => {
                let inner = section.inner.iter_mut().find(|(key, _)| *key == mapping);
                let Some((_, fields)) = inner else { continue };
                (fields, name)
            }
        };

        let errors = report.errors();
        if fields.get(name).is_some() {
            let slot = (row.slot)(&mut settings);
            if let Slot::Mapping = slot {
                let inner = fields.object(report, name);
                section.inner.extend(inner.map(|inner| (row.key, inner)));
                continue;
            }
            if slot.read(report, fields, name) {
                section.usable.push(row.key);
                continue;
            }
        }

        if row.default == REQUIRED && report.errors() == errors {
            fields.missing(report, name);
        }
    }

    settings.complete(report, &section);
    section.inner.into_iter().for_each(|(_, fields)| fields.finish(report));
    section.fields.finish(report);
    settings
}

impl Section<'_> {
    /// The mapping that has the setting, and its name there.
    fn of<'k>(&self, key: &'k str) -> (&Fields<'_>, &'k str) {
        let inner = key.split_once('.').and_then(|(mapping, name)| {
            Some((&self.inner.iter().find(|(key, _)| *key == mapping)?.1, name))
        });
        inner.unwrap_or((&self.fields, key))
    }

    /// Whether the setting is present, even with an invalid value.
    pub(super) fn has(&self, key: &str) -> bool {
        let (fields, name) = self.of(key);
        fields.has(name)
    }

    pub(super) fn path(&self, key: &str) -> String {
        let (fields, name) = self.of(key);
        fields.path_of(name)
    }

    pub(super) fn position(&self, key: &str) -> Position {
        let (fields, name) = self.of(key);
        fields.position_of(name)
    }

    /// Reports an invalid setting as an error.
    pub(super) fn refuse(&self, report: &mut Report, key: &str, why: &str) {
        let (fields, name) = self.of(key);
        refuse(report, fields, name, why);
    }

    /// Notes that a setting has no effect, if it is given.
    pub(super) fn no_effect(&self, report: &mut Report, key: &str, why: &str) {
        if self.has(key) {
            let message = format!("{} has no effect: {why}", self.path(key));
            report.note(codes::NO_EFFECT, self.position(key), message);
        }
    }

    /// Reports an error if both settings are given.
    pub(super) fn exclusive(&self, report: &mut Report, key: &str, other: &str, why: &str) {
        if self.has(key) && self.has(other) {
            let why = format!("cannot be combined with {}: {why}", self.path(other));
            self.refuse(report, key, &why);
        }
    }

    /// Reports an error unless exactly one of the settings is given; see [`Self::some_of`] for nested ones.
    pub(super) fn one_of(&self, report: &mut Report, keys: &[&str]) {
        for (index, key) in keys.iter().enumerate() {
            for other in &keys[..index] {
                self.exclusive(report, key, other, "they are alternatives");
            }
        }
        self.some_of(report, keys);
    }

    /// Reports an error if none of the settings is given. Nested settings are required only if their mapping is
    /// present.
    pub(super) fn some_of(&self, report: &mut Report, keys: &[&str]) {
        let Some(first) = keys.first() else { return };
        let in_absent = first.contains('.') && self.of(first).1.contains('.');
        if !in_absent && !keys.iter().any(|key| self.has(key)) {
            let names: Vec<&str> = keys.iter().map(|key| self.of(key).1).collect();
            self.of(first).0.missing(report, &alternatives(&names));
        }
    }

    /// Reports that `low` is more than `high`, where both are given.
    pub(super) fn ordered<T: PartialOrd>(
        &self,
        report: &mut Report,
        (low, min): (&str, T),
        (high, max): (&str, T),
    ) {
        if self.usable.contains(&low) && self.usable.contains(&high) && min > max {
            self.refuse(report, low, &format!("is more than {}", self.path(high)));
        }
    }
}

fn refuse(report: &mut Report, fields: &Fields<'_>, name: &str, why: &str) {
    let message = format!("{} {why}", fields.path_of(name));
    report.error(codes::BAD_VALUE, fields.position_of(name), message);
}

/// Returns the number if it is in `range`, and reports an error otherwise.
fn within(
    report: &mut Report,
    fields: &Fields<'_>,
    name: &'static str,
    range: &RangeInclusive<f64>,
    number: Option<f64>,
) -> Option<f64> {
    let number = number?;
    if !range.contains(&number) {
        let from = range.start();
        let to = range.end();
        let why = format!("must be between {from} and {to}, not {number}");
        refuse(report, fields, name, &why);
        return None;
    }
    Some(number)
}

/// Whether all texts pass the check; reports the first that does not.
pub(super) fn accept(
    report: &mut Report,
    fields: &Fields<'_>,
    name: &str,
    Check(is_good, why): Check,
    texts: &[String],
) -> bool {
    let bad = texts.iter().find(|text| !is_good(text));
    if let Some(bad) = bad {
        let message = format!("{}: \"{bad}\" {why}", fields.path_of(name));
        report.error(codes::BAD_VALUE, fields.position_of(name), message);
    }
    bad.is_none()
}

fn statuses(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
    bounds: &RangeInclusive<u16>,
) -> Option<Vec<RangeInclusive<u16>>> {
    let text = fields.text(report, name)?;
    let code = |text: &str| text.trim().parse().ok().filter(|code| bounds.contains(code));
    let range = |item: &str| {
        let (from, to) = item.split_once('-').unwrap_or((item, item));
        Some(code(from)?..=code(to)?).filter(|range| !range.is_empty())
    };
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    let ranges: Result<Vec<_>, &str> = items.map(|item| range(item).ok_or(item)).collect();
    let refused = |bad| {
        let path = fields.path_of(name);
        let from = bounds.start();
        let to = bounds.end();
        let message = format!("{path}: \"{bad}\" is not a code or range between {from} and {to}");
        report.error(codes::BAD_STATUS_LIST, fields.position_of(name), message);
    };
    ranges.map_err(refused).ok()
}

fn headers(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
) -> Option<BTreeMap<String, String>> {
    let all = fields.text_map(report, name)?;
    let is_value = |text: &str| text.bytes().all(|byte| byte == b'\t' || (32..127).contains(&byte));
    let bad = all.iter().find(|(name, value)| !is_header_name(name) || !is_value(value));
    if let Some((bad, _)) = bad {
        let message = format!("{}.{bad} is not valid in a header", fields.path_of(name));
        report.error(codes::BAD_VALUE, fields.position_of(name), message);
    }
    if all.len() > HEADERS_MAX {
        refuse(report, fields, name, &format!("names more than {HEADERS_MAX} headers"));
    }
    Some(all.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect())
}

/// Whether a text can be the name of a header (RFC 9110, section 5.1).
fn is_header_name(text: &str) -> bool {
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.len() <= 256 && text.bytes().all(is_token)
}

/// The key of a per-caller limit or shard. The parts combine: by caller and route, each caller has a limit for each
/// route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyBy {
    /// `caller`: the app that calls.
    pub caller: bool,
    /// `route`: method and path.
    pub route: bool,
    /// `header`: the value of the header with this name, which is in lower case.
    pub header: Option<String>,
}

/// Reads a `by` field: a word, or a mapping.
pub(super) fn read_by(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
) -> Option<KeyBy> {
    if fields.is_text(name) {
        let is_caller = fields.choice(report, name, &[("caller", true), ("route", false)])?;
        return Some(KeyBy { caller: is_caller, route: !is_caller, header: None });
    }

    let mut by = fields.object(report, name)?;
    let errors = report.errors();
    let header = by.string(report, "header");
    let header = header
        .filter(|name| accept(report, &by, "header", NAME, std::slice::from_ref(name)))
        .map(|name| name.to_ascii_lowercase());
    let mut switch = |name| by.switch(report, name).unwrap_or(false);
    let read = KeyBy { caller: switch("caller"), route: switch("route"), header };
    if read == KeyBy::default() && report.errors() == errors {
        by.missing(report, "caller, route or header");
    }
    by.finish(report);
    Some(read)
}
