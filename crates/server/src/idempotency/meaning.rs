//! What a request means, apart from how its client has happened to write it.
//!
//! Two requests that differ in a value must never have the same meaning, since the second would silently get the response of the
//! first. So whatever is not understood counts byte for byte.

use super::digest;
use bytes::Bytes;
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use http::{HeaderMap, header, request::Parts};
use outrigger_resources::json::{Json, without_bom};
use percent_encoding::percent_decode;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::Value;
use std::io::Read;

/// Larger content is not decompressed or parsed.
const PARSED_BYTES_MAX: usize = 1 << 20;
/// How deep JSON is looked for in a Protobuf message.
const MESSAGE_DEPTH_MAX: usize = 6;
/// A gRPC message follows a byte that says whether it is compressed, and four with its length.
pub(super) const GRPC_PREFIX_BYTES: usize = 5;

/// The meaning of an HTTP request.
pub(super) fn of_request(head: &Parts, content: &[u8]) -> Bytes {
    let segments = head
        .uri
        .path()
        .split('/')
        .map(|segment| Bytes::from_iter(percent_decode(segment.as_bytes())));
    let query = of_pairs(head.uri.query().unwrap_or_default().as_bytes());
    labelled(
        head.method.as_str(),
        [labelled("path", segments), query, of_body(&head.headers, content)],
    )
}

/// The meaning of a Protobuf message, whose fields may hold JSON.
pub(super) fn of_message(message: &[u8]) -> Bytes {
    of_field(message, MESSAGE_DEPTH_MAX)
}

/// `content` without its compression; `None` if that is unknown or broken, or if the result has more than `bytes_max`.
#[must_use]
pub fn decompressed(encoding: &[u8], content: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let decoder: Box<dyn Read> = match &*encoding.to_ascii_lowercase() {
        b"gzip" | b"x-gzip" => Box::new(MultiGzDecoder::new(content)),
        b"deflate" => Box::new(ZlibDecoder::new(content)),
        _ => return None,
    };
    let mut plain = Vec::new();
    decoder.take(bytes_max as u64 + 1).read_to_end(&mut plain).ok()?;
    (plain.len() <= bytes_max).then_some(plain)
}

fn labelled<P: AsRef<[u8]>>(label: &str, parts: impl IntoIterator<Item = P>) -> Bytes {
    let parts = Vec::from_iter(parts);
    digest([label.as_bytes()].into_iter().chain(parts.iter().map(P::as_ref)))
}

fn of_body(headers: &HeaderMap, content: &[u8]) -> Bytes {
    let encoding = headers.get(header::CONTENT_ENCODING);
    let plain =
        encoding.and_then(|encoding| decompressed(encoding.as_bytes(), content, PARSED_BYTES_MAX));
    let content = plain.as_deref().unwrap_or(content);
    let content_type =
        headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (media_type, parameters) = content_type.split_once(';').unwrap_or((content_type, ""));

    // Tools such as curl call JSON a form, so the content is asked first.
    let understood = of_json(content).or_else(|| match &*media_type.trim().to_ascii_lowercase() {
        "application/x-www-form-urlencoded" if content.len() <= PARSED_BYTES_MAX => {
            Some(of_pairs(content))
        }
        "application/grpc" | "application/grpc+proto" => of_grpc(headers, content),
        other if other.starts_with("multipart/") => of_multipart(parameters, content),
        _ => None,
    });
    understood.unwrap_or_else(|| labelled("bytes", [content]))
}

/// A query or a form. The values of one name keep their order.
fn of_pairs(text: &[u8]) -> Bytes {
    let decode = |text: &[u8]| {
        let spaced =
            Vec::from_iter(text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }));
        Vec::from_iter(percent_decode(&spaced))
    };
    let pairs = text.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty());
    let mut pairs = Vec::from_iter(
        pairs.map(|pair| Vec::from_iter(pair.splitn(2, |byte| *byte == b'=').map(decode))),
    );

    // Frameworks build lists of objects from names such as `items[][sku]` by their order.
    if !pairs.iter().any(|pair| pair[0].windows(3).any(|window| window == b"[][")) {
        pairs.sort_by(|one, other| one[0].cmp(&other[0]));
    }
    labelled("pairs", pairs.iter().map(|pair| labelled("pair", pair)))
}

/// The parts without their boundary, which clients draw anew for each attempt.
fn of_multipart(parameters: &str, content: &[u8]) -> Option<Bytes> {
    let mut parameters = parameters.split(';').filter_map(|parameter| parameter.split_once('='));
    let (_, boundary) =
        parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("boundary"))?;
    let delimiter = format!("--{}", boundary.trim().trim_matches('"'));
    let lines = content.split_inclusive(|byte| *byte == b'\n');
    // No other line is empty, since each has its line break.
    let parts = lines.flat_map(|line| match line.strip_prefix(delimiter.as_bytes()) {
        Some(rest) => [Some(&[][..]), Some(rest)],
        None => [Some(line), None],
    });
    Some(labelled("multipart", [digest(parts.flatten())]))
}

fn of_grpc(headers: &HeaderMap, content: &[u8]) -> Option<Bytes> {
    let ([is_compressed, length @ ..], message) =
        content.split_first_chunk::<GRPC_PREFIX_BYTES>()?;
    if u32::from_be_bytes(*length) as usize != message.len() {
        return None;
    }

    Some(match is_compressed {
        0 => of_message(message),
        _ => of_message(&decompressed(
            headers.get("grpc-encoding")?.as_bytes(),
            message,
            PARSED_BYTES_MAX,
        )?),
    })
}

fn of_field(content: &[u8], depth_left: usize) -> Bytes {
    // A message comes first, since its tags and lengths can look like the white space before JSON.
    let as_message = depth_left.checked_sub(1).and_then(|depth| of_fields(content, depth));
    as_message.or_else(|| of_json(content)).unwrap_or_else(|| labelled("bytes", [content]))
}

/// The fields keep their order: without the message's type, a map cannot be told from a list.
fn of_fields(mut rest: &[u8], depth_left: usize) -> Option<Bytes> {
    if rest.len() > PARSED_BYTES_MAX {
        return None;
    }

    let mut canonical = Vec::new();
    while !rest.is_empty() {
        let field = rest;
        match decode_key(&mut rest).ok()?.1 {
            WireType::Varint => drop(decode_varint(&mut rest).ok()?),
            WireType::ThirtyTwoBit => rest = rest.get(size_of::<u32>()..)?,
            WireType::SixtyFourBit => rest = rest.get(size_of::<u64>()..)?,
            WireType::LengthDelimited => {
                canonical.extend(&field[..field.len() - rest.len()]);
                let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                canonical.extend(of_field(rest.split_off(..length)?, depth_left));
                continue;
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        }
        canonical.extend(&field[..field.len() - rest.len()]);
    }
    Some(labelled("message", [canonical]))
}

/// Only an object or an array is taken for JSON: the texts `1.1` and `1.10` may be different things.
fn of_json(content: &[u8]) -> Option<Bytes> {
    let content = without_bom(content).trim_ascii_start();
    if content.len() > PARSED_BYTES_MAX || !matches!(content.first(), Some(b'{' | b'[')) {
        return None;
    }
    let mut canonical = String::new();
    write_json(&serde_json::from_slice(content).ok()?, &mut canonical)?;
    Some(labelled("json", [canonical]))
}

fn write_json(value: &Json, out: &mut String) -> Option<()> {
    match value {
        Json::Plain(Value::Number(_)) | Json::Digits(_) => {
            out.push_str(&number(&value.to_string())?)
        }
        Json::Plain(other) => out.push_str(&other.to_string()),
        Json::Array(items) => {
            out.push('[');
            items.iter().try_for_each(|item| write_json(item, out))?;
            out.push(']');
        }
        Json::Object(members) => {
            out.push('{');
            for (name, member) in members {
                out.push_str(&serde_json::to_string(name).ok()?);
                write_json(member, out)?;
            }
            out.push('}');
        }
    }
    out.push(',');
    Some(())
}

/// One spelling for all numbers of exactly the same value, such as `20`, `20.0` and `2e1`.
fn number(text: &str) -> Option<String> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let sign = if whole.starts_with('-') { "-" } else { "" };
    let digits = [whole.trim_start_matches('-'), fraction].concat();
    let zeros = digits.len() - digits.trim_end_matches('0').len();
    let exponent = i64::from(exponent.parse::<i32>().ok()?) + zeros as i64 - fraction.len() as i64;
    Some(match digits.trim_matches('0') {
        "" => "0".to_owned(),
        significant => format!("{sign}{significant}e{exponent}"),
    })
}

#[cfg(test)]
mod tests {
    use super::{Bytes, Read, of_message, of_request};
    use prost::Message;

    fn form(uri: &str, content: &str) -> Bytes {
        meaning(uri, ("content-type", "application/x-www-form-urlencoded"), content)
    }

    fn meaning(uri: &str, (name, value): (&str, &str), content: impl AsRef<[u8]>) -> Bytes {
        let request = http::Request::post(uri).header(name, value).body(()).unwrap();
        of_request(&request.into_parts().0, content.as_ref())
    }

    #[test]
    fn only_the_spelling_of_a_body_is_ignored() {
        for (one, other, is_same) in [
            (r#"{"a": 20, "b": "e"}"#, r#"{"b":"\u0065","a":2.0e1}"#, true),
            ("[0.50, -0]", "[5e-1, 0]", true),
            ("a=1&b=x+y", "b=x%20y&a=1", true),
            ("[1, 2]", "[2, 1]", false),
            ("[10]", "[1]", false),
            ("[1]", "[-1]", false),
            ("[1]", r#"["1e0"]"#, false),
            ("[9007199254740993.0]", "[9007199254740992.0]", false),
            (r#"{"a": null}"#, "{}", false),
            ("1.1", "1.10", false),
            ("a=1&a=2", "a=2&a=1", false),
            ("a=1%26b=2", "a=1&b=2", false),
            ("i[][s]=a&i[][n]=2&i[][s]=b", "i[][s]=a&i[][s]=b&i[][n]=2", false),
        ] {
            assert_eq!(form("/", one) == form("/", other), is_same, "{one} {other}");
        }
    }

    #[test]
    fn so_is_that_of_an_address() {
        assert_eq!(form("/a%40b?x=1&y=2", ""), form("/a@b?y=2&x=1", ""));
        assert_ne!(form("/a%2Fb", ""), form("/a/b", ""));
    }

    #[test]
    fn compression_boundaries_and_json_in_messages_are_understood() {
        let mut packed = Vec::new();
        flate2::read::GzEncoder::new(&b"[1]"[..], flate2::Compression::fast())
            .read_to_end(&mut packed)
            .unwrap();
        assert_eq!(meaning("/", ("content-encoding", "gzip"), packed), form("/", "[ 1 ]"));

        let upload = |boundary, text| {
            let content = format!("--{boundary}\r\n\r\n{text}\r\n--{boundary}--\r\n");
            meaning(
                "/",
                ("content-type", &format!("multipart/form-data; boundary={boundary}")),
                content,
            )
        };
        assert_eq!(upload("one", "a"), upload("another", "a"));
        assert_ne!(upload("one", "a"), upload("one", "b"));

        let nested = |json: &str| of_message(&json.to_owned().encode_to_vec().encode_to_vec());
        assert_eq!(nested(r#"{"a":1,"b":2}"#), nested(r#"{"b": 2, "a": 1}"#));
        assert_ne!(nested(r#"{"a":1}"#), nested(r#"{"a":2}"#));
    }
}
