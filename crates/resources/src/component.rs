//! Kind `Component`: one building block instance, such as a state store or a broker.

use crate::{
    codes,
    fields::{Fields, Report},
    issue::{Issue, Origin, Severity},
    mention::Noun,
    protective::lists,
    spellings::nearest,
    type_catalog::{
        self, Block,
        address::{HostPort, addresses_in},
    },
    value::{Head, NamedValue, ValueSource, named_values},
    yaml::Position,
};
use std::{cell::Cell, time::Duration};

/// The default of `spec.initTimeout`: how long a component may take to start.
pub const INIT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The entries whose values are names: how the types that have them begin, the entry, and what it names.
const NAMING_ENTRIES: [(&str, &str, Noun); 7] = [
    ("state.cached", "store", Noun::STATE_STORE),
    ("state.sharded", "shards", Noun::STATE_STORE),
    ("state.", "outboxPublishPubsub", Noun::PUBSUB),
    ("state.", "outboxPublishTopic", Noun::Topic),
    ("bindings.postgres", "outboxPubsub", Noun::PUBSUB),
    ("bindings.postgres", "outboxTopic", Noun::Topic),
    ("pubsub.", "streams", Noun::Topic),
];

/// A component as written; its secret and environment references are not resolved yet (see [`crate::resolve()`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Component {
    /// Name, namespace, labels and scopes.
    pub head: Head,
    /// `spec.type`, such as `state.redis`; lower-cased.
    pub type_name: String,
    /// `spec.version`, such as `v1`.
    pub version: String,
    /// `spec.ignoreErrors`: with `true`, a failure to start is logged instead of ending the process; with `false`, a type that
    /// is not served ends it too.
    pub ignore_errors: Option<bool>,
    /// `spec.initTimeout`.
    pub init_timeout: Duration,
    /// `spec.metadata`, in file order.
    pub metadata: Vec<NamedValue>,
    /// `auth.secretStore`: where the secret references of `metadata` are looked up.
    pub secret_store: Option<String>,
    /// Where the document begins.
    pub origin: Origin,
}

impl Component {
    pub(crate) fn read(report: &mut Report, fields: &mut Fields<'_>, head: Head) -> Self {
        let origin = report.origin(fields.position());
        let secret_store = secret_store(report, fields);
        let mut component = Self {
            head,
            type_name: String::new(),
            version: "v1".into(),
            ignore_errors: None,
            init_timeout: INIT_TIMEOUT_DEFAULT,
            metadata: Vec::new(),
            secret_store,
            origin,
        };
        let Some(mut spec) = fields.object(report, "spec") else {
            fields.missing(report, "spec");
            return component;
        };
        component.type_name = spec.required(report, "type").to_ascii_lowercase();
        check_type(report, &spec, &component.type_name);
        if let Some(version) = spec.string(report, "version") {
            component.version = version;
        }

        component.ignore_errors = spec.switch(report, "ignoreErrors");
        if let Some(timeout) = spec.duration(report, "initTimeout", None) {
            component.init_timeout = timeout;
        }
        component.metadata = named_values(report, &mut spec, "metadata");
        spec.finish_spec(report);
        component.mention_names(report);
        component
    }

    /// Records the other components and the topics that its entries name.
    fn mention_names(&self, report: &mut Report) {
        for (types, key, noun) in NAMING_ENTRIES {
            let Some(entry) = self.entry(key) else { continue };
            if !self.type_name.starts_with(types) {
                continue;
            }

            let position = Position { line: entry.origin.line, column: entry.origin.column };
            for item in lists::pieces(self.literal(key).unwrap_or_default()) {
                // A shard is `NAME:WEIGHT`, or a part of the embedded store.
                match item.split_once(':') {
                    Some(("embedded", _)) if key == "shards" => continue,
                    Some((name, _)) if key == "shards" => {
                        report.mention(noun, name.trim(), key, position)
                    }
                    _ => report.mention(noun, &item, key, position),
                };
            }
        }
    }

    /// Whether it is middleware that keeps requests out.
    #[must_use]
    pub fn is_guard(&self) -> bool {
        let kind = self.type_name.strip_prefix("middleware.http.");
        matches!(kind, Some("bearer" | "cel" | "routerchecker"))
    }

    /// The names of the protective settings that it has.
    #[must_use]
    pub fn protections(&self) -> Vec<&'static str> {
        let declared =
            crate::protective::declared::entries_of(&self.type_name).map(|setting| setting.path);
        let scopes = (!self.head.scopes.is_empty()).then_some("scopes");
        declared.filter(|name| self.entry(name).is_some()).chain(scopes).collect()
    }

    /// The block part of the type: `state` of `state.redis`.
    #[must_use]
    pub fn block(&self) -> &str {
        self.type_name.split('.').next().unwrap_or_default()
    }

    /// The metadata entry called `name`, whatever its case.
    #[must_use]
    pub fn entry(&self, name: &str) -> Option<&NamedValue> {
        self.metadata.iter().find(|entry| entry.name.eq_ignore_ascii_case(name))
    }

    /// The text of the metadata entry called `name`, when it is written in the file itself.
    #[must_use]
    pub fn literal(&self, name: &str) -> Option<&str> {
        match &self.entry(name)?.value {
            ValueSource::Literal(text) => Some(text),
            ValueSource::Secret { .. } | ValueSource::Env(_) => None,
        }
    }
}

/// `auth.secretStore` of a document.
pub(crate) fn secret_store(report: &mut Report, fields: &mut Fields<'_>) -> Option<String> {
    let mut auth = fields.object(report, "auth")?;
    let store = auth.string(report, "secretStore");
    auth.finish(report);
    store
}

fn check_type(report: &mut Report, spec: &Fields<'_>, type_name: &str) {
    if type_name.is_empty() {
        return;
    }

    let position = spec.position_of("type");
    let (block, rest) = type_name.split_once('.').unwrap_or((type_name, ""));
    if Block::of(type_name).is_none() {
        let message = format!("the component type {type_name} belongs to no known block");
        let issue = Issue::error(codes::UNKNOWN_BLOCK, report.origin(position), message);
        let near = nearest(block, Block::ALL.iter().map(|block| block.prefix()));
        report.push(issue.did_you_mean(near.map(|near| format!("{near}.{rest}")).as_deref()));
    } else if type_catalog::find(type_name).is_none() {
        // Custom types are allowed; only a type that looks like a typo gets a warning.
        let siblings = type_catalog::ALL.iter().map(|entry| entry.name);
        let siblings = siblings.filter(|name| name.split('.').next() == Some(block));
        let near = nearest(rest, siblings.filter_map(|name| name.split_once('.').map(|s| s.1)));
        if let Some(near) = near {
            let message = format!("the component type {type_name} is not known");
            let origin = report.origin(position);
            let issue = Issue::new(Severity::Warning, codes::UNKNOWN_TYPE, origin, message);
            report.push(issue.remedy(format!("Did you mean {block}.{near}?")));
        }
    }
}

/// The servers a component points at, as far as its file gives them in the clear. Empty for types that have none, and
/// when a part of the address is a secret or an environment variable: then it is unknown until that is resolved.
#[must_use]
pub fn addresses(component: &Component) -> Vec<HostPort> {
    let is_unknown = Cell::new(false);
    let servers = addresses_in(&component.type_name, &|name| match &component.entry(name)?.value {
        ValueSource::Literal(text) => Some(text.clone()),
        ValueSource::Secret { .. } | ValueSource::Env(_) => {
            is_unknown.set(true);
            None
        }
    });
    if is_unknown.get() { Vec::new() } else { servers }
}
