//! Streaming request and response bodies, which are never buffered whole.
//!
//! All bodies have one erased type, so that code need not care whether a body comes from a socket, from memory or from
//! a test. Data and trailers pass through; polling provides the back-pressure.

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, Empty, Full, StreamBody, combinators::UnsyncBoxBody};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A type-erased error.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A request or response body.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// A body without content.
#[must_use]
pub fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// A body of known content, which can be sent again if the first attempt fails.
#[must_use]
pub fn full(content: impl Into<Bytes>) -> Body {
    Full::new(content.into()).map_err(|never| match never {}).boxed_unsync()
}

/// A body of known content, followed by trailers.
#[must_use]
pub fn with_trailers(content: Bytes, trailers: HeaderMap) -> Body {
    let frames = [Frame::data(content), Frame::trailers(trailers)].map(Ok::<_, BoxError>);
    streamed(StreamBody::new(futures_util::stream::iter(frames)))
}

/// Wraps a streaming body.
#[must_use]
pub fn streamed<B>(body: B) -> Body
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    body.map_err(Into::into).boxed_unsync()
}

/// What `reader` gives, up to its end.
pub fn from_reader(reader: impl AsyncRead + Send + Unpin + 'static) -> Body {
    let read = |mut reader| async move {
        let mut buffer = BytesMut::with_capacity(8 << 10);
        let count = AsyncReadExt::read_buf(&mut reader, &mut buffer).await?;
        Ok::<_, std::io::Error>((count > 0).then(|| (Frame::data(buffer.freeze()), reader)))
    };
    streamed(StreamBody::new(futures_util::stream::try_unfold(reader, read)))
}

/// Writes `body` up to its end or an error, and then shuts `writer` down.
pub async fn write_to(mut body: Body, mut writer: impl AsyncWrite + Unpin) {
    while let Some(Ok(frame)) = body.frame().await {
        let data = frame.into_data().unwrap_or_default();
        if writer.write_all(&data).await.is_err() || writer.flush().await.is_err() {
            break;
        }
    }
    drop(writer.shutdown().await);
}

/// Why a body could not be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum CollectError {
    /// The body exceeds the limit.
    #[error("the body is longer than {limit} bytes")]
    TooLong {
        /// The limit in bytes.
        limit: usize,
    },
    /// The body returned an error.
    #[error("the body ended early: {0}")]
    Broken(BoxError),
}

/// Reads a body of at most `limit` bytes into memory; trailers are dropped.
///
/// # Errors
/// [`CollectError`] when it is longer or ends in an error.
pub async fn collect(body: Body, limit: usize) -> Result<Bytes, CollectError> {
    let (content, end) = collect_partly(body, limit).await;
    end.map(|()| content)
}

/// Like [`collect`], but also returns what has arrived before an error.
pub async fn collect_partly(mut body: Body, limit: usize) -> (Bytes, Result<(), CollectError>) {
    let too_long = || Err(CollectError::TooLong { limit });
    if body.size_hint().lower() > limit as u64 {
        return (Bytes::new(), too_long());
    }

    let mut first = Bytes::new();
    let mut rest = BytesMut::new();
    let end = loop {
        let data = match body.frame().await {
            None => break Ok(()),
            Some(Err(error)) => break Err(CollectError::Broken(error)),
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
        };
        if data.len() > limit.saturating_sub(first.len() + rest.len()) {
            break too_long();
        }

        // Most bodies come in one frame, which is returned without a copy.
        if first.is_empty() && rest.is_empty() {
            first = data;
        } else if !data.is_empty() {
            rest.extend_from_slice(&std::mem::take(&mut first));
            rest.extend_from_slice(&data);
        }
    };
    (if rest.is_empty() { first } else { rest.freeze() }, end)
}

#[cfg(test)]
mod tests {
    use super::{CollectError, collect, empty, full, streamed};
    use bytes::Bytes;
    use http_body::Frame;
    use http_body_util::StreamBody;

    fn pieces(pieces: &'static [&'static str]) -> super::Body {
        let frames = pieces.iter().map(|p| Ok::<_, std::io::Error>(Frame::data(Bytes::from(*p))));
        streamed(StreamBody::new(futures_util::stream::iter(frames)))
    }

    #[tokio::test]
    async fn collect_enforces_its_limit() {
        assert_eq!(collect(empty(), 0).await.unwrap(), "");
        assert_eq!(collect(full("whole"), 5).await.unwrap(), "whole");
        assert_eq!(collect(pieces(&["a", "", "bc", "d"]), 4).await.unwrap(), "abcd");
        assert!(matches!(collect(full("whole"), 4).await, Err(CollectError::TooLong { .. })));
        let body = pieces(&["ab", "cd"]);
        assert!(matches!(collect(body, 3).await, Err(CollectError::TooLong { limit: 3 })));
    }
}
