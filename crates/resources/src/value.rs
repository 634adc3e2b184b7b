//! Parts that several kinds of resource share: a document's `metadata`, its scopes, and values that may be secret
//! references.

use crate::{
    codes,
    fields::{Fields, Report},
    issue::{Issue, Origin},
    mention::Mentions,
    node_text::text,
};
use std::{collections::BTreeMap, fmt};

/// The fields that Kubernetes adds to `metadata`; they are ignored.
const CLUSTER_FIELDS: [&str; 8] = [
    "creationTimestamp",
    "deletionTimestamp",
    "finalizers",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "uid",
];

/// The `metadata` block and the scopes of a document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// `metadata.name`.
    pub name: String,
    /// `metadata.namespace`; `None` when absent or empty.
    pub namespace: Option<String>,
    /// `metadata.labels`.
    pub labels: BTreeMap<String, String>,
    /// `metadata.annotations`.
    pub annotations: BTreeMap<String, String>,
    /// `scopes`: the app ids that may use the resource; empty means all.
    pub scopes: Vec<String>,
    /// The names in the document, for [`crate::system`].
    pub mentions: Mentions,
}

impl Head {
    /// Reads `metadata` and `scopes` of a document.
    pub(crate) fn read(report: &mut Report, fields: &mut Fields<'_>, scoped: bool) -> Self {
        let mut head = Self::default();
        if scoped {
            head.scopes = fields.texts(report, "scopes").unwrap_or_default();
        }
        let Some(mut metadata) = fields.object(report, "metadata") else { return head };
        head.name = metadata.string(report, "name").unwrap_or_default();
        head.namespace = metadata.string(report, "namespace");
        head.labels = metadata.text_map(report, "labels").unwrap_or_default();
        head.annotations = metadata.text_map(report, "annotations").unwrap_or_default();
        for field in CLUSTER_FIELDS {
            metadata.get(field);
        }

        let bad = matches!(head.name.as_str(), "." | "..") || head.name.contains(['/', '%']);
        if bad {
            let message = format!("\"{}\" cannot be a name", head.name);
            report.error(codes::BAD_NAME, metadata.position_of("name"), message);
        }
        metadata.finish(report);
        head
    }

    /// Whether some app gets both documents.
    pub(crate) fn shares_apps_with(&self, other: &Self) -> bool {
        let shares_scope = self.scopes.is_empty()
            || other.scopes.is_empty()
            || self.scopes.iter().any(|app| other.scopes.contains(app));
        shares_scope
            && self
                .namespace
                .as_ref()
                .zip(other.namespace.as_ref())
                .is_none_or(|(namespace, other)| namespace == other)
    }

    /// Reports a missing name, for kinds that are referred to by name.
    pub(crate) fn require_name(&self, report: &mut Report, fields: &Fields<'_>) {
        if self.name.is_empty() {
            let origin = report.origin(fields.position_of("metadata"));
            let issue = Issue::error(codes::MISSING_FIELD, origin, "metadata.name is missing");
            report.push(fields.suggest_misspelt_key(issue, "metadata"));
        }
    }

    /// Whether `app_id` may use this resource. The namespace is looked at only when the process has one (`NAMESPACE`)
    /// and the resource names one.
    #[must_use]
    pub fn applies_to(&self, app_id: &str, namespace: Option<&str>) -> bool {
        let in_namespace = match (namespace.filter(|n| !n.is_empty()), self.namespace.as_deref()) {
            (Some(ours), Some(theirs)) => ours == theirs,
            _ => true,
        };
        in_namespace && (self.scopes.is_empty() || self.scopes.iter().any(|scope| scope == app_id))
    }
}

/// A name with a value that may have to be fetched first: a metadata entry of a component, a header of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedValue {
    /// The name as written.
    pub name: String,
    /// Where the value comes from.
    pub value: ValueSource,
    /// The entry's position in its file.
    pub origin: Origin,
}

/// Where a value comes from.
#[derive(Clone, PartialEq, Eq)]
pub enum ValueSource {
    /// Written in the file. Numbers and booleans are kept as their text, lists and objects as compact JSON.
    Literal(String),
    /// A secret: `name` in the secret store, and `key` inside it (the same as `name` when the file gives none).
    Secret {
        /// The secret's name.
        name: String,
        /// The field of the secret.
        key: String,
    },
    /// An environment variable of this process.
    Env(String),
}

impl Default for ValueSource {
    fn default() -> Self {
        Self::Literal(String::new())
    }
}

impl fmt::Debug for ValueSource {
    /// Literals are not shown: passwords are written into these files more often than they should be.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Literal(_) => f.write_str("Literal(..)"),
            Self::Secret { name, key } => write!(f, "Secret({name}/{key})"),
            Self::Env(name) => write!(f, "Env({name})"),
        }
    }
}

/// Reads a list of named values. Of two with the same name, the later counts.
pub(crate) fn named_values(
    report: &mut Report,
    fields: &mut Fields<'_>,
    list: &'static str,
) -> Vec<NamedValue> {
    let mut values: BTreeMap<String, usize> = BTreeMap::new();
    let mut kept: Vec<Option<NamedValue>> = Vec::new();
    for mut entry in fields.objects(report, list).unwrap_or_default() {
        let name = entry.required(report, "name");
        let value = value_source(report, &mut entry);
        let origin = report.origin(entry.position());
        if let Some(earlier) = values.insert(name.to_ascii_lowercase(), kept.len()) {
            let message = format!("{} \"{name}\" is given twice", fields.path_of(list));
            report.warn(codes::DUPLICATE_ENTRY, entry.position(), message);
            kept[earlier] = None;
        }
        kept.push(Some(NamedValue { name, value: value.unwrap_or_default(), origin }));
        entry.finish(report);
    }
    kept.into_iter().flatten().collect()
}

/// Reads `value`, `secretKeyRef` or `envRef` of a mapping; `None` when it has none of them, which is reported.
pub(crate) fn value_source(report: &mut Report, fields: &mut Fields<'_>) -> Option<ValueSource> {
    let literal = fields.has("value").then(|| fields.get("value").map_or_else(String::new, text));
    let env = fields.string(report, "envRef");
    let has_other = literal.is_some() || env.is_some();
    let secret = fields.object(report, "secretKeyRef").and_then(|mut reference| {
        // Dapr's Go types write an empty reference beside the other sources.
        let name = match has_other {
            true => reference.string(report, "name").unwrap_or_default(),
            false => reference.required(report, "name"),
        };
        let key = reference.string(report, "key").unwrap_or_else(|| name.clone());
        reference.finish(report);
        (!name.is_empty() || !has_other).then_some(ValueSource::Secret { name, key })
    });

    // Some tools write an empty value beside a reference to mean "none", so that gets no warning.
    let literal_given = literal.as_deref().is_some_and(|text| !text.is_empty());
    let source_count =
        usize::from(literal_given) + usize::from(secret.is_some()) + usize::from(env.is_some());
    let chosen = secret.or(match (literal, env) {
        (Some(text), env) if literal_given || env.is_none() => Some(ValueSource::Literal(text)),
        (_, env) => env.map(ValueSource::Env),
    });
    if source_count > 1 || chosen.is_none() {
        let what = if source_count > 1 { "more than one" } else { "none" };
        let path = fields.path();
        let message = format!("{path} has {what} of value, secretKeyRef and envRef");
        report.warn(codes::VALUE_SOURCE, fields.position(), message);
    }
    chosen
}
