//! The protective metadata entries of a component. Their keys are values of `name`, and their values may be references.

use super::values::{accept, may_be_empty, refuse_altered};
use crate::{
    codes,
    issue::Issue,
    mention::Noun,
    node_text::text,
    protective::{Form, Place, RefusedKeys, Setting, declared, lists},
    report::Report,
    spellings::is_slip,
    topic_scopes::parse_scopes,
    type_catalog::{self, Block},
    yaml::Node,
};
use std::collections::BTreeMap;

pub(super) fn check(report: &mut Report, root: &Node) {
    let Some(spec) = root.get("spec") else { return };
    let type_name = spec.get("type").and_then(Node::text).unwrap_or_default().to_ascii_lowercase();
    report.protections.entries = declared::entries_of(&type_name).collect();

    let mut seen = BTreeMap::<&str, &Node>::new();
    for item in spec.get("metadata").map_or(&[][..], Node::items) {
        let Some(name) = item.get("name").and_then(Node::text) else { continue };
        let Some(setting) = declared::entry(&type_name, name) else {
            if let Some(remedy) = mistaken(&type_name, name) {
                let message = format!("the entry {name} is not known, and would protect nothing");
                report.push(
                    Issue::error(codes::PROTECTION_LOST, report.origin(item.position), message)
                        .remedy(remedy),
                );
            }
            continue;
        };

        if seen.insert(setting.path, item).is_some_and(|first| !first.has_same_content(item)) {
            let message = format!("{name} is given twice, so the first would be lost");
            let issue = Issue::error(codes::DUPLICATE_ENTRY, report.origin(item.position), message);
            report.push(issue.remedy("Join the two entries."));
        }
        check_entry(report, setting, item);
    }
}

/// The remedy, if the unknown entry `name` was meant as a protection.
fn mistaken(type_name: &str, name: &str) -> Option<String> {
    // A pluggable component may have an entry of any name, so only typos count there.
    let is_known_type = type_catalog::find(type_name).is_some();
    let is_meant = |setting: &&Setting| {
        is_slip(name, setting.path) || is_known_type && setting.is_meant_by(name)
    };
    if let Some(setting) = declared::entries_of(type_name).find(is_meant) {
        return Some(format!("Did you mean {}?", setting.path));
    }

    // Bindings and middleware have entries of this name for OAuth.
    if name == "scopes"
        && is_known_type
        && !matches!(Block::of(type_name), Some(Block::Bindings | Block::Middleware))
    {
        return Some("Write scopes at the top level of the document, beside spec.".to_owned());
    }
    let mut of_blocks = declared::ENTRIES.iter().filter(|group| group.owners[0].ends_with('*'));
    let group =
        of_blocks.find(|group| group.settings.iter().any(|setting| setting.path == name))?;
    Some(format!("Only components of the types {} have it.", group.owners.join(" and ")))
}

fn check_entry(report: &mut Report, setting: &'static Setting, item: &Node) {
    let place = Place { path: setting.path.to_owned(), refused_keys: RefusedKeys::Typos };
    for mapping in std::iter::once(item).chain(item.get("secretKeyRef")) {
        report.protections.places.insert(mapping.position, place.clone());
    }

    let secret = item.get("secretKeyRef").and_then(|reference| reference.get("name"));
    // A reference is checked when it is resolved.
    if [secret, item.get("envRef")].into_iter().flatten().any(|name| !name.is_empty()) {
        return;
    }

    match item.get("value") {
        Some(node) if refuse_altered(report, setting, node) => {}
        Some(node) if !node.is_empty() => check_value(report, setting, node),
        Some(node) if may_be_empty(setting, node) => {}
        _ => {
            let message = format!("{} has no value, so it would protect nothing", setting.path);
            report.push(setting.refusal(report.origin(item.position), message));
        }
    }
}

fn check_value(report: &mut Report, setting: &'static Setting, node: &Node) {
    let text = text(node);
    let origin = report.origin(node.position);
    let name = setting.path;
    let is_scalar_wanted = matches!(setting.form, Form::One(_));
    if node.has_key_below("secretKeyRef") || node.has_key_below("envRef") {
        let issue = setting.refusal(origin, format!("the reference of {name} is inside its value"));
        return report.push(issue.remedy("Write the reference in place of value, beside name."));
    } else if is_scalar_wanted && node.text().is_none() {
        return report.push(
            setting.refusal(origin, format!("{name} needs one value, not {}", node.describe())),
        );
    } else if !is_scalar_wanted && lists::pieces(&text).is_empty() {
        return report.push(setting.refusal(origin, format!("{name} lists nothing")));
    }

    match setting.form {
        Form::List(item) => {
            accept(report, setting, node, None, lists::split(&text, item, setting.denies));
        }
        Form::TopicsByApp => match parse_scopes(&text) {
            Ok(scopes) => {
                for (app, topics) in scopes {
                    report.mention(Noun::App, &app, name, node.position).denies = setting.denies;
                    for topic in topics {
                        report.mention(Noun::Topic, &topic, name, node.position);
                    }
                }
            }
            Err(why) => report.error(
                codes::BAD_TOPIC_SCOPES,
                node.position,
                format!("{name} is malformed: it {why}"),
            ),
        },
        Form::One(_) | Form::Section | Form::Sections => {}
    }
}
