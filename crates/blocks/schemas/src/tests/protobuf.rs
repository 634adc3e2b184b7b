//! Protobuf: descriptors in place of source, and the files that need no reference.

use super::{Checker, Kind, check, registry, schema};
use crate::formats::Parsed;
use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;

const PROTO3: &str = r#"syntax = "proto3"; package shop;
    import "confluent/meta.proto"; import public "google/type/money.proto"; import "confluent/type/decimal.proto";
    option java_package = "com.shop";
    // An order.
    message Order {
      option (confluent.message_meta) = { tags: ["a", "b\"\303\244"] params { key: "k" value: "v" } };
      message Line { reserved 2, 5 to 9, 100 to max; reserved "old"; }
      map<string, Line> lines = 7;
      message Note {}
      google.type.Money total_price = 1 [json_name = "sum", deprecated = true];
      oneof payer { string person = 2; int64 firm = 3; }
      optional confluent.type.Decimal tax = 4 [(confluent.field_meta) = { doc: "VAT" }];
      repeated State states = 5 [packed = false];
      enum State { option allow_alias = true; NEW = 0; PAID = 2; DONE = 2 [deprecated = true]; LOST = -1; reserved 7; }
    }
    service Shop { rpc Watch(Order) returns (stream Order) { option deprecated = true; } }"#;
const PROTO2: &str = r#"syntax = "proto2";
    message Order {
      required string id = 1 [default = "a\"b"]; optional bytes raw = 2 [default = "\001\""];
      optional double rate = 3 [default = -inf]; oneof one { int32 n = 4; }
      extensions 100 to 199;
      extend Order { repeated int32 more = 100; }
    }"#;
const GROUP: &str =
    "syntax = 'proto2'; message Order { optional group Line = 1 { optional int32 n = 2; } }";

fn serialized(source: &str) -> String {
    Parsed::parse(Kind::Protobuf, source, &[]).unwrap().serialized().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_descriptor_is_stored_as_source_and_loses_nothing() {
    for source in [PROTO3, PROTO2, GROUP] {
        let registry = registry();
        let descriptor = serialized(source);
        let id = registry.register("s", &schema(Kind::Protobuf, &descriptor)).await.unwrap();
        let stored = registry.schema(id).await.unwrap();
        assert_eq!(stored.text.contains("message Order {"), source != GROUP, "{}", stored.text);
        let text = stored.text.clone();
        assert_eq!(registry.serialized(stored).await.unwrap().text, descriptor, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_and_its_descriptor_are_one_version() {
    let forms = [
        PROTO3.to_owned(),
        serialized(PROTO3),
        format!("\u{feff}{PROTO3}"),
        PROTO3.replace('\n', "\r"),
    ];

    let forms = forms.map(|text| schema(Kind::Protobuf, &text));
    for first in &forms {
        let registry = registry();
        let id = registry.register("s", first).await.unwrap();
        for other in &forms {
            assert_eq!(registry.find("s", other).await.map(|found| found.id), Ok(id));
            assert_eq!(registry.register("s", other).await, Ok(id));
        }
        let changed = schema(Kind::Protobuf, &PROTO3.replace("VAT", "GST"));
        assert_ne!(registry.register("s", &changed).await.unwrap(), id);
    }
}

#[tokio::test(start_paused = true)]
async fn common_types_need_no_reference() {
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text \
        money month phone_number postal_address quaternion timeofday";
    let files = google.split(' ').map(|name| format!("google/type/{name}"));
    let confluent =
        ["meta", "type/variant", "types/decimal"].map(|name| format!("confluent/{name}"));
    let imports: String =
        files.chain(confluent).map(|file| format!("import '{file}.proto';")).collect();
    let text =
        format!("syntax = 'proto3'; {imports} message Order {{ google.type.Money sum = 1; }}");
    let registry = registry();
    registry.register("t-value", &schema(Kind::Protobuf, &text)).await.unwrap();

    let checker = Checker::new(registry);
    assert_eq!(
        check(&checker, "t", br#"{"sum": {"currencyCode": "EUR", "units": 3}}"#).await,
        Ok(())
    );
    assert!(check(&checker, "t", br#"{"sum": {"euros": 3}}"#).await.is_err());
}

#[test]
fn a_change_in_an_imported_message_counts() {
    let order = |amount: &str| {
        let money = (
            "money.proto".to_owned(),
            format!("syntax = 'proto3'; message Money {{ {amount} n = 1; }}"),
        );
        let text = "syntax = 'proto3'; import 'money.proto'; message Order { map<string, Money> sums = 1; }";
        Parsed::parse(Kind::Protobuf, text, &[money]).unwrap()
    };
    assert_eq!(order("int64").reads(&order("int32")), Ok(()));
    assert!(order("string").reads(&order("int32")).is_err());
}

#[test]
fn fields_that_could_be_set_together_cannot_join_one_oneof() {
    let parsed = |fields: &str| {
        let fields = fields.replace('A', "int32 a = 1;").replace('B', "int32 b = 2;");
        Parsed::parse(Kind::Protobuf, &format!("syntax = 'proto3'; message M {{ {fields} }}"), &[])
            .unwrap()
    };
    let reads = |old| parsed("oneof k { A B }").reads(&parsed(old)).is_ok();
    assert_eq!(["A", "oneof k { A }", "oneof renamed { A B }"].map(reads), [true; 3]);

    let together = [
        "A B",
        "A oneof k { B }",
        "oneof k { A } B",
        "oneof k { A } oneof l { B }",
        "optional A optional B",
    ];
    assert_eq!(together.map(reads), [false; 5]);
}

#[test]
fn a_default_is_the_same_however_a_compiler_writes_it() {
    for (kind, typed, compiled) in
        [("float", "0.1", "0.100000001"), ("double", "1e30", "1e+30"), ("float", "nan", "nan")]
    {
        let source = format!(
            "syntax = 'proto2'; message M {{ optional {kind} a = 1 [default = {typed}]; }}"
        );
        let bytes = BASE64_STANDARD.decode(serialized(&source)).unwrap();
        let mut file = FileDescriptorProto::decode(&*bytes).unwrap();
        file.message_type[0].field[0].default_value = Some(compiled.to_owned());
        let forms = [source, BASE64_STANDARD.encode(file.encode_to_vec())];
        let [one, other] =
            forms.map(|text| Parsed::parse(Kind::Protobuf, &text, &[]).unwrap().source().unwrap());
        assert_eq!(one, other);
        assert!(one.contains(&format!("[default = {typed}]")), "{one}");
    }
}

#[test]
fn a_damaged_descriptor_causes_no_panic() {
    let source = "syntax = 'proto3'; message A { map<int32, E> m = 1; oneof o { A a = 2; } optional int32 n = 3;
        enum E { X = 0; } } service S { rpc R(A) returns (A); }";
    let bytes = BASE64_STANDARD.decode(serialized(source)).unwrap();
    let mut damaged = Vec::new();
    for (index, change) in
        (0..bytes.len()).flat_map(|index| [1, 2, 8, 0x40].map(|bit| (index, bit)))
    {
        let mut one = bytes.clone();
        one[index] ^= change;
        damaged.push(one);
    }

    let public = FileDescriptorProto { public_dependency: vec![3], ..Default::default() };
    damaged.push([bytes, public.encode_to_vec()].concat());
    for bytes in damaged {
        if let Ok(parsed) = Parsed::parse(Kind::Protobuf, &BASE64_STANDARD.encode(bytes), &[]) {
            let payload = serde_json::json!({ "m": { "1": "X" }, "a": {}, "n": 1 });
            drop((
                parsed.source(),
                parsed.serialized(),
                parsed.reads(&parsed),
                parsed.check(&payload),
            ));
        }
    }
}

#[test]
fn the_package_must_stay() {
    let file = |package: &str| {
        let text = format!("syntax = 'proto3'; {package} message A {{}}");
        Parsed::parse(Kind::Protobuf, &text, &[]).unwrap()
    };
    assert_eq!(file("package a;").reads(&file("package a;")), Ok(()));
    for other in ["package b;", ""] {
        assert!(
            file(other).reads(&file("package a;")).unwrap_err().to_string().contains("package")
        );
    }
}

#[test]
fn messages_may_change_places_and_the_first_validates() {
    let file = |messages: [&str; 2]| {
        let text = format!("syntax = 'proto3'; {}", messages.concat());
        Parsed::parse(Kind::Protobuf, &text, &[]).unwrap()
    };
    let a = "message A { int32 a = 1; }";
    let b = "message B { string b = 1; }";
    assert_eq!(file([b, a]).reads(&file([a, b])), Ok(()));
    let event = serde_json::json!({ "a": 1 });
    assert!(file([a, b]).check(&event).is_ok() && file([b, a]).check(&event).is_err());
}

#[test]
fn an_any_holds_a_well_known_type_without_its_import() {
    let text = "syntax = 'proto3'; import 'google/protobuf/any.proto'; message A { google.protobuf.Any x = 1; }";
    let parsed = Parsed::parse(Kind::Protobuf, text, &[]).unwrap();
    for (value, is_valid) in [("1s", true), ("soon", false)] {
        let any = serde_json::json!({ "@type": "type.googleapis.com/google.protobuf.Duration", "value": value });
        assert_eq!(parsed.check(&serde_json::json!({ "x": any })).is_ok(), is_valid, "{value}");
    }
}

#[test]
fn proto2_has_required_fields_closed_enums_and_extensions() {
    use serde_json::json;
    let file = |extension: &str| {
        let text = format!(
            "syntax = 'proto2'; enum E {{ Z = 0; }}
            message M {{ required int64 id = 1; map<string, M> m = 2; repeated E e = 3; extensions 10; }}
            extend M {{ optional {extension} x = 10; }}"
        );
        Parsed::parse(Kind::Protobuf, &text, &[]).unwrap()
    };

    assert_eq!(
        file("int32").check(&json!({ "id": 0, "m": { "a": { "id": 1 } }, "e": [0] })),
        Ok(())
    );

    for event in [json!({}), json!({ "id": 1, "m": { "a": {} } }), json!({ "id": 1, "e": [7] })] {
        assert!(file("int32").check(&event).is_err(), "{event}");
    }
    assert_eq!(file("int64").reads(&file("int32")), Ok(()));
    assert!(file("string").reads(&file("int32")).unwrap_err().to_string().contains("extension x"));
}
