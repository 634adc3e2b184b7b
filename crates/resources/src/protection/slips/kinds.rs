//! The kinds of slips that people make in YAML, each as a change of a right file.

use super::{Sample, Slip, parent, slot};
use crate::protective::{Empty, Form, RUN_FILE, items::Item};
use serde_json::{Value, json};

impl Sample {
    /// Each kind of slip that fits the setting. `seed` chooses the letters that are mistyped.
    #[must_use]
    pub fn slips(&self, seed: usize) -> Vec<Slip> {
        let mut slips = [wrong_keys(self, seed), wrong_values(self), wrong_places(self)].concat();
        if self.is_entry {
            slips.extend(wrong_references(self));
        }
        // Scopes only take away from what a document offers, so nothing opens if the whole document is skipped. A route that
        // names a skipped policy is refused.
        if self.owner != RUN_FILE && self.owner != "RoutePolicy" && self.setting.path != "scopes" {
            slips.extend(wrong_documents(self, seed));
        }
        slips
    }

    /// The other ways to write the setting, if it is a list. They all mean the same.
    #[must_use]
    pub fn other_spellings(&self) -> Vec<Slip> {
        let (_, list) = self.without();
        let (Form::List(_), Some(items)) = (self.setting.form, list.as_array()) else {
            return Vec::new();
        };
        let items: Vec<&str> = items.iter().filter_map(Value::as_str).collect();
        let mut texts: Vec<_> = [",", ", ", ";", "\n", "\r\n"]
            .map(|separator| items.join(separator) + separator)
            .into();
        texts.extend([
            format!("[{}]", items.join(", ")),
            list.to_string(),
            format!("- {}", items.join("\n- ")),
        ]);
        let values = texts.iter().flat_map(|text| [json!(text), json!([text])]);
        values.map(|value| self.with_value(&value.to_string())).collect()
    }

    fn with_value(&self, value: &str) -> Slip {
        slip(format!("the value {value}"), with(&self.document, &self.pointer, value))
    }
}

fn slip(what: impl Into<String>, file: String) -> Slip {
    Slip { what: what.into(), file }
}

/// The file with the YAML text `value` at `pointer`.
fn with(document: &Value, pointer: &str, value: &str) -> String {
    let mut document = document.clone();
    *slot(&mut document, pointer) = json!("VALUE");
    document.to_string().replace("\"VALUE\"", &format!(" {value} "))
}

/// `word` with a letter left out, doubled, replaced, and swapped with the next.
fn typos(word: &str, seed: usize) -> Vec<String> {
    let (start, rest) = word.split_at(seed % (word.len() - 1));
    let (letter, rest) = rest.split_at(1);
    let (next, end) = rest.split_at(1);
    vec![
        format!("{start}{rest}"),
        format!("{start}{letter}{letter}{rest}"),
        format!("{start}z{rest}"),
        format!("{start}{next}{letter}{end}"),
    ]
}

fn wrong_keys(sample: &Sample, seed: usize) -> Vec<Slip> {
    let key = sample.setting.key();
    let snake_case = key
        .chars()
        .map(|c| if c.is_uppercase() { format!("_{}", c.to_lowercase()) } else { c.into() });
    let mut keys = typos(key, seed);
    keys.extend([
        snake_case.collect(),
        key.to_uppercase(),
        format!("{key}s"),
        format!("{key}\u{a0}"),
    ]);
    keys.extend(sample.setting.mistaken_for.iter().map(ToString::to_string));

    let (rest, value) = sample.without();
    let mapping = parent(&sample.pointer);
    let file = |key: &str| match sample.is_entry {
        true => with(&sample.document, &format!("{mapping}/name"), &json!(key).to_string()),
        false => with(&rest, &format!("{mapping}/{key}"), &value.to_string()),
    };
    keys.iter().map(|key| slip(format!("the key {key}"), file(key))).collect()
}

fn wrong_values(sample: &Sample) -> Vec<Slip> {
    let setting = sample.setting;
    let mut values = Vec::new();
    // Beside a default that denies, an empty list grants less than the right one.
    let mapping = sample.document.pointer(parent(&sample.pointer)).and_then(Value::as_object);
    let mut siblings = mapping.into_iter().flat_map(|fields| fields.values());
    let is_shut_anyway = matches!(setting.form, Form::List(_) | Form::Sections)
        && siblings.any(|value| value == "deny");
    if setting.empty == Empty::Quoted {
        values.push("null");
    } else if setting.empty != Empty::Any && !is_shut_anyway {
        values.extend(["null", "''", "' '", "[null]"]);
    }

    if sample.owner == "Configuration" {
        values.push("'${UNSET}'");
    }
    if let Form::One(item) | Form::List(item) = setting.form {
        values.extend(["! (a)", "!a b", "\u{201c}a\u{201d}", "a\u{200b}", "{a: b}"]);
        values.extend(match item {
            Item::Text | Item::Secret => &[][..],
            Item::Name(_) if setting.denies => &["'*'", "'a*'", "'${A}'", "'{{ .Values.a }}'"],
            Item::Name(_) | Item::Header => &["'*'", "'${A}'", "'{{ .Values.a }}'"],
            Item::Method => &["FETCH", "DELTE", "ALL"],
            Item::ComponentType => &["redis", "state.rdis", "'state.*'", "state.redis/1"],
            Item::PathPattern | Item::PathGlob | Item::RoutePath | Item::RouteExpression => {
                &["'/a/:id'", "'/a/{id}'", "'/a/<id>'", "'^/a$'", "'/a/.*'", "'http://host/a'"]
            }
        });
    }

    if setting.form == Form::TopicsByApp {
        values.extend(["'a=t;u,b=v'", "'a:t'", "'a=t b=u'", "'*='", "';'"]);
    }
    values.iter().map(|value| sample.with_value(value)).collect()
}

/// The pointers of all mappings in `value`.
fn mappings(value: &Value, pointer: &str) -> Vec<String> {
    match value {
        Value::Object(fields) => {
            let below =
                fields.iter().flat_map(|(key, value)| mappings(value, &format!("{pointer}/{key}")));
            below.chain([pointer.to_owned()]).collect()
        }
        Value::Array(items) => {
            items.iter().take(1).flat_map(|item| mappings(item, &format!("{pointer}/0"))).collect()
        }
        _ => Vec::new(),
    }
}

/// The setting one level too far out, too far in under each of its siblings, and after a stray dash.
fn wrong_places(sample: &Sample) -> Vec<Slip> {
    let key = sample.setting.key();
    let (rest, value) = sample.without();
    let right_place = if sample.is_entry { "/spec/metadata" } else { parent(&sample.pointer) };
    let outer = parent(right_place.trim_end_matches("/0"));
    let mut slips = Vec::new();
    for mapping in mappings(&rest, "") {
        let is_near = mapping == outer || mapping.starts_with(&format!("{right_place}/"));
        let target = format!("{mapping}/{key}");
        // Where the key is a setting too, it is another valid file.
        let is_valid_there = rest.pointer(&target).is_some()
            || MEANINGFUL_ELSEWHERE.iter().any(|end| target.ends_with(end));
        if is_near && !is_valid_there {
            slips.push(slip(format!("under {mapping}"), with(&rest, &target, &value.to_string())));
        }
    }

    // The conditions of a route stay valid when a dash makes alternatives of them.
    if right_place.ends_with("/0") && !sample.pointer.contains("/matches") {
        let mut document = rest.clone();
        if let Value::Array(items) = slot(&mut document, parent(right_place)) {
            items.push(json!({ key: value }));
        }
        slips.push(slip("a stray dash", document.to_string()));
    }
    if right_place.is_empty() || sample.owner == RUN_FILE {
        slips.push(slip("a stray ---", format!("{rest}\n---\n{}", json!({ key: value }))));
    }
    slips
}

/// Places at which the key of a protection has another meaning.
const MEANINGFUL_ELSEWHERE: [&str; 3] = ["/shop/rateLimit", "/shop/bulkhead", "/labels/namespace"];

fn wrong_references(sample: &Sample) -> Vec<Slip> {
    let name = sample.setting.path;
    let entries = [
        "secretRef: {name: a}",
        "valueFrom: {secretKeyRef: {name: a}}",
        "value: {secretKeyRef: {name: a}}",
        "secretKeyRef: null, key: a",
        "secretKeyRef: {name: missing}",
        "envRef: UNSET",
        "vaule: a",
    ];

    let file = |entry| {
        with(&sample.document, parent(&sample.pointer), &format!("{{name: {name}, {entry}}}"))
    };
    entries.map(|entry| slip(entry, file(entry))).into()
}

fn wrong_documents(sample: &Sample, seed: usize) -> Vec<Slip> {
    let document = &sample.document;
    let mut slips = vec![slip("a dash before the document", format!("- {document}"))];
    for key in ["kind", "apiVersion"] {
        let Some(right) = document[key].as_str() else { continue };
        for value in typos(right, seed).into_iter().chain(["v1".to_owned(), "null".to_owned()]) {
            slips.push(slip(format!("{key}: {value}"), with(document, &format!("/{key}"), &value)));
        }
    }
    slips
}
