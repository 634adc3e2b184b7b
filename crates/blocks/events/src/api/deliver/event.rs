//! Decodes a message into a CloudEvent and chooses its route, or returns the verdict for an undeliverable message.
//!
//! A message is parsed once and then passed on unchanged: the app gets the publisher's bytes, not a re-serialized copy.
//! An undeliverable message (not a JSON object, past its `expiration`, matching no rule) never reaches the app; if it
//! is given up, the reason names the remedy.

use super::subscription::Subscription;
use crate::{
    Delivery, Verdict,
    api::DeadLetterTopicHoldsStreams,
    dead_letter,
    envelope::{self, Envelope},
    routes::Routes,
};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, Uri,
    uri::{InvalidUri, PathAndQuery},
};
use outrigger_calls::header_value;
use outrigger_conditions::ConditionError;
use outrigger_kernel::Wall;
use outrigger_server::names;
use std::{collections::BTreeMap, sync::Arc};

/// The `source` of an envelope built here around a raw payload, whose publisher is unknown.
const UNKNOWN_SOURCE: &str = "Dapr";
/// The metadata that every CloudEvent in the binary mode of Kafka has.
const BINARY_MODE: &str = "ce_specversion";
/// Most bytes of metadata sent as headers: servers refuse requests whose headers are too long.
const METADATA_BYTES_MAX: usize = 4 * 1024;
/// The most entries of metadata that become headers. Many servers refuse a request with more than 100 headers.
const METADATA_ENTRIES_MAX: usize = 80;

/// Decodes the messages of one subscription.
#[derive(Debug)]
pub(crate) struct EventReader {
    pubsub: Arc<str>,
    expects: Expected,
    /// Whether an event that no route takes becomes a dead letter.
    keeps_unmatched: bool,
    /// Whether the app has asked for a pattern, and not for this topic by its name.
    is_of_pattern: bool,
    path: AppPath,
    names: envelope::Names,
}

/// What the messages of a subscription are taken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    Envelopes,
    RawPayloads,
    /// Either: the receiver takes the message as it is.
    Anything,
}

/// How the app's path for an event is chosen.
#[derive(Debug)]
enum AppPath {
    /// The subscription has no rules. The path is also kept as a URI, if it is one.
    Fixed(Arc<str>, Option<Uri>),
    ByRules(Routes),
}

/// A decoded message.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// The id that the app sees: the envelope's `id`.
    pub(crate) id: String,
    /// The path that the routes picked.
    pub(crate) path: Arc<str>,
    /// The envelope as bytes.
    pub(crate) json: Bytes,
    /// The parsed envelope.
    pub(crate) envelope: Envelope,
    /// The original message; its id is unique among the messages in flight.
    pub(crate) delivery: Delivery,
    /// Whether the envelope was made here.
    pub(crate) raw: bool,
}

impl Event {
    /// Whether its time to live or its `expiration` has passed.
    pub(crate) fn is_expired(&self, now: Wall) -> bool {
        self.delivery.expires_at.is_some_and(|at| at <= now)
            || has_expired(&self.envelope, &self.delivery, now)
    }

    /// Whether it has a time to live or an `expiration`.
    pub(crate) fn can_expire(&self) -> bool {
        self.delivery.expires_at.is_some() || self.envelope.has_expiration()
    }

    /// The published bytes and their media type: the envelope, or the raw payload.
    pub(crate) fn published(&self) -> (&Bytes, &'static str) {
        if self.raw {
            (&self.delivery.data, names::OCTET_STREAM)
        } else {
            (&self.json, names::CLOUD_EVENT_JSON)
        }
    }
}

/// The ids by which a bulk response refers to `events`.
pub(crate) fn ids(events: &[Event]) -> Vec<String> {
    events.iter().map(|event| event.delivery.id.clone()).collect()
}

/// Gives `envelope` the trace context that a raw payload has in its `metadata`.
fn add_trace(envelope: &mut Envelope, metadata: &BTreeMap<String, String>) {
    let parent = metadata.get(names::TRACEPARENT);
    let state = metadata.get(names::TRACESTATE);
    let baggage = metadata.get(names::BAGGAGE);
    for (name, text) in [
        ("traceid", parent),
        (names::TRACEPARENT, parent),
        (names::TRACESTATE, state),
        (names::BAGGAGE, baggage),
    ] {
        if let Some(text) = text {
            envelope.set_text(name, text);
        }
    }
}

/// Why a subscription cannot be served.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidSubscription {
    #[error("it leads nowhere: it has neither a route nor routes")]
    NoRoute,
    #[error("the path {path:?} cannot be requested: {error}")]
    Path { path: String, error: InvalidUri },
    #[error(transparent)]
    Condition(#[from] ConditionError),
    #[error(transparent)]
    DeadLetterTopic(DeadLetterTopicHoldsStreams),
}

impl EventReader {
    /// A reader for the messages of `subscription`. With `http`, its paths must be valid URL paths.
    pub(crate) fn new(
        subscription: &Subscription,
        http: bool,
    ) -> Result<Self, InvalidSubscription> {
        let path = |path: &str| if http { url_path(path) } else { Ok(path.to_owned()) };
        let mut rules = Vec::with_capacity(subscription.rules.len());
        for rule in &subscription.rules {
            rules.push((rule.condition.as_str(), path(&rule.path)?));
        }

        let default = subscription.default.as_deref().map(path).transpose()?;
        let path = if rules.is_empty() {
            let path = default.ok_or(InvalidSubscription::NoRoute)?;
            AppPath::Fixed(path.as_str().into(), path.parse().ok())
        } else {
            let rules = rules.iter().map(|(condition, path)| (*condition, path.as_str()));
            AppPath::ByRules(Routes::compile(rules, default)?)
        };

        Ok(Self {
            expects: if subscription.is_raw() {
                Expected::RawPayloads
            } else {
                Expected::Envelopes
            },
            keeps_unmatched: subscription.dead_letter_topic.is_some()
                && !subscription.is_set(names::DROP_UNMATCHED),
            is_of_pattern: subscription.found_by.is_some() || subscription.is_pattern(),
            path,
            ..Self::accepting_all(&subscription.pubsub)
        })
    }

    /// A reader without routes, which refuses only events that have expired.
    pub(super) fn accepting_all(pubsub: &Arc<str>) -> Self {
        Self {
            pubsub: Arc::clone(pubsub),
            expects: Expected::Anything,
            keeps_unmatched: false,
            is_of_pattern: false,
            path: AppPath::Fixed(Arc::default(), None),
            names: envelope::Names {
                event_type: names::EVENT_TYPE.to_owned(),
                source: UNKNOWN_SOURCE.to_owned(),
            },
        }
    }

    /// The path of all events, if there are no rules.
    pub(super) fn fixed_uri(&self) -> Option<&Uri> {
        match &self.path {
            AppPath::Fixed(_, uri) => uri.as_ref(),
            AppPath::ByRules(_) => None,
        }
    }

    /// Decodes a message and chooses its path. The error is the verdict for an undeliverable message.
    pub(crate) fn open(
        &self,
        delivery: Delivery,
        now: impl FnOnce() -> Wall,
    ) -> Result<Event, Verdict> {
        // They are copies of events that the pattern may have had already. Two handlers could also pass one back and forth for ever.
        if self.is_of_pattern && delivery.metadata.contains_key(dead_letter::CAUSE) {
            return Err(Verdict::Ack);
        }

        let (mut json, mut envelope) = match self.expects {
            Expected::RawPayloads => self.wrap(&delivery),
            _ if delivery.metadata.contains_key(BINARY_MODE) => self.assemble(&delivery),
            Expected::Envelopes => parse(&delivery.data),
            Expected::Anything => match parse(&delivery.data) {
                Ok((json, envelope)) if envelope.has("specversion") => Ok((json, envelope)),
                _ => parse(&Bytes::from_static(b"{}")),
            },
        }?;
        // A publisher that does not go through a runtime may leave the attribute out. What Kafka's subscribers get unchanged stays
        // so; they have the metadata `__topic`.
        if self.is_of_pattern
            && json != "null"
            && !delivery.metadata.contains_key(BINARY_MODE)
            && envelope.text("topic").as_deref() != Some(&*delivery.topic)
        {
            envelope.set_text("topic", &delivery.topic);
            json = envelope.to_json();
        }
        if delivery.metadata.contains_key(names::TRACEPARENT) && envelope.trace_parent().is_none() {
            add_trace(&mut envelope, &delivery.metadata);
        }

        // Few events need the clock.
        if envelope.has_expiration() && has_expired(&envelope, &delivery, now()) {
            return Err(Verdict::drop("its expiration has passed"));
        }

        let path = match &self.path {
            AppPath::Fixed(path, _) => Arc::clone(path),
            AppPath::ByRules(routes) => {
                let path = routes.path_for(&envelope.to_value());
                let path = path.map_err(|why| Verdict::retry(why.to_string()))?;
                path.ok_or_else(|| self.unmatched())?.into()
            }
        };
        let id = Some(envelope.id()).filter(|id| !id.is_empty());
        let id = id.unwrap_or_else(|| delivery.id.clone());
        Ok(Event { id, path, json, envelope, delivery, raw: self.expects == Expected::RawPayloads })
    }

    /// Wraps a raw payload in an envelope, with the trace context from its metadata.
    fn wrap(&self, delivery: &Delivery) -> Result<(Bytes, Envelope), Verdict> {
        let Delivery { id, topic, data, metadata, .. } = delivery;
        let (_, mut envelope) = parse(&self.names.wrap_raw(id, topic, &self.pubsub, data))?;
        add_trace(&mut envelope, metadata);
        Ok((envelope.to_json(), envelope))
    }

    /// Reads a CloudEvent in binary mode, whose attributes are in the metadata. As in Dapr, the app gets a JSON object as it is.
    fn assemble(&self, delivery: &Delivery) -> Result<(Bytes, Envelope), Verdict> {
        let Delivery { data, metadata, .. } = delivery;
        let content_type = metadata.get("content-type");
        let attributes =
            metadata.iter().filter_map(|(name, text)| Some((name.strip_prefix("ce_")?, text)));
        let attributes = attributes.filter(|(name, _)| !matches!(*name, "data" | "data_base64"));
        let is_bytes = content_type.is_some_and(|content_type| {
            envelope::is_content_type(content_type, names::OCTET_STREAM)
        });
        if !is_bytes && let Ok((json, mut envelope)) = parse(data) {
            for (name, text) in attributes {
                if !envelope.has(name) {
                    envelope.set_text(name, text);
                }
            }
            return Ok((json, envelope));
        }

        let (_, mut envelope) = self.wrap(delivery)?;
        let attributes = attributes.chain(content_type.map(|value| ("datacontenttype", value)));
        attributes.for_each(|(name, text)| envelope.set_text(name, text));
        Ok((envelope.to_json(), envelope))
    }

    /// The verdict for an event that matches no route: it is dead-lettered if possible, and acknowledged otherwise.
    fn unmatched(&self) -> Verdict {
        if self.keeps_unmatched {
            Verdict::drop("no route matches it, and there is no default")
        } else {
            Verdict::Ack
        }
    }
}

/// Whether the `expiration` of an event has passed. That of a dead letter does not count.
fn has_expired(envelope: &Envelope, delivery: &Delivery, now: Wall) -> bool {
    envelope.is_expired(now) && !delivery.metadata.contains_key(dead_letter::CAUSE)
}

fn parse(json: &Bytes) -> Result<(Bytes, Envelope), Verdict> {
    // A tombstone of Kafka is delivered as it is, like an event without attributes.
    let members = if json == "null" { b"{}" } else { &json[..] };
    let envelope = Envelope::parse(members).map_err(|error| {
        let raw = names::RAW_PAYLOAD;
        let remedy = "for messages without an envelope, the subscription's metadata needs";
        Verdict::drop(format!("{error}; {remedy} {raw}: \"true\""))
    })?;
    Ok((json.clone(), envelope))
}

/// Adds a leading slash if it is missing, and checks that the result is a valid URL path.
fn url_path(path: &str) -> Result<String, InvalidSubscription> {
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    match PathAndQuery::try_from(path.as_str()) {
        Ok(_) => Ok(path),
        Err(error) => Err(InvalidSubscription::Path { path, error }),
    }
}

/// Adds a message's metadata (the publisher's, and dead-letter notes) to `headers`. Entries that are reserved, invalid
/// as headers, or beyond the size limit are skipped.
pub fn attach(headers: &mut HeaderMap, metadata: &BTreeMap<String, String>) {
    let mut room = METADATA_BYTES_MAX;
    // What the broker and the runtime say about the message comes first.
    let is_note = |name: &str| name.starts_with("__") || name.starts_with("dead-letter.");
    let notes = metadata.iter().filter(|(name, _)| is_note(name));
    for (name, value) in notes.chain(metadata.iter().filter(|(name, _)| !is_note(name))) {
        let bytes = name.len() + value.len();
        if bytes > room || headers.len() >= METADATA_ENTRIES_MAX {
            continue;
        }
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), header_value(value))
            && !is_reserved(name.as_str())
        {
            room -= bytes;
            headers.insert(name, value);
        }
    }
}

/// Whether publishers may not set this header, because it describes the request or its sender.
fn is_reserved(name: &str) -> bool {
    const RESERVED: [&str; 17] = [
        "host",
        "connection",
        "keep-alive",
        "proxy-connection",
        "transfer-encoding",
        "te",
        "trailer",
        "upgrade",
        "expect",
        "content-type",
        "content-length",
        "content-encoding",
        "authorization",
        "cookie",
        "forwarded",
        "user-agent",
        "pubsubname",
    ];

    // In gRPC the ending "-bin" announces another encoding.
    let parts = ["grpc-", "dapr-", "proxy-", "x-forwarded-"];
    RESERVED.contains(&name)
        || parts.iter().any(|part| name.starts_with(part))
        || name.ends_with("-bin")
}

#[cfg(test)]
mod tests {
    use super::{EventReader, attach};
    use crate::{
        Delivery, Verdict,
        api::deliver::subscription::{Kind, Rule, Subscription},
    };
    use bytes::Bytes;
    use http::HeaderMap;
    use outrigger_kernel::{Deadline, Mono, Wall};
    use outrigger_keyspace::Stamp;
    use std::collections::BTreeMap;

    fn delivery(data: &str) -> Delivery {
        Delivery {
            id: "id-1".to_owned(),
            topic: "orders".into(),
            stamp: Stamp::default(),
            data: Bytes::copy_from_slice(data.as_bytes()),
            content_type: String::new(),
            metadata: BTreeMap::new(),
            published_at: Wall(0),
            due_at: Wall(0),
            expires_at: None,
            attempt: 1,
            deadline: Deadline(Mono(1)),
        }
    }

    fn subscription() -> Subscription {
        let mut one = Subscription::new(Kind::Declarative, "broker", "orders", "rest");
        let rule = Rule { condition: "event.type == 'big'".to_owned(), path: "/big".to_owned() };
        one.rules.push(rule);
        one
    }

    #[test]
    fn a_tombstone_is_delivered_as_null() {
        let reader = EventReader::new(&subscription(), true).unwrap();
        let event = reader.open(delivery("null"), || Wall(0)).unwrap();
        assert_eq!((&event.json[..], &*event.path), (&b"null"[..], "/rest"));
    }

    #[test]
    fn a_stream_gets_the_same_message_as_a_callback() {
        use crate::api::deliver::{grpc_app::topic_event, stream_message};
        let reader = EventReader::new(&subscription(), false).unwrap();
        let long = format!(r#"{{"id":"1","long":"{}","data":"text"}}"#, "x".repeat(20_000));
        let mixed = r#"{"id":"a\n","source":"s","type":7,"specversion":"1.0","datacontenttype":"application/json","data":{"a":1},
            "empty":"","escaped":"\u00fc\"","n":1.5,"list":[null,{"x":true}],"n":2}"#;
        let sized = |size| format!(r#"{{"x":"{0}","data":"{0}"}}"#, "x".repeat(size));
        let near_limit: Vec<_> = (118..130).map(sized).collect();
        let near_limit = near_limit.iter().map(String::as_str);
        for json in ["{}", r#"{"data_base64":"AAE="}"#, &long, mixed].into_iter().chain(near_limit)
        {
            let event = reader.open(delivery(json), || Wall(0)).unwrap();
            let encoded = stream_message::encode(&event, "broker").unwrap();
            assert_eq!(
                topic_event(&event, "broker").unwrap(),
                prost::Message::decode(encoded).unwrap()
            );
        }
    }

    #[test]
    fn rules_pick_the_path() {
        let reader = EventReader::new(&subscription(), true).unwrap();
        let path = |data: &str| reader.open(delivery(data), || Wall(0)).unwrap().path;
        assert_eq!(&*path(r#"{"id":"1","type":"big"}"#), "/big");
        assert_eq!(&*path(r#"{"id":"1","type":7}"#), "/rest");
        let mut picky = Subscription { default: None, ..subscription() };
        let open = |one: &Subscription| {
            EventReader::new(one, true).unwrap().open(delivery("{}"), || Wall(0))
        };
        assert_eq!(open(&picky).unwrap_err(), Verdict::Ack);

        picky.dead_letter_topic = Some("dead".to_owned());
        assert!(
            matches!(open(&picky), Err(Verdict::Drop { reason }) if reason.contains("no route"))
        );
        picky.metadata.insert("dropUnmatched".to_owned(), "true".to_owned());
        assert_eq!(open(&picky).unwrap_err(), Verdict::Ack);
    }

    #[test]
    fn invalid_events_are_dropped_without_a_panic() {
        let reader = EventReader::new(&subscription(), true).unwrap();
        for weird in ["", "7", "[]", "\"text\"", "{", "{\"a\":}", "\u{0}\u{ffff}", "nul"] {
            assert!(
                matches!(reader.open(delivery(weird), || Wall(0)), Err(Verdict::Drop { .. })),
                "{weird}"
            );
        }
        for odd in
            ["{}", r#"{"id":7,"type":[],"data":null,"traceparent":{}}"#, r#"{"id":"","id":null}"#]
        {
            assert_eq!(reader.open(delivery(odd), || Wall(0)).unwrap().id, "id-1", "{odd}");
        }

        let deep = format!("{{\"data\":{}{}}}", "[".repeat(5_000), "]".repeat(5_000));
        drop(reader.open(delivery(&deep), || Wall(0)));
        let late = r#"{"id":"1","expiration":"2020-01-01T00:00:00Z"}"#;
        assert!(reader.open(delivery(late), || Wall(1_767_225_600_000)).is_err());
        let mut letter = delivery(late);
        letter.metadata.insert("dead-letter.cause".to_owned(), "dropped".to_owned());
        assert_eq!(reader.open(letter, || Wall(1_767_225_600_000)).unwrap().id, "1");
        let mut raw = delivery("{}");
        raw.metadata.insert("traceparent".to_owned(), "00-1-2-01".to_owned());
        let super::Event { envelope, json, .. } = reader.open(raw, || Wall(0)).unwrap();
        assert_eq!((envelope.trace_parent().as_deref(), &*json), (Some("00-1-2-01"), &b"{}"[..]));
    }

    #[test]
    fn raw_messages_get_an_envelope_with_the_same_id_at_every_attempt() {
        let mut one = Subscription::new(Kind::Streaming, "broker", "orders", "/");
        one.metadata.insert("rawPayload".to_owned(), "true".to_owned());
        let reader = EventReader::new(&one, false).unwrap();
        let mut message = delivery("not json");
        message.metadata.insert("traceparent".to_owned(), "00-1-2-01".to_owned());
        let event = reader.open(message, || Wall(0)).unwrap();
        assert_eq!(event.envelope.trace_parent().as_deref(), Some("00-1-2-01"));
        assert_eq!((event.id.as_str(), &*event.path), ("id-1", "/"));
        assert_eq!(event.envelope.payload().unwrap(), "not json");
        assert_eq!(event.envelope.event_type(), "com.dapr.event.sent");
    }

    #[test]
    fn an_event_in_binary_mode_has_the_attributes_of_its_headers() {
        let reader = EventReader::new(&subscription(), true).unwrap();
        for (content_type, data, is_wrapped) in [
            ("application/octet-stream", "{}", true),
            ("application/protobuf", "\u{8}\u{1}", true),
            ("application/json", r#"{"total":1}"#, false),
        ] {
            let mut message = delivery(data);
            let headers = [("ce_specversion", "1.0"), ("ce_id", "7"), ("ce_type", "big")];
            let headers = headers.into_iter().chain([("content-type", content_type)]);
            message.metadata = headers.map(|(name, text)| (name.into(), text.into())).collect();
            let event = reader.open(message, || Wall(0)).unwrap();
            assert_eq!((&*event.id, &*event.path), ("7", "/big"), "{content_type}");

            if is_wrapped {
                let sent = super::Envelope::parse(&event.json).unwrap();
                assert_eq!((sent.id(), sent.content_type()), ("7".into(), content_type.into()));
                assert_eq!(sent.payload().unwrap(), data);
            } else {
                assert_eq!(event.json, data);
            }
        }
    }

    #[test]
    fn a_subscription_that_cannot_work_is_refused() {
        let refused = |change: &dyn Fn(&mut Subscription)| {
            let mut one = subscription();
            change(&mut one);
            EventReader::new(&one, true).unwrap_err().to_string()
        };
        let nowhere = refused(&|one| {
            one.rules.clear();
            one.default = None;
        });
        assert!(nowhere.contains("leads nowhere"), "{nowhere}");

        let rule = refused(&|one| one.rules[0].condition = "event.type ==".to_owned());
        assert!(rule.contains("not a CEL expression"), "{rule}");
        let path = refused(&|one| one.default = Some("/a b".to_owned()));
        assert!(path.contains("cannot be requested"), "{path}");
    }

    #[test]
    fn only_valid_unreserved_metadata_becomes_headers() {
        let mut headers = HeaderMap::new();
        let metadata = [
            ("dead-letter.reason", "the app answered 500"),
            ("with space", "x"),
            ("line", "a\r\nhost: evil"),
            ("trace-bin", "x"),
            ("Host", "h"),
            ("Authorization", "Bearer x"),
            ("dapr-api-token", "x"),
            ("__key", "42"),
            ("customer", "M\u{fc}ller"),
        ];

        let mut metadata: BTreeMap<String, String> =
            metadata.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        metadata.insert("long".to_owned(), "x".repeat(5_000));
        attach(&mut headers, &metadata);

        let mut names: Vec<_> = headers.keys().map(http::HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["__key", "customer", "dead-letter.reason"]);
        assert_eq!(headers["customer"].as_bytes(), "M\u{fc}ller".as_bytes());
        attach(&mut headers, &(0..400).map(|n| (format!("h{n}"), String::new())).collect());
        assert_eq!(headers.len(), 80);
    }
}
