//! Compresses responses with gzip while they stream.

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body::{Body as _, Frame};
use outrigger_calls::{Body, BoxError};
use outrigger_resources::gateway::Compression;
use outrigger_server::http::Reply;
use std::{
    io::Write,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// An encoder takes about 350 KB. Further responses are sent as they are.
static ENCODERS: Semaphore = Semaphore::const_new(128);
/// Higher levels take much more time for a few percent.
const LEVEL: flate2::Compression = flate2::Compression::new(3);
/// Ends the entity tag of a compressed response. It differs from that of Apache, which may be the backend.
const TAG_ENDING: &str = "+gzip\"";
/// The endings of the media types that are text, besides `text/*`.
const TEXT_ENDINGS: [&str; 4] = ["json", "xml", "javascript", "yaml"];

/// The items of a header that is a list, in lower case.
fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = String> {
    headers
        .get_all(name)
        .into_iter()
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .map(|item| item.replace([' ', '\t'], "").to_ascii_lowercase())
}

fn accepts_gzip(request: &HeaderMap) -> bool {
    let weight_of = |coding: &str| {
        items(request, header::ACCEPT_ENCODING).find_map(|item| {
            let (name, weight) = item.split_once(";q=").unwrap_or((&item, "1"));
            (name == coding).then(|| weight.parse().unwrap_or(0.0))
        })
    };
    weight_of("gzip").or_else(|| weight_of("*")).is_some_and(|weight: f32| weight > 0.0)
}

/// What a request has said about gzip.
#[derive(Clone, Copy, Default)]
pub(crate) struct Wishes {
    accepts_gzip: bool,
    /// Whether its condition has named the entity tag of a compressed response.
    has_gzip_tag: bool,
}

impl Wishes {
    /// Also gives the conditions of the request the entity tags that the backend knows.
    pub(crate) fn take(request: &mut HeaderMap) -> Self {
        let mut wishes = Self { accepts_gzip: accepts_gzip(request), has_gzip_tag: false };
        // A range of the plain bytes does not continue the compressed ones.
        if request.contains_key(header::RANGE) {
            return wishes;
        }

        for (_, value) in request
            .iter_mut()
            .filter(|(name, _)| [header::IF_MATCH, header::IF_NONE_MATCH].contains(name))
        {
            if let Ok(text) = value.to_str()
                && text.contains(TAG_ENDING)
                && let Ok(restored) = text.replace(TAG_ENDING, "\"").try_into()
            {
                *value = restored;
                wishes.has_gzip_tag = true;
            }
        }
        wishes
    }
}

/// A strong tag promises the same bytes, so it has to change. A weak one would fail every `If-Match`.
fn mark_tag(headers: &mut HeaderMap) {
    if let Some(tag) = headers.get_mut(header::ETAG)
        && !tag.as_bytes().starts_with(b"W/")
        && let Some(start) = tag.as_bytes().strip_suffix(b"\"")
        && let Ok(marked) = HeaderValue::from_bytes(&[start, TAG_ENDING.as_bytes()].concat())
    {
        *tag = marked;
    }
}

fn applies(settings: &Compression, headers: &HeaderMap) -> bool {
    let content_type = items(headers, header::CONTENT_TYPE).next().unwrap_or_default();
    let media = content_type.split(';').next().unwrap_or_default();
    let is_listed = |listed: &String| {
        let listed = listed.to_ascii_lowercase();
        listed.split_once('*').map_or(media == listed, |(start, _)| media.starts_with(start))
    };
    let is_text =
        media.starts_with("text/") || TEXT_ENDINGS.iter().any(|ending| media.ends_with(ending));
    let is_wanted =
        if settings.types.is_empty() { is_text } else { settings.types.iter().any(is_listed) };

    // A stream of events would hold its encoder for hours, and gRPC has its own compression.
    let is_message_stream = media == "text/event-stream" || media.starts_with("application/grpc");
    let is_fixed =
        ["content-encoding", "content-range", "content-digest", "repr-digest", "content-md5"]
            .iter()
            .any(|name| headers.contains_key(*name))
            || items(headers, header::CACHE_CONTROL).any(|directive| directive == "no-transform");
    is_wanted && !is_message_stream && !is_fixed
}

/// Compresses `reply` if it is worth that, and if the client accepts gzip.
pub(crate) fn apply(settings: &Compression, wishes: Wishes, reply: &mut Reply) {
    if reply.status() != StatusCode::NOT_MODIFIED && !applies(settings, reply.headers()) {
        return;
    }
    if !items(reply.headers(), header::VARY).any(|name| name == "accept-encoding") {
        reply.headers_mut().append(header::VARY, header::ACCEPT_ENCODING.into());
    }
    if reply.status() == StatusCode::NOT_MODIFIED && wishes.has_gzip_tag {
        mark_tag(reply.headers_mut());
    }

    let is_small = reply.body().is_end_stream()
        || reply.body().size_hint().upper().is_some_and(|length| length < settings.min_bytes);
    if !wishes.accepts_gzip
        || is_small
        || [StatusCode::PARTIAL_CONTENT, StatusCode::NOT_MODIFIED].contains(&reply.status())
    {
        return;
    }

    let Ok(permit) = ENCODERS.try_acquire() else { return };
    let headers = reply.headers_mut();
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::ACCEPT_RANGES);
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    mark_tag(headers);

    let plain = std::mem::take(reply.body_mut());
    *reply.body_mut() = Body::new(Gzip {
        plain,
        encoder: Some(GzEncoder::new(Vec::new(), LEVEL)),
        trailers: None,
        _permit: permit,
    });
}

struct Gzip {
    plain: Body,
    /// `None` after the last data.
    encoder: Option<GzEncoder<Vec<u8>>>,
    trailers: Option<Frame<Bytes>>,
    _permit: SemaphorePermit<'static>,
}

impl http_body::Body for Gzip {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some(encoder) = &mut this.encoder else {
            return Poll::Ready(this.trailers.take().map(Ok));
        };
        let packed = match ready!(Pin::new(&mut this.plain).poll_frame(cx))
            .transpose()?
            .map(Frame::into_data)
        {
            Some(Ok(data)) => {
                encoder.write_all(&data)?;
                // The client may need this part before the backend sends the next.
                encoder.flush()?;
                std::mem::take(encoder.get_mut())
            }
            last => {
                this.trailers = last.and_then(Result::err);
                this.encoder.take().map(GzEncoder::finish).transpose()?.unwrap_or_default()
            }
        };
        Poll::Ready(Some(Ok(Frame::data(packed.into()))))
    }
}

#[test]
fn a_weight_of_zero_refuses_gzip() {
    for (given, expected) in [
        ("br, GZip ; q=0.5", true),
        ("*", true),
        ("*, gzip;q=0", false),
        ("br", false),
        ("", false),
    ] {
        assert_eq!(
            accepts_gzip(&HeaderMap::from_iter([(
                header::ACCEPT_ENCODING,
                HeaderValue::from_static(given)
            )])),
            expected,
            "{given}"
        );
    }
}
