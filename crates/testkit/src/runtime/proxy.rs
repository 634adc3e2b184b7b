//! The proxies. Each serves HTTP/1.1 and HTTP/2 at one port, records what passes, and carries out the faults.

use super::{
    Runtime,
    app::{App, Outcome},
    describe::{self, OF_TEST},
    journal::Open,
    message::{ReadAhead, error_response, header, is_grpc},
    routes,
    stubs::Stub,
};
use crate::{
    fault::INJECTED,
    fault_kind::FaultKind,
    interaction::{Interaction, TEST},
    messages::ROUTES,
};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, request::Parts};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use outrigger_calls::{Body, body};
use outrigger_kernel::{
    Deadline, World,
    sandbox::{InFlight, sleep_until_due},
};
use std::{sync::Arc, time::Duration};
use tokio::{net::TcpListener, sync::oneshot};

/// A delayed request goes on when nothing else has happened for this long, or at the latest after the second time.
const OVERTAKEN_AFTER: Duration = Duration::from_millis(200);
const DELAY_MAX: Duration = Duration::from_secs(2);
/// After the usual retries, and long before keys and inbox ids expire.
const LATE_BY: Duration = Duration::from_secs(5 * 60);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Between whom a proxy stands.
#[derive(Clone)]
pub(super) enum Leg {
    /// The test, which acts as this app, and the runtime.
    FromTest(Arc<App>),
    FromApp(Arc<App>),
    ToApp(Arc<App>),
    ToExternal,
}

#[derive(Clone)]
struct Proxy {
    runtime: Arc<Runtime>,
    leg: Leg,
}

pub(super) fn serve(runtime: &Arc<Runtime>, listener: TcpListener, leg: Leg) {
    let proxy = Proxy { runtime: Arc::clone(runtime), leg };
    let accepting = async move {
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                proxy.real().sleep(ACCEPT_PAUSE).await;
                continue;
            };
            drop(socket.set_nodelay(true));

            let handler = proxy.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                handler.clone().handle(request.map(body::streamed))
            });
            let connection = auto::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(socket), service)
                .into_owned();
            drop(proxy.real().spawn("proxied connection", until_closed(connection)));
        }
    };
    drop(runtime.world.real.spawn("proxy", Box::pin(accepting)));
}

fn until_closed(
    connection: impl Future + Send + 'static,
) -> outrigger_kernel::BoxFuture<'static, ()> {
    Box::pin(async move { drop(connection.await) })
}

impl Proxy {
    fn real(&self) -> &dyn World {
        &*self.runtime.world.real
    }

    fn handle(self, request: Request<Body>) -> outrigger_kernel::BoxFuture<'static, Outcome> {
        Box::pin(async move {
            let (mut head, content) = request.into_parts();
            match &self.leg {
                Leg::FromTest(_) if head.uri.path().starts_with(ROUTES) => {
                    return Ok(routes::handle(&self.runtime, head, content).await);
                }
                Leg::FromTest(app) => {
                    app.add_token(&mut head.headers);
                    head.headers.insert(OF_TEST, HeaderValue::from_static("true"));
                }
                Leg::FromApp(app) => app.note_request(&head),
                Leg::ToApp(_) | Leg::ToExternal => {}
            }

            if describe::is_work_stream(&head) {
                return self.forward(head, content).await;
            }

            let content = ReadAhead::of(self.real(), content).await;
            let Some((interaction, payload)) = self.describe(&head, &content.content) else {
                return self.forward(head, content.into_body()).await;
            };
            if interaction.kind.is_callback() {
                head.headers.remove(OF_TEST);
            }

            let open = self.runtime.journal.begin(interaction, &head, &payload);
            // A handler goes on when its caller gives up, so it has to stay in flight.
            if matches!(self.leg, Leg::ToApp(_)) {
                let (sender, outcome) = oneshot::channel();
                let world = Arc::clone(&self.runtime.world.real);
                let handling =
                    async move { drop(sender.send(self.with_fault(open, head, content).await)) };
                drop(world.spawn("request to an app", Box::pin(handling)));
                return outcome.await?;
            }
            self.with_fault(open, head, content).await
        })
    }

    fn describe(&self, head: &Parts, content: &Bytes) -> Option<(Interaction, Bytes)> {
        let (mut interaction, payload) = match &self.leg {
            Leg::FromTest(_) => (describe::api_request(TEST, head, content)?, Bytes::new()),
            Leg::FromApp(app) => (describe::api_request(app.id(), head, content)?, Bytes::new()),
            Leg::ToApp(app) => describe::callback(app.id(), head, content)?,
            Leg::ToExternal => {
                let (target, path) = self.external_target(head);
                (describe::call(target, head, path), content.clone())
            }
        };
        interaction.process = self.process().map(|app| app.id().to_owned());
        Some((interaction, payload))
    }

    fn external_target<'a>(&'a self, head: &'a Parts) -> (&'a str, &'a str) {
        self.runtime.world.externals.resolve(header(&head.headers, "host"), head.uri.path())
    }

    /// The app at one end, if it can be killed.
    fn process(&self) -> Option<&App> {
        match &self.leg {
            Leg::FromApp(app) | Leg::ToApp(app) if app.has_process => Some(app),
            _ => None,
        }
    }

    fn kill_app(&self) {
        if let Some(app) = self.process() {
            app.kill();
        }
    }

    async fn with_fault(&self, mut open: Open, head: Parts, content: ReadAhead) -> Outcome {
        let Some(fault) = open.entry.interaction.fault else {
            return self.exchange(&mut open, head, content.into_body()).await;
        };
        let is_grpc = is_grpc(&head.headers);
        let without_response = || match self.leg {
            Leg::ToApp(_) | Leg::ToExternal => Err(INJECTED.into()),
            Leg::FromApp(_) | Leg::FromTest(_) => Ok(injected_error(
                is_grpc,
                StatusCode::INTERNAL_SERVER_ERROR,
                "the outcome is unknown",
            )),
        };

        match fault {
            FaultKind::Fail | FaultKind::Outage => {
                return Ok(injected_error(
                    is_grpc,
                    StatusCode::SERVICE_UNAVAILABLE,
                    "the request has failed",
                ));
            }
            FaultKind::KillBefore => {
                self.kill_app();
                return without_response();
            }
            FaultKind::Late => {
                self.send_late(&open, head, content.into_body());
                return without_response();
            }
            FaultKind::Delay => self.until_overtaken().await,
            FaultKind::Duplicate => {
                if let Some(copy) = content.copy() {
                    drop(self.exchange(&mut open, head.clone(), copy).await);
                    open = self.runtime.journal.open(open.repetition());
                }
            }
            FaultKind::LoseResponse | FaultKind::KillAfter => {}
        }

        let outcome = self.exchange(&mut open, head, content.into_body()).await;
        if fault == FaultKind::KillAfter {
            self.kill_app();
        }
        if fault == FaultKind::LoseResponse { without_response() } else { outcome }
    }

    async fn until_overtaken(&self) {
        let until = Deadline::after(self.real(), DELAY_MAX);
        let mut left = OVERTAKEN_AFTER;
        while !left.is_zero() && !until.expired(self.real().mono()) {
            self.real().sleep(left).await;
            left = OVERTAKEN_AFTER.saturating_sub(self.runtime.journal.quiet_for());
        }
    }

    fn send_late(&self, open: &Open, head: Parts, content: Body) {
        let proxy = self.clone();
        let entry = open.repetition();
        let due = sleep_until_due(&*self.runtime.world, LATE_BY, LATE_BY);
        let sending = self.runtime.late_requests.track_future(async move {
            due.await;
            let _in_flight = InFlight::new(&*proxy.runtime.world, "a late request");
            drop(proxy.exchange(&mut proxy.runtime.journal.open(entry), head, content).await);
        });
        drop(self.runtime.world.spawn("late request", Box::pin(sending)));
    }

    /// Forwards a request, and records its response.
    async fn exchange(&self, open: &mut Open, head: Parts, content: Body) -> Outcome {
        let (head, content) = self.forward(head, content).await?.into_parts();
        let content = ReadAhead::of(self.real(), content).await;
        let interaction = &mut open.entry.interaction;
        interaction.status = Some(content.status(&head));
        if let Leg::FromApp(app) = &self.leg {
            app.note_response(&interaction.operation, &content.content);
        }
        Ok(Response::from_parts(head, content.into_body()))
    }

    async fn forward(&self, head: Parts, content: Body) -> Outcome {
        let stubs = &self.runtime.stubs;
        let stub = match &self.leg {
            Leg::FromTest(app) | Leg::FromApp(app) => {
                return app.send_to_sidecar(Request::from_parts(head, content)).await;
            }
            Leg::ToApp(app) => match stubs.take(app.id(), &head.method, head.uri.path()) {
                None if !app.is_stub => return app.send(Request::from_parts(head, content)).await,
                stub => stub,
            },
            Leg::ToExternal => {
                let (target, path) = self.external_target(&head);
                stubs.take(target, &head.method, path)
            }
        };
        Ok(Stub::response(&stub.unwrap_or_default())?)
    }
}

fn injected_error(is_grpc: bool, status: StatusCode, what: &str) -> Response<Body> {
    let message = format!("a fault of the test: {what}");
    if is_grpc {
        return tonic::Status::unavailable(format!("{INJECTED}: {message}")).into_http();
    }
    error_response(status, INJECTED, &message)
}
