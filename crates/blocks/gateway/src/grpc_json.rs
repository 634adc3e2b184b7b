//! JSON to gRPC: sends the call that a [`Transcoder`] makes of a request, and returns its messages as JSON.

use crate::{
    backend::Forward,
    client::{CLIENT_CERTIFICATE, is_reserved, is_spelling_of},
    path::canonical,
    refusal::Refusal,
    rule::{Backend, Rule},
    upload,
};
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use outrigger_calls::{Body, BoxError, body, grpc::GRPC_STATUS, remove_headers};
use outrigger_server::{calls::outside::OutsideCall, http::Reply, names};
use outrigger_transcoding::{Call, Status, Transcoder};

/// What stands before the name of gRPC metadata in a header, as in grpc-gateway.
const METADATA: &str = "grpc-metadata-";
const TRAILER: &str = "grpc-trailer-";
/// Status codes of gRPC.
const INVALID_ARGUMENT: u32 = 3;
const UNAVAILABLE: u32 = 14;

/// The response of a call that has not ended yet.
struct Messages {
    call: Call,
    body: Body,
    /// The headers of the response, which have the status if there are no trailers.
    ending: HeaderMap,
}

impl Messages {
    /// The next JSON; `None` after the last.
    async fn next(&mut self) -> Result<Option<Vec<u8>>, Status> {
        while let Some(frame) = self.body.frame().await {
            match frame
                .map_err(|_| Status::new(UNAVAILABLE, "the response has ended early"))?
                .into_data()
            {
                Ok(data) => match self.call.push(&data)? {
                    json if json.is_empty() => {}
                    json => return Ok(Some(json)),
                },
                Err(other) => self.ending = other.into_trailers().unwrap_or_default(),
            }
        }
        self.call.finish(&self.ending).map(|()| None)
    }
}

fn json(status: StatusCode, content: Body) -> Reply {
    let mut reply = Reply::new(content);
    *reply.status_mut() = status;
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(names::JSON));
    reply
}

fn is_protocol(name: &HeaderName) -> bool {
    ["grpc-", "content-", "accept"].iter().any(|prefix| name.as_str().starts_with(prefix))
        && name != header::ACCEPT_LANGUAGE
}

/// The app's metadata, as headers for the client.
fn prefixed(prefix: &str, metadata: &HeaderMap) -> Vec<(HeaderName, HeaderValue)> {
    let own = metadata
        .iter()
        .filter(|(name, _)| !is_protocol(name) && !is_reserved(name) && *name != header::DATE);
    own.filter_map(|(name, value)| {
        Some((HeaderName::try_from(format!("{prefix}{name}")).ok()?, value.clone()))
    })
    .collect()
}

/// Whether a client's header of this name is kept from the app, which may therefore trust it.
fn is_withheld(name: &HeaderName, rule: &Rule, backend: &Backend) -> bool {
    is_reserved(name)
        || is_spelling_of(name, &CLIENT_CERTIFICATE)
        || rule.policies.iter().any(|policy| policy.replaces_header(name))
        || rule.request.removes(name)
        || backend.request.removes(name)
}

fn metadata(mut headers: HeaderMap, rule: &Rule, backend: &Backend) -> Result<HeaderMap, Status> {
    let named = headers.iter().filter_map(|(name, value)| {
        Some((HeaderName::try_from(name.as_str().strip_prefix(METADATA)?).ok()?, value.clone()))
    });

    // A client must not reach in this way what it may not send.
    let named: Vec<_> = named
        .filter(|(name, _)| !is_withheld(name, rule, backend) && !headers.contains_key(name))
        .collect();
    headers.extend(named);
    outrigger_calls::strip_hop_by_hop(&mut headers);
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    remove_headers(&mut headers, |name| is_protocol(name) || !name.as_str().bytes().all(is_legal));

    let is_base64 = |value: &HeaderValue| {
        value.to_str().is_ok_and(|text| STANDARD_NO_PAD.decode(text.trim_end_matches('=')).is_ok())
    };
    if let Some((name, _)) =
        headers.iter().find(|(name, value)| name.as_str().ends_with("-bin") && !is_base64(value))
    {
        return Err(Status::new(INVALID_ARGUMENT, format!("the metadata {name} is not in Base64")));
    }

    headers.extend(
        [(header::CONTENT_TYPE, "application/grpc"), (header::TE, "trailers")]
            .map(|(name, value)| (name, HeaderValue::from_static(value))),
    );
    Ok(headers)
}

pub(crate) async fn answer(
    forward: &mut Forward<'_>,
    transcoder: &Transcoder,
    content: Body,
) -> Result<Reply, Refusal> {
    let content =
        upload::read(forward.host, content, forward.rule.body_bytes_max(forward.host)).await?;
    let call = transcoder.call(
        &forward.head.method,
        forward.path.as_str(),
        forward.head.uri.query().unwrap_or_default(),
        &content,
    );

    let headers =
        metadata(std::mem::take(&mut forward.head.headers), forward.rule, forward.backend);
    let (call, headers) = match call.and_then(|call| Ok((call, headers?))) {
        Ok(both) => both,
        Err(status) => return Ok(json(status.http(), body::full(status.json()))),
    };
    let path = &canonical(&call.path).map_err(|_| Refusal::no_route())?;
    let timeouts = forward.timeouts(call.is_stream);
    let timeouts = if call.is_stream { timeouts } else { timeouts.announced() };
    let message = body::full(call.message.clone());
    let sent = OutsideCall {
        method: Method::POST,
        path,
        query: None,
        is_grpc: true,
        timeouts,
        ..forward.call(headers, message)
    };

    let same_body = || body::full(call.message.clone());
    let (head, body) = forward.send_or_shorten(sent, same_body).await?.into_parts();
    if head.status != StatusCode::OK && !head.headers.contains_key(GRPC_STATUS) {
        let status = Status::of_http(head.status);
        let content = if call.is_stream { status.line() } else { status.json() };
        return Ok(json(status.http(), body::full(content)));
    }

    let mut shown = prefixed(METADATA, &head.headers);
    let is_stream = call.is_stream;
    let mut messages = Messages { call, body, ending: head.headers };
    let mut reply = match messages.next().await {
        Err(status) => {
            json(status.http(), body::full(if is_stream { status.line() } else { status.json() }))
        }
        Ok(None) => json(StatusCode::OK, body::empty()),
        Ok(Some(first)) if is_stream => {
            let mut reply = json(StatusCode::OK, lines(first, messages));
            reply.headers_mut().extend(shown);
            return Ok(reply);
        }
        Ok(Some(only)) => match messages.next().await {
            Ok(_) => json(StatusCode::OK, body::full(only)),
            Err(status) => json(status.http(), body::full(status.json())),
        },
    };
    shown.extend(prefixed(TRAILER, &messages.ending));
    reply.headers_mut().extend(shown);
    Ok(reply)
}

fn lines(first: Vec<u8>, messages: Messages) -> Body {
    let rest = stream::unfold(Some(messages), |messages| async {
        let mut messages = messages?;
        match messages.next().await {
            Ok(line) => Some((line?, Some(messages))),
            Err(status) => Some((status.line(), None)),
        }
    });
    body::streamed(StreamBody::new(
        stream::iter([first]).chain(rest).map(|chunk| Ok::<_, BoxError>(Frame::data(chunk.into()))),
    ))
}
