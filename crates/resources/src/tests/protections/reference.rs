//! The table in `docs/reference/protections.md` is that of the declarations. `WRITE_GENERATED=1` writes it again.

use crate::protective::{Empty, Form, Setting, declared, items::Item};
use std::{fs, path::Path};

const MARK: &str = "<!-- generated from the declarations -->\n";

fn item(item: Item) -> String {
    match item {
        Item::Name(noun) => noun.to_string(),
        Item::Text => "value".to_owned(),
        Item::Secret => "secret value".to_owned(),
        Item::Method => "HTTP method".to_owned(),
        Item::Header => "header name".to_owned(),
        Item::PathPattern | Item::PathGlob => "path pattern".to_owned(),
        Item::RoutePath | Item::RouteExpression => "path".to_owned(),
        Item::ComponentType => "component type".to_owned(),
    }
}

fn row(setting: &Setting) -> String {
    let form = match setting.form {
        Form::Section => "mapping".to_owned(),
        Form::Sections => "list: mapping".to_owned(),
        Form::One(one) => item(one),
        Form::List(one) => format!("list: {}", item(one)),
        Form::TopicsByApp => "topics by app".to_owned(),
    };

    let empty = match (setting.empty, setting.form) {
        (Empty::Any, _) => "yes",
        (Empty::Quoted, _) => "as `\"\"`",
        (Empty::Never, _) => "no",
        (Empty::Explicit, Form::Section) => "as `{}`",
        (Empty::Explicit, _) => "as `[]`",
    };
    let example =
        if setting.example.is_empty() { String::new() } else { format!("`{}` ", setting.example) };
    format!("| `{}` | {form} | {empty} | {example}|\n", setting.path)
}

#[test]
fn the_reference_lists_every_protection() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/protections.md");
    let page = fs::read_to_string(&file).unwrap();
    let mut expected = page.split_inclusive(MARK).next().unwrap().to_owned();
    for (groups, what) in [(declared::FIELDS, "Fields"), (declared::ENTRIES, "Metadata")] {
        for group in groups {
            expected += &format!("\n### {what}: `{}`\n\n", group.owners.join("`, `"));
            expected += "| setting | type | may be empty | example |\n|---|---|---|---|\n";
            expected.extend(group.settings.iter().map(row));
        }
    }

    if std::env::var_os("WRITE_GENERATED").is_some() {
        fs::write(&file, expected).unwrap();
    } else {
        assert!(page == expected, "run this test with WRITE_GENERATED=1");
    }
}
