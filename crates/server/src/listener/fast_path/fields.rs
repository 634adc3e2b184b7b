//! The header fields of a plain request: parsed by `httparse`, or compared with those of an earlier request of the connection.
//!
//! Where one request ends decides where the next begins. So only one way to say that is accepted: at most one `Content-Length`, all digits.

use crate::reply::COUNTED_FROM;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use httparse::{Header, Status};
use outrigger_calls::http1_wire::{LINE_END, decimal, header_name};

/// Every listener allows at least as many.
const FIELDS_MAX: usize = 64;
/// The limit of a plain body. It is read before the handler can refuse it, so it is too small to count towards the limit on memory.
pub(super) const BODY_BYTES_MAX: usize = COUNTED_FROM - 1;

/// The part of a head after its request line.
#[derive(Clone, Default)]
pub(super) struct Fields {
    pub(super) headers: HeaderMap,
    /// Its length, with the empty line at its end.
    pub(super) bytes: usize,
    pub(super) body_bytes: usize,
}

impl Fields {
    /// Takes note of what a field says about the body. `None` unless a plain request may have it.
    fn admit(&mut self, name: &HeaderName, value: &[u8]) -> Option<()> {
        match *name {
            header::TRANSFER_ENCODING | header::EXPECT | header::UPGRADE | header::TE => None,
            header::CONNECTION => value.eq_ignore_ascii_case(b"keep-alive").then_some(()),
            header::CONTENT_LENGTH => {
                self.body_bytes = usize::try_from(decimal(value)?).ok()?;
                (self.body_bytes <= BODY_BYTES_MAX).then_some(())
            }
            _ => Some(()),
        }
    }
}

/// Reads the fields of one request after another.
#[derive(Default)]
pub(super) struct FieldReader {
    template: Option<Box<Template>>,
    /// The length of all names of the last request that did not fit the template.
    last_names_bytes: usize,
}

impl FieldReader {
    /// The fields at the start of `text`, which is a part of `received`. They may take the memory of `spare`, which is empty.
    pub(super) fn read(
        &mut self,
        received: &Bytes,
        text: &[u8],
        spare: &mut HeaderMap,
    ) -> Option<Fields> {
        let filled = self.template.as_ref().and_then(|template| template.fill(received, text));
        filled.or_else(|| self.parse(received, text, std::mem::take(spare)))
    }

    fn parse(&mut self, received: &Bytes, text: &[u8], headers: HeaderMap) -> Option<Fields> {
        let mut room = [httparse::EMPTY_HEADER; FIELDS_MAX];
        let Ok(Status::Complete((bytes, parsed))) = httparse::parse_headers(text, &mut room) else {
            return None;
        };

        let mut fields = Fields { headers, bytes, body_bytes: 0 };
        fields.headers.try_reserve(parsed.len()).ok()?;
        for field in parsed {
            let name = header_name(field.name)?;
            fields.admit(&name, field.value)?;
            let is_length = name == header::CONTENT_LENGTH;
            let is_repeat =
                fields.headers.try_append(name, part_of(received, field.value)?).ok()?;
            if is_length && is_repeat {
                return None;
            }
        }

        // Only when two requests look alike, so that a connection with many kinds of request does not copy each.
        let names_bytes = parsed.iter().map(|field| field.name.len()).sum();
        let is_like_last =
            std::mem::replace(&mut self.last_names_bytes, names_bytes) == names_bytes;
        let has_no_repeats = fields.headers.keys_len() == parsed.len();
        if is_like_last && has_no_repeats {
            self.template = Template::new(text, parsed, fields.body_bytes).map(Box::new);
        }
        Some(fields)
    }
}

/// The fields of an earlier request. A client sends the same names in the same order nearly every time, and changes few values.
///
/// All of it is copied, so that it does not keep the connection's buffer.
struct Template {
    lines: Vec<Line>,
    fields: Fields,
}

struct Line {
    name: HeaderName,
    /// As it was received, with its line break.
    text: Box<[u8]>,
}

impl Template {
    /// For fields with different names, which were `parsed` from `text`.
    fn new(text: &[u8], parsed: &[Header<'_>], body_bytes: usize) -> Option<Self> {
        let mut lines = Vec::with_capacity(parsed.len());
        let mut headers = HeaderMap::try_with_capacity(parsed.len()).ok()?;
        for (field, line) in parsed.iter().zip(text.split_inclusive(|byte| *byte == b'\n')) {
            let name = header_name(field.name)?;
            headers.try_insert(&name, HeaderValue::from_bytes(field.value).ok()?).ok()?;
            lines.push(Line { name, text: line.into() });
        }
        Some(Self { lines, fields: Fields { headers, bytes: 0, body_bytes } })
    }

    /// The fields at the start of `text`, if each line is the known one, or has its name and another valid value.
    fn fill(&self, received: &Bytes, text: &[u8]) -> Option<Fields> {
        let mut changed = None;
        let mut rest = text;
        for line in &self.lines {
            if let Some(after) = rest.strip_prefix(&*line.text) {
                rest = after;
                continue;
            }

            let value;
            (value, rest) = line.other_value(rest)?;
            let fields = changed.get_or_insert_with(|| self.fields.clone());
            fields.admit(&line.name, value)?;
            *fields.headers.get_mut(&line.name)? = part_of(received, value)?;
        }

        let bytes = text.len() - rest.strip_prefix(LINE_END)?.len();
        Some(Fields { bytes, ..changed.unwrap_or_else(|| self.fields.clone()) })
    }
}

impl Line {
    /// The value of the line at the start of `text` and what follows that line, if it has this name and ends with CRLF.
    fn other_value<'a>(&self, text: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        let name_and_colon = self.text.get(..=self.name.as_str().len())?;
        let (value, rest) = split_line(text.strip_prefix(name_and_colon)?)?;
        let mut value = value.strip_suffix(LINE_END)?;
        while let [b' ' | b'\t', trimmed @ ..] | [trimmed @ .., b' ' | b'\t'] = value {
            value = trimmed;
        }
        Some((value, rest))
    }
}

/// The first line of `text` with its line break, and the rest.
pub(super) fn split_line(text: &[u8]) -> Option<(&[u8], &[u8])> {
    Some(text.split_at(memchr::memchr(b'\n', text)? + 1))
}

/// `value`, which lies in `received`, unless it has a control character.
fn part_of(received: &Bytes, value: &[u8]) -> Option<HeaderValue> {
    HeaderValue::from_maybe_shared(received.slice_ref(value)).ok()
}

#[cfg(test)]
#[test]
fn the_second_of_two_similar_requests_becomes_the_template() {
    let mut reader = FieldReader::default();
    let first = Bytes::from_static(b"Host: a\r\nContent-Length: 4\r\nX-A: b\r\n\r\n");
    for has_template in [false, true] {
        reader.read(&first, &first, &mut HeaderMap::new()).unwrap();
        assert_eq!(reader.template.is_some(), has_template);
    }

    let next = Bytes::from_static(b"Host:  c \r\nContent-Length: 12\r\nX-A: b\r\n\r\nrest");
    let fields = reader.template.unwrap().fill(&next, &next).unwrap();
    assert_eq!((fields.bytes, fields.body_bytes), (next.len() - "rest".len(), 12));
    assert_eq!(
        format!("{:?}", fields.headers),
        r#"{"host": "c", "content-length": "12", "x-a": "b"}"#
    );
}
