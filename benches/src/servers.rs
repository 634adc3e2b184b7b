//! Minimal HTTP servers: the baseline that the runtime is compared with, and the app behind it.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::{Request, Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use tokio::{net::TcpListener, runtime::Builder};

/// `serve constant PORT`: every request is answered with the same 100 bytes, after its body was read. `serve nothing PORT`:
/// every request is answered with 204, after its body was read. `serve subscriber PORT`: the same, and it subscribes to many
/// topics. `serve grpc PORT`: see [`floor`](crate::floor).
pub(crate) fn serve(arguments: &[String]) -> Result<()> {
    if arguments.first().is_some_and(|kind| kind == "sleepy" || kind == "relay") {
        return crate::field::listen(arguments);
    }
    let [kind, port] = arguments else {
        bail!("usage: serve constant|nothing|subscriber|grpc PORT")
    };
    let port: u16 = port.parse().context("not a port")?;
    if kind == "grpc" {
        // Its clients need most of the machine, and a second thread would only add wake-ups.
        let runtime = Builder::new_current_thread().enable_all().build()?;
        return runtime.block_on(crate::floor::listen(port));
    }
    let kind = match kind.as_str() {
        "constant" => Kind::Constant,
        "nothing" => Kind::Nothing,
        "subscriber" => Kind::Subscriber,
        _ => bail!("there is no server '{kind}'"),
    };
    Builder::new_multi_thread().enable_all().build()?.block_on(listen(port, kind))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Constant,
    Nothing,
    Subscriber,
}

async fn listen(port: u16, kind: Kind) -> Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(async move {
            let connection = http1::Builder::new().timer(TokioTimer::new()).serve_connection(
                TokioIo::new(stream),
                service_fn(move |request| answer(request, kind)),
            );
            // A client that disconnects is not an error here.
            drop(connection.await);
        });
    }
}

/// Reads the request body frame by frame, and responds as `kind` says; `Constant` returns the length of a body, if
/// there was one.
async fn answer(
    request: Request<Incoming>,
    kind: Kind,
) -> Result<Response<Full<Bytes>>, Infallible> {
    if kind == Kind::Subscriber && request.uri().path() == "/dapr/subscribe" {
        return Ok(Response::new(crate::measure::many::subscriptions().into()));
    }
    let large = request.uri().path().strip_prefix("/large/").and_then(|n| n.parse::<usize>().ok());
    let mut received = 0;
    let mut body = request.into_body();
    while let Some(Ok(frame)) = body.frame().await {
        received += frame.data_ref().map_or(0, Bytes::len);
    }
    if kind != Kind::Constant {
        let mut response = Response::new(Full::default());
        *response.status_mut() = http::StatusCode::NO_CONTENT;
        return Ok(response);
    }
    let bytes = match (large, received) {
        (Some(length), _) => Bytes::from(vec![b'x'; length]),
        (None, 0) => Bytes::from_static(&[b'x'; 100]),
        (None, received) => Bytes::from(received.to_string()),
    };
    let mut response = Response::new(Full::new(bytes));
    response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static("text/plain"));
    Ok(response)
}
