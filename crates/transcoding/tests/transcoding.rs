//! Loading files, requests and responses, through the public interface.
#![cfg(test)]

use base64::{Engine, prelude::BASE64_STANDARD};
use http::HeaderMap;
use outrigger_transcoding::{Call, Status, Transcoder};
use serde_json::{Value, json};
use std::fs;
use tempfile::TempDir;

const SHOP: &str = r#"syntax = "proto3"; package shop;
import "google/api/annotations.proto"; import "google/api/field_behavior.proto";
import "google/protobuf/any.proto"; import "google/protobuf/duration.proto"; import "google/protobuf/empty.proto";
import "google/protobuf/field_mask.proto"; import "google/protobuf/struct.proto"; import "google/protobuf/wrappers.proto";
enum Size { SMALL = 0; LARGE = 1; }
message Item {
  string name = 1 [(google.api.field_behavior) = REQUIRED]; int64 unit_price = 2; Item part = 3; repeated Size sizes = 4;
  map<string, int32> stock = 5; google.protobuf.Any any = 6; google.protobuf.Duration wait = 7; google.protobuf.FieldMask mask = 8;
  google.protobuf.Struct doc = 9; google.protobuf.DoubleValue weight = 10; oneof by { bool sea = 11; bytes air = 12; }
}
service Shop {
  rpc Get(Item) returns (Item) { option (google.api.http) = { get: "/items/{name}"
    additional_bindings { get: "/{name=shelves/*}/{part.unit_price}" } additional_bindings { get: "/files/{name=**}/end" }
    additional_bindings { custom { kind: "REPORT" path: "/items" } response_body: "sizes" } }; }
  rpc Peek(Item) returns (Item) { option (google.api.http).get = "/items/{part.name}:peek"; }
  rpc Change(Item) returns (Item) { option (google.api.http) = { patch: "/items/{part.name}" body: "part" }; }
  rpc Add(Item) returns (Item);
  rpc Ping(google.protobuf.Empty) returns (Item);
  rpc Watch(Item) returns (stream Item) { option (google.api.http) = { get: "/watch" response_body: "name" }; }
  rpc Fill(stream Item) returns (Item);
}"#;
const ADD: &str = "POST /shop.Shop/Add";

/// Saves the files, and loads the first.
fn load(files: &[(&str, &[u8])]) -> Result<Transcoder, String> {
    let folder = TempDir::new().unwrap();
    for (name, text) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    Transcoder::load(&folder.path().join(files[0].0)).map_err(|error| error.to_string())
}

fn shop() -> Transcoder {
    load(&[("shop.proto", SHOP.as_bytes())]).unwrap()
}

fn call(shop: &Transcoder, request: &str, body: &str) -> Result<Call, Status> {
    let (method, target) = request.split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    shop.call(&method.parse().unwrap(), path, query, body.as_bytes())
}

/// The response of a server that returns its request.
fn echo(shop: &Transcoder, request: &str, body: &str) -> String {
    let mut call = call(shop, request, body).unwrap();
    String::from_utf8(call.push(&call.message.clone()).unwrap()).unwrap()
}

fn trailers(pairs: &[(&'static str, &str)]) -> HeaderMap {
    pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

#[test]
fn path_query_and_body_fill_the_message() {
    let shop = shop();
    let any = json!({"@type": "x/google.protobuf.Timestamp", "value": "2020-01-02T03:04:05Z"});
    for (request, body, place, expected) in [
        ("GET /items/a%2Fb+c?name=other&nope=1", "", "/name", json!("a/b+c")),
        ("GET /items/a:peek", "", "/part/name", json!("a")),
        ("GET /items/a:other", "", "/name", json!("a:other")),
        ("GET /shelves/a%2Fb/7", "", "/name", json!("shelves/a%2Fb")),
        ("GET /shelves/a/9223372036854775807", "", "/part/unitPrice", json!("9223372036854775807")),
        ("GET /files/a/b/end", "", "/name", json!("a/b")),
        ("GET /files/end", "", "/name", json!("")),
        ("GET /items/a?part.part.unitPrice=4", "", "/part/part/unitPrice", json!("4")),
        ("GET /items/a?stock[a+b]=1&stock%5Bc%5D=2", "", "/stock", json!({"a b": 1, "c": 2})),
        ("GET /items/a?wait=-1m0.5s", "", "/wait", json!("-60.500s")),
        ("GET /items/a?weight=NaN", "", "/weight", json!("NaN")),
        ("GET /items/a?air=_-8", "", "/air", json!("/+8=")),
        ("REPORT /items?sizes=LARGE&sizes=0", "", "", json!(["LARGE", "SMALL"])),
        ("PATCH /items/a?part.name=c", r#"{"name":"b"}"#, "/part/name", json!("a")),
        (
            "PATCH /items/a",
            r#"{"unitPrice":1,"part":{"sizes":[]},"doc":{"a":{"b":1}}}"#,
            "/mask",
            json!("doc.a.b,part.sizes,unitPrice"),
        ),
        ("PATCH /items/a?mask=name", r#"{"sea":true}"#, "/mask", json!("name")),
        (
            ADD,
            "\u{feff}{\"unit_price\":9223372036854775807,\"nope\":1}\r\n",
            "/unitPrice",
            json!("9223372036854775807"),
        ),
        (ADD, r#"{"doc":{"a":5,"b":0.5}}"#, "/doc", json!({"a": 5, "b": 0.5})),
        (ADD, &json!({"any": any}).to_string(), "/any", any.clone()),
        ("POST /shop.Shop/Ping", r#"{"nope":1}"#, "/name", json!("")),
    ] {
        let response: Value = serde_json::from_str(&echo(&shop, request, body)).unwrap();
        assert_eq!(response.pointer(place), Some(&expected), "{request} {body}");
    }

    let defaults = r#"{"name":"","unitPrice":"0","part":null,"sizes":[],"stock":{},"any":null,"wait":null,"mask":null,"doc":null,"weight":null}"#;
    assert_eq!(echo(&shop, ADD, ""), defaults);
    let call = call(&shop, "GET /items/a", "").unwrap();
    assert_eq!(
        (call.path.as_str(), &call.message[..]),
        ("/shop.Shop/Get", &b"\0\0\0\0\x03\x0a\x01a"[..])
    );
}

#[test]
fn bad_requests_are_refused_with_their_cause() {
    let shop = shop().with_message_max(400_000);
    let nested = |open: &str, levels| open.repeat(levels) + "{}" + &"}".repeat(levels);
    let long_keys =
        format!(r#"{{"doc":{{"{}":{{"a":1,"b":1,"c":1,"d":1}}}}}}"#, "k".repeat(100_000));
    for (request, body, status, cause) in [
        ("GET /items/a/b", "", 404, "Not Found"),
        ("PUT /items/a", "", 501, "Not Allowed"),
        ("POST /shop.Shop/Fill", "", 501, "stream"),
        ("GET /items/%ff", "", 400, "UTF-8"),
        ("GET /items/a?x=%z", "", 400, "percent"),
        ("GET /items/a?x;y", "", 400, "semicolon"),
        ("GET /shelves/a/b", "", 400, "part.unit_price"),
        ("GET /items/a?sizes=7", "", 400, "sizes"),
        ("GET /items/a?wait=5", "", 400, "wait"),
        ("GET /items/a?unitPrice=1&unit_price=1", "", 400, "more than once"),
        ("GET /items/a?sea=1&air=", "", 400, "oneof"),
        ("GET /items/a?sizes.x=1", "", 400, "not a message"),
        (&format!("GET /items/a?{}name=a", "part.".repeat(32)), "", 400, "32 parts"),
        (&format!("GET /items/a?{}", "x&".repeat(10_000)), "", 400, "10000"),
        ("PATCH /items/a", r#"{},"name":"b""#, 400, "trailing"),
        ("PATCH /items/a", r#"{"nope":1}"#, 400, "nope"),
        ("PATCH /items/a", &long_keys, 429, "field mask"),
        (ADD, &nested(r#"{"part":"#, 10_000), 400, "recursion"),
        (ADD, &nested(r#"{"@type":"x/shop.Item","any":"#, 10_000), 400, "recursion"),
        (ADD, &format!(r#"{{"sizes":[{}0]}}"#, "0,".repeat(250_000)), 429, "values"),
        (ADD, &format!(r#"{{"name":"{}"}}"#, ",".repeat(400_000)), 429, "request message"),
        (ADD, r#"{"unitPrice":9007199254740993.0}"#, 400, "digit"),
        (ADD, r#"{"weight":1e300,"unitPrice":-9223372036854775809}"#, 400, "small"),
        (ADD, &" ".repeat(800_002), 429, "the body"),
    ] {
        let refusal = call(&shop, request, body).unwrap_err();
        assert!(refusal.http() == status && refusal.message.contains(cause), "{cause}: {refusal}");
    }
    call(&shop, ADD, &nested(r#"{"part":"#, 126)).unwrap();
}

#[test]
fn a_stream_gives_the_same_lines_in_any_split() {
    let shop = shop();
    let body = b"\0\0\0\0\x03\x0a\x01a\0\0\0\0\0\x01\0\0\0\0";
    for size in 1..=body.len() {
        let mut call = call(&shop, "GET /watch", "").unwrap();
        let lines: Vec<_> =
            body.chunks(size).flat_map(|it| call.push(it).unwrap_or_default()).collect();
        assert_eq!(lines, b"{\"result\":\"a\"}\n{\"result\":\"\"}\n");
        assert!(
            call.finish(&trailers(&[("grpc-status", "0")]))
                .unwrap_err()
                .message
                .contains("compressed")
        );
    }
    call(&shop, "GET /watch", "").unwrap().finish(&trailers(&[("grpc-status", "0")])).unwrap();
}

/// A field of bytes, text or a message.
fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::bytes::encode(number, &bytes.to_vec(), &mut out);
    out
}

#[test]
fn broken_responses_are_noticed() {
    let shop = shop();
    let wrap = |inner: Vec<u8>, _| field(6, &[field(1, b"x/shop.Item"), field(2, &inner)].concat());
    let deep = (0..1000).fold(Vec::new(), wrap);
    let deep = [&[0][..], &(deep.len() as u32).to_be_bytes(), &deep].concat();
    for (body, code, cause) in [
        (&b""[..], "0", "no message"),
        (b"\0\0\0\0\x03\x0a", "0", "within a message"),
        (b"\0\0\0\0\x03\x0a", "14", "code 14"),
        (b"\0\0\0\0\0", "", "grpc-status"),
        (b"\0\0\0\0\0\0\0\0\0\0", "0", "more than one"),
        (b"\0\0\x40\0\x01", "0", "larger than 4194304"),
        (b"\0\0\0\0\x01\xff", "0", "cannot be shown"),
        (b"<html>", "0", "not gRPC"),
        (&deep, "0", "deeper"),
    ] {
        let mut call = call(&shop, ADD, "").unwrap();
        let failure =
            call.push(body).and_then(|_| call.finish(&trailers(&[("grpc-status", code)])));
        assert!(failure.clone().unwrap_err().to_string().contains(cause), "{failure:?}");
    }
}

#[test]
fn an_error_has_its_message_and_details() {
    let detail = |name: &[u8]| field(3, &[field(1, name), field(2, &field(1, b"de"))].concat());
    let details = BASE64_STANDARD
        .encode([detail(b"x/google.rpc.LocalizedMessage"), detail(b"x/Own")].concat());
    let pairs = [
        ("grpc-status", "5"),
        ("grpc-message", "no %22%C3%A9%22"),
        ("grpc-status-details-bin", &details),
    ];
    let status = call(&shop(), ADD, "").unwrap().finish(&trailers(&pairs)).unwrap_err();
    let expected = r#"{"code":5,"message":"no \"E\"","details":[{"@type":"x/google.rpc.LocalizedMessage","locale":"de","message":""},{"@type":"x/Own"}]}"#.replace("\"E", "\"\u{e9}");
    let expected = &*expected;
    assert_eq!((status.http().as_u16(), status.json()), (404, expected.into()));
    assert_eq!(status.line(), format!("{{\"error\":{expected}}}\n").as_bytes());
}

#[test]
fn imports_are_found_beside_and_above_and_win_over_those_built_in() {
    fn is_shared(_: &(impl Send + Sync)) {}
    let main = "\u{feff}syntax = 'proto3';\r\nimport 'near.proto'; import 'shop/v1/far.proto'; import 'google/api/http.proto';\r\nservice S { rpc M(Near) returns (Own); }";
    let files: [(_, &[u8]); 4] = [
        ("shop/v1/shop.proto", main.as_bytes()),
        ("shop/v1/near.proto", b"message Near {}"),
        ("shop/v1/far.proto", b"message Far {}"),
        ("google/api/http.proto", b"message Own {}"),
    ];

    let loaded = load(&files).unwrap();
    assert_eq!(loaded.files().len(), files.len());
    assert!(files.iter().all(|(name, _)| loaded.files().iter().any(|path| path.ends_with(name))));
    is_shared(&call(&loaded, "POST /S/M", "").unwrap());
    is_shared(&loaded);
}

#[test]
fn errors_at_load_name_file_and_line() {
    let with = |from, to| SHOP.replace(from, to).into_bytes();
    for (text, place, cause) in [
        (with("enum Size", "enum"), "a.proto:5:", "expected"),
        (with("Item part", "Nope part"), "a.proto:7:", "Nope"),
        (with("google/protobuf/any", "gone"), "a.proto:8:", "not found: gone.proto"),
        (with("api.http).get", "api.htp).get"), "a.proto:15:", "google.api.htp"),
        (with("google/protobuf/any", "broken"), "/broken.proto:2:", "expected"),
        (with("{part.name}:peek", "{part.nope}"), "a.proto:15:", "no field \"part.nope\""),
        (with("{part.name}:peek", "{name"), "a.proto:15:", "no name"),
        (with("{part.name}:peek", "{name}.json"), "a.proto:15:", "after a variable"),
        (with("{part.name}:peek", "**/**"), "a.proto:15:", "more than once"),
        (with("body: \"part\"", "body: \"nope\""), "a.proto:16:", "no field"),
        (b"edition = '2023';".to_vec(), "a.proto:1:", "edition"),
        (b"message A { option map_entry = true; }".to_vec(), "a.proto:1:", "map_entry"),
        (b"message A {}".to_vec(), "a.proto: ", "no service"),
        (b"\xff\xfem\0".to_vec(), "a.proto: ", "UTF-8"),
        ("message A {".repeat(10_000).into_bytes(), "a.proto: ", "deeper"),
    ] {
        let error = load(&[("a.proto", &text), ("broken.proto", b"\nbroken")]).unwrap_err();
        assert!(error.contains(place) && error.contains(cause), "{error}");
    }

    assert!(
        Transcoder::load("gone.proto".as_ref())
            .unwrap_err()
            .to_string()
            .contains("gone.proto: there is no such file")
    );
}

#[test]
fn files_keep_their_links_in_a_path_that_climbs() {
    let folder = TempDir::new().unwrap();
    let path = |name: &str| folder.path().join(name);
    let main = "syntax = 'proto3'; import 'near.proto'; service S { rpc M(Near) returns (Near); }";
    fs::create_dir(path("v1")).unwrap();
    fs::write(path("v1/shop.proto"), main).unwrap();
    fs::write(path("v1/near.proto"), "message Near {}").unwrap();
    std::os::unix::fs::symlink("v1", path("current")).unwrap();
    let named = [path("v1/../current/near.proto"), path("v1/../current/shop.proto")];
    assert_eq!(Transcoder::load(&named[1]).unwrap().files(), named);
}

#[test]
fn options_and_common_messages_need_no_file() {
    let main = b"syntax = 'proto3'; import 'acme/x.proto'; import 'google/api/annotations.proto';
        import 'google/longrunning/operations.proto'; import 'google/type/money.proto';
        option (x.file) = {a: {b: [1, 2]}};
        message M {
          option (x.message).a = 1;
          enum E { option (x.enum) = 1; option allow_alias = true; A = 0 [(x.value) = 1]; B = 0; }
          oneof o { option (x.oneof) = true; google.longrunning.Operation work = 1; }
          google.type.Money price = 2 [(x.field).min = 1, json_name = 'cost'];
        }
        service S {
          option (x.service) = 'a';
          rpc Get(M) returns (M) { option (x.http) = 1; option (google.api.http).get = '/m'; }
        }";

    let loaded = load(&[("a.proto", main)]).unwrap();
    let expected = r#"{"cost":{"currencyCode":"","units":"5","nanos":0}}"#;
    assert_eq!(echo(&loaded, "GET /m?price.units=5", ""), expected);
    assert_eq!(loaded.files().len(), 1);
}

#[test]
fn imports_are_found_in_usual_folders_and_under_other_names() {
    let main = b"import 'bank/coin.proto'; import 'example.com/shop/api/item.proto'; import 'deps/google/api/annotations.proto';
        service S { rpc M(Coin) returns (Item) { option (google.api.http).get = '/m'; } }";
    let files: [(_, &[u8]); 3] = [
        ("api/shop.proto", main),
        ("api/item.proto", b"message Item {}"),
        ("third_party/bank/coin.proto", b"import 'item.proto'; message Coin {}"),
    ];
    let loaded = load(&files).unwrap();
    assert_eq!(echo(&loaded, "GET /m", ""), "{}");
    assert!(files.iter().all(|(name, _)| loaded.files().iter().any(|path| path.ends_with(name))));
}

#[test]
fn a_verb_may_have_colons() {
    let shop = load(&[("a.proto", SHOP.replace(":peek", ":a:b").as_bytes())]).unwrap();
    assert_eq!(call(&shop, "GET /items/7:a:b", "").unwrap().path, "/shop.Shop/Peek");
}

#[test]
fn a_mask_in_a_query_gets_the_names_of_the_file() {
    let main = b"syntax = 'proto3'; import 'google/api/annotations.proto'; import 'google/protobuf/field_mask.proto';
        message Book { string sub_title = 1; string isbn_13 = 2; string coverUrl = 3; Book first_part = 4; map<string, string> own_labels = 5; }
        message Ask { google.protobuf.FieldMask update_mask = 1; Book book = 2; }
        message Mask { repeated string paths = 1; }
        message Seen { Mask mask = 1; }
        service S { rpc Change(Ask) returns (Seen) { option (google.api.http) = { patch: '/book' body: 'book' response_body: 'mask.paths' }; } }";

    let loaded = load(&[("a.proto", main)]).unwrap();
    for (query, expected) in [
        ("updateMask=subTitle,firstPart.isbn13", json!(["sub_title", "first_part.isbn_13"])),
        ("update_mask=sub_title,coverUrl,*", json!(["sub_title", "coverUrl", "*"])),
        ("updateMask=ownLabels.subTitle,notKnown", json!(["own_labels.subTitle", "not_known"])),
        // The mask of the body is not added to that of the query.
        ("updateMask.paths=subTitle", json!(["sub_title"])),
        ("other=1", json!(["isbn_13"])),
    ] {
        let response = echo(&loaded, &format!("PATCH /book?{query}"), r#"{"isbn13": "9"}"#);
        assert_eq!(response, expected.to_string(), "{query}");
    }
}

#[test]
fn a_custom_verb_wins_over_a_later_variable() {
    let later =
        "rpc Late(Item) returns (Item) { option (google.api.http).get = '/items/{name}'; } rpc Add";
    let shop = load(&[("a.proto", SHOP.replace("rpc Add", later).as_bytes())]).unwrap();
    assert_eq!(call(&shop, "GET /items/7:peek", "").unwrap().path, "/shop.Shop/Peek");
    assert_eq!(call(&shop, "GET /items/7:other", "").unwrap().path, "/shop.Shop/Late");
}

#[test]
fn the_error_of_a_load_balancer_keeps_its_meaning() {
    let shown = |status: u16| Status::of_http(status.try_into().unwrap()).http().as_u16();
    assert_eq!([401, 403, 404, 429, 502, 503, 500].map(shown), [401, 403, 501, 503, 503, 503, 500]);
}
