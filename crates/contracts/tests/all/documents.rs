//! Reading documents, and their limits.

use crate::{POST, answer, folder, load, taking};
use outrigger_contracts::{Contract, diff};

#[test]
fn files_refer_to_each_other() {
    let folder = folder(&[
        ("api.yaml", "\u{feff}openapi: 3.0.0\r\npaths:\r\n  /: {$ref: 'a%20b/item.json'}\r\n"),
        ("a b/item.json", "\u{feff}{\"post\": {\"requestBody\": {\"$ref\": \"../b.yaml#/a~1b\"}}}"),
        ("b.yaml", "a/b: {content: {application/json: {schema: {$ref: tree.yaml}}}}"),
        ("tree.yaml", "{type: array, items: {$ref: '#'}}"),
    ]);
    let contract = Contract::load(&folder.path().join("api.yaml")).unwrap();
    assert_eq!(answer(&contract, POST, "[[], [1]]"), "400 body[1][0]");
}

#[test]
fn files_are_listed_with_their_links_kept() {
    let api = taking("3.1.0", "A: {$ref: order.yaml}");
    let folder = folder(&[("v1/api.yaml", &api), ("v1/order.yaml", "type: object")]);
    let path = |name: &str| folder.path().join(name);
    std::os::unix::fs::symlink("v1/api.yaml", path("api.yaml")).unwrap();
    let files = || Contract::load(&path("api.yaml")).unwrap().files().to_vec();
    assert!(files().iter().any(|it| it.ends_with("v1/order.yaml")));
    std::os::unix::fs::symlink("v1/order.yaml", path("order.yaml")).unwrap();
    assert_eq!(files(), [path("api.yaml"), path("order.yaml")]);
}

#[test]
fn a_misspelt_constraint_is_refused() {
    for (slip, meant) in [
        ("maximun: 5", "maximum"),
        ("max_length: 5", "maxLength"),
        ("minLenght: 5", "minLength"),
        ("require: [a]", "required"),
        ("items: {enums: [a]}", "enum"),
        ("ref: '#/s/B'", "$ref"),
    ] {
        let folder = folder(&[("api.yaml", &taking("3.1.0", &format!("A: {{{slip}}}")))]);
        let path = folder.path().join("api.yaml");
        let error = Contract::load(&path).unwrap_err().to_string();
        assert!(error.contains(&format!("write {meant},")), "{error}");
        assert_eq!(diff(&path, &path).unwrap(), []);
    }

    let parameter =
        "openapi: 3.1.0\npaths: {/: {get: {parameters: [{in: query, name: a, requird: true}]}}}";
    assert!(load(parameter).unwrap_err().contains("write required,"));
}

#[test]
fn harmless_unknown_keywords_load() {
    let schema = "A: {x-maximum: 1, id: a, note: b, cost: 1, readonly: true, descripton: c, $type: d, \
        Required: true, example: {maximun: 1}, properties: {maximun: {type: string, types: [a]}}}";
    load(&taking("3.1.0", schema)).unwrap();
}

/// `length` schemas, each of which has `link` with a reference to the next in place of `@`.
fn chain(length: usize, link: &str) -> String {
    let link = |to| link.replace('@', &format!("{{$ref: '#/s/{to}'}}"));
    let all: Vec<_> = (0..length).map(|it| format!("'{it}': {}", link(it + 1))).collect();
    taking("3.1.0", &format!("A: {}, {}, '{length}': {{}}", link(0), all.join(", ")))
}

#[test]
fn a_refusal_names_its_cause() {
    for (text, cause) in [
        ("swagger: '2.0'".to_owned(), "Swagger 2"),
        ("openapi: 4.0.0".to_owned(), "3.0, 3.1 or 3.2"),
        (String::new(), "it is empty"),
        ("openapi: 3.1.0\npaths: {".to_owned(), "line 2"),
        ("openapi: 3.1.0\npaths: {/: {$ref: '#/paths/~1'}}".to_owned(), "circle"),
        (taking("3.1.0", ""), "POST /: $ref #/s/A"),
        (taking("3.1.0", "A: {$ref: 'https://schemas.invalid/a'}"), "nothing is fetched"),
        (taking("3.1.0", "A: {$ref: gone.yaml}"), "gone.yaml"),
        (taking("3.1.0", "A: {type: text}"), "#/s/A: type"),
        (taking("3.1.0", "A: {pattern: '('}"), "#/s/A: pattern"),
        (chain(100, "@"), "levels"),
        (chain(20, "{allOf: [@, @]}"), "schemas"),
    ] {
        let error = load(&text).unwrap_err();
        assert!(error.contains("api.yaml") && error.contains(cause), "{error}");
    }
}

#[test]
fn a_long_chain_of_references_needs_no_stack() {
    let folder = folder(&[("api.yaml", &chain(3000, "{properties: {a: @}}"))]);
    let path = folder.path().join("api.yaml");
    assert_eq!(answer(&Contract::load(&path).unwrap(), POST, "{}"), "ok");
    assert_eq!(diff(&path, &path).unwrap(), []);
}

const _: &(dyn Send + Sync) = &None::<Contract>;

#[test]
fn properties_may_be_a_reference_and_null_needs_no_quotes() {
    let schemas = "A: {properties: {$ref: '#/s/B'}}, B: {a: {type: [string, null]}}";
    let contract = load(&taking("3.1.0", schemas)).unwrap();
    assert_eq!(answer(&contract, POST, r#"{"a": null}"#), "ok");
    assert_eq!(answer(&contract, POST, r#"{"a": 1}"#), "400 body.a");
}
