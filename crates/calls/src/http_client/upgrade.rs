//! A request that upgrades its connection, as for WebSocket. Its two bodies then carry the bytes of the new protocol, so that it
//! passes other runtimes like any call.

use super::{
    Outgoing, Upload,
    admission::Permit,
    http1::Http1Error,
    http1_body::response_body,
    pool::{Connection, Pool, Reuse},
};
use crate::{Body, CallError, Phase, Timeouts, body, marks, observed_body::observed};
use http::{
    HeaderValue, Response, StatusCode,
    header::{CONNECTION, UPGRADE},
};
use outrigger_kernel::BoxFuture;
use std::{io::Cursor, sync::Arc};
use tokio::{io::AsyncReadExt, sync::oneshot};

impl Pool {
    /// A response other than 101 is returned as it is.
    pub(crate) fn upgrade<'a>(
        self: &'a Arc<Self>,
        outgoing: &'a mut Outgoing,
        timeouts: Timeouts,
        permit: Permit,
    ) -> BoxFuture<'a, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            let Connection::Http1 { mut connection, .. } =
                self.connection(Reuse::Never, &timeouts).await?
            else {
                let reason = "an upgrade needs HTTP/1.1, and it speaks HTTP/2";
                return Err(CallError::BadTarget { target: self.name().to_owned(), reason });
            };

            let upload = std::mem::replace(&mut outgoing.upload, Upload::Gone).into_body();
            let headers = outgoing.headers_mut();
            let protocol = headers.remove(marks::UPGRADE).unwrap_or(HeaderValue::from_static(""));
            headers.extend([
                (CONNECTION, HeaderValue::from_static("upgrade")),
                (UPGRADE, protocol.clone()),
            ]);

            let world = self.world();
            connection.begin(&outgoing.head, &outgoing.added, Upload::Empty, self.destination());
            let received = connection.response(&**world, timeouts).await;
            let mut response = received.map_err(|error| match error {
                Http1Error::TimedOut(_) => self.timeout_error(Phase::Answer),
                other => self.broken(other, false),
            })?;
            response.headers_mut().remove(marks::UPGRADE);
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                connection.retire();
                let body = response_body(connection, self, || timeouts, None);
                return Ok(response.map(|()| body));
            }

            let (socket, early) = connection.into_upgraded();
            let (reader, writer) = tokio::io::split(socket);
            let reader = Cursor::new(early).chain(reader);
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
            Ok(response.map(|()| {
                observed(body::from_reader(reader), move |_, is_last| {
                    drop(held.take_if(|_| is_last))
                })
            }))
        })
    }
}
