//! Which changes of a document break its clients.

use crate::folder;
use outrigger_contracts::{Verdict, diff};

/// The places of the changes, with `?` after those that are undecided.
fn places(old: &str, new: &str) -> String {
    let [old, new] = [old, new].map(|it| format!("openapi: 3.1.0\n{it}"));
    let folder = folder(&[("old.yaml", &old), ("new.yaml", &new)]);
    let changes = diff(&folder.path().join("old.yaml"), &folder.path().join("new.yaml")).unwrap();
    let mark = |verdict| if verdict == Verdict::Undecided { "?" } else { "" };
    let mut places: Vec<_> = changes.iter().map(|it| it.place.clone() + mark(it.verdict)).collect();
    places.dedup();
    places.join(" ")
}

/// A row has a schema, a wider one, and the place where only the wider one fits. With `=` neither is wider.
const SCHEMAS: &str = "
{type: integer} | {type: number} | body
{type: string} | {type: string, nullable: true} | body
{type: string, nullable: true} | {oneOf: [{type: string}, {type: 'null'}]} | =
{enum: [a]} | {enum: [a, b]} | body
{enum: [a, b]} | {anyOf: [{const: b}, {const: a}]} | =
{exclusiveMinimum: 1} | {minimum: 1} | body
{maximum: 9007199254740992001} | {maximum: 9007199254740992002} | body
{multipleOf: 0.3} | {multipleOf: 0.1} | body
{format: int32} | {format: int64} | body
{pattern: a} | {} | body
{items: {maxLength: 1}} | {items: {maxLength: 2}} | body[]
{prefixItems: [{type: string}]} | {prefixItems: [{}]} | body[0]
{properties: {a: {}}} | {properties: {b: {type: string}}} | =
{properties: {a: {}}, required: [a]} | {properties: {a: {}}} | body.a
{additionalProperties: false} | {additionalProperties: false, properties: {a: {}}} | body.a
{additionalProperties: {type: string}} | {} | body.*
{allOf: [{maxLength: 1}, {maxLength: 5}]} | {maxLength: 1} | =
{allOf: [{properties: {a: {}}}, {required: [a]}]} | {allOf: [{properties: {a: {}}}]} | body.a
{oneOf: [CAT]} | {oneOf: [DOG, CAT]} | body
{oneOf: [CAT, DOG]} | {anyOf: [DOG, CAT]} | =
{oneOf: [CAT, {properties: {a: {minimum: 1}}}]} | {oneOf: [{properties: {a: {}}}, CAT]} | body.a
{properties: {a: SELF, b: {maxItems: 1}}} | {properties: {a: SELF, b: {}}} | body.b
{items: SELF} | {items: {items: SELF}} | =
{anyOf: [SELF, {type: string}]} | {anyOf: [SELF, {type: string}]} | =
{required: [a], additionalProperties: false} | {required: [a], additionalProperties: false} | =
{not: CAT} | {not: CAT} | =";

#[test]
fn requests_may_widen_and_responses_may_narrow() {
    let document = |schema: &str| {
        let schema = schema.replace("SELF", "{$ref: '#/s'}");
        let schema = schema.replace("CAT", "{type: object, properties: {lives: {}}}");
        let schema = schema.replace("DOG", "{type: object, properties: {tricks: {}}}");
        let body = "{content: {application/json: {schema: {$ref: '#/s'}}}}";
        format!(
            "paths: {{/: {{put: {{requestBody: {body}, responses: {{200: {body}}}}}}}}}\ns: {schema}"
        )
    };
    for row in SCHEMAS.lines().skip(1) {
        let [narrow, wide, place] = row.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{row}")
        };
        let [narrow, wide] = [narrow, wide].map(document);
        let expected = if place == "=" {
            Default::default()
        } else {
            [place.into(), format!("response.200.{place}")]
        };
        assert_eq!([places(&wide, &narrow), places(&narrow, &wide)], expected, "{row}");
    }
}

/// A row has an operation before and after, and the places of the changes. `QUERY` starts a parameter, and `JSON` a schema.
const OPERATIONS: &str = "
{} | {QUERY}]} |
{QUERY}]} | {} |
{QUERY}]} | {QUERY, required: true}]} | query.q
{QUERY, schema: {type: integer}}]} | {QUERY, schema: {type: string}}]} |
{QUERY, schema: {type: string}}]} | {QUERY, schema: {type: integer}}]} | query.q
{QUERY, schema: {type: string}}]} | {QUERY, schema: {type: array, items: {type: string}}}]} |
{QUERY, schema: {type: array}}]} | {QUERY, explode: false, schema: {type: array}}]} | query.q?
{QUERY, schema: {pattern: a}}]} | {QUERY, schema: {pattern: b}}]} | query.q?
{requestBody: {JSON {}}}}} | {requestBody: {required: true, JSON {}}}}} | body
{requestBody: {JSON {}}}}} | {requestBody: {content: {'*/*': {}}}} |
{requestBody: {JSON {}}}}} | {requestBody: {content: {text/xml: {}}}} | body
{requestBody: {JSON {}}}}} | {requestBody: {JSON {required: [a], properties: {a: {readOnly: true}}}}}}} |
{responses: {200: {}, 404: {}}} | {responses: {201: {}}} | response.200
{responses: {200: {}}} | {responses: {2XX: {}}} |
{responses: {200: {headers: {A: {required: true}}}}} | {responses: {200: {}}} | response.200.header.a
{} | {security: [{key: []}]} | security
{security: [{key: [a]}]} | {security: [{other: []}, {key: []}]} |
{security: [{key: [a]}]} | {security: [{key: [a, b]}]} | security
{} | null | operation
{deprecated: true} | null |
{deprecated: true, x-sunset: 2030-01-01} | null | operation?";

#[test]
fn operations() {
    for row in OPERATIONS.lines().skip(1) {
        let row = row.replace("QUERY", "parameters: [{name: q, in: query");
        let row = row.replace("JSON", "content: {application/json: {schema:");
        let [old, new, expected] = row.split('|').collect::<Vec<_>>()[..] else { panic!("{row}") };
        let [old, new] = [old, new].map(|it| format!("paths: {{/: {{put: {it}}}}}"));
        assert_eq!(places(&old, &new), expected.trim(), "{row}");
    }
}

#[test]
fn a_variable_of_a_path_is_known_by_its_position() {
    let document = |name, most| {
        let parameter = format!("{{name: {name}, in: path, schema: {{maxLength: {most}}}}}");
        format!("paths: {{'/{{{name}}}': {{get: {{parameters: [{parameter}]}}}}}}")
    };
    assert_eq!(places(&document("a", 2), &document("b", 2)), "");
    assert_eq!(places(&document("a", 2), &document("b", 1)), "path.b");
}

#[test]
fn the_server_writes_the_request_of_a_webhook() {
    let [one, two] = ["a", "a, b"].map(|values| {
        let content = format!("{{application/json: {{schema: {{enum: [{values}]}}}}}}");
        format!("webhooks: {{paid: {{post: {{requestBody: {{content: {content}}}}}}}}}")
    });
    assert_eq!([places(&one, &two), places(&two, &one)], ["body", ""]);
}
