//! Flattens a file of nested keys without kinds, such as `outrigger.yaml`, into values with their full key and position.

use crate::{
    codes,
    fields::Report,
    issue::{Issue, Origin},
    load::trees,
    yaml::{Node, Position, Value},
};
use std::path::Path;

/// A scalar or a list of scalars, with its full key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaf {
    /// The path of keys, joined by dots.
    pub key: String,
    /// The values as they were typed.
    pub values: Vec<String>,
    /// The position of the last key.
    pub origin: Origin,
}

/// The values of a file's first document, in file order. Null values are skipped.
#[must_use]
pub fn leaves(file: &Path, source: &[u8]) -> (Vec<Leaf>, Vec<Issue>) {
    let mut report = Report::new(file);
    let trees = trees(&mut report, source, None);
    let mut leaves = Vec::new();
    if let Some(tree) = trees.first() {
        match &tree.root.value {
            Value::Map(_) => walk(&mut report, &tree.root, "", tree.root.position, &mut leaves),
            _ => {
                let message = format!("the file holds {}, not keys", tree.root.describe());
                report.error(codes::WRONG_TYPE, tree.root.position, message);
            }
        }
    }
    (leaves, report.into_issues())
}

fn walk(report: &mut Report, node: &Node, key: &str, position: Position, leaves: &mut Vec<Leaf>) {
    let values = match &node.value {
        Value::Map(entries) => {
            for entry in entries {
                let dot = if key.is_empty() { "" } else { "." };
                let key = format!("{key}{dot}{}", entry.key);
                walk(report, &entry.node, &key, entry.key_position, leaves);
            }
            return;
        }
        Value::Scalar(_) if node.is_null() => return,
        Value::Scalar(scalar) => vec![scalar.text.clone()],
        Value::List(items) => {
            let texts = items.iter().map(|item| match &item.value {
                Value::Scalar(scalar) => Ok(scalar.text.clone()),
                _ => Err(item.position),
            });
            match texts.collect::<Result<Vec<_>, Position>>() {
                Ok(texts) => texts,
                Err(position) => {
                    let message = format!("{key} needs a list of plain values");
                    return report.error(codes::WRONG_TYPE, position, message);
                }
            }
        }
    };
    leaves.push(Leaf { key: key.to_owned(), values, origin: report.origin(position) });
}

#[cfg(test)]
mod tests {
    use super::leaves;
    use std::path::Path;

    #[test]
    fn values_as_typed() {
        let source = b"data:\n  dir: 0042\ntag: 1.10\nlist: [a, 010]\nempty:\n";
        let (found, issues) = leaves(Path::new("o.yaml"), source);
        let shown: Vec<String> =
            found.iter().map(|leaf| format!("{}={}", leaf.key, leaf.values.join(","))).collect();
        assert_eq!(
            (shown.join(" ").as_str(), issues.len()),
            ("data.dir=0042 tag=1.10 list=a,010", 0)
        );
        assert_eq!((found[0].origin.line, found[0].origin.column), (2, 3));

        for (bad, line) in [("a: 1\nb: 2\na: 3", 3), ("- a", 1), ("a:\n- [b]", 2), ("a: [", 1)] {
            let (_, issues) = leaves(Path::new("o.yaml"), bad.as_bytes());
            assert_eq!((issues.len(), issues[0].origin.line), (1, line), "{bad}");
        }
    }
}
