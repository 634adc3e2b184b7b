//! An app that does nothing, over HTTP and gRPC. It has a type of actors, and subscribes to a topic.

use crate::process::port;
use anyhow::Result;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Version, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use std::{convert::Infallible, future::ready, sync::Arc};
use tokio::{net::TcpListener, sync::Semaphore};

pub(super) const ACTOR_TYPE: &str = "Counter";
pub(super) const TOPIC: &str = "subscribed";
/// A gRPC message without fields: the flag for compression, and a length of zero.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

type Reply = Response<BoxBody<Bytes, Infallible>>;

/// It serves until its Tokio runtime ends.
pub(super) struct App {
    pub(super) port: u16,
    /// Has a permit for each delivered event.
    pub(super) delivered: Arc<Semaphore>,
}

impl App {
    pub(super) async fn start() -> Result<Self> {
        let app = Self { port: port()?, delivered: Arc::new(Semaphore::new(0)) };
        let listener = TcpListener::bind(("127.0.0.1", app.port)).await?;
        drop(tokio::spawn(accept(listener, Arc::clone(&app.delivered))));
        Ok(app)
    }
}

async fn accept(listener: TcpListener, delivered: Arc<Semaphore>) -> Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let delivered = Arc::clone(&delivered);
        let service = service_fn(move |request| answer(request, Arc::clone(&delivered)));
        drop(tokio::spawn(async {
            let builder = auto::Builder::new(TokioExecutor::new());
            builder.serve_connection(TokioIo::new(stream), service).await
        }));
    }
}

async fn answer(request: Request<Incoming>, delivered: Arc<Semaphore>) -> hyper::Result<Reply> {
    let (head, body) = request.into_parts();
    body.collect().await?;
    if head.version == Version::HTTP_2 {
        return Ok(grpc_reply());
    }

    let text = match head.uri.path() {
        "/dapr/config" => format!(r#"{{"entities":["{ACTOR_TYPE}"]}}"#),
        "/dapr/subscribe" => {
            format!(r#"[{{"pubsubname":"pubsub","topic":"{TOPIC}","route":"/take"}}]"#)
        }
        "/take" => {
            delivered.add_permits(1);
            r#"{"status":"SUCCESS"}"#.to_owned()
        }
        _ => "{}".to_owned(),
    };
    let mut reply = Response::new(Full::from(text).boxed());
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(reply)
}

fn grpc_reply() -> Reply {
    let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    let trailers = ready(Some(Ok(HeaderMap::from_iter([status]))));
    let mut reply = Response::new(Full::from(EMPTY_MESSAGE).with_trailers(trailers).boxed());
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    reply
}
