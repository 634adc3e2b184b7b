//! Idempotency keys of the app's own requests: publishes, changes of state, and starts of workflows.
//!
//! The key is stored by the request's own commit. Only a request to another system claims its key first, as a call does.

use super::{
    KEY, REPLAYED, digest, in_task, keys, meaning, request, store_fault, stored, with_settings,
};
use crate::{
    Host, RareHeaders,
    errors::{Effect, Fault, catalogue},
    grpc::Call,
    http::Exchange,
};
use bytes::Bytes;
use http::{Extensions, HeaderMap, HeaderValue, Response};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::Space;
use outrigger_work::idempotency::{Details, Ending, Known, Receipt, Request};
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

/// The extension of a request whose key is checked: whether its response is that of an earlier one.
#[derive(Clone, Debug, Default)]
struct Replayed(Arc<AtomicBool>);

/// Whether `headers` have a key, and the app checks keys.
pub(crate) fn has_key(host: &Host, headers: &HeaderMap) -> bool {
    headers.has_rare(&KEY) && with_settings(host, |_| ()).is_some()
}

/// Serves a request with a key in a task of its own, and marks the response if it is replayed.
pub(crate) async fn detached<Q, A: Send + 'static>(
    host: &Host,
    mut request: http::Request<Q>,
    serve: impl FnOnce(http::Request<Q>) -> BoxFuture<'static, Response<A>>,
) -> Result<Response<A>, Fault> {
    let replayed = Replayed::default();
    request.extensions_mut().insert(replayed.clone());
    let stopped = || Fault::new(&catalogue::TIMEOUT, "the runtime has stopped first");
    let mut response = in_task(host, serve(request)).await.ok_or_else(stopped)?;
    if replayed.0.load(Ordering::Relaxed) {
        response.headers_mut().insert(&REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// The effect of a request, which is given its deadline.
type Change<'a> = Box<dyn FnOnce(Deadline) -> BoxFuture<'a, Result<(), Fault>> + Send + 'a>;

/// Runs `change`; with a `key`, as [`RequestKey::once`] does.
pub async fn once<'a, F: Future<Output = Result<(), Fault>> + Send + 'a>(
    key: Option<Box<RequestKey>>,
    commit: (Option<&Space>, &OnceLock<Receipt>),
    deadline: Deadline,
    change: impl FnOnce(Deadline) -> F + Send + 'a,
) -> Result<(), Fault> {
    let Some(key) = key else { return change(deadline).await };
    let change: Change<'a> = Box::new(|deadline| Box::pin(change(deadline)));
    let once: BoxFuture<'_, _> = Box::pin(key.once(commit, (String::new(), deadline), change));
    once.await.map(drop)
}

/// The idempotency key of a request to the API.
#[derive(Debug)]
pub struct RequestKey {
    host: Arc<Host>,
    request: Request,
    details: Details,
    replayed: Replayed,
}

impl RequestKey {
    /// The key of an HTTP request whose body has been read; `None` if it has none, or the app checks none.
    pub fn of_http(x: &Exchange<'_>) -> Result<Option<Box<Self>>, Fault> {
        let texts = [x.parts.method.as_str(), x.path, x.query.0].map(str::as_bytes);
        let fingerprint = || digest(texts.into_iter().chain([&x.content()[..]]));
        Self::new(x.host, &x.parts.headers, &x.parts.extensions, &fingerprint, &|| {
            meaning::of_request(x.parts, &x.content()[..])
        })
    }

    /// The same for a gRPC call.
    pub fn of_grpc(
        x: &Call,
        request: &tonic::Request<impl prost::Message>,
    ) -> Result<Option<Box<Self>>, Fault> {
        let fingerprint = || digest([x.name().as_bytes(), &request.get_ref().encode_to_vec()]);
        let meaning = || {
            digest([x.name().as_bytes(), &meaning::of_message(&request.get_ref().encode_to_vec())])
        };
        Self::new(
            &x.host,
            request.metadata().as_ref(),
            request.extensions(),
            &fingerprint,
            &meaning,
        )
    }

    fn new(
        host: &Arc<Host>,
        headers: &HeaderMap,
        extensions: &Extensions,
        fingerprint: &dyn Fn() -> Bytes,
        meaning: &dyn Fn() -> Bytes,
    ) -> Result<Option<Box<Self>>, Fault> {
        let Some(replayed) = extensions.get::<Replayed>().cloned() else { return Ok(None) };
        let keyed_request =
            with_settings(host, |settings| request(host, settings, headers, &[], fingerprint()));
        let mut details = Details::default();
        details.meaning = Some(meaning());
        let keyed = |request| Box::new(Self { host: Arc::clone(host), request, details, replayed });
        Ok(keyed_request.transpose()?.flatten().map(keyed))
    }

    /// Has a retry run the change again if the first attempt was interrupted. The change must then keep a receipt of its own for the
    /// request that is returned.
    pub fn repeat_if_interrupted(&mut self) -> &Request {
        self.request.repeats_interrupted = true;
        &self.request
    }

    /// Runs `change` unless the key is known, and stores `result` for the key. Returns the result that is stored.
    ///
    /// If the change is a commit in `space`, it may find a `receipt` to add to that commit. Its deadline may be later than
    /// `deadline`, since a change that is cut off has an unknown outcome.
    pub async fn once(
        &self,
        (space, slot): (Option<&Space>, &OnceLock<Receipt>),
        (result, deadline): (String, Deadline),
        change: Change<'_>,
    ) -> Result<String, Fault> {
        let Self { host, request, .. } = self;
        let keys = keys(host)?.with_details(self.details.clone());
        let response = Bytes::from(result.clone());
        let failed = |fault| store_fault(host, &fault);
        let outcome = if let Some(receipt) =
            space.and_then(|space| keys.receipt(space, request, response.clone()))
        {
            if let Some(key_state) = keys.known(request).await.map_err(failed)? {
                return self.replay(key_state);
            }

            let receipt = slot.get_or_init(|| receipt);
            let outcome = change(deadline).await;
            // An equal request may have come first meanwhile, and be the reason why this one has failed.
            if receipt.is_taken() {
                return self
                    .replay(keys.known(request).await.map_err(failed)?.unwrap_or(Known::UnderWay));
            } else if outcome.is_err()
                && let Ok(Some(key_state)) = keys.known(request).await
            {
                return self.replay(key_state);
            }
            outcome
        } else {
            let changing = async {
                let outcome =
                    change(Deadline::after(&*host.world, host.settings.request_timeout)).await;
                let ending = match &outcome {
                    Ok(()) => Ending::Answered(response),
                    Err(fault) if fault.effect() == Some(Effect::Unknown) => Ending::Interrupted,
                    Err(_) => Ending::NotDone,
                };
                (ending, outcome)
            };
            match keys.run(request, changing).await.map_err(failed)? {
                Ok(outcome) => outcome,
                Err(key_state) => return self.replay(key_state),
            }
        };
        host.metrics.keyed("handled");
        outcome.map(|()| result)
    }

    fn replay(&self, key_state: Known) -> Result<String, Fault> {
        let result = stored(&self.host, key_state)?;
        self.replayed.0.store(true, Ordering::Relaxed);
        self.host.metrics.keyed("replayed");
        Ok(String::from_utf8_lossy(&result).into_owned())
    }
}
