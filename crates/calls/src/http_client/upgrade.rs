//! A request that upgrades its connection, as for WebSocket. Its two bodies then carry the bytes of the new protocol, so that it
//! passes other runtimes like any call.

use super::{
    Outgoing, Upload,
    admission::Permit,
    idle_timeout::{IdleTimeout, with_idle_timeout},
    pool::{Connection, Pool, Reuse},
};
use crate::{Body, CallError, Phase, Timeouts, body, marks, observed_body::observed};
use http::{
    HeaderValue, Response, StatusCode,
    header::{CONNECTION, UPGRADE},
};
use hyper_util::rt::TokioIo;
use outrigger_kernel::BoxFuture;
use std::sync::Arc;
use tokio::sync::oneshot;

impl Pool {
    /// A response other than 101 is returned as it is.
    pub(crate) fn upgrade<'a>(
        self: &'a Arc<Self>,
        outgoing: &'a mut Outgoing,
        timeouts: Timeouts,
        permit: Permit,
    ) -> BoxFuture<'a, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            let Connection::Http1 { connection, .. } =
                self.connection(Reuse::Never, timeouts).await?
            else {
                let reason = "an upgrade needs HTTP/1.1, and it speaks HTTP/2";
                return Err(CallError::BadTarget { target: self.name().to_owned(), reason });
            };

            let upload = std::mem::replace(&mut outgoing.upload, Upload::Empty).into_body();
            let mut request = self.request_for_http1(outgoing);
            let world = self.world();
            let protocol = request
                .headers_mut()
                .remove(marks::UPGRADE)
                .unwrap_or(HeaderValue::from_static(""));
            request.headers_mut().extend([
                (CONNECTION, HeaderValue::from_static("upgrade")),
                (UPGRADE, protocol.clone()),
            ]);

            let traffic = Arc::clone(&connection.traffic);
            let waiting = IdleTimeout::before_response(timeouts);
            let sending = connection.send_last(request, &**world);
            let sent = with_idle_timeout(&**world, waiting, || traffic.written(), sending).await;
            let mut response = sent
                .map_err(|_| self.timeout_error(Phase::Answer))?
                .map_err(|error| self.broken(error, false))?;
            response.headers_mut().remove(marks::UPGRADE);
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                return Ok(response.map(body::streamed));
            }

            let upgraded = hyper::upgrade::on(&mut response)
                .await
                .map_err(|error| self.broken(error, false))?;
            let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
            let (is_read, unread) = oneshot::channel::<()>();

            // In a task of its own, since neither direction may wait for the other.
            let uploading = async {
                tokio::select! {
                    biased;
                    _ = unread => {}
                    () = body::write_to(upload, writer) => {}
                }
            };
            drop(world.spawn("calls: upgraded", Box::pin(uploading)));
            *response.status_mut() = StatusCode::OK;
            response.headers_mut().insert(marks::UPGRADE, protocol);

            let mut held = Some((permit, is_read));
            Ok(response.map(|_| {
                observed(body::from_reader(reader), move |_, is_last| {
                    drop(held.take_if(|_| is_last))
                })
            }))
        })
    }
}
