//! The parts of HTTP/1.1 that the client and the server's fast path share: the syntax of fields, and the queue of what is to be written.

use bytes::{Buf, Bytes};
use http::{HeaderName, header};
use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::AsyncWrite;

/// What ends each line of a message.
pub const LINE_END: &[u8] = b"\r\n";
/// Below this size, data is copied behind what precedes it, since the kernel takes one piece more cheaply than several.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// A larger buffer is not kept for the next message.
const KEPT_BYTES_MAX: usize = 8 << 10;

/// The value of a `Content-Length`. Unlike `str::parse`, this takes no sign.
#[must_use]
pub fn decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0_u64, |number, digit| {
        number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
    })
}

/// The name of a field, if it is valid. Those that nearly all messages have are found without converting them to lower case first.
#[inline]
#[must_use]
pub fn header_name(name: &str) -> Option<HeaderName> {
    Some(match name {
        "accept" | "Accept" => header::ACCEPT,
        "accept-encoding" | "Accept-Encoding" => header::ACCEPT_ENCODING,
        "connection" | "Connection" => header::CONNECTION,
        "content-length" | "Content-Length" => header::CONTENT_LENGTH,
        "content-type" | "Content-Type" => header::CONTENT_TYPE,
        "date" | "Date" => header::DATE,
        "host" | "Host" => header::HOST,
        "server" | "Server" => header::SERVER,
        "user-agent" | "User-Agent" => header::USER_AGENT,
        _ => HeaderName::from_bytes(name.as_bytes()).ok()?,
    })
}

/// The items of a field whose value is a list.
pub fn list_items(value: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

/// What is to be written next: `text` from `written` on, then `data`, then `suffix`.
///
/// Once it [is full](Self::is_full), it must be flushed before anything else is added.
#[derive(Debug, Default)]
pub struct WriteQueue {
    text: Vec<u8>,
    written: usize,
    data: Bytes,
    suffix: &'static [u8],
}

impl WriteQueue {
    /// Adds a part of a head, or of the framing of a body.
    #[inline]
    pub fn text(&mut self, text: &[u8]) {
        debug_assert!(self.data.is_empty(), "text would overtake data");
        self.text.extend_from_slice(text);
    }

    /// Adds a line with a header or trailer.
    #[inline]
    pub fn field(&mut self, name: &[u8], value: &[u8]) {
        self.text(name);
        self.text(b": ");
        self.text(value);
        self.text(LINE_END);
    }

    /// Appends to the value of the field that was added last.
    pub fn extend_field(&mut self, separator: &[u8], value: &[u8]) {
        self.text.truncate(self.text.len() - LINE_END.len());
        self.text(separator);
        self.text(value);
        self.text(LINE_END);
    }

    /// Adds the field `Content-Length`.
    pub fn content_length(&mut self, bytes: u64) {
        self.field(b"content-length", itoa::Buffer::new().format(bytes).as_bytes());
    }

    /// Adds a part of a body of known length.
    pub fn data(&mut self, data: &Bytes) {
        self.data_with_suffix(data, b"");
    }

    /// Adds a chunk, which must not be empty. If it `is_last`, the end of the body follows in the same write.
    pub fn chunk(&mut self, data: &Bytes, is_last: bool) {
        self.text(format!("{:X}\r\n", data.len()).as_bytes());
        self.data_with_suffix(data, if is_last { b"\r\n0\r\n\r\n" } else { LINE_END });
    }

    fn data_with_suffix(&mut self, data: &Bytes, suffix: &'static [u8]) {
        if data.len() < COPIED_BYTES_MAX {
            self.text(data);
            self.text(suffix);
        } else {
            self.data = data.clone();
            self.suffix = suffix;
        }
    }

    /// Whether enough is queued for a write.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.remaining() >= COPIED_BYTES_MAX
    }

    fn remaining(&self) -> usize {
        self.text.len() - self.written + self.data.len() + self.suffix.len()
    }

    /// Writes all that is queued, and flushes `socket`.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn poll_flush(
        &mut self,
        socket: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.remaining() > 0 {
            let text = &self.text[self.written..];
            let count = if text.len() == self.remaining() {
                ready!(Pin::new(&mut *socket).poll_write(cx, text))?
            } else {
                let pieces = [text, &self.data, self.suffix].map(IoSlice::new);
                ready!(Pin::new(&mut *socket).poll_write_vectored(cx, &pieces))?
            };
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.advance(count);
        }

        self.text.clear();
        self.text.shrink_to(KEPT_BYTES_MAX);
        self.written = 0;
        // Even an empty rest would keep the buffer that the data has come in.
        self.data = Bytes::new();
        Pin::new(socket).poll_flush(cx)
    }

    fn advance(&mut self, count: usize) {
        let of_text = count.min(self.text.len() - self.written);
        let of_data = (count - of_text).min(self.data.len());
        self.written += of_text;
        self.data.advance(of_data);
        self.suffix = &self.suffix[count - of_text - of_data..];
    }
}
