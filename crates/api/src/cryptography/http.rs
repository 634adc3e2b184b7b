//! Encryption and decryption over HTTP. The options are headers, the document is the body.

use super::operation::{Encryption, failed, find, incomplete};
use crate::{
    errors::Fault,
    names,
    server::http::{
        Exchange, Reply, data,
        route::{ALPHA1, PUT, Route, app_route},
    },
};
use bytes::BytesMut;
use outrigger_calls::Body;
use outrigger_cryptography::{Head, Segments};
use outrigger_resources::spellings;

pub(crate) static ROUTES: &[Route] = &[
    app_route(PUT, ALPHA1, "crypto/{name}/encrypt", "Encrypt", |x, body| {
        Box::pin(encrypt(x, body))
    }),
    app_route(PUT, ALPHA1, "crypto/{name}/decrypt", "Decrypt", |x, body| {
        Box::pin(decrypt(x, body))
    }),
];

async fn encrypt(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let component = find(x.host, &x.names()?[0])?;
    let required = |name: &'static str| match header(x, name) {
        "" => Err(incomplete(&format!("missing header '{name}'"))),
        value => Ok(value),
    };
    let omit_key = match header(x, "dapr-omit-decryption-key-name") {
        "" => false,
        word => spellings::switch(word).map_err(|error| incomplete(&error.to_string()))?,
    };
    let encryption = Encryption {
        key: required("dapr-key-name")?,
        wrapping: required("dapr-key-wrap-algorithm")?,
        cipher: header(x, "dapr-data-encryption-cipher"),
        omit_key,
        decryption_key: header(x, "dapr-decryption-key-name"),
    };
    let (head, segments) = component.seal(x.host, encryption, x.deadline).await?;
    let content = x.read(body).await?;
    transformed(BytesMut::from(head), segments, &content)
}

async fn decrypt(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let component = find(x.host, &x.names()?[0])?;
    let mut content = BytesMut::from(x.read(body).await?);
    let head = Head::take(names::ENCRYPTED_DOCUMENT, &mut content).map_err(|e| failed(&e))?;
    let head = head.ok_or_else(|| failed(&"invalid header: it has no end"))?;
    let segments = component.open(x.host, head, header(x, "dapr-key-name"), x.deadline).await?;
    transformed(BytesMut::new(), segments, &content)
}

/// Encrypts or decrypts all of `content`, and appends it to `all`.
fn transformed(mut all: BytesMut, mut segments: Segments, content: &[u8]) -> Result<Reply, Fault> {
    all.reserve(content.len());
    // In chunks, to avoid a second copy of the whole document.
    for piece in content.chunks(64 * 1024) {
        segments.push(piece);
        while let Some(segment) = segments.next_segment().map_err(|error| failed(&error))? {
            all.extend_from_slice(&segment);
        }
    }
    if let Some(last) = segments.finish().map_err(|error| failed(&error))? {
        all.extend_from_slice(&last);
    }
    Ok(data(all.freeze(), Some(names::OCTET_STREAM)))
}

/// The text of a header; empty if it is missing.
fn header<'a>(x: &Exchange<'a>, name: &str) -> &'a str {
    x.parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
