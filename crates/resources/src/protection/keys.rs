//! Decides whether a key that no reader knows is harmless, or is a protection that is misspelt or misplaced.

use crate::{
    codes,
    issue::Issue,
    protective::{Form, Protections, RefusedKeys, Setting, declared},
    report::Report,
    spellings::{fold, is_slip},
    yaml::{Entry, Node, Position, Value},
};

/// Keys of protective settings that also have ordinary uses. One counts as misplaced only directly beside its section.
const ORDINARY_KEYS: [&str; 11] = [
    "name",
    "namespace",
    "enabled",
    "value",
    "spec",
    "path",
    "method",
    "appId",
    "prefix",
    "bulkhead",
    "rateLimit",
];

impl Setting {
    /// Whether somebody who writes `key` means this setting.
    pub(super) fn is_meant_by(&self, key: &str) -> bool {
        is_slip(key, self.key()) || self.mistaken_for.iter().any(|name| fold(name) == fold(key))
    }

    fn has_ordinary_key(&self) -> bool {
        ORDINARY_KEYS.iter().any(|key| key.eq_ignore_ascii_case(self.key()))
    }

    /// Whether `entry` looks like this setting, by its key and by the shape of its value.
    fn resembles(&self, entry: &Entry) -> bool {
        let is_mapping = |node: &Node| matches!(node.value, Value::Map(_));
        let has_shape = match self.form {
            Form::Section => is_mapping(&entry.node),
            Form::Sections => entry.node.items().iter().any(|item| is_mapping(item)),
            Form::One(_) | Form::List(_) | Form::TopicsByApp => true,
        };
        has_shape && self.is_meant_by(&entry.key)
    }

    /// The path of the mapping that it belongs in.
    fn parent(&self) -> &'static str {
        parent_of(self.path)
    }

    /// Where it belongs, as a remedy.
    fn right_place(&self) -> String {
        match self.parent() {
            "" => format!("Write {} at the top level of the document, beside spec.", self.key()),
            parent => format!("Write {} directly under {parent}.", self.key()),
        }
    }
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('.').map_or("", |(parent, _)| parent)
}

impl Protections {
    /// The path of `key` in the mapping at the path `parent`, if it is a protective setting or leads to one.
    pub(super) fn declared_path(&self, parent: &str, key: &str) -> Option<&'static str> {
        self.settings.iter().find_map(|setting| {
            let below = match parent {
                "" => setting.path,
                parent => setting.path.strip_prefix(parent)?.strip_prefix('.')?,
            };
            let next = below.split(['.', '[']).next()?;
            let end = setting.path.len() - below.len() + next.len();
            (next == "*" || next.eq_ignore_ascii_case(key)).then(|| &setting.path[..end])
        })
    }

    /// The setting that `entry`, in the mapping at the path `parent`, was meant to be. Of several it is the closest one.
    fn misplaced(&self, parent: Option<&str>, entry: &Entry) -> Option<&'static Setting> {
        let is_beside_section = |setting: &Setting| parent == Some(parent_of(setting.parent()));
        let candidates = self.settings.iter().copied().filter(|setting| {
            setting.resembles(entry) && (!setting.has_ordinary_key() || is_beside_section(setting))
        });
        candidates.min_by_key(|setting| !setting.path.starts_with(parent.unwrap_or_default()))
    }
}

/// The first protective setting among `settings` that `node` holds at any depth, as a key or as the name of a metadata entry.
pub(crate) fn held_by(node: &Node, settings: &[&'static Setting]) -> Option<&'static Setting> {
    node.find_below(&|entry| {
        let entry_name = if entry.key == "name" { entry.node.text() } else { None };
        let is_held = |setting: &&Setting| {
            let has_key =
                setting.key().eq_ignore_ascii_case(&entry.key) && !setting.has_ordinary_key();
            has_key && setting.resembles(entry) || entry_name == Some(setting.path)
        };
        settings.iter().copied().find(is_held)
    })
}

/// A key that the reader of its mapping does not know.
pub(crate) struct UnknownKey<'a> {
    /// The position of the mapping.
    pub(crate) mapping: Position,
    pub(crate) entry: &'a Entry,
    /// Its path, for messages.
    pub(crate) path: &'a str,
    /// The known key of that mapping that it resembles.
    pub(crate) near: Option<&'a str>,
}

/// The error for `unknown`, if ignoring it would lose a protection.
pub(crate) fn refusal(report: &Report, unknown: &UnknownKey<'_>) -> Option<Issue> {
    let UnknownKey { mapping, entry, path, near } = *unknown;
    let protections = &report.protections;
    let place = protections.places.get(&mapping);
    let parent = place.map(|place| place.path.as_str());
    let message = format!("{path} is not known, and would restrict nothing");
    let issue = Issue::error(codes::PROTECTION_LOST, report.origin(entry.key_position), message);

    let intended =
        parent.zip(near).and_then(|(parent, near)| protections.declared_path(parent, near));
    if protections.settings.iter().any(|setting| Some(setting.path) == intended) {
        return Some(issue.did_you_mean(near));
    }

    let misplaced = protections.misplaced(parent, entry);
    // A typo of a harmless key of this very mapping is the likelier reading, unless the key is spelt exactly as the protection.
    if let Some(setting) = misplaced.filter(|setting| near.is_none() || setting.key() == entry.key)
    {
        return Some(issue.remedy(setting.right_place()));
    }

    if let Some(setting) =
        protections.entries.iter().find(|setting| setting.is_meant_by(&entry.key))
    {
        return Some(
            issue.remedy(format!("Write it as an item of spec.metadata: - name: {}", setting.path)),
        );
    }

    if let Some(setting) = held_by(&entry.node, &protections.settings) {
        return Some(issue.remedy(setting.right_place()).did_you_mean(near));
    }
    if let Some(setting) = held_by(&entry.node, &protections.entries) {
        return Some(issue.remedy(format!("{} belongs in the list spec.metadata.", setting.path)));
    }

    let mut of_configuration = declared::fields_of("Configuration");
    if of_configuration.any(|setting| setting.parent() == "spec" && setting.resembles(entry)) {
        return Some(
            issue.remedy("It belongs in a document of kind Configuration, which --config names."),
        );
    }
    let is_refused = match place?.refused_keys {
        RefusedKeys::None => false,
        RefusedKeys::Typos => near.is_some(),
        RefusedKeys::All => true,
    };
    is_refused.then(|| issue.did_you_mean(near))
}

/// Refuses a protection that is outdented among names, where it would be one more name. The sign is that it has left its own
/// name without a value. `path` is that of the names, and ends in `*`.
pub(super) fn refuse_among_names(report: &mut Report, names: &Node, entry: &Entry, path: &str) {
    let is_outdented = |setting: &&Setting| setting.parent() == path && setting.key() == entry.key;
    if let Some(setting) = report.protections.settings.iter().copied().find(is_outdented)
        && names.entries().iter().any(|other| other.node.is_empty())
    {
        let message = format!("{} is taken for a name here, and would restrict nothing", entry.key);
        let issue =
            Issue::error(codes::PROTECTION_LOST, report.origin(entry.key_position), message);
        report.push(issue.remedy(setting.right_place()));
    }
}

/// Refuses a protection that an indentation has moved into `mapping`, whose keys are free, such as labels or variables.
pub(crate) fn refuse_swallowed(report: &mut Report, mapping: &Node, path: &str) {
    for entry in mapping.entries() {
        let is_swallowed = |setting: &&Setting| {
            // Only a setting near the top of a document can stand beside such a mapping.
            let is_near_top = parent_of(setting.parent()).is_empty();
            is_near_top
                && !setting.has_ordinary_key()
                && setting.key() == entry.key
                && setting.resembles(entry)
        };
        if let Some(setting) = report.protections.settings.iter().copied().find(is_swallowed) {
            let message = format!("{path}.{} would restrict nothing here", entry.key);
            let issue =
                Issue::error(codes::PROTECTION_LOST, report.origin(entry.key_position), message);
            report.push(issue.remedy(setting.right_place()));
        }
    }
}
