//! [`Policy`]: who may use a rule, how often, and with which requests. Tokens and conditions are checked by the middleware's code.

mod error;
mod external_auth;
mod outage;
mod rate_limit;
mod visitor;

pub(crate) use visitor::Visitor;

use crate::{
    annotation::is_resolved,
    api::codes,
    client::{BadNetwork, Network},
    headers::header_name,
    identity::Identity,
    keys::{KeyCheck, Keys},
    refusal::Refusal,
    upload,
};
use error::PolicyError;
use external_auth::ExternalAuth;
use http::{HeaderName, StatusCode, header, request::Parts};
use outrigger_calls::{Body, CanonicalPath, body};
use outrigger_contracts::{Contract, Violation};
use outrigger_kernel::StorageName;
use outrigger_resources::gateway::{GatewayResource, Jwt, PolicyOptions, RoutePolicy};
use outrigger_server::{
    Host,
    http::Reply,
    middleware::{self, Claims, MiddlewareContext, Pipeline},
    problems::{ListedProblem, Severity},
};
use outrigger_transcoding::Transcoder;
use rate_limit::Limiter;
use std::{net::IpAddr, ops::ControlFlow, path::PathBuf, sync::Arc};

/// A `RoutePolicy`, compiled. All rules that name it share it, and with it the counts of its rate limit.
#[derive(Debug)]
pub(crate) struct Policy {
    pub(crate) name: String,
    pub(crate) spec: RoutePolicy,
    pub(crate) options: PolicyOptions,
    /// Whether it keeps anybody out.
    pub(crate) is_restricted: bool,
    /// Whether it has a field that a route for TCP or TLS cannot enforce.
    pub(crate) needs_http: bool,
    /// The header for the id of a request.
    pub(crate) request_id: Option<HeaderName>,
    /// Empty allows all. An address that is also denied is refused.
    allowed_addresses: Vec<Network>,
    denied_addresses: Vec<Network>,
    jwt: Option<Arc<Pipeline>>,
    /// The header in which clients send their API key; `None` if keys are not accepted.
    key_header: Option<HeaderName>,
    external_auth: Option<ExternalAuth>,
    /// The CEL condition that a request must meet. It sees the claims of the client, so it runs after the login.
    allow: Option<Arc<Pipeline>>,
    limiter: Option<Arc<Limiter>>,
    contract: Option<Arc<Contract>>,
    pub(crate) transcoder: Option<Arc<Transcoder>>,
}

/// The outcome of [`Policy::check_contract`] for a request that may go on.
pub(crate) struct CheckedBody {
    /// In place of the body that the check may have read.
    pub(crate) body: Body,
    /// How the request breaks a contract that is not enforced.
    pub(crate) violation: Option<Refusal>,
}

fn networks(ranges: &[String]) -> Result<Vec<Network>, BadNetwork> {
    ranges.iter().map(|range| range.parse()).collect()
}

/// A pipeline of the one middleware of this `kind`.
fn middleware_of(
    kind: &str,
    settings: &[(&str, &str)],
    context: &MiddlewareContext,
) -> Result<Option<Arc<Pipeline>>, PolicyError> {
    let settings =
        settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let spec = middleware::Spec {
        name: kind.to_owned(),
        type_name: format!("middleware.http.{kind}"),
        settings,
    };
    middleware::pipeline(vec![spec], context).map_err(|(_, why)| PolicyError::Middleware(why))
}

fn token_check(
    Jwt { issuer, audience, jwks_url, require_expiry }: &Jwt,
    options: &PolicyOptions,
    context: &MiddlewareContext,
) -> Result<Option<Arc<Pipeline>>, PolicyError> {
    middleware_of(
        "bearer",
        &[
            ("issuer", issuer),
            ("audience", audience),
            ("moreAudiences", &options.more_audiences.join("\n")),
            ("cookie", options.token_cookie.as_deref().unwrap_or_default()),
            ("jwksURL", jwks_url.as_deref().unwrap_or_default()),
            ("requireExpiry", &require_expiry.to_string()),
        ],
        context,
    )
}

/// The values of `WWW-Authenticate`, which every 401 needs (RFC 9110, 15.5.2).
const WANTS_KEY: &str = "ApiKey";
const WANTS_TOKEN: &str = "Bearer";
/// This tells a client to get a new token (RFC 6750, 3.1).
const WANTS_OTHER_TOKEN: &str = r#"Bearer error="invalid_token""#;

fn unauthorized(challenge: &str, detail: &str) -> Refusal {
    Refusal::new(&codes::CREDENTIALS, detail).header(header::WWW_AUTHENTICATE, challenge)
}

fn contract_refusal(Violation { status, place, message, allowed }: Violation) -> Refusal {
    let refusal =
        Refusal { status, ..Refusal::new(&codes::CONTRACT, format!("{place}: {message}")) };
    let allowed: Vec<_> = allowed.iter().map(http::Method::as_str).collect();
    if allowed.is_empty() { refusal } else { refusal.header(header::ALLOW, allowed.join(", ")) }
}

impl Policy {
    /// The parts that `old` has unchanged are taken over, with their counts and keys.
    pub(crate) fn new(
        document: &GatewayResource,
        spec: &RoutePolicy,
        context: &MiddlewareContext,
        old: Option<&Arc<Self>>,
    ) -> Result<Arc<Self>, PolicyError> {
        let name = &document.head.name;
        let options = document.policy_options();

        let checks_same_tokens = |old: &Self| {
            old.spec.jwt == spec.jwt
                && old.options.more_audiences == options.more_audiences
                && old.options.token_cookie == options.token_cookie
        };
        let jwt = match (old, &spec.jwt) {
            (Some(old), _) if checks_same_tokens(old) => old.jwt.clone(),
            (_, Some(jwt)) => token_check(jwt, &options, context)?,
            (_, None) => None,
        };

        let limiter = match old {
            Some(old) if old.spec.rate_limit == spec.rate_limit => old.limiter.clone(),
            _ => spec.rate_limit.map(|limit| Limiter::new(name, limit, context.world.random())),
        };

        // In a cluster, the author of a policy has no right to the files of the gateway's pod.
        let is_confined = is_resolved(document);
        let load_contract = if is_confined { Contract::load_confined } else { Contract::load };
        let load_proto = if is_confined { Transcoder::load_confined } else { Transcoder::load };

        // Always read again: a file that the document refers to may have changed, which `spec` does not show.
        let contract = match &spec.openapi {
            Some((file, _)) => {
                Some(Arc::new(load_contract(&file.path).map_err(PolicyError::Contract)?))
            }
            None => None,
        };

        let key_header = spec.api_key.as_deref().map(header_name).transpose()?;
        let allow = match &spec.allow {
            Some(condition) => middleware_of("cel", &[("rule", condition)], context)?,
            None => None,
        };
        let transcoder = match &spec.proto {
            Some(file) => Some(Arc::new(load_proto(&file.path).map_err(PolicyError::Proto)?)),
            None => None,
        };

        Ok(Arc::new(Self {
            name: name.clone(),
            is_restricted: document.restricts(),
            needs_http: document.needs_http(),
            request_id: options.request_id.as_deref().map(header_name).transpose()?,
            allowed_addresses: networks(&options.allowed_addresses)?,
            denied_addresses: networks(&options.denied_addresses)?,
            external_auth: options.external_auth.as_ref().map(ExternalAuth::new).transpose()?,
            spec: spec.clone(),
            options,
            jwt,
            key_header,
            allow,
            limiter,
            contract,
            transcoder,
        }))
    }

    /// The files that were read for it.
    pub(crate) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let of_contract = self.contract.iter().flat_map(|contract| contract.files());
        of_contract.chain(self.transcoder.iter().flat_map(|transcoder| transcoder.files()))
    }

    /// What it has noticed, as problems of `app`.
    pub(crate) fn problems(&self, app: &StorageName) -> Vec<ListedProblem> {
        let name = &self.name;
        let mut problems = Vec::new();
        if let Some(jwt) = &self.jwt {
            problems.extend(jwt.problems(app, &format!("the RoutePolicy {name}")));
        }

        if let Some(cause) = self.external_auth.as_ref().and_then(|auth| auth.outage.cause()) {
            let what = format!(
                "the RoutePolicy {name} cannot check logins, so its routes respond with 503"
            );
            problems.push(
                ListedProblem::new(Severity::Error, "external-auth-down", app, what)
                    .cause(cause)
                    .next("start that service, or correct externalAuth.url"),
            );
        }

        if let Some(cause) = self.limiter.as_ref().and_then(|limiter| limiter.outage.cause()) {
            let what =
                format!("each process counts the rate limit of the RoutePolicy {name} by itself");
            problems.push(
                ListedProblem::new(Severity::Warning, "rate-limit-not-shared", app, what)
                    .cause(cause)
                    .next("see why the store is slow or unreachable"),
            );
        }
        problems
    }

    /// Whether its external authorisation replaces a client's header of this name.
    pub(crate) fn replaces_header(&self, name: &HeaderName) -> bool {
        self.external_auth.as_ref().is_some_and(|auth| auth.replaces(name))
    }

    /// Whether it may let one path pass and refuse another. It reads a path in one way, and cannot know that of the backend.
    pub(crate) fn judges_paths(&self) -> bool {
        self.external_auth.is_some()
            || self.spec.allow.as_ref().is_some_and(|condition| condition.contains("path"))
            || self.spec.openapi.as_ref().is_some_and(|(_, is_enforced)| *is_enforced)
    }

    pub(crate) fn has_login(&self) -> bool {
        self.jwt.is_some() || self.key_header.is_some() || self.external_auth.is_some()
    }

    pub(crate) fn admits_address(&self, address: IpAddr) -> bool {
        let is_allowed =
            self.allowed_addresses.is_empty() || Network::any_has(&self.allowed_addresses, address);
        // A client that a proxy could not name may be any of the denied ones.
        let may_be_denied = address.is_unspecified() && !self.denied_addresses.is_empty();
        is_allowed && !may_be_denied && !Network::any_has(&self.denied_addresses, address)
    }

    /// Checks the client, and removes its key. Breaks with the response of a service that keeps it out.
    pub(crate) async fn admit(
        &self,
        host: &Host,
        head: &mut Parts,
        visitor: &mut Visitor,
    ) -> Result<ControlFlow<Reply>, Refusal> {
        let forbidden = || Refusal::new(&codes::FORBIDDEN, "the request is not allowed");

        if !self.admits_address(visitor.sender.address) {
            return Err(forbidden());
        }

        if let Some(identity) = self.identify(host, head).await? {
            visitor.login = Some(identity);
        }
        if let Some(service) = &self.external_auth
            && let ControlFlow::Break(reply) =
                Box::pin(service.ask(host, &self.name, head, visitor)).await?
        {
            return Ok(ControlFlow::Break(reply));
        }

        if let Some(allow) = &self.allow {
            if let Some(identity) = visitor.identity() {
                head.extensions.insert(Claims(identity.claims.clone()));
            }
            let address = visitor.sender.address.to_string();
            allow.pass(&address, head).await.map_err(|_| forbidden())?;
        }

        // Last, since the limit may be by the identity that was found above.
        if let Some(limiter) = &self.limiter {
            limiter
                .count(host, visitor.sender, visitor.identity(), self.options.is_limit_shared)
                .await?;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// The client by its API key, or else by its token. `None` if the policy asks for neither.
    async fn identify(
        &self,
        host: &Host,
        head: &mut Parts,
    ) -> Result<Option<Arc<Identity>>, Refusal> {
        if let Some(name) = &self.key_header
            && let Some(value) = head.headers.get(name)
        {
            // The key may follow a scheme, as in `Authorization: Bearer KEY`.
            let key = value.as_bytes().rsplit(|byte| *byte == b' ').next().unwrap_or_default();
            let checked_key = Keys::of(host).map_or(KeyCheck::Unknown, |keys| keys.check(key));
            // A token in the same header is passed on.
            if name != header::AUTHORIZATION || matches!(checked_key, KeyCheck::Valid(_)) {
                head.headers.remove(name);
            }

            let may_have_token = self.options.token_cookie.is_some()
                || (self.jwt.is_some() && head.headers.contains_key(header::AUTHORIZATION));
            match checked_key {
                KeyCheck::Valid(identity) => return Ok(Some(identity)),
                _ if may_have_token => {}
                KeyCheck::Invalid => {
                    return Err(unauthorized(WANTS_KEY, "the API key is not valid"));
                }
                KeyCheck::Unknown => {
                    return Err(Refusal::new(
                        &codes::UNAVAILABLE,
                        "API keys cannot be checked yet",
                    ));
                }
            }
        }

        let Some(jwt) = &self.jwt else {
            let Some(name) = &self.key_header else { return Ok(None) };
            let detail = format!("the request has no API key in the header {name}");
            return Err(unauthorized(WANTS_KEY, &detail));
        };
        // Only the first would be checked, and the backend might read another.
        if head.headers.get_all(header::AUTHORIZATION).iter().count() > 1 {
            let detail = "the request has more than one Authorization header";
            return Err(unauthorized(WANTS_TOKEN, detail));
        }

        match Box::pin(jwt.pass("", head)).await {
            Ok(()) => {
                Ok(head.extensions.remove().map(|Claims(claims)| Arc::new(Identity::of(claims))))
            }
            Err(fault) if fault.http() == StatusCode::UNAUTHORIZED => {
                let has_token = head.headers.contains_key(header::AUTHORIZATION);
                let challenge = if has_token { WANTS_OTHER_TOKEN } else { WANTS_TOKEN };
                let first_sentence = fault.message().split(". ").next().unwrap_or_default();
                Err(unauthorized(challenge, first_sentence))
            }
            Err(_) => {
                Err(Refusal::new(&codes::UNAVAILABLE, "tokens cannot be checked at the moment"))
            }
        }
    }

    /// Checks a request as the backend gets it.
    pub(crate) async fn check_contract(
        &self,
        host: &Host,
        head: &Parts,
        path: &CanonicalPath,
        mut content: Body,
        bytes_max: usize,
    ) -> Result<CheckedBody, Refusal> {
        let (Some(contract), Some((_, is_enforced))) = (&self.contract, &self.spec.openapi) else {
            return Ok(CheckedBody { body: content, violation: None });
        };

        let checked =
            match contract.check(&head.method, path.as_str(), head.uri.query(), &head.headers) {
                Ok(rule) if rule.needs_body() => {
                    let whole = upload::read(host, content, bytes_max).await?;
                    content = body::full(whole.clone());
                    rule.check(&whole)
                }
                checked => checked.map(drop),
            };

        match checked.map_err(contract_refusal) {
            Ok(()) => Ok(CheckedBody { body: content, violation: None }),
            Err(refusal) if *is_enforced => Err(refusal),
            Err(refusal) => Ok(CheckedBody { body: content, violation: Some(refusal) }),
        }
    }
}
