//! Compares the codec with hyper's, on random and on damaged messages that arrive in random pieces.

use super::{
    Destination, Http1Error,
    decode::{self, BodyState},
    encode::Sender,
};
use crate::{BoxError, body, http_client::Upload, tests::header_map};
use bytes::{Bytes, BytesMut};
use futures_util::{future::join, stream};
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Empty, StreamBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
    test_runner::TestRunner,
};
use std::{cell::Cell, future::poll_fn};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

#[derive(Debug, Default, PartialEq)]
struct Message {
    start: String,
    headers: HeaderMap,
    data: Vec<u8>,
    trailers: Option<HeaderMap>,
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
}

async fn message(start: String, headers: HeaderMap, body: Incoming) -> Option<Message> {
    let collected = body.collect().await.ok()?;
    let trailers = collected.trailers().filter(|trailers| !trailers.is_empty()).cloned();
    Some(Message { start, headers, data: collected.to_bytes().to_vec(), trailers })
}

/// Reads a response that arrives in pieces of `piece` bytes, after which the server closes the connection.
fn ours(wire: &[u8], piece: usize, is_for_head: bool) -> Result<Message, Http1Error> {
    let mut pieces = wire.chunks(piece);
    let mut input = BytesMut::new();
    let mut head = loop {
        input.extend_from_slice(pieces.next().ok_or(Http1Error::Closed)?);
        if let Some(head) = decode::head(&mut input, is_for_head)? {
            break head;
        }
    };

    let headers = head.response.headers().clone();
    let mut read =
        Message { start: head.response.status().to_string(), headers, ..Message::default() };
    while head.body != BodyState::Ended {
        match head.body.frame(&mut input)?.map(Frame::into_data) {
            Some(Ok(data)) => read.data.extend(data),
            Some(Err(frame)) => read.trailers = frame.into_trailers().ok(),
            None => match pieces.next() {
                Some(piece) => input.extend_from_slice(piece),
                None => head.body.close()?,
            },
        }
    }
    Ok(read)
}

fn hypers(wire: &[u8], is_for_head: bool) -> Option<Message> {
    let (near, mut far) = duplex(1 << 20);
    let server = async {
        assert!(far.read(&mut [0; 1_024]).await.unwrap() > 0);
        far.write_all(wire).await.unwrap();
        far.shutdown().await.unwrap();
    };
    let client = async {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(near)).await.unwrap();
        let method = if is_for_head { Method::HEAD } else { Method::GET };
        let response = sender
            .send_request(Request::builder().method(method).body(Empty::<Bytes>::new()).unwrap());
        let reading = async {
            let (head, body) = response.await.ok()?.into_parts();
            message(head.status.to_string(), head.headers, body).await
        };
        join(connection, reading).await.1
    };
    block_on(join(server, client)).1
}

/// Responses from parts that are valid, odd or wrong, and that need not fit each other.
fn responses() -> impl Strategy<Value = Vec<u8>> {
    let interim = select(&[
        "",
        "",
        "",
        "HTTP/1.1 100 Continue\r\n\r\n",
        "HTTP/1.1 103 Early\r\nlink: </a>\r\n\r\n",
    ]);
    let line = select(&[
        "HTTP/1.1 200 OK",
        "HTTP/1.1 200 OK",
        "HTTP/1.1 500 ",
        "HTTP/1.0 200 Fine",
        "HTTP/1.1 204 No Content",
        "HTTP/1.1 304",
        "HTTP/1.1 099 X",
    ]);
    let field = select(&[
        "Content-Length: 5",
        "content-length:0",
        "content-length: 5, 5",
        "content-length: 12 ",
        "content-length: +5",
        "content-length:",
        "content-length: 99999999999999999999",
        "Transfer-Encoding: chunked",
        "Transfer-Encoding: chunked",
        "transfer-encoding: gzip, CHUNKED",
        "transfer-encoding: chunked, gzip",
        "connection: close",
        "X-Empty:",
        "x-twice: a",
        "x-twice: \u{e9}",
        " folded",
        "x-space : 1",
    ]);
    let chunk = select(&[
        "5\r\nhello\r\n",
        "00A;x=\"y\"\r\n0123456789\r\n",
        "2 \r\n\r\n\r\n",
        "1;a\nb\r\nc\r\n",
        "3\r\nlong\r\n",
        "\r\n",
    ]);
    let end = select(&[
        "0\r\n\r\n",
        "0\r\n\r\n",
        "0\r\nx-sum: 1\r\nx-other: 2\r\n\r\n",
        "0\r\n\r\nHTTP/1.1 200 OK\r\n\r\n",
        "0\r\n",
        "0\r\n\n",
        "FFFFFFFFFFFFFFFFF\r\n",
    ]);
    let damage = vec((any::<Index>(), select(&b"\r\n\0 \t:;,0fF\xff"[..])), 0..2);
    (interim, line, vec(field, 0..4), vec(chunk, 0..3), end, damage).prop_map(
        |(interim, line, fields, chunks, end, damage)| {
            let fields = fields.iter().flat_map(|field| [field, "\r\n"]).collect::<String>();
            let mut wire =
                format!("{interim}{line}\r\n{fields}\r\n{}{end}", chunks.concat()).into_bytes();
            for (place, byte) in damage {
                *place.get_mut(&mut wire) = byte;
            }
            wire
        },
    )
}

/// `PROPTEST_CASES=100000` makes it a fuzzer.
#[test]
fn a_response_is_read_as_hyper_reads_it() {
    let config = ProptestConfig::default();
    let cases = config.cases * 8;
    let accepted = Cell::new(0);
    let inputs = (responses(), 1..200_usize, prop::bool::weighted(0.1));
    let compared = TestRunner::new(ProptestConfig { cases, failure_persistence: None, ..config })
        .run(&inputs, |(wire, piece, is_for_head)| {
            let shown = wire.escape_ascii();
            let read = ours(&wire, piece, is_for_head).ok();
            accepted.set(accepted.get() + u32::from(read.is_some()));
            prop_assert_eq!(
                &read,
                &ours(&wire, wire.len(), is_for_head).ok(),
                "in pieces: {}",
                shown
            );
            // hyper accepts some line ends in trailers that we refuse.
            let has_bare_line_feed =
                wire.windows(2).any(|pair| pair[0] != b'\r' && pair[1] == b'\n');
            if read.is_some() || !has_bare_line_feed {
                prop_assert_eq!(read, hypers(&wire, is_for_head), "{}", shown);
            }
            Ok(())
        });
    compared.unwrap();
    assert!(
        (cases / 5..cases * 4 / 5).contains(&accepted.get()),
        "{accepted:?} of {cases} were valid"
    );
}

#[test]
fn only_a_response_with_one_clear_end_leaves_its_connection_open() {
    for (head, is_persistent) in [
        ("HTTP/1.1 200 OK\r\ncontent-length: 1", true),
        ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked", true),
        ("HTTP/1.1 204 No Content", true),
        ("HTTP/1.0 200 OK\r\ncontent-length: 1\r\nconnection: Keep-Alive", true),
        ("HTTP/1.0 200 OK\r\ncontent-length: 1", false),
        ("HTTP/1.1 200 OK", false),
        (
            "HTTP/1.1 200 OK\r\ncontent-length: 1\r\nconnection: x, Close\r\nconnection: keep-alive",
            false,
        ),
        ("HTTP/1.1 200 OK\r\ncontent-length: 1\r\ntransfer-encoding: chunked", false),
        ("HTTP/1.1 101 Switching Protocols", false),
    ] {
        let mut input = BytesMut::from(format!("{head}\r\n\r\n").as_str());
        assert_eq!(
            decode::head(&mut input, false).unwrap().unwrap().is_persistent,
            is_persistent,
            "{head}"
        );
    }
}

#[test]
fn heads_extensions_and_trailers_have_limits() {
    let chunked = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
    for (before, after, limit) in [
        ("HTTP/1.1 204 No Content\r\nx: ".to_owned(), "\r\n\r\n", 64 << 10),
        (format!("{chunked}0;"), "\r\n\r\n", 16 << 10),
        (format!("{chunked}0\r\nx: "), "\r\n\r\n", 16 << 10),
    ] {
        for piece in [1_000, 1 << 20] {
            let read = |bytes: usize| {
                ours(format!("{before}{}{after}", "a".repeat(bytes)).as_bytes(), piece, false)
            };
            assert!(read(limit - 100).is_ok(), "{before}");
            assert!(matches!(read(limit), Err(Http1Error::TooLarge(_))), "{before}");
        }
    }
}

/// Sends `requests` on one connection that takes `piece` bytes at a time, and returns what hyper's server makes of them.
fn received(
    requests: Vec<(Request<()>, Upload)>,
    piece: usize,
) -> (Result<(), Http1Error>, Vec<Option<Message>>) {
    let (near, far) = duplex(piece);
    let (mut responses, mut socket) = tokio::io::split(near);
    let messages = Mutex::new(Vec::new());
    let service = service_fn(async |request: Request<Incoming>| {
        let (head, body) = request.into_parts();
        let message = message(format!("{} {}", head.method, head.uri), head.headers, body).await;
        messages.lock().push(message);
        Ok::<_, BoxError>(Response::new(Empty::<Bytes>::new()))
    });
    let server = hyper::server::conn::http1::Builder::new()
        .half_close(true)
        .serve_connection(TokioIo::new(far), service);

    let authority = HeaderValue::from_static("app:80");
    let sending = async {
        let mut sender = Sender::new();
        for (request, upload) in requests {
            sender.begin(
                &request.into_parts().0,
                &[],
                upload,
                Destination { authority: &authority, proxy: None },
            );
            while !sender.is_done() {
                if let Err(error) = poll_fn(|cx| sender.poll_step(&mut socket, cx)).await {
                    socket.shutdown().await?;
                    return Err(error);
                }
            }
        }
        Ok(socket.shutdown().await?)
    };
    let mut discarded = tokio::io::sink();
    let (sent, _) =
        block_on(join(sending, join(server, tokio::io::copy(&mut responses, &mut discarded))));
    (sent, messages.into_inner())
}

fn streamed(frames: Vec<Frame<Bytes>>) -> Upload {
    let frames = stream::iter(frames.into_iter().map(Ok::<_, BoxError>));
    Upload::Stream { first: None, rest: body::streamed(StreamBody::new(frames)) }
}

proptest! {
    #[test]
    fn each_request_arrives_whole_whatever_its_headers_say_about_framing(
        bodies in vec((vec(select(&[0, 1, 700, 2_049, 9_000]), 0..3), 0..3), 1..4),
        piece in 16..5_000_usize,
    ) {
        let mut requests = Vec::new();
        let mut expected = Vec::new();
        for (sizes, kind) in bodies {
            let chunks = Vec::from_iter(sizes.iter().zip(b'a'..).map(|(size, byte)| Bytes::from(vec![byte; *size])));
            let data = chunks.concat();
            let mut request = Request::post("/pay?n=1").body(()).unwrap();
            *request.headers_mut() = header_map(&[
                ("host", "forged"), ("content-length", "3"), ("transfer-encoding", "gzip"), ("cookie", "a=1"), ("trailer", "X-Sum, host"), ("cookie", "b=2"),
            ]);
            let mut headers = header_map(&[("host", "app:80"), ("cookie", "a=1; b=2"), ("trailer", "X-Sum, host")]);
            let mut trailers = None;
            let upload = if kind == 2 {
                let sent = header_map(&[("x-sum", "7"), ("x-unannounced", "1"), ("host", "forged")]);
                trailers = Some(header_map(&[("x-sum", "7")]));
                headers.insert("transfer-encoding", HeaderValue::from_static("chunked"));
                streamed(chunks.into_iter().map(Frame::data).chain([Frame::trailers(sent)]).collect())
            } else {
                headers.insert("content-length", data.len().into());
                let mut rest = Bytes::from(data.clone());
                if kind == 0 { Upload::Whole(rest) } else { Upload::Stream { first: Some(rest.split_to(data.len() / 2)), rest: body::full(rest) } }
            };
            requests.push((request, upload));
            expected.push(Some(Message { start: "POST /pay?n=1".to_owned(), headers, data, trailers }));
        }

        let (sent, messages) = received(requests, piece);
        prop_assert!(sent.is_ok());
        prop_assert_eq!(messages, expected);
    }
}

#[test]
fn a_body_that_fails_or_has_another_length_never_looks_complete() {
    /// A body that claims to have five bytes.
    struct Misstated(Option<&'static str>);

    impl http_body::Body for Misstated {
        type Data = Bytes;
        type Error = BoxError;

        fn poll_frame(
            mut self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<Option<Result<Frame<Bytes>, BoxError>>> {
            std::task::Poll::Ready(self.0.take().map(|text| Ok(Frame::data(text.into()))))
        }

        fn size_hint(&self) -> http_body::SizeHint {
            http_body::SizeHint::with_exact(5)
        }
    }

    let failing =
        stream::iter([Ok(Frame::data(Bytes::from("part"))), Err(BoxError::from("broken"))]);
    for rest in [
        body::streamed(Misstated(Some("four"))),
        body::streamed(Misstated(Some("too long"))),
        body::streamed(StreamBody::new(failing)),
    ] {
        let request = Request::post("/").body(()).unwrap();
        let (sent, messages) =
            received(vec![(request, Upload::Stream { first: None, rest })], 1_024);
        assert!(matches!(sent, Err(Http1Error::Upload(_))), "{sent:?}");
        assert!(messages.iter().all(Option::is_none), "{messages:?}");
    }
}
