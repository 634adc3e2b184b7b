//! Compares the fast path with hyper alone, on random and on damaged requests that arrive in random pieces, and tests its waits.

use super::{BODY_WITHIN, Decoder, Handler, fields};
use crate::listener::{
    connection::builder,
    peers::LIMITS,
    timeouts::{RequestCount, TimeoutStream},
    web::WebServer,
};
use bytes::Bytes;
use futures_util::{StreamExt, future::join, stream};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::ext::ReasonPhrase;
use outrigger_calls::{Body, BoxError, body};
use outrigger_kernel::{Deadline, World, within};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
    test_runner::TestRunner,
};
use std::{
    cell::Cell,
    future::pending,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    sync::Notify,
};

const SECOND: Duration = Duration::from_secs(1);
const GET: &str = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";

fn web_server() -> Arc<WebServer> {
    let world: Arc<dyn World> = SimWorld::new(1);
    Arc::new(WebServer {
        builder: builder(&world, LIMITS),
        head_bytes_max: LIMITS.http1_head_bytes(),
        world,
        shutdown: Arc::default(),
    })
}

fn connect(web: &Arc<WebServer>, handler: Box<Handler>) -> DuplexStream {
    let (client, socket) = duplex(1 << 20);
    let serving = Arc::clone(web).serve(socket, Arc::default(), handler);
    drop(web.world.spawn("connection", Box::pin(serving)));
    client
}

/// What has arrived when nothing more does for a second. `<closed>` follows if the server has closed the connection.
async fn received(world: &dyn World, client: &mut DuplexStream) -> String {
    let mut bytes = Vec::new();
    let reading = within(world, Deadline::after(world, SECOND), client.read_to_end(&mut bytes));
    let end = if reading.await.is_ok() { "<closed>" } else { "" };
    String::from_utf8_lossy(&bytes).into_owned() + end
}

fn streamed(sizes: &'static [usize]) -> Body {
    let frame = |size: &usize| Ok::<_, BoxError>(Frame::data(Bytes::from(vec![b'x'; *size])));
    let frames = stream::iter(sizes).then(move |size| async move {
        tokio::task::yield_now().await;
        frame(size)
    });
    body::streamed(StreamBody::new(frames))
}

/// The path chooses among all forms of a response.
fn response_for(path: &str) -> Response<Body> {
    let response = Response::builder().header("x-twice", "1").header("x-twice", "2");
    let response = match path {
        "/empty" => response.body(body::empty()),
        "/none" => response.status(204).body(body::full("dropped")),
        "/same" => response.status(304).header("content-length", "9").body(body::empty()),
        "/large" => response.body(body::full(vec![b'x'; 20_000])),
        "/chunks" => response.body(streamed(&[3, 0, 5_000, 1])),
        "/stated" => response.header("content-length", "5004").body(streamed(&[3, 5_000, 1])),
        "/trailers" => response.body(body::with_trailers("text".into(), HeaderMap::new())),
        "/close" => response.header("connection", "Close").body(body::full("last")),
        "/reason" => {
            response.status(599).extension(ReasonPhrase::from_static(b"Odd")).body(body::empty())
        }
        _ => response.body(body::full("text")),
    };
    response.unwrap()
}

/// The requests that the handler has seen, and the bytes that the client has got.
async fn exchange(wire: &[u8], piece: usize, has_fast_path: bool) -> (Vec<String>, String) {
    let seen = Arc::<Mutex<Vec<String>>>::default();
    let log = Arc::clone(&seen);
    let handler: Box<Handler> = Box::new(move |request: Request<Body>| {
        let log = Arc::clone(&log);
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let content = body.collect().await.map(|body| body.to_bytes()).ok();
            let http::request::Parts { method, uri, version, headers, .. } = &head;
            log.lock().push(format!("{method} {uri} {version:?} {headers:?} {content:?}"));
            response_for(uri.path())
        })
    });

    let web = web_server();
    let mut client = if has_fast_path {
        connect(&web, handler)
    } else {
        let (client, socket) = duplex(1 << 20);
        let requests = Arc::<RequestCount>::default();
        let stream = TimeoutStream::new(socket, Arc::clone(&requests), Arc::clone(&web.world));
        let serving = Arc::clone(&web).serve_with_hyper(stream, requests, handler);
        drop(web.world.spawn("connection", serving));
        client
    };
    for piece in wire.chunks(piece) {
        // The server may have closed the connection.
        drop(client.write_all(piece).await);
        web.world.sleep(Duration::from_millis(1)).await;
    }

    let text = received(&*web.world, &mut client).await;
    // hyper reads the real clock. Whether the refusal of a pipelined request gets a body depends on when it has arrived.
    let text = text.split_inclusive("400 Bad Request").next().unwrap_or_default();
    let lines =
        text.split("\r\n").map(|line| if line.starts_with("date: ") { "date" } else { line });
    let seen = seen.lock().clone();
    (seen, Vec::from_iter(lines).join("\n"))
}

fn requests() -> impl Strategy<Value = Vec<u8>> {
    const METHODS: &[&str] = &["GET", "GET", "GET", "POST", "POST", "PUT", "PURGE", "HEAD"];
    const PATHS: &[&str] = &[
        "/",
        "/a?b=c%20d",
        "/empty",
        "/none",
        "/same",
        "/large",
        "/chunks",
        "/stated",
        "/trailers",
        "/close",
        "/reason",
        "http://a/b",
    ];
    const USUAL: &[&str] = &[
        "Host: a",
        "X-Empty:",
        "x-a:  b c ",
        "X-A: \u{e9}",
        "Connection: Keep-Alive",
        "Cookie: a=b",
    ];
    const ODD: &[&str] = &[
        "Connection: close",
        "Connection: keep-alive, close",
        "Transfer-Encoding: chunked",
        "Transfer-Encoding : chunked",
        "Content-Length: 3",
        "Content-Length: +3",
        "Content-Length: 3, 3",
        "Content-Length:",
        "Content-Length: 99999999999999999999",
        "TE: trailers",
        "Upgrade: x",
        " folded",
    ];
    let field = prop_oneof![12 => select(USUAL), 1 => select(ODD)];
    let content = prop_oneof![Just(String::new()), "[a-z0-9\r\n]{1,40}", Just(GET.to_owned())];
    let request = (select(METHODS), select(PATHS), vec(field, 0..4), content).prop_map(
        |(method, path, fields, content)| {
            let fields: String = fields.iter().map(|field| format!("{field}\r\n")).collect();
            let length = match content.len() {
                0 => String::new(),
                bytes => format!("Content-Length: {bytes}\r\n"),
            };
            format!("{method} {path} HTTP/1.1\r\n{fields}{length}\r\n{content}")
        },
    );

    let damage = (any::<Index>(), select(b"\r\n \t:0123,;\0\x7f\xff".as_slice()), 0..3);
    // The fields of a request that comes three times are known at the third.
    let repeated = (request, select(&[1, 1, 3][..])).prop_map(|(text, times)| text.repeat(times));
    (vec(repeated, 1..5), vec(damage, 0..2)).prop_map(|(requests, damages)| {
        let mut wire = requests.concat().into_bytes();
        for (place, byte, kind) in damages {
            let place = place.index(wire.len());
            match kind {
                0 => wire[place] = byte,
                1 => wire.insert(place, byte),
                _ => drop(wire.remove(place)),
            }
        }
        wire
    })
}

/// `PROPTEST_CASES` and `PROPTEST_RNG_SEED` make it search further.
#[test]
fn handlers_and_clients_see_the_same_as_with_hyper_alone() {
    let run = |wire: &[u8], piece, has_fast_path| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(exchange(wire, piece, has_fast_path))
    };
    let all = Cell::new(0);
    let plain = Cell::new(0);
    let outcome = TestRunner::default().run(&(requests(), 20..400_usize), |(wire, piece)| {
        let first = Bytes::copy_from_slice(&wire[..piece.min(wire.len())]);
        all.set(all.get() + 1);
        plain.set(plain.get() + usize::from(Decoder::default().head(&first).is_some()));
        let shown = String::from_utf8_lossy(&wire);
        prop_assert_eq!(run(&wire, piece, true), run(&wire, piece, false), "{:?}", shown);
        Ok(())
    });
    outcome.unwrap_or_else(|error| panic!("{error}"));
    assert!(plain.get() * 3 > all.get(), "only {plain:?} of {all:?} began on the fast path");
}

/// Responds with the length of the request's body, and with `streamed` if the handler had to wait for that.
fn measuring(world: &Arc<dyn World>) -> Box<Handler> {
    let world = Arc::clone(world);
    Box::new(move |request| {
        let world = Arc::clone(&world);
        Box::pin(async move {
            let began = world.mono();
            let length = request.into_body().collect().await.unwrap().to_bytes().len();
            let how = if world.mono() == began { "whole" } else { "streamed" };
            Response::new(body::full(format!("{length} {how}")))
        })
    })
}

#[tokio::test(start_paused = true)]
async fn a_body_is_awaited_only_if_it_is_small_and_quick() {
    let largest = fields::BODY_BYTES_MAX;
    for (length, pause, how) in [
        (largest, BODY_WITHIN / 2, "whole"),
        (largest, BODY_WITHIN * 2, "streamed"),
        (largest + 1, BODY_WITHIN / 2, "streamed"),
    ] {
        let web = web_server();
        let mut client = connect(&web, measuring(&web.world));
        let start = format!("POST / HTTP/1.1\r\ncontent-length: {length}\r\n\r\nx");
        client.write_all(start.as_bytes()).await.unwrap();
        web.world.sleep(pause).await;
        client.write_all(("x".repeat(length - 1) + GET).as_bytes()).await.unwrap();

        let text = received(&*web.world, &mut client).await;
        assert!(text.contains(&format!("\r\n{length} {how}HTTP/1.1 200")), "{text}");
        assert!(text.ends_with("\r\n0 whole"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_leaves_cancels_its_handler_and_its_response() {
    for is_responding in [false, true] {
        let web = web_server();
        let held = Arc::new(());
        let watched = Arc::downgrade(&held);
        let held = Mutex::new(Some(held));
        let handler: Box<Handler> = Box::new(move |_| {
            let held = held.lock().take();
            let never = async move {
                let _held = held;
                pending::<Result<Frame<Bytes>, BoxError>>().await
            };
            Box::pin(async move {
                if !is_responding {
                    drop(never.await);
                    unreachable!();
                }
                Response::new(body::streamed(StreamBody::new(stream::once(never))))
            })
        });

        let mut client = connect(&web, handler);
        client.write_all(GET.as_bytes()).await.unwrap();
        let text = received(&*web.world, &mut client).await;
        assert_eq!(text.ends_with("\r\n\r\n"), is_responding, "the head does not wait: {text}");
        assert_eq!(watched.strong_count(), 1);
        drop(client);
        web.world.sleep(SECOND / 10).await;
        assert_eq!(watched.strong_count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_breaks_its_length_ends_the_connection() {
    for sizes in [&[2_usize][..], &[2, 2]] {
        let web = web_server();
        let handler: Box<Handler> = Box::new(move |_| {
            let mut response = Response::new(streamed(sizes));
            response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(3));
            Box::pin(async { response })
        });
        let mut client = connect(&web, handler);
        client.write_all([GET, GET].concat().as_bytes()).await.unwrap();
        let text = received(&*web.world, &mut client).await;
        assert_eq!(text.matches("HTTP/1.1").count(), 1, "{text}");
        assert!(text.ends_with("<closed>") && text.matches('x').count() < 3, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_closes_idle_connections_and_finishes_requests_that_have_begun() {
    let web = web_server();
    let release = Arc::new(Notify::new());
    let waiting = || -> Box<Handler> {
        let release = Arc::clone(&release);
        Box::new(move |_| {
            let release = Arc::clone(&release);
            Box::pin(async move {
                release.notified().await;
                let mut response = Response::new(body::empty());
                *response.status_mut() = StatusCode::ACCEPTED;
                response
            })
        })
    };
    let mut idle = connect(&web, waiting());
    let mut busy = connect(&web, waiting());
    let mut uploading = connect(&web, measuring(&web.world));
    busy.write_all(GET.as_bytes()).await.unwrap();
    uploading.write_all(b"POST / HTTP/1.1\r\ncontent-length: 1\r\n\r\n").await.unwrap();
    web.world.sleep(BODY_WITHIN / 2).await;

    web.shutdown.begun.store(true, Ordering::Release);
    web.shutdown.drain.cancel();
    assert_eq!(received(&*web.world, &mut idle).await, "<closed>");
    release.notify_waiters();
    web.world.sleep(SECOND).await;
    uploading.write_all(b"x").await.unwrap();

    let world = &*web.world;
    let (busy, uploading) = join(received(world, &mut busy), received(world, &mut uploading)).await;
    assert!(busy.starts_with("HTTP/1.1 202") && uploading.contains("1 streamed"), "{uploading}");
    for text in [busy, uploading] {
        assert!(text.contains("connection: close") && text.ends_with("<closed>"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_line_break_after_a_body_does_not_start_the_wait_for_a_head() {
    let web = web_server();
    let mut client = connect(&web, measuring(&web.world));
    client.write_all(b"POST / HTTP/1.1\r\ncontent-length: 1\r\n\r\nx\r\n").await.unwrap();
    web.world.sleep(SECOND * 60).await;
    assert!(received(&*web.world, &mut client).await.ends_with("1 whole"));
}

#[tokio::test(start_paused = true)]
async fn a_connection_does_not_change_to_http_2_after_a_request() {
    let web = web_server();
    let mut client = connect(&web, measuring(&web.world));
    client.write_all([GET, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"].concat().as_bytes()).await.unwrap();
    assert!(received(&*web.world, &mut client).await.ends_with("0 whole<closed>"));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_hyper_takes_over_during_a_drain_is_told_that_it_is_the_last() {
    let web = web_server();
    web.shutdown.begun.store(true, Ordering::Release);
    let mut client = connect(&web, Box::new(|_| Box::pin(async { response_for("/") })));
    client.write_all(b"HEAD / HTTP/1.1\r\n\r\n").await.unwrap();
    let text = received(&*web.world, &mut client).await;
    assert!(text.contains("connection: close") && text.ends_with("<closed>"), "{text}");
}
