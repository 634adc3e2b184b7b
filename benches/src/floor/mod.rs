//! A gRPC server that does only what the clients of two benchmarks need: it stores nothing, checks nothing and measures nothing.
//!
//! Its rate shows how much of the machine those clients and gRPC itself take. It is a plain server of `tonic`, so a tuned one may be a little faster.

mod stream;
mod workflows;

use anyhow::Result;
use futures_util::Stream;
use http::{Request, Response};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use std::{convert::Infallible, pin::Pin, sync::Arc, task::Poll};
use tokio::net::TcpListener;
use tonic::{Status, body::Body, codegen::Service, server::Grpc};
use tonic_prost::ProstCodec;
use workflows::Hub;

/// A stream of responses.
type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Serves until the process ends.
pub(crate) async fn listen(port: u16) -> Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let hub = Arc::new(Hub::default());
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let hub = Arc::clone(&hub);
        let service = service_fn(move |request| answer(Arc::clone(&hub), request));
        let mut builder = http2::Builder::new(TokioExecutor::new());
        // The runtime sends none with gRPC either.
        builder.auto_date_header(false);
        tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
    }
}

async fn answer(hub: Arc<Hub>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let hub = &*hub;
    let method = request.uri().path().rsplit('/').next().unwrap_or_default();
    Ok(match method {
        "SubscribeTopicEventsAlpha1" => {
            let subscribe = Method(|requests| async { Ok(stream::events(requests)) });
            Grpc::new(ProstCodec::default()).streaming(subscribe, request).await
        }
        "GetWorkItems" => {
            let connect = Method(|()| async { hub.work_items() });
            Grpc::new(ProstCodec::default()).server_streaming(connect, request).await
        }
        "StartInstance" => unary(request, |start| async { hub.start(start) }).await,
        "WaitForInstanceCompletion" => unary(request, |wait| hub.wait(wait)).await,
        "CompleteOrchestratorTask" => unary(request, |turn| async { hub.turn_done(turn) }).await,
        "CompleteActivityTask" => unary(request, |done| async { hub.activity_done(done) }).await,
        "Hello" => unary(request, |()| async { Ok(()) }).await,
        _ => Status::unimplemented(method).into_http(),
    })
}

async fn unary<In, Out, Answer>(
    request: Request<Incoming>,
    method: impl FnMut(In) -> Answer,
) -> Response<Body>
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    Answer: Future<Output = Result<Out, Status>>,
{
    Grpc::new(ProstCodec::default()).unary(Method(method), request).await
}

/// A function from a message to its response, as a service of `tonic`.
struct Method<F>(F);

impl<F, In, Out, Answer> Service<tonic::Request<In>> for Method<F>
where
    F: FnMut(In) -> Answer,
    Answer: Future<Output = Result<Out, Status>>,
{
    type Response = tonic::Response<Out>;
    type Error = Status;
    type Future = futures_util::future::MapOk<Answer, fn(Out) -> tonic::Response<Out>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<In>) -> Self::Future {
        futures_util::TryFutureExt::map_ok((self.0)(request.into_inner()), tonic::Response::new)
    }
}
