//! Walks a document along the paths of its protective settings, and checks the value of each.

use super::keys;
use crate::{
    protective::{Empty, Form, Place, RefusedKeys, Setting, items::Item, lists},
    report::Report,
    yaml::{Entry, Node, Value},
};

pub(super) fn check_document(report: &mut Report, root: &Node) {
    Walk { report, ancestors: Vec::new() }.descend(root, &Place::default());
}

struct Walk<'a> {
    report: &'a mut Report,
    /// The mappings from the root to the current key.
    ancestors: Vec<&'a Node>,
}

impl<'a> Walk<'a> {
    fn descend(&mut self, node: &'a Node, place: &Place) {
        for item in node.items() {
            self.descend(item, &Place { path: format!("{}[]", place.path), ..*place });
        }

        let Value::Map(entries) = &node.value else { return };
        self.report.protections.places.insert(node.position, place.clone());
        self.ancestors.push(node);
        for entry in entries {
            let protections = &self.report.protections;
            let Some(path) = protections.declared_path(&place.path, &entry.key) else {
                if place.refused_keys != RefusedKeys::None {
                    self.descend(
                        &entry.node,
                        &Place { path: format!("{}.{}", place.path, entry.key), ..*place },
                    );
                }
                continue;
            };

            let setting = protections.settings.iter().copied().find(|setting| setting.path == path);
            if let Some(setting) = setting {
                self.check(setting, entry, node);
            } else if path.ends_with('*') {
                keys::refuse_among_names(self.report, node, entry, path);
            }
            let refused_keys = setting.map_or(place.refused_keys, |setting| setting.refused_keys);
            self.descend(&entry.node, &Place { path: path.to_owned(), refused_keys });
        }
        self.ancestors.pop();
    }

    fn check(&mut self, setting: &'static Setting, entry: &Entry, parent: &Node) {
        let node = &*entry.node;
        if refuse_altered(self.report, setting, node) {
            return;
        }

        if node.is_empty() {
            let is_list = matches!(setting.form, Form::List(_) | Form::Sections);
            let is_harmless =
                may_be_empty(setting, node) || is_list && restricts_otherwise(parent, node);
            if !is_harmless {
                let message = format!("{} is empty, so it would restrict nothing", setting.path);
                self.report.push(setting.refusal(self.report.origin(entry.key_position), message));
            }
            return;
        }

        // The names of secrets are looked up in the store of their scope.
        let within = parent.get("storeName").and_then(Node::text);
        match setting.form {
            Form::One(item) => {
                let item = if item == Item::RoutePath { self.route_item(parent) } else { item };
                let read = node.text().map(|text| lists::checked(text, item));
                accept(self.report, setting, node, within, read.into_iter().collect());
            }
            Form::List(item) => self.check_list(setting, item, node, within),
            Form::Sections => {
                for blank in node.items().iter().filter(|item| item.is_null()) {
                    let message = format!("{} has an empty item", setting.path);
                    self.report.push(setting.refusal(self.report.origin(blank.position), message));
                }
            }
            Form::Section | Form::TopicsByApp => {}
        }
    }

    fn check_list(
        &mut self,
        setting: &'static Setting,
        item: Item,
        list: &Node,
        within: Option<&str>,
    ) {
        let nodes: Vec<&Node> = match &list.value {
            Value::List(items) => items.iter().map(|item| &**item).collect(),
            _ => vec![list],
        };
        let mut all = Vec::new();
        for node in nodes {
            // The reader reports a value of the wrong type.
            let Some(text) = node.text() else { return };
            let read = match lists::split(text, item, setting.denies) {
                Ok(items) if items.is_empty() => lists::checked("", item).map(|_| items),
                read => read,
            };
            all.extend(accept(self.report, setting, node, within, read));
        }
        self.report.protections.lists.insert(list.position, all);
    }

    /// The type of the value of a route's `path`. A rule without a policy protects nothing, so it may well never match.
    fn route_item(&self, path: &Node) -> Item {
        let filters = self.ancestors.iter().find_map(|rule| rule.get("filters"));
        let kind = path.get("type").and_then(Node::text).unwrap_or_default();
        if !filters.is_some_and(|filters| filters.has_key_below("extensionRef")) {
            Item::Text
        } else if kind.eq_ignore_ascii_case("RegularExpression") {
            Item::RouteExpression
        } else {
            Item::RoutePath
        }
    }
}

/// Records the names among the items that were `read` from `node`, or refuses the one that is wrong. Returns the items.
pub(super) fn accept(
    report: &mut Report,
    setting: &'static Setting,
    node: &Node,
    within: Option<&str>,
    read: Result<Vec<String>, lists::BadItem>,
) -> Vec<String> {
    let items = read.unwrap_or_else(|bad| {
        report
            .push(setting.refusal(report.origin(node.position), format!("{} {bad}", setting.path)));
        Vec::new()
    });
    if let Form::One(Item::Name(noun)) | Form::List(Item::Name(noun)) = setting.form {
        for name in &items {
            let mention = report.mention(noun, name, setting.key(), node.position);
            mention.denies = setting.denies;
            mention.within = within.map(str::to_owned);
        }
    }
    items
}

/// Refuses a value that was not read as it was written: YAML has taken a part for a tag, or a variable in it is not set.
pub(super) fn refuse_altered(report: &mut Report, setting: &Setting, node: &Node) -> bool {
    let scalars = std::iter::once(node).chain(node.items().iter().map(|item| &**item));
    let mut scalars = scalars.filter(|node| node.text().is_some());
    let Some((position, how)) =
        scalars.find_map(|node| report.altered.get_key_value(&node.position))
    else {
        return false;
    };
    let message = format!("{} is not read as it is written: {how}", setting.path);
    report.push(setting.refusal(report.origin(*position), message));
    true
}

pub(super) fn may_be_empty(setting: &Setting, empty: &Node) -> bool {
    match setting.empty {
        Empty::Any => true,
        Empty::Explicit => empty.text().is_none(),
        Empty::Quoted => !empty.is_null(),
        Empty::Never => false,
    }
}

/// Whether the mapping around an `empty` list restricts without it: its action or its default is `deny`, or `[]` stands beside a deny list.
fn restricts_otherwise(mapping: &Node, empty: &Node) -> bool {
    mapping.entries().iter().any(|entry| {
        let is_deny_list = entry.key.starts_with("denied") && !entry.node.is_empty();
        let says_deny = entry.node.text().is_some_and(|text| text.eq_ignore_ascii_case("deny"));
        says_deny || is_deny_list && empty.text().is_none()
    })
}
