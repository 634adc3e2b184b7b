//! [`Policy`]: who may use a rule, how often, and with which requests. Tokens and conditions are checked by the middleware's code.

use crate::{
    api::codes, client::Sender, keys::Keys, matching::header_name, refusal::Refusal, table::Table,
    upload,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderName, HeaderValue, StatusCode, header, request::Parts};
use outrigger_calls::{Body, CanonicalPath, body, marks};
use outrigger_contracts::{Contract, Violation};
use outrigger_resilience::{Algorithm, KeyedRateLimiter, Quota};
use outrigger_resources::gateway::{Jwt, RoutePolicy};
use outrigger_server::{
    Host,
    middleware::{self, Claims, MiddlewareContext, Pipeline},
    problems::ListedProblem,
};
use outrigger_transcoding::Transcoder;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::Value;
use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

/// What is percent-encoded in a subject, besides all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b' ');
/// About how many subjects or addresses a limit counts at once.
const COUNTED_MAX: usize = 100_000;

#[derive(Debug)]
pub(crate) struct Policy {
    pub(crate) spec: RoutePolicy,
    jwt: Option<Arc<Pipeline>>,
    key_header: Option<HeaderName>,
    allow: Option<Arc<Pipeline>>,
    limiter: Option<Arc<KeyedRateLimiter>>,
    contract: Option<Arc<Contract>>,
    pub(crate) transcoder: Option<Arc<Transcoder>>,
}

/// Who a client has proved to be.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) claims: Value,
    subject: HeaderValue,
    encoded: HeaderValue,
}

impl Identity {
    pub(crate) fn of(claims: Value) -> Self {
        let value =
            |text: String| HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static(""));
        let subject = claims["sub"].as_str().map_or_else(
            || claims.get("sub").map(Value::to_string).unwrap_or_default(),
            str::to_owned,
        );
        let subject = value(utf8_percent_encode(&subject, ESCAPED).to_string());
        Self { subject, encoded: value(URL_SAFE_NO_PAD.encode(claims.to_string())), claims }
    }
}

fn handler(
    kind: &str,
    settings: &[(&str, &str)],
    context: &MiddlewareContext,
) -> Result<Option<Arc<Pipeline>>, String> {
    let settings =
        settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let spec = middleware::Spec {
        name: kind.to_owned(),
        type_name: format!("middleware.http.{kind}"),
        settings,
    };
    middleware::pipeline(vec![spec], context).map_err(|(_, why)| why)
}

fn unauthorized(detail: &str) -> Refusal {
    Refusal::new(&codes::CREDENTIALS, detail)
}

fn broken(Violation { status, place, message, allowed }: Violation) -> Refusal {
    let refusal =
        Refusal { status, ..Refusal::new(&codes::CONTRACT, format!("{place}: {message}")) };
    let allowed: Vec<_> = allowed.iter().map(http::Method::as_str).collect();
    if allowed.is_empty() { refusal } else { refusal.header(header::ALLOW, allowed.join(", ")) }
}

impl Table {
    /// The files that were read for its policies: OpenAPI documents, `.proto` files, and all that these refer to.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        let mut files = BTreeSet::<&PathBuf>::new();
        for policy in self.named.policies.values() {
            files.extend(policy.contract.iter().flat_map(|it| it.files()));
            files.extend(policy.transcoder.iter().flat_map(|it| it.files()));
        }
        files.into_iter().cloned().collect()
    }

    /// What its policies have noticed about tokens, as problems of `app`.
    pub(crate) fn token_problems(&self, app: &str) -> Vec<ListedProblem> {
        let mut problems = Vec::new();
        for (name, policy) in &self.named.policies {
            if let Some(jwt) = &policy.jwt {
                problems.extend(jwt.problems(app, &format!("the RoutePolicy {name}")));
            }
        }
        problems
    }
}

impl Policy {
    /// The parts that `old` has unchanged are taken over, with their counts and keys.
    pub(crate) fn new(
        spec: &RoutePolicy,
        context: &MiddlewareContext,
        old: Option<&Arc<Self>>,
    ) -> Result<Arc<Self>, String> {
        let jwt = match (&spec.jwt, old.filter(|it| it.spec.jwt == spec.jwt)) {
            (_, Some(old)) => old.jwt.clone(),
            (Some(Jwt { issuer, audience, jwks_url, require_expiry }), _) => handler(
                "bearer",
                &[
                    ("issuer", issuer),
                    ("audience", audience),
                    ("jwksURL", jwks_url.as_deref().unwrap_or_default()),
                    ("requireExpiry", &require_expiry.to_string()),
                ],
                context,
            )?,
            (None, _) => None,
        };
        let limiter = old.filter(|it| it.spec.rate_limit == spec.rate_limit).map_or_else(
            || {
                spec.rate_limit.map(|it| {
                    Arc::new(KeyedRateLimiter::new(
                        Algorithm::Gcra,
                        Quota::new(it.calls, it.period).with_burst(it.calls),
                        COUNTED_MAX,
                        context.world.random(),
                    ))
                })
            },
            |old| old.limiter.clone(),
        );
        // Always read again: a file that the document refers to may have changed, which `spec` does not show.
        let contract = spec
            .openapi
            .as_ref()
            .map(|(file, _)| Contract::load(&file.path).map(Arc::new))
            .transpose()?;
        Ok(Arc::new(Self {
            key_header: spec.api_key.as_deref().map(header_name).transpose()?,
            allow: spec
                .allow
                .as_ref()
                .map(|rule| handler("cel", &[("rule", rule)], context))
                .transpose()?
                .flatten(),
            transcoder: spec
                .proto
                .as_ref()
                .map(|file| Transcoder::load(&file.path).map(Arc::new))
                .transpose()?,
            spec: spec.clone(),
            jwt,
            limiter,
            contract,
        }))
    }

    /// Whether it keeps anybody out.
    pub(crate) fn is_restricted(&self) -> bool {
        self.spec.restricts()
    }

    /// Checks the client, and replaces its key by its identity.
    pub(crate) async fn admit(
        &self,
        host: &Host,
        head: &mut Parts,
        sender: Sender,
    ) -> Result<Option<Arc<Identity>>, Refusal> {
        let identity = self.identify(host, head).await?;
        if let Some(allow) = &self.allow {
            identity.iter().for_each(|it| drop(head.extensions.insert(Claims(it.claims.clone()))));
            let passed = Box::pin(allow.pass(&sender.address.to_string(), head)).await;
            passed.map_err(|_| Refusal::new(&codes::FORBIDDEN, "the request is not allowed"))?;
        }
        if let Some((limiter, limit)) = self.limiter.as_ref().zip(self.spec.rate_limit) {
            let subject = identity
                .as_ref()
                .filter(|it| limit.is_by_subject && !it.subject.is_empty())
                .and_then(|it| it.subject.to_str().ok());
            let address = if subject.is_some() { String::new() } else { sender.limit_key() };
            let decision =
                limiter.decide(&[subject.unwrap_or_default(), &address], 1, host.world.mono());
            if !decision.allowed {
                let seconds =
                    decision.retry_after.unwrap_or_default().as_millis().div_ceil(1_000).max(1);
                return Err(Refusal::new(&codes::RATE, "too many requests have been sent")
                    .header(header::RETRY_AFTER, seconds));
            }
        }
        if let Some(Identity { subject, encoded, .. }) = identity.as_deref() {
            head.headers.insert(marks::SUBJECT, subject.clone());
            head.headers.insert(marks::CLAIMS, encoded.clone());
        }
        Ok(identity)
    }

    async fn identify(
        &self,
        host: &Host,
        head: &mut Parts,
    ) -> Result<Option<Arc<Identity>>, Refusal> {
        let given = self
            .key_header
            .as_ref()
            .and_then(|name| Some((name, head.headers.get(name)?.as_bytes())));
        if let Some((name, given)) = given {
            let key = given.rsplit(|it| *it == b' ').next().unwrap_or_default();
            let found = Keys::of(host).ok().and_then(|it| it.check(key));
            // A token in the same header is passed on.
            if name != header::AUTHORIZATION || matches!(found, Some(Some(_))) {
                head.headers.remove(name);
            }
            match found {
                Some(Some(identity)) => return Ok(Some(identity)),
                _ if self.jwt.is_some() && head.headers.contains_key(header::AUTHORIZATION) => {}
                Some(None) => return Err(unauthorized("the API key is not valid")),
                None => {
                    return Err(Refusal::new(
                        &codes::UNAVAILABLE,
                        "API keys cannot be checked yet",
                    ));
                }
            }
        }
        let Some(jwt) = &self.jwt else {
            return self.key_header.as_ref().map_or(Ok(None), |name| {
                Err(unauthorized(&format!("the request has no API key in the header {name}")))
            });
        };
        if head.headers.get_all(header::AUTHORIZATION).iter().count() > 1 {
            return Err(unauthorized("the request has more than one Authorization header"));
        }
        match Box::pin(jwt.pass("", head)).await {
            Ok(()) => {
                Ok(head.extensions.remove().map(|Claims(claims)| Arc::new(Identity::of(claims))))
            }
            Err(fault) if fault.http() == StatusCode::UNAUTHORIZED => {
                Err(unauthorized(fault.message().split(". ").next().unwrap_or_default())
                    .header(header::WWW_AUTHENTICATE, "Bearer"))
            }
            Err(_) => {
                Err(Refusal::new(&codes::UNAVAILABLE, "tokens cannot be checked at the moment"))
            }
        }
    }

    /// Checks a request as the backend gets it. Returns its body, and the violation that is only to be reported.
    pub(crate) async fn check_contract(
        &self,
        host: &Host,
        (head, path): (&Parts, &CanonicalPath),
        mut content: Body,
    ) -> Result<(Body, Option<Refusal>), Refusal> {
        let (Some(contract), Some((_, is_enforced))) = (&self.contract, &self.spec.openapi) else {
            return Ok((content, None));
        };
        let checked =
            match contract.check(&head.method, path.as_str(), head.uri.query(), &head.headers) {
                Ok(rule) if rule.needs_body() => {
                    let whole = upload::read(host, content).await?;
                    content = body::full(whole.clone());
                    rule.check(&whole)
                }
                checked => checked.map(drop),
            };
        match checked.map_err(broken) {
            Err(refusal) if *is_enforced => Err(refusal),
            checked => Ok((content, checked.err())),
        }
    }
}
