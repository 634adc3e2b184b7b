//! An HTTP app with scripted responses, which passes every request to the test.

use super::Fixture;
use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use outrigger_kernel::{TaskHandle, World};
use std::{convert::Infallible, net::SocketAddr, sync::Arc};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, mpsc},
};

/// A call that was answered.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) path: String,
    pub(super) headers: HeaderMap,
    pub(super) content: Bytes,
}

impl Call {
    pub(super) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.content).unwrap()
    }

    pub(super) fn event_id(&self) -> String {
        self.json()["id"].as_str().unwrap().to_owned()
    }

    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

type Answer = dyn Fn(&Call) -> (u16, String) + Send + Sync;

/// The server; stops when dropped.
pub(super) struct HttpServer {
    pub(super) port: u16,
    calls: mpsc::Receiver<Call>,
    /// One permit per answer that may be given.
    pub(super) permits: Arc<Semaphore>,
    task: Option<TaskHandle>,
}

/// A port that is free.
pub(super) async fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port()
}

impl HttpServer {
    /// An app that responds with `answer`, also to the request for its subscriptions.
    pub(super) async fn start(
        fixture: &Fixture,
        answer: impl Fn(&Call) -> (u16, String) + Send + Sync + 'static,
    ) -> Self {
        Self::start_on(fixture, 0, answer).await
    }

    pub(super) async fn start_on(
        fixture: &Fixture,
        port: u16,
        answer: impl Fn(&Call) -> (u16, String) + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], port))).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (tell, calls) = mpsc::channel(10_000);
        let permits = Arc::new(Semaphore::new(100_000));
        let answer = Arc::<Answer>::from(Box::new(answer) as Box<Answer>);
        let world = fixture.world.clone();
        let permits_inside = permits.clone();
        let accept = async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                let answer = answer.clone();
                let tell = tell.clone();
                let permits = permits_inside.clone();
                let service = service_fn(move |request| {
                    serve(request, answer.clone(), tell.clone(), permits.clone())
                });
                let connection = async move {
                    // Connection errors are for the client to handle.
                    drop(
                        http1::Builder::new().serve_connection(TokioIo::new(socket), service).await,
                    );
                };
                let _task = world.spawn("connection", Box::pin(connection));
            }
        };
        let task = Some(fixture.world.spawn("app", Box::pin(accept)));
        Self { port, calls, permits, task }
    }

    /// The next event received.
    pub(super) async fn call(&mut self, fixture: &Fixture) -> Call {
        fixture.soon(self.calls.recv()).await.unwrap()
    }

    /// Whether no event has come that the test has not seen.
    pub(super) fn is_quiet(&self) -> bool {
        self.calls.is_empty()
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.task.take().into_iter().for_each(TaskHandle::abort);
    }
}

async fn serve(
    request: Request<Incoming>,
    answer: Arc<Answer>,
    tell: mpsc::Sender<Call>,
    permits: Arc<Semaphore>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (parts, body) = request.into_parts();
    let content = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let call = Call { path: parts.uri.path().to_owned(), headers: parts.headers, content };
    let (status, content) = answer(&call);
    if call.path != "/dapr/subscribe" {
        // The test may have ended already.
        drop(tell.send(call).await);
        permits.acquire().await.unwrap().forget();
    }
    let mut response = Response::new(Full::new(Bytes::from(content)));
    *response.status_mut() = StatusCode::from_u16(status).unwrap();
    Ok(response)
}
