//! Paths, parameters and bodies of requests.

use crate::{POST, answer, load, taking};
use http::{HeaderMap, Method};

#[test]
fn paths_and_methods() {
    let contract = load(
        "openapi: 3.1.0
servers: [{url: 'https://{host}/{v}/', variables: {v: {default: v1, enum: [v1, v2]}}}]
paths:
  /orders/{id}: {parameters: [{name: id, in: path, schema: {type: integer}}], get: {}, put: {}}
  /orders/new: {get: {}}
  /orders/{id}.csv: {get: {}}
  /span/{a}...{b}: {get: {parameters: [{name: b, in: path, schema: {const: x/y}}]}}
  /own: {servers: [{url: /}], get: {}}",
    )
    .unwrap();

    for (request, expected) in [
        ("GET /v1/orders/7", "ok"),
        ("HEAD /v2/orders/7", "ok"),
        ("GET /v1/orders/n%65w", "ok"),
        ("GET /v1/orders/old", "400 path.id"),
        ("GET /v1/orders/old.csv", "ok"),
        ("GET /v1/span/1.2...x%2Fy", "ok"),
        ("GET /v1/span/...x", "404 path"),
        ("GET /v1/orders/", "404 path"),
        ("GET /orders/7", "404 path"),
        ("GET /own", "ok"),
        ("POST /v1/orders/7", "405 method"),
    ] {
        assert_eq!(answer(&contract, request, ""), expected, "{request}");
    }
    let refusal = contract.check(&Method::POST, "/v1/orders/7", None, &HeaderMap::new());
    assert_eq!(refusal.unwrap_err().allowed, [Method::GET, Method::HEAD, Method::PUT]);
}

#[test]
fn parameters_in_their_styles() {
    let small = "schema: {type: integer, maximum: 9}";
    let list = "schema: {type: array, minItems: 2, items: {type: integer}}";
    let object = "schema: {type: object, required: [a], properties: {a: {type: integer}}}";
    let either = "schema: {anyOf: [{type: integer, maximum: 1}, {type: string, maxLength: 1}]}";
    let json = "content: {application/json: {schema: {type: array}}}";
    let pair = "schema: {type: array, maxItems: 2, items: {minLength: 3, maxLength: 3}}";
    for (how, schema, good, bad, place) in [
        ("query, required: true", small, "x?p=9&other=1", "x", "query.p"),
        ("query", small, "x?p=1&p=2", "x?p=10&p=1", "query.p"),
        ("query", small, "x", "x?p=", "query.p"),
        ("query, allowEmptyValue: true", small, "x?p", "x?%70=1.5", "query.p"),
        ("query", "schema: {type: boolean}", "x?p=true", "x?p=yes", "query.p"),
        ("query", "schema: {type: number}", "x?p=1e3", "x?p=NaN", "query.p"),
        ("query", "schema: {enum: [a b, NO]}", "x?p=a+b&p=NO", "x?p=a%2Bb", "query.p"),
        ("query", either, "x?p=7", "x?p=77", "query.p"),
        ("query", list, "x?p=1&p=2", "x?p=1&p=b", "query.p[1]"),
        ("query, explode: false", list, "x?p=1,2", "x?p=1", "query.p"),
        ("query, style: pipeDelimited", list, "x?p=1%7C2", "x?p=1,2|3", "query.p[0]"),
        ("query, style: spaceDelimited", list, "x?p=1%202", "x?p=1", "query.p"),
        ("query", object, "x?a=1", "x?a=b", "query.p.a"),
        ("query, explode: false", object, "x?p=a,1", "x?p=b,1", "query.p.a"),
        ("query, style: deepObject", object, "x?p%5Ba%5D=1", "x?p[a]=b", "query.p.a"),
        ("query", json, "x?p=[1]", "x?p={}", "query.p"),
        ("path", list, "1,2", "1,b", "path.p[1]"),
        ("path, explode: true", object, "a=1,b=2", "a=b", "path.p.a"),
        ("path, style: label", list, ".1,2", ".1", "path.p"),
        ("path, style: label", list, ".1.2", ".1,b", "path.p[1]"),
        ("path, style: label", small, ".1", "1", "path.p"),
        ("path, style: label, explode: true", list, ".1.2", ".1", "path.p"),
        ("path, style: matrix", list, ";p=1,2", ";q=1,2", "path.p"),
        ("path, style: matrix, explode: true", list, ";p=1;p=2", ";p=1", "path.p"),
        ("path, style: matrix, explode: true", object, ";a=1;b=2", ";b=2", "path.p.a"),
        ("query, explode: false", pair, "x?p=a%2Cb,c%2cd", "x?p=abc%2Cdef,ghi", "query.p[0]"),
        ("query, explode: false", pair, "x?p=a%2Cb", "x?p=a,b", "query.p[0]"),
        ("query, explode: false", list, "x?p=1%2C2", "x?p=1%252C2", "query.p"),
        ("query, explode: false", object, "x?p=a,1,b,x%2Cy", "x?p=a,1%2C2", "query.p.a"),
        ("query, style: pipeDelimited", pair, "x?p=a%7Cb|cde", "x?p=a|b", "query.p[0]"),
        ("path", pair, "a%2Cb,cde", "abc%2Cdef,ghi", "path.p[0]"),
        ("path, style: matrix, explode: true", pair, ";p=a%3Bb;p=cde", ";p=a", "path.p[0]"),
        ("path, style: matrix", list, "%3Bp%3D1%2C2", "%3Bp%3D1", "path.p"),
        ("cookie, explode: false", pair, "x\ncookie: p=a%2Cb,cde", "x\ncookie: p=a", "cookie.p[0]"),
        ("header", pair, "x\np: %2C, abc", "x\np: a%2Cb", "header.p[0]"),
        ("header", list, "x\nP: 1, 2\np: 3", "x\np: 1", "header.p"),
        ("cookie, required: true", small, "x\ncookie: a=b; p=1", "x\ncookie: a=b", "cookie.p"),
    ] {
        let get = format!("{{parameters: [{{name: p, in: {how}, {schema}}}]}}");
        let contract =
            load(&format!("openapi: 3.0.3\npaths: {{'/{{p}}': {{get: {get}}}}}")).unwrap();
        let answers = [good, bad].map(|it| answer(&contract, &format!("GET /{it}"), ""));
        assert_eq!(answers, ["ok".to_owned(), format!("400 {place}")], "{how}, {schema}");
    }
}

#[test]
fn media_types_and_missing_bodies() {
    let content = "{application/json: {schema: {type: object}}, application/*: {schema: {type: array}}, image/*: {}}";
    let post = format!("{{requestBody: {{required: true, content: {content}}}}}");
    let contract = load(&format!("openapi: 3.1.0\npaths: {{/: {{post: {post}}}}}")).unwrap();
    for (headers, body, expected) in [
        ("content-type: Application/JSON; charset=UTF-8", "\u{feff}{}", "ok"),
        ("content-type: application/json", "[]", "400 body"),
        ("content-type: application/json", "", "400 body"),
        ("content-type: application/json", r#"{"a": 1, "a": 2}"#, "400 body"),
        ("content-type: application/json", &"[".repeat(100_000), "400 body"),
        ("content-type: application/a+json", "[]", "ok"),
        ("content-type: application/a+json", "{}", "400 body"),
        ("content-type: image/png", "not read", "ok"),
        ("content-type: image/png\ncontent-length: 0", "", "400 body"),
        ("content-type: text/plain\ncontent-length: 1", "", "415 header.content-type"),
        ("content-type: image/png\ncontent-type: application/json", "1", "415 header.content-type"),
        (
            "content-type: application/json\ncontent-encoding: gzip",
            "{}",
            "415 header.content-encoding",
        ),
        ("", "{}", "415 header.content-type"),
        ("", "", "400 body"),
    ] {
        assert_eq!(answer(&contract, &format!("POST /\n{headers}"), body), expected, "{headers}");
    }
}

#[test]
fn bodies_in_both_versions() {
    let base = "B: {properties: {id: {readOnly: true}, key: {writeOnly: true}}}";
    let tree = "{properties: {n: {type: integer}, all: {items: {$ref: '#/s/A'}}}}";
    for (version, schema, good, bad, place) in [
        ("3.0.3", "{type: string, enum: [a], nullable: true}", "null", "\"b\"", ""),
        ("3.0.3", "{nullable: true, allOf: [{type: object, required: [a]}]}", "null", "{}", ".a"),
        ("3.0.3", "{minimum: 1, exclusiveMinimum: true}", "2", "1", ""),
        ("3.1.0", "{type: [integer, 'null'], exclusiveMinimum: 1}", "null", "1", ""),
        ("3.0.3", "{items: {$ref: '#/s/B', type: string}, maxItems: 1}", "[1]", "[1, 2]", ""),
        ("3.1.0", "{$ref: '#/s/B', type: string}", "\"\"", "1", ""),
        (
            "3.0.3",
            "{allOf: [{$ref: '#/s/B'}, {required: [id, key]}]}",
            r#"{"key": 1}"#,
            "{}",
            ".key",
        ),
        ("3.1.0", tree, r#"{"all": [{}]}"#, r#"{"all": [{}, {"n": "1"}]}"#, ".all[1].n"),
        (
            "3.1.0",
            "{maximum: 9007199254740992001}",
            "9007199254740992001",
            "9007199254740992002",
            "",
        ),
        ("3.1.0", "{format: int64}", "9223372036854775807", "9223372036854775808", ""),
        ("3.1.0", "{format: date}", "\"2024-02-29\"", "\"2023-02-29\"", ""),
    ] {
        let contract = load(&taking(version, &format!("A: {schema}, {base}"))).unwrap();
        let answers = [good, bad].map(|it| answer(&contract, POST, it));
        assert_eq!(answers, ["ok".to_owned(), format!("400 body{place}")], "{schema}");
    }
}

#[test]
fn a_violation_is_short() {
    let contract = load(&taking("3.1.0", "A: {additionalProperties: {type: string}}")).unwrap();
    let body = format!(r#"{{"{}": 1}}"#, "\u{e9}".repeat(9000));
    assert_eq!(answer(&contract, POST, &body).chars().count(), "400 ".len() + 300);
}

#[test]
fn a_deep_body_under_recursive_alternatives_is_refused_quickly() {
    let one = "{type: object, properties: {a: {$ref: '#/s/A'}}}";
    let contract = load(&taking("3.1.0", &format!("A: {{anyOf: [{one}, {one}, {one}]}}"))).unwrap();
    let body = format!("{}1{}", r#"{"a":"#.repeat(60), "}".repeat(60));
    assert_eq!(answer(&contract, POST, &body), "400 body");
}

#[test]
fn a_server_variable_matches_any_value_unless_it_has_an_enum() {
    for (url, variable, fits, misfit) in [
        ("https://a.test/{id}/v1", "default: demo", "/acme/v1", "/acme/v2"),
        ("/t/{id}", "", "/t/acme", "/t/a/b"),
        ("/v{id}", "default: 1", "/v2", "/w2"),
        ("/v{id}", "enum: [1, 2]", "/v2", "/v3"),
        ("/{id}", "default: a, enum: [a, b]", "/b", "/c"),
        ("/{id}", "default: api/v1", "/shop/v2", "/a/b/c"),
        ("https://a.test{id}", "default: /v1", "/v2", "/a/b"),
        ("https://{host}/{id}", "default: a", "/b", ""),
        ("{id}/v1", "default: 'https://a.test'", "/v1", "/a/v1"),
    ] {
        let contract = load(&format!(
            "openapi: 3.1.0
servers: [{{url: '{url}', variables: {{id: {{{variable}}}}}}}]
paths: {{'/o/{{id}}': {{get: {{parameters: [{{name: id, in: path, schema: {{type: integer}}}}]}}}}}}"
        )).unwrap();
        assert_eq!(answer(&contract, &format!("GET {fits}/o/7"), ""), "ok", "{url}");
        assert_eq!(answer(&contract, &format!("GET {fits}/o/x"), ""), "400 path.id", "{url}");
        assert_eq!(answer(&contract, &format!("GET {misfit}/o/7"), ""), "404 path", "{url}");
    }
}

#[test]
fn what_version_3_2_adds() {
    let contract = load(
        "openapi: 3.2.0
paths:
  /find:
    query: {requestBody: {content: {application/json: {$ref: '#/components/mediaTypes/List'}}}}
    additionalOperations: {COPY: {parameters: [{name: p, in: cookie, style: cookie, schema: {const: a%20b}}]}}
    get:
      parameters:
      - name: all
        in: querystring
        content: {application/x-www-form-urlencoded: {schema: {required: [n], properties: {n: {type: integer}}}}}
components: {mediaTypes: {List: {schema: {type: array}}}}",
    )
    .unwrap();
    for (request, body, expected) in [
        ("QUERY /find\ncontent-type: application/json", "[]", "ok"),
        ("QUERY /find\ncontent-type: application/json", "{}", "400 body"),
        ("COPY /find\ncookie: p=a%20b", "", "ok"),
        ("COPY /find\ncookie: p=a%2520b", "", "400 cookie.p"),
        ("GET /find?n=%31&m=x", "", "ok"),
        ("GET /find?n=x", "", "400 query.n"),
        ("MOVE /find", "", "405 method"),
    ] {
        assert_eq!(answer(&contract, request, body), expected, "{request}");
    }
}
