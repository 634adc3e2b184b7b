//! Tells a connection to PostgreSQL through a pooler from one to the server itself.
//!
//! The driver names its prepared statements `s0`, `s1` and so on in every process. A pooler that gives each transaction another
//! connection could therefore run one client's statement with the values of another. It shows itself at the login, where it has to make
//! up a process id.
#![forbid(unsafe_code)]

use parking_lot::Mutex;
use std::{
    convert::Infallible,
    future::{Ready, ready},
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::{
    Client, Error, SimpleQueryMessage,
    error::{DbError, Severity},
    tls::{ChannelBinding, TlsConnect, TlsStream},
};

/// A request to cancel ends with the process id and a key, of four bytes each.
const ID_AND_KEY_BYTES: usize = 8;

/// Whether the process that runs the statements of `client` is known to be the one that its login has named.
///
/// # Errors
/// If the connection fails.
pub async fn is_direct(client: &Client) -> Result<bool, Error> {
    // The driver reveals the id only in a request to cancel, which is written to memory here.
    let recording = Recording::default();
    drop(client.cancel_token().cancel_query_raw(recording.clone(), Unencrypted).await);

    let request = recording.0.lock().clone();
    let named = request.last_chunk::<ID_AND_KEY_BYTES>().and_then(|end| end.first_chunk());
    let Some(named) = named.map(|id| i32::from_be_bytes(*id).to_string()) else { return Ok(false) };
    match client.simple_query("SELECT pg_backend_pid()").await {
        Ok(answers) => Ok(answers.iter().any(
            |answer| matches!(answer, SimpleQueryMessage::Row(row) if row.get(0) == Some(&named)),
        )),
        // A refusal of this statement, after which the connection goes on.
        Err(error) if error.as_db_error().is_some_and(|error| !ends_connection(error)) => Ok(false),
        Err(error) => Err(error),
    }
}

fn ends_connection(error: &DbError) -> bool {
    // The text is in the server's language, but poolers send nothing else.
    matches!(error.parsed_severity(), Some(Severity::Fatal | Severity::Panic))
        || error.severity() == "FATAL"
}

/// Keeps what is written to it, and agrees to TLS.
#[derive(Clone, Default)]
struct Recording(Arc<Mutex<Vec<u8>>>);

impl AsyncRead for Recording {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        buffer.put_slice(b"S");
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Recording {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl TlsStream for Recording {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

/// Stands in for the TLS of a [`Recording`].
struct Unencrypted;

impl TlsConnect<Recording> for Unencrypted {
    type Stream = Recording;
    type Error = Infallible;
    type Future = Ready<Result<Recording, Infallible>>;

    fn connect(self, stream: Recording) -> Self::Future {
        ready(Ok(stream))
    }
}
