//! External authorisation: a service such as oauth2-proxy sees the head of each request, and lets it pass with a 2xx.

use super::{error::PolicyError, outage::Outage, visitor::Visitor};
use crate::{
    api::codes,
    client::{self, is_spelling_of},
    headers::{HeaderError, header_name, header_value},
    identity::Identity,
    refusal::Refusal,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header, request::Parts,
};
use outrigger_calls::{NoProxy, ServiceUrl, body, marks, remove_headers, strip_hop_by_hop};
use outrigger_resources::gateway as spec;
use outrigger_server::{Host, http::Reply, names};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;
use std::{ops::ControlFlow, sync::Arc, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(10);
const METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const TARGET: HeaderName = HeaderName::from_static("x-forwarded-uri");

#[derive(Debug)]
pub(super) struct ExternalAuth {
    url: ServiceUrl,
    subject: HeaderName,
    /// The headers of its response that the backend gets, with `subject`.
    passed: Vec<HeaderName>,
    sign_in: Option<String>,
    session_cookie: Option<String>,
    pub(super) outage: Outage,
}

fn target(head: &Parts) -> &str {
    head.uri.path_and_query().map_or("/", |target| target.as_str())
}

impl ExternalAuth {
    pub(super) fn new(spec: &spec::ExternalAuth) -> Result<Self, PolicyError> {
        let names = spec.response_headers.iter().chain([&spec.subject_header]);
        let passed = names.map(|name| header_name(name)).collect::<Result<Vec<_>, _>>()?;
        if let Some(name) = passed.iter().find(|name| client::is_of_runtimes(name)) {
            return Err(HeaderError::OfRuntime(name.clone()).into());
        }

        spec.sign_in.as_deref().map(header_value).transpose()?;
        Ok(Self {
            url: ServiceUrl::parse(&spec.url).map_err(PolicyError::Url)?,
            subject: header_name(&spec.subject_header)?,
            passed,
            sign_in: spec.sign_in.clone(),
            session_cookie: spec.session_cookie.clone(),
            outage: Outage::default(),
        })
    }

    /// Whether only the service may set this header.
    pub(super) fn replaces(&self, name: &HeaderName) -> bool {
        self.passed.iter().any(|passed| is_spelling_of(name, passed))
    }

    /// Breaks with the response for a client that is kept out.
    pub(super) async fn ask(
        &self,
        host: &Host,
        policy: &str,
        head: &mut Parts,
        visitor: &mut Visitor,
    ) -> Result<ControlFlow<Reply>, Refusal> {
        let mut request = Request::new(body::empty());
        *request.headers_mut() = self.question(head, visitor);
        // A proxy would see the client's credentials, and could admit it from a cache.
        request.extensions_mut().insert(NoProxy);
        let response = self.url.ask(host.invoker.outbound(), &*host.world, request, TIMEOUT).await;
        let response = response.and_then(|response| match response.status() {
            status if status.is_server_error() => {
                Err(format!("{} has responded with {status}", self.url).into())
            }
            _ => Ok(response),
        });
        self.outage.note(policy, &response);

        let mut response = response.map_err(|_| {
            Refusal::new(&codes::UNAVAILABLE, "logins cannot be checked at the moment")
        })?;
        strip_hop_by_hop(response.headers_mut());
        if !response.status().is_success() {
            return Ok(ControlFlow::Break(self.refusal(head, response.map(body::full))));
        }

        let answer = response.headers();
        for name in &self.passed {
            remove_headers(&mut head.headers, |given| is_spelling_of(given, name));
            for value in answer.get_all(name) {
                head.headers.append(name, value.clone());
            }
        }

        // It may have renewed the session.
        visitor.cookies.extend(answer.get_all(header::SET_COOKIE).iter().cloned());
        if visitor.login.is_none() {
            // Even a nameless identity keeps the response out of shared caches.
            let mut claims = answer.get(&self.subject).map_or(
                json!({}),
                |subject| json!({"sub": String::from_utf8_lossy(subject.as_bytes())}),
            );
            if let Some(name) = &self.session_cookie {
                claims[marks::SESSION_COOKIE_CLAIM] = json!(name);
            }
            visitor.login = Some(Arc::new(Identity::of(claims)));
        }
        Ok(ControlFlow::Continue(()))
    }

    fn question(&self, head: &Parts, visitor: &Visitor) -> HeaderMap {
        let mut headers = head.headers.clone();
        remove_headers(&mut headers, |name| {
            // These are about the client's own resource, and could make the service respond with 304 or 416.
            let is_of_resource = ["if-", "content-", "range", names::IDEMPOTENCY_KEY]
                .iter()
                .any(|prefix| name.as_str().starts_with(prefix));
            let is_credential = [header::AUTHORIZATION, header::COOKIE].contains(name);
            is_of_resource || !is_credential && self.replaces(name)
        });

        // The service must judge the host that has chosen the route, whatever a proxy has passed on.
        let named = head.headers.get(header::HOST).and_then(|value| value.to_str().ok());
        let host =
            head.uri.authority().map(|authority| authority.as_str()).or(named).unwrap_or_default();
        for (name, text) in
            [(client::HOST, host), (METHOD, head.method.as_str()), (TARGET, target(head))]
        {
            headers.insert(
                name,
                HeaderValue::from_bytes(text.as_bytes()).unwrap_or(HeaderValue::from_static("")),
            );
        }

        if let Some(identity) = visitor.identity() {
            identity.write_to(&mut headers);
        }
        headers
    }

    /// The service's own response, or for a browser without a login a redirect.
    fn refusal(&self, head: &Parts, mut reply: Reply) -> Reply {
        let text =
            |name| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let wants_page = head.method == Method::GET && text(header::ACCEPT).contains("text/html");
        if let Some(sign_in) = &self.sign_in
            && wants_page
            && reply.status() == StatusCode::UNAUTHORIZED
        {
            // A login on the same host needs only the path, and then no list of the hosts that it may return to.
            let origin = if sign_in.starts_with('/') {
                String::new()
            } else {
                format!("{}://{}", text(client::PROTO), text(client::HOST))
            };
            let page = utf8_percent_encode(&(origin + target(head)), NON_ALPHANUMERIC).to_string();
            *reply.status_mut() = StatusCode::FOUND;
            reply.headers_mut().extend(
                header_value(&sign_in.replace("{url}", &page))
                    .map(|location| (Some(header::LOCATION), location)),
            );
        }
        reply
    }
}
