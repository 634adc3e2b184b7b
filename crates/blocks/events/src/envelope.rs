//! Envelopes: CloudEvents 1.0 in JSON.
//!
//! A publisher's payload is wrapped, unless it is a CloudEvent already; then only missing attributes are added.
//! Consumers get the envelope as it was stored, byte for byte: embedded JSON is kept as text, so numbers keep all their
//! digits and members their order, and unknown fields survive.
//!
//! The payload's content type, never its bytes, decides how it is embedded ([`Form`]); only
//! `application/cloudevents+json` is taken as the envelope itself.
//!
//! Source: <https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/formats/json-format.md>.

mod bulk;
mod new;
mod text;

pub use bulk::{BulkEntry, bulk};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use new::{Data, NewEnvelope, Text};
use outrigger_kernel::Wall;
use outrigger_resources::json::{
    scan::{end_of_plain_string, end_of_value, only_value},
    without_bom,
};
use outrigger_resources::spellings;
use outrigger_server::names::JSON;
use serde::{
    Deserialize, Serialize,
    de::{Deserializer, MapAccess, Visitor},
};
use serde_json::value::{RawValue, to_raw_value};
use std::{borrow::Cow, collections::BTreeMap, fmt, ops::Range};
use text::{write_string, write_time};

/// The content type of an envelope.
pub const CONTENT_TYPE: &str = "application/cloudevents+json";
/// Most envelopes have no more members than this.
const USUAL_MEMBERS: usize = 16;

/// Whether `content_type` is `media_type`, whatever its parameters and letter case.
#[must_use]
pub fn is_content_type(content_type: &str, media_type: &str) -> bool {
    // Spares the usual `application/json` the search, when it is compared with the types of CloudEvents.
    if content_type.len() < media_type.len() {
        return false;
    }
    let bare = content_type.split(';').next().unwrap_or_default();
    bare.trim().eq_ignore_ascii_case(media_type)
}

/// How a payload is embedded in its envelope. The content type decides, never the bytes, so that a consumer finds all
/// payloads of a type in the same member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// `data`, as JSON: `application/json` and types that end in `+json`.
    Json,
    /// `data`, as a string: `text/*`, XML, forms and other textual types, any type with a `charset`, and payloads
    /// without a type. Invalid UTF-8 falls back to [`Form::Base64`].
    Text,
    /// `data_base64`: everything else.
    Base64,
}

impl Form {
    /// The form of payloads of this type.
    #[must_use]
    pub fn of(content_type: &str) -> Self {
        const TEXT: [&str; 10] = [
            "",
            "application/xml",
            "application/x-www-form-urlencoded",
            "application/javascript",
            "application/yaml",
            "application/x-yaml",
            "application/toml",
            "application/graphql",
            "application/sql",
            "application/x-ndjson",
        ];
        if content_type == JSON {
            return Self::Json;
        }

        let lower = content_type.to_ascii_lowercase();
        let (media_type, parameters) = lower.split_once(';').unwrap_or((&lower, ""));
        let media_type = media_type.trim();
        if media_type == "application/json" || media_type.ends_with("+json") {
            Self::Json
        } else if media_type.starts_with("text/")
            || media_type.ends_with("+xml")
            || TEXT.contains(&media_type)
            || parameters.contains("charset=")
        {
            Self::Text
        } else {
            Self::Base64
        }
    }
}

/// Defaults for attributes that the publisher omits. They are vendor names, so the caller supplies them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    /// The default `type`.
    pub event_type: String,
    /// The default `source`.
    pub source: String,
}

/// Where and when an event is published.
#[derive(Clone, Debug)]
pub struct Origin<'a> {
    /// Its `id`, unless the publisher gives one; see [`outrigger_server::fresh_id`].
    pub id: &'a str,
    /// The publisher; empty for [`Names::source`].
    pub source: &'a str,
    /// The topic.
    pub topic: &'a str,
    /// The name of the broker.
    pub broker: &'a str,
    /// The publisher's position in its trace, as a `traceparent`.
    pub trace_parent: Option<&'a str>,
    /// The `tracestate`.
    pub trace_state: Option<&'a str>,
    /// The publisher's `baggage`, unchanged.
    pub baggage: Option<&'a str>,
    /// When it was published.
    pub time: Wall,
    /// When it expires, for brokers without their own expiry. The embedded broker uses
    /// [`crate::NewMessage::expires_at`].
    pub expires_at: Option<Wall>,
}

impl Names {
    /// Wraps a payload in an envelope. `metadata` may override attributes and add others: `cloudevent.id`,
    /// `cloudevent.source`, `cloudevent.mine`, in any letter case; it is ignored if the payload is a CloudEvent
    /// already.
    ///
    /// # Errors
    /// When the payload does not match its content type.
    pub fn wrap(
        &self,
        origin: &Origin<'_>,
        content_type: &str,
        data: &Bytes,
        metadata: &BTreeMap<String, String>,
    ) -> Result<Bytes, EnvelopeError> {
        self.wrap_with(origin, Text::Any, content_type, data, metadata)
    }

    /// The same for an `origin` whose id and `traceparent` the runtime has generated, so that they need no escapes.
    pub(crate) fn wrap_generated(
        &self,
        origin: &Origin<'_>,
        content_type: &str,
        data: &Bytes,
        metadata: &BTreeMap<String, String>,
    ) -> Result<Bytes, EnvelopeError> {
        self.wrap_with(origin, Text::Plain, content_type, data, metadata)
    }

    fn wrap_with<'a>(
        &self,
        origin: &Origin<'a>,
        id_as_text: fn(&'a str) -> Text<'a>,
        content_type: &str,
        data: &Bytes,
        metadata: &BTreeMap<String, String>,
    ) -> Result<Bytes, EnvelopeError> {
        if is_content_type(content_type, CONTENT_TYPE) {
            return self.complete(origin, data);
        }

        let content_type = if content_type.is_empty() { "text/plain" } else { content_type };
        let mut attributes = NewEnvelope {
            id: id_as_text(origin.id),
            source: self.source(origin),
            r#type: &self.event_type,
            datacontenttype: if content_type == JSON {
                Text::Plain(JSON)
            } else {
                Text::Any(content_type)
            },
            time: Some(origin.time),
            topic: origin.topic,
            pubsubname: origin.broker,
            // Also when empty: the event types of apps have it as a required field.
            tracestate: Some(origin.trace_state.map(Text::Any).unwrap_or_default()),
            baggage: origin.baggage,
            expiration: origin.expires_at,
            ..NewEnvelope::default()
        };

        let mut trace_id = None;
        let mut extensions = Vec::new();
        for (key, value) in metadata.iter().filter(|(_, value)| !value.is_empty()) {
            let key = key.to_ascii_lowercase();
            match &*key {
                "cloudevent.id" => attributes.id = Text::Any(value),
                "cloudevent.source" => attributes.source = value,
                "cloudevent.type" => attributes.r#type = value,
                "cloudevent.subject" => attributes.subject = Some(value),
                "cloudevent.traceid" => trace_id = Some(Text::Any(value)),
                "cloudevent.traceparent" => attributes.traceparent = Some(Text::Any(value)),
                "cloudevent.tracestate" => attributes.tracestate = Some(Text::Any(value)),
                _ => extensions.extend(extension(&key).map(|name| (name.to_owned(), value))),
            }
        }

        // The publisher's metadata goes before the trace of its request, and the newer name before the older.
        attributes.traceparent =
            attributes.traceparent.or(trace_id).or(origin.trace_parent.map(id_as_text));
        let json = attributes.around(&embedded(Form::of(content_type), data)?);
        if extensions.is_empty() {
            return Ok(json);
        }

        // `NewEnvelope` has only fixed members, so the others are added to its JSON.
        let mut envelope = Envelope::parse(&json)?;
        for (name, value) in &extensions {
            envelope.set_text(name, value);
        }
        Ok(envelope.to_json())
    }

    /// Wraps a raw payload on the consumer's side. Its type is unknown, so it is embedded as Base64. `id` should be the
    /// same at every attempt, as [`crate::Delivery::id`] is.
    #[must_use]
    pub fn wrap_raw(&self, id: &str, topic: &str, broker: &str, data: &[u8]) -> Bytes {
        let attributes = NewEnvelope {
            id: Text::Any(id),
            source: &self.source,
            r#type: &self.event_type,
            datacontenttype: Text::Plain("application/octet-stream"),
            topic,
            pubsubname: broker,
            ..NewEnvelope::default()
        };
        attributes.around(&Data::Base64(STANDARD.encode(data)))
    }

    /// Adds missing attributes to a CloudEvent.
    fn complete(&self, origin: &Origin<'_>, event: &Bytes) -> Result<Bytes, EnvelopeError> {
        let mut envelope = Envelope::parse(event)?;
        if envelope.raw("id") == Some("\"\"") {
            return Err(EnvelopeError::NoId);
        }
        envelope.set_text("topic", origin.topic);
        envelope.set_text("pubsubname", origin.broker);

        // Keep the event's own trace context: ours would take it out of its trace.
        let is_traced = envelope.has("traceparent");
        let parent_of_event = envelope.text("traceparent");
        let parent = if is_traced { None } else { origin.trace_parent };
        let state = if is_traced { None } else { origin.trace_state };

        let time = rfc3339(origin.time);
        let expiration = origin.expires_at.map(rfc3339);
        for (name, text) in [
            ("id", Some(origin.id)),
            ("source", Some(self.source(origin))),
            ("type", Some(&*self.event_type)),
            ("specversion", Some("1.0")),
            ("time", Some(&time)),
            ("traceid", parent_of_event.as_deref().or(parent)),
            ("traceparent", parent),
            ("tracestate", Some(state.unwrap_or_default())),
            ("baggage", origin.baggage),
            ("expiration", expiration.as_deref()),
        ] {
            if let Some(text) = text
                && !envelope.has(name)
            {
                envelope.set_text(name, text);
            }
        }
        Ok(envelope.to_json())
    }

    fn source<'a>(&'a self, origin: &Origin<'a>) -> &'a str {
        if origin.source.is_empty() { &self.source } else { origin.source }
    }
}

/// A parsed envelope: members in their order, each value as its original JSON text. A member with an unexpected value
/// does not affect reading the others.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// Contains all names and values: every delivery parses an envelope, and this way it takes two allocations.
    text: String,
    /// A removed member loses its place, but stays in `text`.
    places: Vec<Place>,
    /// Has the [`filter_bit`] of each name. Most of the members that a delivery asks for are absent, and this spares the search.
    filter: u64,
}

/// Where a member is in the text of its envelope.
#[derive(Clone, Debug)]
struct Place {
    name: Range<usize>,
    json: Range<usize>,
    /// See [`tag_of`].
    tag: u32,
    /// Whether the value is known to be a string without escapes.
    is_plain: bool,
}

/// The value of an extension attribute.
pub(crate) enum ExtensionValue<'a> {
    /// A string, without its quotes and escapes.
    Text(Cow<'a, str>),
    /// Any other value.
    Json(&'a str),
}

/// Why an envelope could not be built or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// Not a JSON object.
    #[error("not a CloudEvent: {0}")]
    NotAnObject(String),
    /// The content type is JSON, but the payload is not.
    #[error("the payload is declared as JSON but is not valid JSON: {0}")]
    NotJson(String),
    /// Its `id` is empty.
    #[error("the attribute id of the CloudEvent is empty: give it one, or leave it out")]
    NoId,
    /// Its `data_base64` is not base64.
    #[error("the attribute data_base64 of the CloudEvent is not base64")]
    NotBase64,
}

impl Envelope {
    /// Parses an envelope. Any JSON object is accepted, also after a byte order mark;
    /// the caller decides about missing attributes.
    ///
    /// # Errors
    /// When it is not a JSON object.
    pub fn parse(json: &[u8]) -> Result<Self, EnvelopeError> {
        // Checked once here, and not again for each member.
        let json = simdutf8::compat::from_utf8(without_bom(json))
            .map_err(|error| EnvelopeError::NotAnObject(error.to_string()))?;
        match Self::parse_compact(json) {
            Some(envelope) => Ok(envelope),
            None => Self::parse_any(json),
        }
    }

    /// Parses an object as runtimes write it: without space between its members, and without escapes in their names.
    fn parse_compact(json: &str) -> Option<Self> {
        let bytes = json.as_bytes();
        let mut places = Vec::with_capacity(USUAL_MEMBERS);
        let mut filter = 0;

        // `at` is where the separator before the next member has to be.
        let mut separator = b'{';
        let mut at = 0;
        while bytes.get(at) == Some(&separator) {
            let colon = end_of_plain_string(bytes, at + 1)?;
            if bytes.get(colon) != Some(&b':') {
                return None;
            }

            // Without its quotes.
            let name = at + 2..colon - 1;
            let plain_end = end_of_plain_string(bytes, colon + 1);
            at = plain_end.or_else(|| end_of_value(json, colon + 1))?;

            let tag = tag_of(&bytes[name.clone()]);
            filter |= filter_bit(tag);
            places.push(Place { name, json: colon + 1..at, tag, is_plain: plain_end.is_some() });
            separator = b',';
        }

        let is_closed = at > 0 && bytes[at..] == *b"}";
        if !is_closed {
            return None;
        }
        Some(Self { text: json.to_owned(), places, filter })
    }

    fn parse_any(json: &str) -> Result<Self, EnvelopeError> {
        let text = String::with_capacity(json.len());
        let mut envelope = Self { text, places: Vec::with_capacity(USUAL_MEMBERS), filter: 0 };
        let mut reader = serde_json::Deserializer::from_str(json);
        let not_an_object =
            |error: serde_json::Error| EnvelopeError::NotAnObject(error.to_string());
        reader.deserialize_map(&mut envelope).map_err(not_an_object)?;
        reader.end().map_err(not_an_object)?;
        Ok(envelope)
    }

    /// Each member's name and JSON text.
    fn members(&self) -> impl Iterator<Item = (&str, &str)> {
        self.places.iter().map(|place| (&self.text[place.name.clone()], self.json_at(place)))
    }

    #[inline]
    fn json_at(&self, place: &Place) -> &str {
        &self.text[place.json.clone()]
    }

    #[inline]
    fn text_at(&self, place: &Place) -> Option<Cow<'_, str>> {
        if place.is_plain {
            return Some(Cow::Borrowed(&self.text[place.json.start + 1..place.json.end - 1]));
        }
        string_in(self.json_at(place))
    }

    fn push(&mut self, name: &str, json: &RawValue) {
        let start = self.text.len();
        self.text.extend([name, json.get()]);
        let name_end = start + name.len();
        let tag = tag_of(name.as_bytes());
        self.filter |= filter_bit(tag);
        self.places.push(Place {
            name: start..name_end,
            json: name_end..self.text.len(),
            tag,
            is_plain: false,
        });
    }

    fn remove(&mut self, name: &str) {
        self.places.retain(|place| self.text[place.name.clone()] != *name);
    }

    /// Inlined, so that the tag of a constant name is constant.
    #[inline]
    fn find(&self, name: &str) -> Option<&Place> {
        let name = name.as_bytes();
        let tag = tag_of(name);
        if self.filter & filter_bit(tag) == 0 {
            return None;
        }
        let text = self.text.as_bytes();
        self.places.iter().rfind(|place| place.tag == tag && text[place.name.clone()] == *name)
    }

    /// The JSON text of the member `name`; the last one, should there be several.
    #[must_use]
    #[inline]
    pub fn raw(&self, name: &str) -> Option<&str> {
        self.find(name).map(|place| self.json_at(place))
    }

    /// The member `name`, if it is a string.
    #[must_use]
    #[inline]
    pub fn text(&self, name: &str) -> Option<String> {
        self.borrowed_text(name).map(Cow::into_owned)
    }

    /// The same without a copy, unless it has escapes.
    #[inline]
    pub(crate) fn borrowed_text(&self, name: &str) -> Option<Cow<'_, str>> {
        self.text_at(self.find(name)?)
    }

    /// The `id`; empty if it is missing or not a string. The same holds for the other attributes.
    #[must_use]
    pub fn id(&self) -> String {
        self.text("id").unwrap_or_default()
    }

    /// The `source`.
    #[must_use]
    pub fn source(&self) -> String {
        self.text("source").unwrap_or_default()
    }

    /// The `type`.
    #[must_use]
    pub fn event_type(&self) -> String {
        self.text("type").unwrap_or_default()
    }

    /// The `specversion`.
    #[must_use]
    pub fn spec_version(&self) -> String {
        self.text("specversion").unwrap_or_default()
    }

    /// The `datacontenttype`.
    #[must_use]
    pub fn content_type(&self) -> String {
        self.text("datacontenttype").unwrap_or_default()
    }

    /// The `traceparent`, or the older `traceid`.
    #[must_use]
    pub fn trace_parent(&self) -> Option<String> {
        self.borrowed_trace_parent().map(Cow::into_owned)
    }

    pub(crate) fn borrowed_trace_parent(&self) -> Option<Cow<'_, str>> {
        self.borrowed_text("traceparent").or_else(|| self.borrowed_text("traceid"))
    }

    /// The `tracestate`, unless it is empty.
    #[must_use]
    pub fn trace_state(&self) -> Option<String> {
        self.borrowed_text("tracestate").filter(|state| !state.is_empty()).map(Cow::into_owned)
    }

    /// The payload as bytes: `data_base64` decoded, the text of a string, or the JSON of any other value. If the
    /// content type is JSON, a string keeps its quotes.
    ///
    /// # Errors
    /// When `data_base64` is not base64.
    pub fn payload(&self) -> Result<Bytes, EnvelopeError> {
        self.borrowed_payload().map(|payload| payload.into_owned().into())
    }

    /// The same without a copy, unless it has to be decoded.
    pub(crate) fn borrowed_payload(&self) -> Result<Cow<'_, [u8]>, EnvelopeError> {
        if let Some(encoded) = self.text("data_base64") {
            return spellings::base64(encoded).map(Cow::Owned).ok_or(EnvelopeError::NotBase64);
        }
        let Some(data) = self.find("data").filter(|data| self.json_at(data) != "null") else {
            return Ok(Cow::default());
        };

        let is_json =
            Form::of(&self.borrowed_text("datacontenttype").unwrap_or_default()) == Form::Json;
        let text = if is_json { None } else { self.text_at(data) };
        Ok(match text {
            Some(Cow::Borrowed(text)) => text.as_bytes().into(),
            Some(Cow::Owned(text)) => text.into_bytes().into(),
            None => self.json_at(data).as_bytes().into(),
        })
    }

    /// The members other than the standard attributes and the payload, with their JSON text.
    pub fn extensions(&self) -> impl Iterator<Item = (&str, &str)> {
        self.members().filter(|(name, _)| is_extension(name))
    }

    /// The name and the value of each extension.
    pub(crate) fn extension_values(&self) -> impl Iterator<Item = (&str, ExtensionValue<'_>)> {
        self.places.iter().filter_map(|place| {
            let name = &self.text[place.name.clone()];
            if !is_extension(name) {
                return None;
            }
            let value = match self.text_at(place) {
                Some(text) => ExtensionValue::Text(text),
                None => ExtensionValue::Json(self.json_at(place)),
            };
            Some((name, value))
        })
    }

    /// Whether its `expiration` lies before `now`. An invalid timestamp is ignored.
    #[must_use]
    pub fn is_expired(&self, now: Wall) -> bool {
        let Some(expiration) = self.text("expiration") else { return false };
        let Ok(expiration) = expiration.parse::<jiff::Timestamp>() else { return false };
        // A time before 1970 counts as 1970.
        u64::try_from(expiration.as_millisecond()).unwrap_or(0) < now.0
    }

    pub(crate) fn has_expiration(&self) -> bool {
        self.find("expiration").is_some()
    }

    /// Removes the `expiration`.
    pub(crate) fn remove_expiration(&mut self) {
        self.remove("expiration");
    }

    /// Whether there is a member `name` that is not null.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.raw(name).is_some_and(|json| json != "null")
    }

    /// Sets the member `name` to a string.
    pub fn set_text(&mut self, name: &str, text: &str) {
        self.remove(name);
        self.push(name, &to_raw_value(text).expect("a string is JSON"));
    }

    /// Replaces the payload. A value that is not a string makes the content type JSON.
    pub fn set_data(&mut self, data: &RawValue) {
        let is_text = data.get().starts_with('"');
        if !is_text && Form::of(&self.content_type()) != Form::Json {
            self.set_text("datacontenttype", "application/json");
        }
        if is_text && Form::of(&self.content_type()) == Form::Base64 {
            self.set_text("datacontenttype", "text/plain");
        }

        self.remove("data");
        self.remove("data_base64");
        self.push("data", data);
    }

    /// Replaces the payload by `json` in the form that it had: Base64, a string, or embedded JSON.
    pub fn replace_payload(&mut self, json: &RawValue) {
        if self.has("data_base64") {
            self.set_text("data_base64", &STANDARD.encode(json.get()));
        } else if Form::of(&self.content_type()) != Form::Json && self.text("data").is_some() {
            self.set_text("data", json.get());
        } else {
            self.set_data(json);
        }
    }

    /// The envelope as JSON.
    #[must_use]
    pub fn to_json(&self) -> Bytes {
        // Each member adds two quotes, a colon and a comma, and the object two braces.
        let mut out = Vec::with_capacity(self.text.len() + self.places.len() * 4 + 2);
        out.push(b'{');
        for (index, (name, json)) in self.members().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            write_string(name, &mut out);
            out.push(b':');
            out.extend(json.as_bytes());
        }
        out.push(b'}');
        out.into()
    }

    /// The envelope as a JSON tree, for [`crate::routes`]. Members that are nested too deeply are omitted.
    #[must_use]
    pub fn to_value(&self) -> serde_json::Value {
        let parse_member =
            |(name, json): (&str, &str)| Some((name.to_owned(), serde_json::from_str(json).ok()?));
        serde_json::Value::Object(self.members().filter_map(parse_member).collect())
    }
}

impl<'de> Visitor<'de> for &mut Envelope {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        /// Borrowed, unless it has escapes.
        #[derive(Deserialize)]
        struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

        while let Some((Name(name), json)) = map.next_entry()? {
            self.push(&name, json);
        }
        Ok(())
    }
}

/// `data` as it is embedded in this form.
fn embedded(form: Form, data: &[u8]) -> Result<Data<'_>, EnvelopeError> {
    if form == Form::Json && !data.is_empty() {
        let data = without_bom(data);
        let json = match only_value(data) {
            Some(json) => Ok(json),
            None => serde_json::from_slice(data).map(RawValue::get),
        };
        return json.map(Data::Json).map_err(|error| EnvelopeError::NotJson(error.to_string()));
    }
    Ok(match (form, str::from_utf8(data)) {
        (Form::Json | Form::Text, Ok(text)) => Data::Text(text),
        // Also invalid UTF-8, which a string would alter unnoticed.
        _ => Data::Base64(STANDARD.encode(data)),
    })
}

/// A number that tells most names apart, so that a search compares hardly any of them.
#[inline]
fn tag_of(name: &[u8]) -> u32 {
    (name.len() as u32) << 8 | u32::from(name.last().copied().unwrap_or(0))
}

/// The bit of a name in a Bloom filter of one word.
#[inline]
fn filter_bit(tag: u32) -> u64 {
    let [last, length, ..] = tag.to_le_bytes();
    1 << ((u32::from(length) + u32::from(last)) % u64::BITS)
}

fn is_extension(name: &str) -> bool {
    !matches!(
        name,
        "id" | "source" | "type" | "specversion" | "datacontenttype" | "data" | "data_base64"
    )
}

/// The string that the valid JSON text `json` is, if it is one.
pub(crate) fn string_in(json: &str) -> Option<Cow<'_, str>> {
    let content = json.strip_prefix('"')?.strip_suffix('"')?;
    if content.contains('\\') {
        serde_json::from_str(json).ok().map(Cow::Owned)
    } else {
        Some(Cow::Borrowed(content))
    }
}

/// The extension attribute that the lower-case metadata key `cloudevent.name` adds; `None` for an invalid or reserved
/// name.
fn extension(key: &str) -> Option<&str> {
    const RESERVED: [&str; 7] =
        ["specversion", "datacontenttype", "data", "topic", "pubsubname", "expiration", "baggage"];
    let name = key.strip_prefix("cloudevent.")?;
    let is_name = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric());
    (is_name && !RESERVED.contains(&name)).then_some(name)
}

/// Serializes `value`; `bytes` is the expected size.
fn json_of(value: &impl Serialize, bytes: usize) -> Bytes {
    let mut json = Vec::with_capacity(bytes);
    serde_json::to_writer(&mut json, value).expect("names and texts can be written to memory");
    json.into()
}

/// `at` in RFC 3339 form, with milliseconds unless they are zero.
fn rfc3339(at: Wall) -> String {
    let mut text = Vec::with_capacity("2026-01-31T08:00:00.125Z".len());
    write_time(at, &mut text);
    String::from_utf8(text).expect("a time is ASCII")
}

#[cfg(test)]
mod tests;
