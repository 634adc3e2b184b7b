//! Encryption and decryption over HTTP. The options are headers, the document is the body.

use super::operation::{Encryption, failed, find, incomplete};
use crate::{Head, Segments};
use bytes::BytesMut;
use outrigger_resources::spellings;
use outrigger_server::{
    errors::Fault,
    http::{Exchange, Request, answer::Content},
    names, routes,
};

routes! {
    /// Encrypts the body. The headers `dapr-key-name` and `dapr-key-wrap-algorithm` are required.
    /// The header `dapr-data-encryption-cipher` is `aes-gcm` or `chacha20-poly1305`. The document names the key that
    /// decrypts it: `dapr-decryption-key-name` gives another name, and `dapr-omit-decryption-key-name` leaves it out.
    Encrypt: Read PUT ALPHA1 "crypto/{name}/encrypt" {
        headers: ["dapr-key-name", "dapr-key-wrap-algorithm", "dapr-data-encryption-cipher", "dapr-decryption-key-name", "dapr-omit-decryption-key-name"],
        content: "application/octet-stream",
        answer: Content,
        handler: encrypt,
    }
    /// Decrypts the body. The header `dapr-key-name` names the key; by default it is the one that the document names.
    Decrypt: Read PUT ALPHA1 "crypto/{name}/decrypt" {
        headers: ["dapr-key-name"],
        content: "application/octet-stream",
        answer: Content,
        handler: decrypt,
    }
}

async fn encrypt(x: &Exchange<'_>, request: Request<'_, Encrypt>) -> Result<Content, Fault> {
    let [name] = request.path()?;
    let component = find(x.host, &name)?;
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
    let content = request.bytes().await?;
    transformed(BytesMut::from(head), segments, content)
}

async fn decrypt(x: &Exchange<'_>, request: Request<'_, Decrypt>) -> Result<Content, Fault> {
    let [name] = request.path()?;
    let component = find(x.host, &name)?;
    let document = request.bytes().await?;
    // Only the three lines of the header are copied.
    let lines = document.split_inclusive(|byte| *byte == b'\n').take(3);
    let (head, content) = document.split_at(lines.map(<[u8]>::len).sum());
    let head = Head::take(names::ENCRYPTED_DOCUMENT, &mut head.into()).map_err(|e| failed(&e))?;
    let head = head.ok_or_else(|| failed(&"invalid header: it has no end"))?;
    let segments = component.open(x.host, head, header(x, "dapr-key-name"), x.deadline).await?;
    transformed(BytesMut::new(), segments, content)
}

/// Encrypts or decrypts all of `content`, and appends it to `output`.
fn transformed(
    mut output: BytesMut,
    mut segments: Segments,
    content: &[u8],
) -> Result<Content, Fault> {
    output.reserve(content.len());
    // In chunks, to avoid a second copy of the whole document.
    for piece in content.chunks(64 * 1024) {
        segments.push(piece);
        while let Some(segment) = segments.next_segment().map_err(|error| failed(&error))? {
            output.extend_from_slice(&segment);
        }
    }
    if let Some(last) = segments.finish().map_err(|error| failed(&error))? {
        output.extend_from_slice(&last);
    }
    Ok(Content { data: output.freeze(), media_type: Some(names::OCTET_STREAM.to_owned()) })
}

/// The text of a header; empty if it is missing.
fn header<'a>(x: &Exchange<'a>, name: &str) -> &'a str {
    x.parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
