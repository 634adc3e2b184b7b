//! Tests with a typo in each key of every kind of file, and with the encodings that editors write.
//!
//! The keys are not listed here: the readers record the fields they ask for ([`ASKED`]).

use super::read;
use crate::{Issue, Resource, fields::ASKED, run_file, yaml};
use serde_json::{Map, Value};
use std::path::Path;

/// Files that together contain every mapping of their kinds.
const SAMPLES: [&str; 8] = [
    "component-good.yaml",
    "configuration-good.yaml",
    "http-endpoint.yaml",
    "resiliency-policies.yaml",
    "resiliency.yaml",
    "run-good.yaml",
    "subscription.yaml",
    "workflow-access-good.yaml",
];

/// A sample without its expected output.
fn sample(name: &str) -> String {
    let text = read(name);
    text.split("#= ").next().unwrap_or_default().to_owned()
}

fn parse(name: &str, source: &[u8]) -> (Vec<Resource>, Vec<run_file::App>, Vec<Issue>) {
    let file = Path::new("/w").join(name);
    if name.starts_with("run-") {
        let exists = |path: &Path| !path.starts_with("/abs/pay/.dapr");
        let (run_file, issues) = run_file::parse(&file, source, &exists, None);
        return (Vec::new(), run_file.map(|run_file| run_file.apps).unwrap_or_default(), issues);
    }
    let (resources, issues) = crate::parse(&file, source);
    (resources, Vec::new(), issues)
}

/// The mapping at `path`, as readers write paths: `spec.metadata[0]`.
fn mapping<'v>(document: &'v mut Value, path: &str) -> Option<&'v mut Map<String, Value>> {
    let parts = path.split(['.', '[']).filter(|part| !part.is_empty());
    let pointer: String = parts.map(|part| format!("/{}", part.trim_end_matches(']'))).collect();
    document.pointer_mut(&pointer)?.as_object_mut()
}

#[test]
fn every_misspelt_key_is_reported() {
    let mut tried = 0;
    let mut silent = Vec::new();
    for name in SAMPLES {
        for document in yaml::documents(&sample(name), &mut |_, _| None) {
            let mut document = document.root.unwrap().to_json();
            ASKED.take();
            parse(name, document.to_string().as_bytes());
            let mut fields = ASKED.take();
            // Add the fields that the sample omits as null, so that their keys are tested too.
            fields.retain(|(path, field)| {
                let Some(mapping) = mapping(&mut document, path) else { return false };
                let known = mapping.keys().any(|key| key.eq_ignore_ascii_case(field));
                known || mapping.insert((*field).to_owned(), Value::Null).is_none()
            });

            let (.., clean) = parse(name, document.to_string().as_bytes());
            for (path, field) in fields {
                let mut document = document.clone();
                let mapping = mapping(&mut document, &path).unwrap();
                let key =
                    mapping.keys().find(|key| key.eq_ignore_ascii_case(field)).unwrap().clone();
                let value = mapping.remove(&key).unwrap();
                mapping.insert(format!("{key}q"), value);
                let (.., issues) = parse(name, document.to_string().as_bytes());
                let is_new = |issue: &Issue| clean.iter().all(|old| old.message != issue.message);
                if !issues.iter().any(is_new) {
                    silent.push(format!("{name}: {path}.{field}"));
                }
                tried += 1;
            }
        }
    }
    assert_eq!(silent, Vec::<String>::new());
    assert!(tried > 300, "{tried}");
}

#[test]
fn encodings_and_line_endings_do_not_change_the_result() {
    for name in SAMPLES {
        let clean = sample(name);
        let wide = || format!("\u{feff}{clean}").encode_utf16().collect::<Vec<_>>();
        let (resources, apps, issues) = parse(name, clean.as_bytes());
        for (how, saved) in [
            ("byte order mark", format!("\u{feff}{clean}").into_bytes()),
            ("carriage returns", clean.replace('\n', "\r\n").into_bytes()),
            ("trailing blanks", clean.replace('\n', "  \n").into_bytes()),
            ("trailing tabs", clean.replace('\n', "\t\n").into_bytes()),
            ("no last line break", clean.trim_end().as_bytes().to_vec()),
            ("UTF-16", wide().into_iter().flat_map(u16::to_le_bytes).collect()),
            ("UTF-16, high byte first", wide().into_iter().flat_map(u16::to_be_bytes).collect()),
        ] {
            let read = parse(name, &saved);
            assert_eq!(read.2, issues, "{name} with {how}");
            assert!((read.0 == resources) && (read.1 == apps), "{name} with {how}");
        }

        let tabs: Vec<u8> = clean.replace("\n  ", "\n\t").into_bytes();
        let latin = [clean.as_bytes(), b"# Z\xfcrich\n"].concat();
        for (saved, cause) in [(tabs, "tab"), (latin, "not UTF-8")] {
            let (.., issues) = parse(name, &saved);
            let reported = issues.iter().find(|issue| issue.message.contains(cause));
            let reported = reported.unwrap_or_else(|| panic!("{name}: {cause} in {issues:?}"));
            assert!(reported.origin.line > 0 && !reported.remedy.is_empty(), "{reported:?}");
        }
    }
}

#[test]
fn a_missing_field_points_at_its_misspelt_key() {
    let subscription = "apiVersion: dapr.io/v1alpha1\nkind: Subscription\nmetadata: {name: a}\nspec:\n  \
         pubsubname: p\n  topic: t\n  route: /r\n";
    let component = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: a}\nspec: {type: \
         state.in-memory, version: v1}\n";
    let run = "version: 1\napps: [{appDirPath: ., command: [a]}]\n";
    for (source, key, typo, position) in [
        (subscription, "topic", "toipc", "6:3"),
        (subscription, "spec", "spce", "4:1"),
        (component, "apiVersion", "apiVesion", "1:1"),
        (component, "kind", "knid", "2:1"),
        (component, "metadata", "metadta", "3:1"),
        (run, "apps", "aps", "2:1"),
        (run, "appDirPath", "apDirPath", "2:9"),
    ] {
        let name = if source == run { "run-a.yaml" } else { "a.yaml" };
        let (_, _, issues) = parse(name, source.replacen(key, typo, 1).as_bytes());
        let reported: Vec<String> = issues.iter().map(super::describe_issue).collect();
        let cause = |reported: &String| {
            reported.starts_with(&format!("{position} "))
                && reported.contains("but there is ")
                && reported.ends_with(&format!("{typo} -> Did you mean {key}?"))
        };
        assert!(reported.iter().any(cause), "{typo}: {reported:?}");
    }
}

#[test]
fn hidden_characters_and_templates_are_reported_with_their_position() {
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: a}\n";
    for (source, line, part) in [
        ("apiVersion:\u{a0}dapr.io/v1alpha1\nkind: Component\n".to_owned(), 1, "a no-break space"),
        (format!("{head}spec:\n\u{a0}\u{a0}type: state.redis\n"), 5, "a no-break space"),
        (format!("{head}spec:\n  type:\u{a0}state.redis\n"), 5, "a no-break space"),
        (
            format!("{head}spec:\n  type: state.redis\n  version: v1\u{200b}\n"),
            6,
            "a zero-width space",
        ),
        (format!("{head}spec:\n  type: {{{{ .Values.type }}}}\n"), 5, "a template"),
    ] {
        let (_, issues) = crate::parse(Path::new("a.yaml"), source.as_bytes());
        let reported = issues.iter().find(|issue| issue.message.contains(part));
        let reported = reported.unwrap_or_else(|| panic!("{part} in {issues:?}"));
        assert_eq!(reported.origin.line, line, "{issues:?}");
        assert_ne!(reported.code, "OUTR-0107", "the remedy of another fault: {reported:?}");
    }
}

#[test]
fn multi_line_quoted_strings_may_have_any_indentation() {
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: a}\nspec:\n  type: state.redis\n  metadata:\n";
    for value in
        ["\"one\n    two\n    \"", "\"one\n\ttwo \"", "\"one\ntwo\n\"", "'one\n\n  it''s\ntwo'"]
    {
        let source = format!("{head}  - name: x\n    value: {value}\n  - name: y\n    value: z\n");
        let (resources, issues) = crate::parse(Path::new("a.yaml"), source.as_bytes());
        assert_eq!(issues, [], "{source}");
        let crate::Body::Component(component) = &resources[0].body else { panic!() };
        assert!(component.literal("x").unwrap().starts_with("one"), "{source}");
        assert_eq!(component.literal("y"), Some("z"));
    }
}

#[test]
fn a_misspelt_access_restriction_rejects_the_document() {
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {name: a}\n";
    for (spec, refused) in [
        ("spec: {accesControl: {defaultAction: deny}}", true),
        ("spec: {access_control: {defaultAction: deny}}", true),
        ("spec: {accessControl: {defaultActoin: deny}}", true),
        (
            "spec: {accessControl: {policies: [{appId: a, trustDomain: t, namespace: n, operation: []}]}}",
            true,
        ),
        ("spec: {secrets: {scope: [{storeName: a}]}}", true),
        ("spce: {accessControl: {defaultAction: deny}}", true),
        ("spec: {tracng: {samplingRate: 1}}", false),
        ("spec: {accessControl: {defaultAction: deny}}", false),
    ] {
        let (resources, issues) = crate::parse(Path::new("c"), format!("{head}{spec}").as_bytes());
        let reported = issues.iter().any(|issue| issue.code == "OUTR-0146");
        assert_eq!((resources.is_empty(), reported), (refused, refused), "{spec}: {issues:?}");
    }

    let component = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: a}\n\
                     spec: {type: state.redis}\nscope: [a]\n";
    assert_eq!(crate::parse(Path::new("c"), component.as_bytes()).1[0].code, "OUTR-0146");
}

#[test]
fn files_with_byte_order_marks_can_be_joined() {
    let file = |name: &str| {
        format!(
            "\u{feff}apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\nspec: {{type: state.in-memory, version: v1}}\n"
        )
    };
    let (resources, _, issues) =
        parse("joined.yaml", [file("a"), file("b")].join("---\n").as_bytes());
    assert!(resources.len() == 2 && issues.is_empty(), "{issues:?}");
}
