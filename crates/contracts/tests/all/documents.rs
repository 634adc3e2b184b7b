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
        ("openapi: 3.2.0".to_owned(), "3.0 or 3.1"),
        (String::new(), "3.0 or 3.1"),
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
