//! [`KeyedCall`]: the check of one call with an idempotency key, whichever way it has come to the app.

use super::{
    SagaStep, digest, inbox, key_in, keys, meaning,
    owner::Owner,
    refusal, request,
    response::{self, Withheld},
    selection::{is_checked, is_from_saga, is_selected},
    store_fault, stored, with_settings,
};
use crate::{
    Host,
    body_memory::held,
    errors::{Fault, catalogue},
    names,
    reply::{Reply, Whole},
};
use bytes::Bytes;
use http::{HeaderValue, header, request::Parts};
use outrigger_calls::{
    body,
    identity::{RequestIdentity, lacks_route},
};
use outrigger_kernel::{BoxFuture, StorageName};
use outrigger_resilience::header::SUBJECT;
use outrigger_resources::Idempotency;
use outrigger_work::idempotency::{Details, Ending, Keys, Known, Request};
use std::{fmt, time::Duration};

/// When to ask again for the response of a runtime that may only be cut off.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// A call whose key is checked.
pub struct KeyedCall<'a> {
    host: &'a Host,
    keys: Keys,
    request: Request,
    meaning: Bytes,
    owner: Owner,
    accepted_encodings: Option<HeaderValue>,
    stores_server_errors: bool,
    is_from_saga: bool,
}

impl<'a> KeyedCall<'a> {
    /// The call of an actor. Each calling app has keys of its own for each path. `None` if it is not checked.
    ///
    /// # Errors
    /// If its key is invalid, or there is no store.
    pub fn of_path(host: &'a Host, head: &Parts, content: &Bytes) -> Result<Option<Self>, Fault> {
        if with_settings(host, |settings| is_checked(settings, head, Some(content))) != Some(true) {
            return Ok(None);
        }
        let [namespace, id] = caller_of(head);
        Self::new(
            host,
            head,
            content,
            &[namespace, id, head.uri.path().as_bytes()],
            Details::default(),
        )
        .map(Some)
    }

    /// A call from an app, each of which has keys of its own.
    pub(super) fn of_app(host: &'a Host, head: &Parts, content: &Bytes) -> Result<Self, Fault> {
        let caller = caller_of(head);
        let identity = RequestIdentity::of(&head.headers);
        let mut details = Details::default();
        details.first_sent = identity.first_sent();
        if is_from_saga(head) {
            let [namespace, id] = caller.map(String::from_utf8_lossy);
            let step = |name| {
                let key = key_in(&head.headers, name).ok()??;
                Some(SagaStep::new(&StorageName::new(&namespace, &id), identity.saga()?, key).0)
            };
            details.undone_step = step(names::COMPENSATES);
            // A document can give a compensation the key of its step.
            details.step = step(names::IDEMPOTENCY_KEY)
                .filter(|step| Some(step) != details.undone_step.as_ref());
        }

        // The settings have not asked for this check, which is only there for the step's compensation to wait for.
        let is_exempt = with_settings(host, |settings| is_selected(settings, head, Some(content)))
            == Some(false)
            && !identity.is_compensation()
            && identity.first_sent().is_none();
        let mut scope = caller.to_vec();
        if is_exempt {
            // Such steps may share a key.
            scope.extend([
                head.method.as_str().as_bytes(),
                head.uri.path().as_bytes(),
                head.uri.query().unwrap_or_default().as_bytes(),
                content,
            ]);
        }

        let mut call = Self::new(host, head, content, &scope, details)?;
        call.request.repeats_interrupted |= is_exempt;
        call.stores_server_errors &= !is_exempt;
        call.is_from_saga = is_from_saga(head);
        Ok(call)
    }

    fn new(
        host: &'a Host,
        head: &Parts,
        content: &Bytes,
        scope: &[&[u8]],
        mut details: Details,
    ) -> Result<Self, Fault> {
        let settings = with_settings(host, Idempotency::clone).unwrap_or(Idempotency::DEFAULT);
        let mut scope = scope.to_vec();
        // Clients of a gateway choose their keys independently.
        scope.extend(head.headers.get(SUBJECT).map(HeaderValue::as_bytes));
        scope.extend(settings.scope_headers.iter().map(|name| value(head, name)));

        let target = head.uri.path_and_query().map_or("", |target| target.as_str());
        let fingerprint = digest([head.method.as_str().as_bytes(), target.as_bytes(), content]);
        let missing = || {
            refusal(
                host,
                &catalogue::IDEMPOTENCY_KEY,
                "the app requires an idempotency key".to_owned(),
            )
        };

        let request =
            request(host, &settings, &head.headers, &scope, fingerprint)?.ok_or_else(missing)?;
        let meaning = meaning::of_request(head, content);
        details.meaning = Some(meaning.clone());
        Ok(Self {
            host,
            keys: keys(host)?.with_details(details),
            request,
            meaning,
            owner: Owner::of(head, &settings),
            accepted_encodings: head.headers.get(header::ACCEPT_ENCODING).cloned(),
            stores_server_errors: settings.stores_server_errors,
            is_from_saga: false,
        })
    }

    pub(super) fn inbox_id(&self) -> HeaderValue {
        inbox::id_of(&self.request.key, &self.meaning)
    }

    /// Whether the app has said that a handler which fails may have had an effect.
    #[must_use]
    pub fn stores_server_errors(&self) -> bool {
        self.stores_server_errors
    }

    /// Returns the stored response, or else runs `sending` and stores its response. An error that `has_no_effect` frees the key.
    /// The future must be run to its end, or the call counts as interrupted.
    ///
    /// # Errors
    /// If the call is refused for its key.
    pub async fn once<E>(
        &self,
        sending: BoxFuture<'_, Result<Reply, E>>,
        has_no_effect: impl Fn(&E) -> bool,
    ) -> Result<Result<Reply, E>, Fault> {
        let handling = async {
            match sending.await {
                // During a rollout, the saga's retry may reach a version that has the route.
                Ok(reply) if self.is_from_saga && lacks_route(reply.status()) => {
                    (Ending::NotDone, Ok(reply))
                }
                Ok(reply) => {
                    let (ending, reply) =
                        response::keep(reply, &self.owner, self.stores_server_errors).await;
                    // The handler may have committed first. Another request with the key would have another inbox id, so the key stays taken.
                    let stays_taken = ending == Ending::NotDone
                        && self.request.repeats_interrupted
                        && response::is_server_error(&reply);
                    (if stays_taken { Ending::Interrupted } else { ending }, Ok(reply))
                }
                Err(error) if has_no_effect(&error) => (Ending::NotDone, Err(error)),
                Err(error) => (Ending::Interrupted, Err(error)),
            }
        };
        match self
            .keys
            .run(&self.request, Box::pin(handling))
            .await
            .map_err(|fault| store_fault(self.host, &fault))?
        {
            Ok(result) => {
                self.host.metrics.keyed("handled");
                Ok(result)
            }
            Err(key_state) => self.replay(key_state).await.map(Ok),
        }
    }

    async fn replay(&self, key_state: Known) -> Result<Reply, Fault> {
        let host = self.host;
        let may_get_response = key_state == Known::Interrupted
            && self.keys.may_get_response(&self.request.key).await.unwrap_or(true);
        let stored = stored(host, key_state).map_err(|fault| {
            if may_get_response { fault.retry_after(ASKED_AGAIN_AFTER) } else { fault }
        })?;
        let mut reply = response::replay(stored, &self.owner, self.accepted_encodings.as_ref())
            .map_err(|why| withheld(host, &why))?;
        if let Some(whole) = reply.extensions_mut().remove::<Whole>() {
            *reply.body_mut() = body::full(held(&host.settings.body_memory, whole)?);
        }
        host.metrics.keyed("replayed");
        Ok(reply)
    }
}

impl fmt::Debug for KeyedCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyedCall")
    }
}

fn caller_of(head: &Parts) -> [&[u8]; 2] {
    [names::CALLER_NAMESPACE, names::CALLER_APP_ID].map(|name| value(head, name))
}

fn value<'a>(head: &'a Parts, name: &str) -> &'a [u8] {
    head.headers.get(name).map_or(&[], HeaderValue::as_bytes)
}

fn withheld(host: &Host, why: &Withheld) -> Fault {
    match why {
        Withheld::OtherOwner => {
            let message = "the request with this idempotency key was done, and its response goes only to the credentials that it had";
            refusal(host, &catalogue::IDEMPOTENCY_MISMATCH, message.to_owned())
        }
        Withheld::UnknownOwner { status } => {
            let message = format!(
                "the request with this idempotency key was done and answered with {status}, but its credentials were not stored"
            );
            refusal(host, &catalogue::IDEMPOTENCY_NOT_STORED, message)
        }
        Withheld::NoBody { status } => {
            let message = format!(
                "the request with this idempotency key was done and answered with {status}, but the response was too large to store, or cut off"
            );
            refusal(host, &catalogue::IDEMPOTENCY_NOT_STORED, message)
        }
    }
}
