//! Many requests in flight on one connection, from one thread; `swarm` does the same for many connections.
//!
//! The protocols are implemented only as far as needed, since a full client would cost the machine more than the server
//! under test.

use crate::{load::Sample, store::nanoseconds};
use anyhow::{Context, Result, bail, ensure};
use std::{
    io::{Read, Write},
    net::TcpStream,
    time::{Duration, Instant},
};

/// How a protocol encodes requests and decodes responses.
pub(crate) trait Dialect {
    /// Writes the start of a connection.
    fn open(&mut self, out: &mut Vec<u8>);
    /// Writes request `number`, counted from 0.
    fn write_request(&mut self, number: usize, out: &mut Vec<u8>);
    /// Parses the first frame of `received`. Returns its length, and the number of the request that it completes, if
    /// any; `None` while the frame is incomplete.
    fn parse_frame(
        &mut self,
        received: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<(usize, Option<usize>)>>;
}

/// Closed loop of `at_once` requests for `time`.
pub(crate) fn closed(
    port: u16,
    dialect: &mut dyn Dialect,
    at_once: usize,
    time: Duration,
) -> Result<Sample> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut out = Vec::new();
    let mut buffer = vec![0; 256 * 1024];
    let mut filled = 0;
    dialect.open(&mut out);
    let begun = Instant::now();
    let mut sent = Vec::with_capacity(1 << 18);
    let mut latencies = Vec::with_capacity(1 << 18);
    for number in 0..at_once {
        dialect.write_request(number, &mut out);
        sent.push(begun);
    }
    while latencies.len() < sent.len() {
        stream.write_all(&out)?;
        out.clear();
        let read = stream.read(&mut buffer[filled..]).context("no answer")?;
        ensure!(read > 0, "the server closed the connection, or an answer is too long");
        filled += read;
        let now = Instant::now();
        let mut taken = 0;
        while let Some((length, answered)) =
            dialect.parse_frame(&buffer[taken..filled], &mut out)?
        {
            taken += length;
            let Some(number) = answered else { continue };
            let sent_at = sent.get(number).context("an answer to nothing")?;
            latencies.push(nanoseconds(now.saturating_duration_since(*sent_at)));
            if begun.elapsed() < time {
                dialect.write_request(sent.len(), &mut out);
                sent.push(now);
            }
        }
        buffer.copy_within(taken..filled, 0);
        filled -= taken;
    }
    Ok(Sample::new(latencies, begun.elapsed().as_secs_f64()))
}

/// One gRPC call with one message, again and again, on streams of one HTTP/2 connection.
pub(crate) struct Grpc {
    path: &'static str,
    message: Vec<u8>,
    /// For each call, whether it has received its message; a call that ends without one has failed.
    answered: Vec<bool>,
}

impl Grpc {
    pub(crate) fn new(path: &'static str, message: &impl prost::Message) -> Self {
        let message = message.encode_to_vec();
        let mut framed = vec![0];
        framed.extend(u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes());
        framed.extend(message);
        Self { path, message: framed, answered: Vec::new() }
    }
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
/// The acknowledgement flag of SETTINGS and PING frames.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: usize, payload: &[u8], out: &mut Vec<u8>) {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
    out.extend(&length[1..]);
    out.extend([kind, flags]);
    out.extend(u32::try_from(stream).unwrap_or(u32::MAX).to_be_bytes());
    out.extend(payload);
}

impl Dialect for Grpc {
    fn open(&mut self, out: &mut Vec<u8>) {
        out.extend(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        frame(SETTINGS, 0, 0, &[], out);
        // A window large enough for all responses.
        frame(WINDOW_UPDATE, 0, 0, &0x3fff_ffff_u32.to_be_bytes(), out);
    }

    fn write_request(&mut self, number: usize, out: &mut Vec<u8>) {
        // `:method: POST` and `:scheme: http`, from HPACK's static table.
        let mut head = vec![0x83, 0x86];
        if number == 0 {
            let names: [(u8, &str, &str); 4] = [
                (0x44, "", self.path),
                (0x41, "", "127.0.0.1"),
                (0x5f, "", "application/grpc"),
                (0x40, "te", "trailers"),
            ];
            for (field, name, value) in names {
                head.push(field);
                for text in [name, value].into_iter().filter(|text| !text.is_empty()) {
                    head.push(u8::try_from(text.len()).unwrap_or(0));
                    head.extend(text.as_bytes());
                }
            }
        } else {
            // The four headers that the first request added to HPACK's dynamic table, where the newest has the lowest
            // index.
            head.extend([0xc1, 0xc0, 0xbf, 0xbe]);
        }
        let stream = number * 2 + 1;
        frame(HEADERS, END_HEADERS, stream, &head, out);
        frame(DATA, END_STREAM, stream, &self.message, out);
        self.answered.push(false);
    }

    fn parse_frame(
        &mut self,
        received: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<(usize, Option<usize>)>> {
        let Some((head, rest)) = received.split_first_chunk::<9>() else { return Ok(None) };
        let [a, b, c, kind, flags, stream @ ..] = *head;
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        let Some(payload) = rest.get(..length) else { return Ok(None) };
        let call = (u32::from_be_bytes(stream) as usize).saturating_sub(1) / 2;
        let mut ended = None;
        match kind {
            DATA => *self.answered.get_mut(call).context("data for nothing")? = length > 0,
            HEADERS if flags & END_STREAM != 0 => {
                ensure!(self.answered.get(call) == Some(&true), "call {call} has failed");
                ended = Some(call);
            }
            SETTINGS if flags & ACK == 0 => frame(SETTINGS, ACK, 0, &[], out),
            PING if flags & ACK == 0 => frame(PING, ACK, 0, payload, out),
            HEADERS | SETTINGS | PING | WINDOW_UPDATE => {}
            _ => bail!("the server ends it: frame {kind}, {:?}", String::from_utf8_lossy(payload)),
        }
        Ok(Some((9 + length, ended)))
    }
}

/// A publish to a stream of JetStream, which answers once it has the message.
pub(crate) struct JetStream {
    pub(crate) subject: String,
    pub(crate) payload: Vec<u8>,
}

impl Dialect for JetStream {
    fn open(&mut self, out: &mut Vec<u8>) {
        out.extend(b"CONNECT {\"verbose\":false}\r\nSUB answer.* 1\r\n");
    }

    fn write_request(&mut self, number: usize, out: &mut Vec<u8>) {
        let head = format!("PUB {} answer.{number} {}\r\n", self.subject, self.payload.len());
        out.extend(head.as_bytes());
        out.extend(&self.payload);
        out.extend(b"\r\n");
    }

    fn parse_frame(
        &mut self,
        received: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<(usize, Option<usize>)>> {
        let Some(end) = received.windows(2).position(|two| two == b"\r\n") else { return Ok(None) };
        let line = std::str::from_utf8(&received[..end])?;
        let Some(message) = line.strip_prefix("MSG answer.") else {
            ensure!(!line.starts_with("-ERR"), "NATS refuses: {line}");
            if line == "PING" {
                out.extend(b"PONG\r\n");
            }
            return Ok(Some((end + 2, None)));
        };
        let (number, rest) = message.split_once(' ').context("no answer")?;
        let length: usize = rest.rsplit(' ').next().context("no length")?.parse()?;
        let whole = end + 2 + length + 2;
        let Some(answer) = received.get(end + 2..whole) else { return Ok(None) };
        ensure!(
            answer.starts_with(b"{\"stream\""),
            "not stored: {}",
            String::from_utf8_lossy(answer)
        );
        Ok(Some((whole, Some(number.parse()?))))
    }
}
