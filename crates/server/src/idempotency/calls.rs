//! Idempotency keys of calls of the app. They are checked where the app runs, after its access list and middleware.

use super::{KeyedCall, Tasks, in_task, selection::is_checked, with_settings};
use crate::{
    Host,
    body_memory::{Reservation, held},
    errors::{Fault, catalogue},
    names,
    reply::{Reply, Whole},
    request::read,
};
use bytes::Bytes;
use http::{header, request::Parts};
use outrigger_calls::{
    Body, CallError, Gate, GatedCall, body, grpc::is_grpc, identity::RequestIdentity,
};
use outrigger_kernel::{BoxFuture, Deadline};
use std::sync::{Arc, Weak};

/// Has the calls of the app of `host` pass the check of keys.
pub(crate) fn guard_app(host: &Arc<Host>) {
    if let Some(app) = &host.app {
        app.set_gate(Box::new(KeyGate(Arc::downgrade(host))));
    }
}

struct KeyGate(Weak<Host>);

impl Gate for KeyGate {
    fn applies(&self, head: &Parts, content: Option<&Bytes>) -> bool {
        let identity = RequestIdentity::of(&head.headers);
        if head.method.is_safe() && !identity.has_key() {
            return false;
        }
        let by_settings = self
            .0
            .upgrade()
            .and_then(|host| with_settings(&host, |settings| is_checked(settings, head, content)));
        // A question about an interrupted request must not run it again at an instance that has keys switched off.
        by_settings.unwrap_or_else(|| identity.has_key() && identity.first_sent().is_some())
    }

    fn read<'a>(&'a self, head: &'a Parts, body: Body) -> BoxFuture<'a, Result<Bytes, Reply>> {
        let reading = async {
            let host = self.0.upgrade().ok_or_else(stopping)?;
            let settings = &host.settings;
            let world = &*host.world;
            let memory = &settings.body_memory;
            let deadline = Deadline::after(world, settings.request_timeout);
            let content =
                read(world, body, settings.max_body_bytes, deadline, &Reservation::empty(memory))
                    .await?;
            held(memory, Whole(content))
        };
        Box::pin(async { reading.await.map_err(|fault| reply(is_grpc(&head.headers), fault)) })
    }

    fn pass(&self, call: GatedCall) -> BoxFuture<'static, Result<Reply, CallError>> {
        let host = self.0.upgrade();
        let is_grpc = is_grpc(&call.head().headers);
        Box::pin(async move {
            let Some(host) = host else { return Ok(reply(is_grpc, stopping())) };
            match in_task(&host, handle(Arc::clone(&host), call)).await {
                Some(Ok(result)) => result,
                Some(Err(refusal)) => Ok(reply(is_grpc, refusal)),
                None => Ok(reply(is_grpc, stopping())),
            }
        })
    }
}

async fn handle(host: Arc<Host>, mut call: GatedCall) -> Result<Result<Reply, CallError>, Fault> {
    let app = host.app.as_ref().ok_or_else(stopping)?;
    let keyed = KeyedCall::of_app(&host, call.head(), call.content())?;
    call.headers_mut().insert(names::INBOX_ID_HEADER, keyed.inbox_id());
    // A call that has not reached the app when the runtime stops leaves its key free for another instance.
    let withdrawn = async {
        host.part().get_or_init(Tasks::default).closing.cancelled().await;
        CallError::Away { app: host.app_id.to_string() }
    };
    keyed.once(Box::pin(call.send(app, withdrawn)), CallError::nothing_sent).await
}

fn reply(is_grpc: bool, fault: Fault) -> Reply {
    if is_grpc {
        // The caller's runtime reads headers, and not the details of a status.
        let pause = fault.pause().map(|pause| (header::RETRY_AFTER, pause.as_secs().into()));
        let mut reply = fault.into_status().into_http::<()>().map(|()| body::empty());
        reply.headers_mut().extend(pause);
        reply
    } else {
        fault.into_reply()
    }
}

fn stopping() -> Fault {
    Fault::new(&catalogue::DIRECT_INVOKE, "the app's runtime is stopping")
}
