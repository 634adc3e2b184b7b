//! The JSON of a new envelope. It is written by hand, since `serde_json` would look for escapes in every name, byte by byte.

use super::text::{write_plain_string, write_string, write_time};
use bytes::Bytes;
use outrigger_kernel::Wall;

/// The usual attributes fit into this.
const ATTRIBUTES_BYTES: usize = 512;

/// The value of an attribute.
#[derive(Clone, Copy)]
pub(super) enum Text<'a> {
    Any(&'a str),
    /// It is known to need no escapes.
    Plain(&'a str),
}

impl Default for Text<'_> {
    fn default() -> Self {
        Self::Plain("")
    }
}

/// The members of a new envelope, in their order.
#[derive(Default)]
pub(super) struct NewEnvelope<'a> {
    pub(super) id: Text<'a>,
    pub(super) source: &'a str,
    pub(super) r#type: &'a str,
    pub(super) datacontenttype: Text<'a>,
    pub(super) subject: Option<&'a str>,
    pub(super) time: Option<Wall>,
    pub(super) topic: &'a str,
    pub(super) pubsubname: &'a str,
    /// Also written as `traceid`, its older name, which older consumers look for.
    pub(super) traceparent: Option<Text<'a>>,
    pub(super) tracestate: Option<Text<'a>>,
    pub(super) baggage: Option<&'a str>,
    pub(super) expiration: Option<Wall>,
}

/// JSON as its publisher wrote it, or a string.
pub(super) enum Data<'a> {
    Json(&'a str),
    Text(&'a str),
    Base64(String),
}

impl NewEnvelope<'_> {
    /// The envelope around `data`.
    pub(super) fn around(&self, data: &Data<'_>) -> Bytes {
        let content = match data {
            Data::Json(text) | Data::Text(text) => *text,
            Data::Base64(encoded) => encoded,
        };
        let mut out = Vec::with_capacity(ATTRIBUTES_BYTES + content.len());
        self.write_attributes(&mut out);
        match data {
            Data::Json(_) => {
                out.extend_from_slice(br#","data":"#);
                out.extend_from_slice(content.as_bytes());
            }
            Data::Text(_) => put_text(r#","data":"#, Some(content), &mut out),
            Data::Base64(_) => {
                out.extend_from_slice(br#","data_base64":"#);
                write_plain_string(content.as_bytes(), &mut out);
            }
        }
        out.push(b'}');
        out.into()
    }

    fn write_attributes(&self, out: &mut Vec<u8>) {
        put(r#"{"id":"#, Some(self.id), out);
        put_text(r#","source":"#, Some(self.source), out);
        put_text(r#","type":"#, Some(self.r#type), out);
        put(r#","specversion":"1.0","datacontenttype":"#, Some(self.datacontenttype), out);
        put_text(r#","subject":"#, self.subject, out);
        put_time(r#","time":"#, self.time, out);
        put_text(r#","topic":"#, Some(self.topic), out);
        put_text(r#","pubsubname":"#, Some(self.pubsubname), out);
        put(r#","traceid":"#, self.traceparent, out);
        put(r#","traceparent":"#, self.traceparent, out);
        put(r#","tracestate":"#, self.tracestate, out);
        put_text(r#","baggage":"#, self.baggage, out);
        put_time(r#","expiration":"#, self.expiration, out);
    }
}

/// Writes a member, if it has a value. `lead` is the JSON up to that, and is copied without a call once this is inlined.
#[inline(always)]
fn put(lead: &str, text: Option<Text<'_>>, out: &mut Vec<u8>) {
    let Some(text) = text else { return };
    out.extend_from_slice(lead.as_bytes());
    match text {
        Text::Any(text) => write_string(text, out),
        Text::Plain(text) => write_plain_string(text.as_bytes(), out),
    }
}

#[inline(always)]
fn put_text(lead: &str, text: Option<&str>, out: &mut Vec<u8>) {
    put(lead, text.map(Text::Any), out);
}

#[inline]
fn put_time(lead: &str, time: Option<Wall>, out: &mut Vec<u8>) {
    if let Some(time) = time {
        out.extend_from_slice(lead.as_bytes());
        out.push(b'"');
        write_time(time, out);
        out.push(b'"');
    }
}
