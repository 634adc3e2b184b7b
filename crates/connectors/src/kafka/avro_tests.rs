//! Tests of the conversion between JSON and Avro.

use super::{
    avro::{Codec, JsonForm},
    avro_decimal::Decimals,
};
use serde_json::{Value, json};

const BARE: JsonForm = JsonForm { is_avro_json: false, decimals: Decimals::Bytes };
const WRAPPED: JsonForm = JsonForm { is_avro_json: true, ..BARE };

const SCHEMA: &str = r#"{"type": "record", "name": "Order", "namespace": "shop", "fields": [
    {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
    {"name": "raw", "type": "bytes", "default": ""},
    {"name": "size", "type": {"type": "enum", "name": "Size", "symbols": ["S", "L"]}, "default": "L"},
    {"name": "rates", "type": {"type": "map", "values": {"type": "array", "items": "float"}}, "default": {}},
    {"name": "next", "type": ["null", "string", "Order"], "default": null}]}"#;

#[test]
fn referenced_types_are_encoded_as_if_they_were_inline() {
    let references = [
        r#"{"type": "enum", "name": "Country", "namespace": "geo", "symbols": ["DE", "FR"]}"#,
        r#"{"type": "record", "name": "geo.Address", "fields": [{"name": "country", "type": "Country"}]}"#,
    ];
    let codec =
        Codec::new(r#"["null", "geo.Address"]"#, &references.map(str::to_owned), BARE).unwrap();
    assert_eq!(codec.encode(br#"{"country":"FR"}"#).unwrap(), [2, 2]);
    assert_eq!(codec.decode(&[2, 2]).unwrap(), br#"{"country":"FR"}"#);
}

#[test]
fn of_two_definitions_of_a_name_the_one_that_fits_the_value_counts() {
    let record = |more| {
        format!(r#"{{"type":"record","name":"M","fields":[{{"name":"a","type":"int"}}{more}]}}"#)
    };
    let added = r#",{"name":"b","type":"int"}"#;
    for references in [["", added], [added, ""]] {
        let codec = Codec::new(r#""M""#, &references.map(record), BARE).unwrap();
        assert_eq!(codec.decode(&[2]).unwrap(), br#"{"a":1}"#);
        assert_eq!(codec.decode(&[2, 4]).unwrap(), br#"{"a":1,"b":2}"#);
        codec.decode(&[2, 4, 6]).unwrap_err();
        codec.encode(br#"{"a":1}"#).unwrap_err();
        codec.encode(br#"{"a":1,"b":2}"#).unwrap_err();
    }
}

#[test]
fn whatever_a_registry_accepts_can_be_decoded() {
    let address = r#"{"type": "error", "name": "Gr\u00f6e", "doc": null, "aliases": ["old-name"], "fields": [
        {"name": "h\u00f6he", "type": ["null", "int"], "default": "null"}]}"#;
    let inner = format!(
        r#"{{"type": "record", "name": "c.Inner", "fields": [{{"name": "size", "type": {}}}]}}"#,
        address.replacen('{', r#"{"namespace": "", "#, 1)
    );
    let schema = r#"{"type": "record", "name": "c.Root", "fields": [{"name": "a", "type": ["null", "Gr\u00f6e"]}, {"name": "b", "type": "Inner"}]}"#;
    let codec =
        Codec::new(schema, &[address.to_owned(), address.to_owned(), inner], WRAPPED).unwrap();
    let json = json!({ "a": { "Gr\u{f6}e": { "h\u{f6}he": { "int": 3 } } }, "b": { "size": { "h\u{f6}he": null } } });
    assert_eq!(
        serde_json::from_slice::<Value>(&codec.decode(&[2, 2, 6, 0]).unwrap()).unwrap(),
        json
    );
    assert_eq!(codec.encode(json.to_string().as_bytes()).unwrap(), [2, 2, 6, 0]);
}

#[test]
fn both_forms_of_json_have_the_same_binary_encoding() {
    let inner = |next| json!({"at": -1, "raw": "", "size": "L", "rates": {}, "next": next});
    let outer =
        |next| json!({"at": 27, "raw": "\u{ff}", "size": "S", "rates": {"k": [0.1]}, "next": next});
    let binary = b"\x36\x02\xff\0\x02\x02k\x02\xcd\xcc\xcc\x3d\0\0\x04\x01\0\x02\0\x02\x02x";
    for (is_avro_json, json) in [
        (false, outer(inner(json!("x")))),
        (true, outer(json!({"shop.Order": inner(json!({"string": "x"}))}))),
    ] {
        let codec = Codec::new(SCHEMA, &[], JsonForm { is_avro_json, ..BARE }).unwrap();
        assert_eq!(codec.encode(json.to_string().as_bytes()).unwrap(), binary);
        assert_eq!(serde_json::from_slice::<Value>(&codec.decode(binary).unwrap()).unwrap(), json);
        assert_eq!(codec.encode(br#"{"at": 0}"#).unwrap(), b"\0\0\x02\0\0");
    }
}

#[test]
fn a_branch_is_named_with_its_logical_type() {
    let schema = r#"{"type": "array", "items": ["int", {"type": "long", "logicalType": "timestamp-millis"}]}"#;
    let codec = Codec::new(schema, &[], WRAPPED).unwrap();
    let binary = [4, 2, 2, 0, 4, 0];
    let named = r#"[{"long.timestamp-millis":1},{"int":2}]"#;
    assert_eq!(codec.decode(&binary).unwrap(), named.as_bytes());
    for json in [named, r#"[{"long":1},{"int":2}]"#] {
        assert_eq!(codec.encode(json.as_bytes()).unwrap(), binary);
    }
}

#[test]
fn values_that_do_not_match_the_schema_are_rejected() {
    let codec = Codec::new(SCHEMA, &[], BARE).unwrap();
    for (json, why) in [
        ("{}", "at: missing"),
        (r#"{"at": "1"}"#, "at: expected long"),
        (r#"{"at": 1, "other": 1}"#, "other: no such field"),
        (r#"{"at": 1, "next": 1}"#, "next: expected null or string or shop.Order"),
    ] {
        assert_eq!(codec.encode(json.as_bytes()).unwrap_err().to_string(), why);
    }
    for datum in [&b"\x36"[..], b"\0\xfe\xff\xff\xff\x0f", &b"\0\0\0\0\x04".repeat(10_000)] {
        codec.decode(datum).unwrap_err();
    }

    // Every depth that can be encoded can be decoded.
    let nested =
        |depth| format!("{}null{}", r#"{"at": 1, "next": "#.repeat(depth), "}".repeat(depth));
    let written: Vec<_> =
        (1..50).flat_map(|depth| codec.encode(nested(depth).as_bytes())).collect();
    assert!(written.len() > 5 && written.iter().all(|datum| codec.decode(datum).is_ok()));
}

#[test]
fn the_digits_of_a_decimal_are_not_taken_for_its_bytes() {
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 18, "scale": 2});
    let codec = |kind: Value| {
        let record =
            json!({"type": "record", "name": "R", "fields": [{"name": "a", "type": kind}]});
        Codec::new(&record.to_string(), &[], BARE).unwrap()
    };
    for (kind, value) in [
        (decimal.clone(), json!("12.34")),
        (json!(["null", decimal]), json!("-0.5")),
        (json!({"type": "array", "items": decimal}), json!(["12.34"])),
        (json!({"type": "map", "values": decimal}), json!({"k": "12.34"})),
    ] {
        let why =
            codec(kind).encode(json!({"a": value}).to_string().as_bytes()).unwrap_err().to_string();
        assert!(why.starts_with("a: a decimal is the bytes"), "{why}");
    }
    codec(json!("bytes")).encode(br#"{"a": "12.34"}"#).unwrap();

    let codec = codec(decimal);
    assert_eq!(codec.encode(br#"{"a": "\u0004\u00d2"}"#).unwrap(), b"\x04\x04\xd2");
    // What was read can be written again.
    assert_eq!(codec.encode(&codec.decode(b"\x061.5").unwrap()).unwrap(), b"\x08\x001.5");
}

#[test]
fn numbers_that_json_lacks_are_named() {
    for kind in [r#""float""#, r#"["null", "double"]"#] {
        let codec = Codec::new(kind, &[], BARE).unwrap();
        for json in [r#""NaN""#, r#""Infinity""#, r#""-Infinity""#] {
            let datum = codec.encode(json.as_bytes()).unwrap();
            assert_eq!(codec.decode(&datum).unwrap(), json.as_bytes());
        }
    }
}

#[test]
fn bytes_alone_have_no_length() {
    for schema in [r#""bytes""#, r#"{"type": "bytes"}"#] {
        let codec = Codec::new(schema, &[], BARE).unwrap();
        assert_eq!(codec.encode(br#""abc""#).unwrap(), b"abc");
        assert_eq!(codec.decode(b"\x04ab").unwrap(), br#""\u0004ab""#);
    }
}

#[test]
fn a_number_in_a_union_keeps_its_digits() {
    let codec = Codec::new(r#"["float", "double", "long"]"#, &[], BARE).unwrap();
    for number in ["9007199254740993", "0.123456789012"] {
        let datum = codec.encode(number.as_bytes()).unwrap();
        assert_eq!(codec.decode(&datum).unwrap(), number.as_bytes());
    }

    let record = |name, kind| json!({"type": "record", "name": name, "fields": [{"name": "n", "type": kind}]});
    let nested =
        json!([record("A", "float"), record("B", "double"), {"type": "map", "values": "long"}]);
    let codec = Codec::new(&nested.to_string(), &[], BARE).unwrap();
    for (branch, number) in [(0, "0.1"), (2, "0.123456789012"), (4, "9007199254740993")] {
        let json = format!(r#"{{"n":{number}}}"#).into_bytes();
        let datum = codec.encode(&json).unwrap();
        assert_eq!((datum[0], codec.decode(&datum).unwrap()), (branch, json));
    }
    assert!(Codec::new(r#""float""#, &[], BARE).unwrap().encode(b"1e300").is_err());
}

fn money() -> Value {
    json!({"type": "bytes", "logicalType": "decimal", "precision": 22, "scale": 2})
}

fn amounts(schema: &Value, decimals: Decimals) -> Codec {
    Codec::new(&schema.to_string(), &[], JsonForm { decimals, ..BARE }).unwrap()
}

#[test]
fn amounts_keep_their_value() {
    let numbers = amounts(&money(), Decimals::Number);
    let strings = amounts(&money(), Decimals::String);
    let large = r#""92233720368547758.07""#;
    for (sent, bytes, number, string) in [
        (r#""12""#, &b"\x04\xb0"[..], "12.0", r#""12.00""#),
        ("12.340", b"\x04\xd2", "12.34", r#""12.34""#),
        ("1.28", b"\0\x80", "1.28", r#""1.28""#),
        ("-1e-2", b"\xff", "-0.01", r#""-0.01""#),
        ("0", b"\0", "0.0", r#""0.00""#),
        (large, &i64::MAX.to_be_bytes(), large, large),
    ] {
        for (codec, delivered) in [(&numbers, number), (&strings, string)] {
            assert_eq!(codec.encode(sent.as_bytes()).unwrap(), bytes, "{sent}");
            assert_eq!(codec.decode(bytes).unwrap(), delivered.as_bytes(), "{sent}");
        }
    }
}

#[test]
fn an_amount_is_never_rounded_or_guessed() {
    let codec = amounts(&json!(["null", money()]), Decimals::Number);
    for (sent, why) in [
        ("12.345", "2 digits after the point"),
        ("1e20", "too large"),
        ("92233720368547758.07", "send it as a string"),
        ("20000000000000000001", "send it as a string"),
        (r#""12,34""#, "expected a decimal"),
        (r#""1e999999999""#, "expected a decimal"),
        (r#""\u0004\u00d2""#, "expected a decimal"),
    ] {
        let refusal = codec.encode(sent.as_bytes()).unwrap_err().to_string();
        assert!(refusal.contains(why), "{sent}: {refusal}");
    }

    let either = json!(["string", money()]);
    let codec = amounts(&either, Decimals::Number);
    assert!(codec.encode(br#""12""#).unwrap_err().to_string().contains("useAvroJSON"));
    assert_eq!(codec.encode(b"12").unwrap(), b"\x02\x04\x04\xb0");
    assert_eq!(codec.encode(br#""x""#).unwrap(), b"\0\x02x");
    let wrapped = JsonForm { decimals: Decimals::String, ..WRAPPED };
    let codec = Codec::new(&either.to_string(), &[], wrapped).unwrap();
    assert_eq!(codec.encode(br#"{"bytes.decimal": "12"}"#).unwrap(), b"\x02\x04\x04\xb0");
}

#[test]
fn amounts_are_found_in_every_place_and_defaults_stay_bytes() {
    let fixed =
        json!({"type": "fixed", "name": "F", "size": 2, "logicalType": "decimal", "precision": 4});
    let schema = json!({"type": "record", "name": "R", "fields": [
        {"name": "a", "type": fixed},
        {"name": "b", "type": {"type": "array", "items": "F"}},
        {"name": "c", "type": {"type": "map", "values": money()}},
        {"name": "d", "type": money(), "default": "1"},
        {"name": "e", "type": "bytes"},
    ]});

    let codec = amounts(&schema, Decimals::Number);
    let datum = codec.encode(br#"{"a": "12", "b": [-1], "c": {"k": 0.01}, "e": "12"}"#).unwrap();
    assert_eq!(datum, b"\0\x0c\x02\xff\xff\0\x02\x02k\x02\x01\0\x021\x0412");
    assert_eq!(
        codec.decode(&datum).unwrap(),
        br#"{"a":12,"b":[-1],"c":{"k":0.01},"d":0.49,"e":"12"}"#
    );
}
