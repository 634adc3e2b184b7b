//! Documents of any kind, to be edited as JSON and written back as YAML.
//!
//! Keys keep their order and unchanged scalars their spelling: to Kubernetes `0644` is an octal number and `"0644"` is text.
//! Comments are dropped, and aliases are written out.

use crate::{
    fields::Report,
    issue::{Issue, Origin},
    load::{read_from, trees},
    yaml::{self, Node, Scalar},
};
use serde_json::Value;
use std::{
    collections::HashMap,
    io::{self, Read},
    path::Path,
    sync::Arc,
};

/// One document of a file.
#[derive(Debug)]
pub struct Manifest {
    /// Where the document begins.
    pub origin: Origin,
    root: Arc<Node>,
}

/// Reads the documents from `opened`, skipping empty ones. Issues name the source as `file`.
#[must_use]
pub fn manifests(file: &Path, opened: io::Result<impl Read>) -> (Vec<Manifest>, Vec<Issue>) {
    let source = match read_from(file, opened) {
        Ok(source) => source,
        Err(issue) => return (Vec::new(), vec![*issue]),
    };
    let mut report = Report::new(file);
    let trees = trees(&mut report, &source, None).into_iter().filter(|tree| !tree.root.is_null());
    let found =
        trees.map(|tree| Manifest { origin: report.origin(tree.root.position), root: tree.root });
    (found.collect(), report.into_issues())
}

impl Manifest {
    /// The document as JSON.
    #[must_use]
    pub fn to_json(&self) -> Value {
        self.root.to_json()
    }

    /// Formats `edited`, a changed copy of [`Self::to_json`], as a YAML document.
    #[must_use]
    pub fn rewrite(&self, edited: &Value) -> String {
        let mut out = "---".to_owned();
        write(&mut out, edited, Some(&self.root), 0, false);
        out + "\n"
    }
}

/// Appends `value` after its key or dash; `old` is the value before the edit.
fn write(out: &mut String, value: &Value, old: Option<&Node>, indent: usize, after_dash: bool) {
    let new_line = format!("\n{:indent$}", "");
    let start = |at: usize| if at == 0 && after_dash { " " } else { &new_line };
    match (value, old.map(|old| &old.value)) {
        (Value::Object(map), _) if !map.is_empty() => {
            let old = entries(old).iter().enumerate();
            let old: HashMap<_, _> =
                old.map(|(at, entry)| (&entry.key, (at, &*entry.node))).collect();
            let mut fields: Vec<_> = map.iter().collect();
            fields.sort_by_key(|(key, _)| {
                (old.get(key).map_or(usize::MAX, |old| old.0), *key != "name")
            });
            for (at, (key, value)) in fields.into_iter().enumerate() {
                out.extend([start(at), &quoted(key), ":"]);
                write(out, value, old.get(key).map(|old| old.1), indent + 2, false);
            }
        }
        (Value::Array(items), old) if !items.is_empty() => {
            let old = if let Some(yaml::Value::List(old)) = old { &old[..] } else { &[] };
            // An item that has moved is recognised by its name.
            let named: HashMap<_, _> = old.iter().map(|node| (name(node), node)).collect();
            for (at, item) in items.iter().enumerate() {
                let in_place = old.get(at).filter(|node| name(node) == item["name"]);
                let old = in_place.or_else(|| named.get(&item["name"]).copied());
                out.extend([start(at), "-"]);
                write(out, item, old.map(|old| &**old), indent + 2, true);
            }
        }
        (_, Some(yaml::Value::Scalar(Scalar { text, plain: true })))
            if !matches!(&**text, "" | "-" | "?")
                && !text.contains(needs_escape)
                && old.is_some_and(|old| old.to_json() == *value) =>
        {
            out.extend([" ", text]);
        }
        (Value::String(text), _) if fits_block(text) => {
            out.push_str(if text.ends_with('\n') { " |" } else { " |-" });
            out.extend(
                text.lines()
                    .flat_map(|line| [if line.is_empty() { "\n" } else { &new_line }, line]),
            );
        }
        (Value::String(text), _) => out.extend([" ", &quoted(text)]),
        _ => out.extend([" ", &value.to_string()]),
    }
}

fn entries(node: Option<&Node>) -> &[yaml::Entry] {
    node.map_or(&[], Node::entries)
}

fn name(node: &Node) -> Value {
    let entry = entries(Some(node)).iter().find(|entry| entry.key == "name");
    entry.map_or(Value::Null, |entry| entry.node.to_json())
}

fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Whether `text` has several lines, and a literal block keeps them exactly.
fn fits_block(text: &str) -> bool {
    let body = text.strip_suffix('\n').unwrap_or(text);
    body.contains('\n') && body.trim() == body && !body.contains(|c| c != '\n' && needs_escape(c))
}

/// `text`, in quotes unless every YAML reader takes it for text without them.
fn quoted(text: &str) -> String {
    let bare = Scalar { text: text.to_owned(), plain: true };
    let is_word = text
        .strip_prefix("--")
        .unwrap_or(text)
        .starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=$()".contains(c));
    if is_word && !bare.is_null() && bare.as_switch().is_none() {
        return bare.text;
    }
    let escape =
        |c: char| if needs_escape(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() };
    Value::from(text).to_string().chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::{Manifest, manifests};
    use serde_json::json;

    fn read(text: &str) -> Manifest {
        let (mut found, issues) = manifests("m.yaml".as_ref(), Ok(text.as_bytes()));
        assert!(issues.is_empty() && found.len() == 1, "{text}: {issues:?}");
        found.remove(0)
    }

    #[test]
    fn order_and_spelling_survive_an_edit() {
        let manifest =
            read("z: [{name: a}, {mode: 0644, name: b}]\na: ['0644', 1.10, 'no', no, [], {}]");
        let mut edited = manifest.to_json();
        edited["z"].as_array_mut().unwrap().remove(0);
        assert_eq!(
            manifest.rewrite(&edited),
            "---\nz:\n  - mode: 0644\n    name: b\na:\n  - \"0644\"\n  - 1.10\n  - \"no\"\n  - no\n  - []\n  - {}\n"
        );
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_back(text in "(?s).{0,8}|[a\n #:-]{0,12}|[any01.]{1,3}") {
            let value = json!({ "k": [&text, [&text], { format!("k{text}"): &text }] });
            proptest::prop_assert_eq!(read(&read("{}").rewrite(&value)).to_json(), value);
        }
    }
}
