//! Envelopes, as tables of cases.

use super::{BulkEntry, Envelope, EnvelopeError, Form, Names, Origin, bulk, is_content_type};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_server::fresh_id;
use proptest::prelude::*;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

fn names() -> Names {
    Names { event_type: "com.example.sent".to_owned(), source: "Example".to_owned() }
}

fn origin() -> Origin<'static> {
    Origin {
        id: "the-id",
        source: "the-app",
        topic: "orders",
        broker: "pubsub",
        trace_parent: Some(TRACE),
        trace_state: Some("vendor=1"),
        baggage: Some("user=7"),
        time: Wall(1_767_225_600_000),
        expires_at: None,
    }
}

fn wrap_with(content_type: &str, data: &[u8], metadata: &[(&str, &str)]) -> String {
    let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
    let metadata: BTreeMap<String, String> = metadata.iter().map(owned).collect();
    let data = Bytes::copy_from_slice(data);
    let envelope = names().wrap(&origin(), content_type, &data, &metadata).unwrap();
    String::from_utf8(envelope.to_vec()).unwrap()
}

fn wrap(content_type: &str, data: &[u8]) -> Value {
    serde_json::from_str(&wrap_with(content_type, data, &[])).unwrap()
}

/// `serde_json` would read the object as the JSON in its string, so schemas and routing rules would not see what the app gets.
#[test]
fn json_that_serde_reads_as_something_else_is_refused() {
    let event = Bytes::from_static(br#"{"id":"1","data":{"$serde_json::private::RawValue":"1"}}"#);
    for content_type in ["application/json", super::CONTENT_TYPE] {
        let wrapped = names().wrap(&origin(), content_type, &event, &BTreeMap::new());
        assert!(wrapped.is_err(), "{content_type}");
    }
}

fn parse(json: &str) -> Envelope {
    Envelope::parse(&Bytes::copy_from_slice(json.as_bytes())).unwrap()
}

#[test]
fn a_payload_is_wrapped_whole() {
    assert_eq!(
        wrap("application/json; charset=utf-8", br#"{"b":1,"a":[2]}"#),
        json!({
            "id": "the-id",
            "source": "the-app",
            "type": "com.example.sent",
            "specversion": "1.0",
            "datacontenttype": "application/json; charset=utf-8",
            "time": "2026-01-01T00:00:00Z",
            "topic": "orders",
            "pubsubname": "pubsub",
            "traceid": TRACE,
            "traceparent": TRACE,
            "tracestate": "vendor=1",
            "baggage": "user=7",
            "data": {"b": 1, "a": [2]},
        })
    );

    let bare = Origin { trace_parent: None, trace_state: None, baggage: None, ..origin() };
    let bare = Origin { source: "", expires_at: Some(Wall(1_767_225_660_000)), ..bare };
    let envelope = names().wrap(&bare, "", &"hi".into(), &BTreeMap::new()).unwrap();
    assert_eq!(
        serde_json::from_slice::<Value>(&envelope).unwrap(),
        json!({
            "id": "the-id",
            "source": "Example",
            "type": "com.example.sent",
            "specversion": "1.0",
            "datacontenttype": "text/plain",
            "time": "2026-01-01T00:00:00Z",
            "topic": "orders",
            "pubsubname": "pubsub",
            "tracestate": "",
            "expiration": "2026-01-01T00:01:00Z",
            "data": "hi",
        })
    );
}

#[test]
fn the_content_type_says_how_the_payload_is_kept() {
    for (content_type, data, member, expected) in [
        (
            "application/json",
            &br#" {"z":1,"a":12345678901234567890.10} "#[..],
            "data",
            json!({"z": 1, "a": 12_345_678_901_234_567_890.10_f64}),
        ),
        ("APPLICATION/JSON", b"[1,2]", "data", json!([1, 2])),
        ("application/json", b"\"text\"", "data", json!("text")),
        ("application/json", b"null", "data", json!(null)),
        ("application/json", b"\xef\xbb\xbf{\"a\":1}", "data", json!({"a": 1})),
        ("application/json", b"", "data", json!("")),
        ("application/vnd.api+json", b"{}", "data", json!({})),
        ("text/plain", b"\xff", "data_base64", json!("/w==")),
        ("text/plain", b"quote \" and \n", "data", json!("quote \" and \n")),
        ("", b"{}", "data", json!("{}")),
        ("image/png", b"PNG", "data_base64", json!("UE5H")),
        ("application/octet-stream", b"abc", "data_base64", json!("YWJj")),
        ("application/cloudevents+protobuf", b"abc", "data_base64", json!("YWJj")),
    ] {
        let envelope = wrap(content_type, data);
        assert_eq!(envelope.get(member), Some(&expected), "{content_type} {data:?}");
        let other = if member == "data" { "data_base64" } else { "data" };
        assert_eq!(envelope.get(other), None, "{content_type} {data:?}");
    }
}

#[test]
fn embedded_json_is_kept_verbatim() {
    let data = r#"{"z":1.00,"a":123456789012345678901234567890, "z":2}"#;
    let envelope = wrap_with("application/json", data.as_bytes(), &[]);
    assert!(envelope.ends_with(&format!("\"data\":{data}}}")), "{envelope}");
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    let envelope = wrap_with("application/json", deep.as_bytes(), &[]);
    assert!(envelope.ends_with(&format!("\"data\":{deep}}}")));
    // Too deep for a tree, but neither an error nor a crash.
    assert_eq!(parse(&envelope).to_value().get("data"), None);
}

#[test]
fn metadata_overrides_attributes() {
    let other = "00-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa-bbbbbbbbbbbbbbbb-00";
    let envelope = wrap_with(
        "text/plain",
        b"x",
        &[
            ("cloudevent.id", "mine"),
            ("CloudEvent.Source", "me"),
            ("cloudevent.type", "t"),
            ("cloudevent.subject", "s"),
            ("cloudevent.traceid", "ignored, because of the next"),
            ("cloudevent.traceparent", other),
            ("cloudevent.tracestate", "v=2"),
            ("cloudevent.datacontenttype", "cannot/be"),
            ("cloudevent.time", "2020-01-01T00:00:00Z"),
            ("cloudevent.Mine", "kept"),
            ("cloudevent.not-a-name", "x"),
            ("rawPayload", "true"),
        ],
    );

    let envelope = parse(&envelope);
    for (name, expected) in [
        ("id", "mine"),
        ("source", "me"),
        ("type", "t"),
        ("subject", "s"),
        ("traceid", other),
        ("traceparent", other),
        ("tracestate", "v=2"),
        ("datacontenttype", "text/plain"),
        ("time", "2020-01-01T00:00:00Z"),
        ("mine", "kept"),
    ] {
        assert_eq!(envelope.text(name).as_deref(), Some(expected), "{name}");
    }
    assert!(!envelope.has("not-a-name"));

    let envelope = parse(&wrap_with(
        "text/plain",
        b"x",
        &[("cloudevent.traceid", other), ("cloudevent.id", "")],
    ));
    assert_eq!(envelope.text("traceparent").as_deref(), Some(other));
    assert_eq!(envelope.id(), "the-id", "nothing overrides nothing");
}

#[test]
fn a_cloudevent_is_taken_as_it_is() {
    let event = r#"{"specversion":"1.0","id":"i","source":"s","type":"t","x":{"n":1.00},"traceparent":"theirs","baggage":"b","time":"2020-01-01T00:00:00Z","data":{"a":1.0}}"#;
    let envelope = wrap_with(
        "application/cloudevents+json; charset=utf-8",
        event.as_bytes(),
        &[("cloudevent.id", "no")],
    );
    let (kept, added) = envelope.split_at(event.len() - 1);
    assert_eq!(kept, &event[..event.len() - 1]);
    assert_eq!(
        added,
        r#","topic":"orders","pubsubname":"pubsub","traceid":"theirs","tracestate":""}"#
    );
    assert_eq!(parse(&envelope).trace_state(), None);
}

#[test]
fn only_missing_attributes_are_added() {
    let event = r#"{"id":null,"type":7,"traceparent":12345,"topic":"elsewhere","data":"x"}"#;
    let envelope: Value =
        serde_json::from_str(&wrap_with("application/cloudevents+json", event.as_bytes(), &[]))
            .unwrap();
    assert_eq!(
        envelope,
        json!({
            "id": "the-id",
            "type": 7,
            "traceparent": 12345,
            "tracestate": "",
            "topic": "orders",
            "pubsubname": "pubsub",
            "source": "the-app",
            "specversion": "1.0",
            "time": "2026-01-01T00:00:00Z",
            "baggage": "user=7",
            "data": "x",
        })
    );

    let envelope = parse(&wrap_with("application/cloudevents+json", b"{}", &[]));
    assert_eq!(envelope.trace_parent().as_deref(), Some(TRACE));
    assert_eq!(envelope.trace_state().as_deref(), Some("vendor=1"));
}

#[test]
fn a_payload_that_contradicts_its_content_type_is_refused() {
    let refused = |content_type: &str, data: &'static [u8]| {
        let data = Bytes::from_static(data);
        names().wrap(&origin(), content_type, &data, &BTreeMap::new()).unwrap_err().to_string()
    };
    let trailing = refused("application/json", br#"{"a":1,}"#);
    assert!(trailing.contains("line 1 column 8"), "{trailing}");
    assert!(refused("application/json", b"{\"a\":\"\xff\"}").contains("JSON"));
    assert!(refused(super::CONTENT_TYPE, br#"{"id":""}"#).contains("id"));
}

#[test]
fn a_cloudevent_must_be_an_object() {
    for bad in ["", "[]", "1", "\"x\"", "null", "{", "{\"a\":}", "{} x", "{1:2}", "{\"a\":\"\\x\"}"]
    {
        let data = Bytes::copy_from_slice(bad.as_bytes());
        let error = names().wrap(&origin(), super::CONTENT_TYPE, &data, &BTreeMap::new());
        assert!(matches!(error, Err(EnvelopeError::NotAnObject(_))), "{bad}");
        assert!(Envelope::parse(&data).is_err(), "{bad}");
    }
}

#[test]
fn fields_of_the_wrong_type_are_tolerated() {
    let envelope = parse(
        r#"{"id":1,"source":[],"type":null,"traceparent":5,"traceid":{},"expiration":9,"datacontenttype":true,"data":{"a":1}}"#,
    );
    assert_eq!((envelope.id(), envelope.source(), envelope.event_type()), Default::default());
    assert_eq!((envelope.trace_parent(), envelope.trace_state()), (None, None));
    assert!(!envelope.is_expired(Wall(u64::MAX)));
    assert_eq!(envelope.payload().unwrap(), r#"{"a":1}"#);
    assert_eq!(envelope.raw("traceparent"), Some("5"));
    assert_eq!(envelope.to_value()["expiration"], json!(9));
    assert!(!envelope.has("type") && envelope.has("id"));
}

#[test]
fn payloads_come_out_as_they_went_in() {
    for (content_type, data) in [
        ("application/json", &br#"{"a":1.00}"#[..]),
        ("application/json", b"\"text\""),
        ("application/json", b"17"),
        ("text/plain", b"quote \" and \n"),
        ("text/plain", b""),
        ("application/octet-stream", b"\x00\xff"),
        ("image/png", b"\x89PNG"),
        ("application/xml", b"<a/>"),
    ] {
        let envelope = parse(&wrap_with(content_type, data, &[]));
        assert_eq!(&envelope.payload().unwrap()[..], data, "{content_type}");
        assert_eq!(envelope.content_type(), content_type);
    }
    assert_eq!(parse(r#"{"data_base64":"%"}"#).payload(), Err(EnvelopeError::NotBase64));
    assert_eq!(parse("{}").payload().unwrap(), "");
    assert_eq!(parse(r#"{"data":null}"#).payload().unwrap(), "");
}

#[test]
fn expiration_is_an_instant() {
    let expired =
        |text: &str, now| parse(&json!({"expiration": text}).to_string()).is_expired(Wall(now));
    assert!(expired("2026-01-01T00:00:00Z", 1_767_225_600_001));
    assert!(!expired("2026-01-01T00:00:00Z", 1_767_225_600_000));
    assert!(expired("2026-01-01T01:00:00+01:00", 1_767_225_600_001));
    assert!(!expired("soon", u64::MAX));
    assert!(!parse("{}").is_expired(Wall(u64::MAX)));
}

#[test]
fn raw_payloads_become_bytes_in_an_envelope() {
    let envelope = names().wrap_raw("000a0001", "orders", "pubsub", b"\x00raw");
    assert_eq!(
        serde_json::from_slice::<Value>(&envelope).unwrap(),
        json!({
            "id": "000a0001",
            "source": "Example",
            "type": "com.example.sent",
            "specversion": "1.0",
            "datacontenttype": "application/octet-stream",
            "topic": "orders",
            "pubsubname": "pubsub",
            "data_base64": "AHJhdw==",
        })
    );
}

#[test]
fn extensions_exclude_standard_attributes() {
    let envelope = parse(&wrap_with(
        "application/cloudevents+json",
        br#"{"id":"i","mine":{"a":1},"subject":"s"}"#,
        &[],
    ));
    let extensions: BTreeMap<&str, &str> = envelope.extensions().collect();
    assert_eq!(extensions["mine"], r#"{"a":1}"#);
    assert_eq!(extensions["subject"], "\"s\"");
    assert_eq!(extensions["traceparent"], format!("\"{TRACE}\""));
    // Handlers of dead letters read these two.
    assert_eq!((extensions["topic"], extensions["pubsubname"]), ("\"orders\"", "\"pubsub\""));
    assert!(!extensions.contains_key("id") && !extensions.contains_key("data"));
}

#[test]
fn the_last_of_two_members_counts() {
    let envelope = parse(r#"{"id":"a","id":"b"}"#);
    assert_eq!(envelope.id(), "b");
    assert_eq!(envelope.to_value(), json!({"id": "b"}));
    let mut envelope = envelope;
    envelope.set_text("id", "c");
    assert_eq!(envelope.to_json(), r#"{"id":"c"}"#);
}

#[test]
fn bulk_envelope() {
    let entry = |id: &str, event: &str, content_type: &str| BulkEntry {
        entry_id: id.to_owned(),
        event: Bytes::copy_from_slice(event.as_bytes()),
        content_type: content_type.to_owned(),
        metadata: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
    };

    let entries = [
        entry("1", r#"{"id":"i"}"#, "application/cloudevents+json"),
        entry("2", "raw", "application/octet-stream"),
        entry("3", "{broken", "application/cloudevents+json"),
    ];
    let metadata =
        BTreeMap::from([("a".to_owned(), "b\"".to_owned()), ("c".to_owned(), "d".to_owned())]);
    let got = bulk("bulk-id", "com.example.bulk", "orders", "pubsub", &metadata, &entries);
    assert_eq!(
        serde_json::from_slice::<Value>(&got).unwrap(),
        json!({
            "id": "bulk-id",
            "type": "com.example.bulk",
            "topic": "orders",
            "pubsubname": "pubsub",
            "metadata": {"a": "b\"", "c": "d"},
            "entries": [
                {"entryId": "1", "event": {"id": "i"}, "contentType": "application/cloudevents+json", "metadata": {"k": "v"}},
                {"entryId": "2", "event": "cmF3", "contentType": "application/octet-stream", "metadata": {"k": "v"}},
                {"entryId": "3", "event": "e2Jyb2tlbg==", "contentType": "application/cloudevents+json", "metadata": {"k": "v"}},
            ],
        })
    );
    let none = bulk("i", "t", "o", "p", &BTreeMap::new(), &[]);
    assert_eq!(serde_json::from_slice::<Value>(&none).unwrap()["entries"], json!([]));
}

#[test]
fn content_types_are_compared_without_parameters_and_case() {
    assert!(is_content_type("Application/JSON ; charset=utf-8", "application/json"));
    assert!(!is_content_type("application/json2", "application/json"));
    assert!(!is_content_type("", "application/json"));
}

#[tokio::test(start_paused = true)]
async fn fresh_ids_are_uuids() {
    let world = outrigger_sim::SimWorld::new(3);
    let one = fresh_id(&*world);
    let two = fresh_id(&*world);
    assert_ne!(one, two);
    for id in [one, two] {
        let parts: Vec<&str> = id.split('-').collect();
        assert_eq!(parts.iter().map(|part| part.len()).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
        assert!(parts[2].starts_with('4') && parts[3].starts_with(['8', '9', 'a', 'b']), "{id}");
    }
}

proptest! {
    /// For any payload and content type, the envelope can be parsed and returns the same payload.
    #[test]
    fn anything_can_be_wrapped(content_type in "[a-z/+; =]{0,30}", data: Vec<u8>, text: String, id: String) {
        for payload in [data, text.into_bytes()] {
            let event = Bytes::from(payload);
            let origin = Origin { id: &id, ..origin() };
            let wrapped = names().wrap(&origin, &content_type, &event, &BTreeMap::new()).unwrap();
            let envelope = Envelope::parse(&wrapped).unwrap();
            prop_assert_eq!(envelope.id(), &id[..]);
            prop_assert_eq!(envelope.payload().unwrap(), event);
            let again = Envelope::parse(&envelope.to_json()).unwrap();
            prop_assert_eq!(again.to_json(), envelope.to_json());
        }
    }

    /// No accessor panics, whatever the envelope contains.
    #[test]
    fn accessors_never_panic(json in "\\{(\"(id|data|type|traceparent)\":(null|1|\"[a-z\\\\]{0,3}\"|\\[\\]|\\{\\}),){0,3}\"x\":1\\}") {
        if let Ok(envelope) = Envelope::parse(&Bytes::from(json)) {
            drop((envelope.id(), envelope.payload(), envelope.trace_parent(), envelope.to_value()));
            prop_assert!(!envelope.is_expired(Wall(0)));
            let json = envelope.to_json();
            let completed = names().wrap(&origin(), super::CONTENT_TYPE, &json, &BTreeMap::new());
            prop_assert_eq!(completed.is_err(), envelope.raw("id") == Some("\"\""));
        }
    }
}

#[test]
fn instants_are_written_in_utc() {
    for (ms, text) in [
        (0, "1970-01-01T00:00:00Z"),
        (1_767_225_600_000, "2026-01-01T00:00:00Z"),
        (1_767_225_600_250, "2026-01-01T00:00:00.25Z"),
    ] {
        assert_eq!(super::rfc3339(Wall(ms)), text);
    }
    assert!(super::rfc3339(Wall(u64::MAX)).starts_with("9999-12-30"));
}

#[test]
fn the_content_type_alone_decides() {
    for (content_type, form) in [
        ("application/json", Form::Json),
        ("Application/JSON; charset=utf-8", Form::Json),
        ("application/vnd.api+json", Form::Json),
        ("application/cloudevents+json", Form::Json),
        ("", Form::Text),
        ("text/plain", Form::Text),
        ("TEXT/CSV", Form::Text),
        ("image/svg+xml", Form::Text),
        ("application/x-www-form-urlencoded", Form::Text),
        ("application/vnd.mine; charset=utf-8", Form::Text),
        ("application/octet-stream", Form::Base64),
        ("application/cloudevents+protobuf", Form::Base64),
        ("application/x-protobuf", Form::Base64),
        ("image/png", Form::Base64),
        ("json", Form::Base64),
    ] {
        assert_eq!(Form::of(content_type), form, "{content_type}");
    }
}

#[test]
fn the_bytes_of_a_new_envelope_are_stable() {
    let origin = Origin { topic: "a\"b", expires_at: Some(Wall(1_767_225_600_120)), ..origin() };
    let metadata = [("cloudevent.subject", "\u{fc}\n"), ("cloudevent.traceid", "old")];
    let metadata = metadata.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
    let wrapped = names().wrap(&origin, "application/json", &" [1, 2] ".into(), &metadata).unwrap();
    let expected = concat!(
        r#"{"id":"the-id","source":"the-app","type":"com.example.sent","specversion":"1.0","#,
        r#""datacontenttype":"application/json","subject":""#,
        "\u{fc}",
        r#"\n","time":"2026-01-01T00:00:00Z","#,
        r#""topic":"a\"b","pubsubname":"pubsub","traceid":"old","traceparent":"old","#,
        r#""tracestate":"vendor=1","baggage":"user=7","expiration":"2026-01-01T00:00:00.12Z","data":[1, 2]}"#,
    );
    assert_eq!(wrapped, expected);
}

#[test]
fn the_compact_form_is_read_like_any_other() {
    let whole = concat!(
        r#"{"id":"1234567890"#,
        "\u{fc}",
        r#"","":"","e":"a\"\\\u00fc","n":-1.5e3,"id":null,"data":{"a":[true, "}"]}}"#
    );
    assert!(Envelope::parse_compact(whole).is_some());
    let pieces =
        ["", " ", "\n", "\"", "\\", ",", ":", "{", "}", "[", "0", "x", "\u{fc}", "\\ud800"];
    let places: Vec<usize> = (0..=whole.len()).filter(|at| whole.is_char_boundary(*at)).collect();
    for (index, &start) in places.iter().enumerate() {
        // Inserts, replaces one character, and replaces the rest.
        for end in [start, *places.get(index + 1).unwrap_or(&start), whole.len()] {
            for piece in pieces {
                let json = [&whole[..start], piece, &whole[end..]].concat();
                let Some(compact) = Envelope::parse_compact(&json) else { continue };
                let general = Envelope::parse_any(&json).unwrap();
                assert!(compact.members().eq(general.members()), "{json}");
                for (name, _) in general.members() {
                    assert_eq!(compact.raw(name), general.raw(name), "{json}");
                    assert_eq!(compact.text(name), general.text(name), "{json}");
                }
            }
        }
    }
}

#[test]
fn only_generated_ids_are_spared_the_search_for_escapes() {
    let names = Names { event_type: "t".to_owned(), source: "s".to_owned() };
    let data = Bytes::from_static(b"1");
    let odd = "a\"\\\n";
    for name in ["other", "id", "traceid", "traceparent", "tracestate"] {
        let metadata = BTreeMap::from([(format!("cloudevent.{name}"), odd.to_owned())]);
        let generated =
            names.wrap_generated(&origin(), "application/json", &data, &metadata).unwrap();
        assert_eq!(generated, names.wrap(&origin(), "application/json", &data, &metadata).unwrap());
        assert_eq!(Envelope::parse(&generated).unwrap().text(name).as_deref(), Some(odd), "{name}");
    }

    let given = Origin { id: odd, trace_parent: Some(odd), ..origin() };
    let event =
        Envelope::parse(&names.wrap(&given, odd, &data, &BTreeMap::new()).unwrap()).unwrap();
    assert_eq!([event.id(), event.trace_parent().unwrap(), event.content_type()], [odd; 3]);
}
