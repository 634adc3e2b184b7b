//! The HTTP output binding: each operation is a method, and the response is returned with its status and headers.
//!
//! Redirects are followed only on the component's host, and never from TLS to plain text: the request is meant for that
//! host alone. Any other redirect is returned to the app.

use crate::ConnectorContext;
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request as HttpRequest, Response as HttpResponse,
    Uri, header,
};
use outrigger_bindings::{BindingError, Metadata, Output, Request, Response};
use outrigger_calls::{
    Base, Body, CallError, ClientTls, OutboundClient, OutboundSettings, Redirects, Timeouts, body,
    header_value,
};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_resources::{Issue, Settings, spellings};
use std::{fs, sync::Arc, time::Duration};

/// Default limit of a response body.
const RESPONSE_BYTES_MAX: usize = 100 * 1024 * 1024;
/// Default of `Content-Type` and `Accept`.
const JSON: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");
/// The headers that continue a trace; their names are metadata too.
const TRACE: [&str; 3] = ["traceparent", "tracestate", "baggage"];
const OPERATIONS: [&str; 9] =
    ["create", "get", "head", "post", "put", "patch", "delete", "options", "trace"];

/// An HTTP output binding.
pub(crate) struct HttpService {
    url: String,
    client: Arc<OutboundClient>,
    tls: Option<Arc<ClientTls>>,
    token: Option<(HeaderName, HeaderValue)>,
    error_if_not_2xx: bool,
    response_timeout: Option<Duration>,
    response_bytes_max: usize,
    world: Arc<dyn World>,
}

impl HttpService {
    pub(crate) fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let url = checked_url(settings)?;
        let name = settings.text("securityTokenHeader").map(HeaderName::try_from).transpose();
        let name =
            name.map_err(|_| settings.malformed("securityTokenHeader", "a header's name"))?;
        let token = settings.text("securityToken").map(header_value).transpose();
        let mut token =
            token.map_err(|_| settings.malformed("securityToken", "text that fits in a header"))?;
        token.iter_mut().for_each(|token| token.set_sensitive(true));

        let duration = settings.text("responseTimeout").map(spellings::duration).transpose();
        let response_timeout = duration
            .map_err(|_| settings.malformed("responseTimeout", "a time such as 10s or 1m30s"))?;
        let size = settings.text("maxResponseBodySize").map(spellings::size).transpose();
        let size =
            size.map_err(|_| settings.malformed("maxResponseBodySize", "a size such as 5Mi"))?;
        let size = size.map(|size| usize::try_from(size).unwrap_or(usize::MAX));
        match settings.text("mtlsRenegotiation") {
            // Renegotiation: TLS 1.2 and older only, and not supported by this client.
            None
            | Some("RenegotiateNever" | "RenegotiateOnceAsClient" | "RenegotiateFreelyAsClient") => {
            }
            Some(_) => return Err(settings.malformed("mtlsRenegotiation", "RenegotiateNever")),
        }

        Ok(Self {
            url,
            client: OutboundClient::new(OutboundSettings::default(), Arc::clone(&context.world)),
            tls: tls(settings)?,
            token: name.zip(token),
            error_if_not_2xx: settings.switch("errorIfNot2XX")?.unwrap_or(true),
            response_timeout,
            response_bytes_max: match size {
                Some(0) => usize::MAX,
                size => size.unwrap_or(RESPONSE_BYTES_MAX),
            },
            world: Arc::clone(&context.world),
        })
    }

    async fn call(&self, request: Request, due: Deadline) -> Result<Response, BindingError> {
        let invalid = |reason: String| BindingError::Invalid(reason);
        let error_if_not_2xx = match request.entry("errorIfNot2XX").filter(|text| !text.is_empty())
        {
            None => self.error_if_not_2xx,
            Some(text) => spellings::switch(text)
                .map_err(|_| invalid(format!("errorIfNot2XX is true or false, not {text:?}")))?,
        };

        let url = match request.entry("path").map(|path| path.trim_start_matches('/')) {
            None | Some("") => self.url.clone(),
            Some(path) => with_path(&self.url, path),
        };
        let (base, target) = address(&url).map_err(|error| invalid(error.to_string()))?;
        let method = method(&request.operation);
        let mut headers = self.headers(&request.metadata);
        let has_body = [Method::POST, Method::PUT, Method::PATCH].contains(&method);
        if has_body && !headers.contains_key(header::CONTENT_TYPE) {
            headers.insert(header::CONTENT_TYPE, JSON);
        }

        let response_due = self.response_timeout.map(|time| Deadline::after(&*self.world, time));
        let due = response_due.map_or(due, |response_due| response_due.earliest(due));
        let mut sent =
            HttpRequest::new(if has_body { body::full(request.data) } else { body::empty() });
        *sent.method_mut() = method;
        *sent.uri_mut() = target;
        *sent.headers_mut() = headers;
        sent.extensions_mut().insert(Redirects::SameHost);
        let timeouts = Timeouts::until(due).end_by(due);
        let response = self.client.send(&base, self.tls.as_ref(), sent, timeouts).await;
        let response = response.map_err(|error| failed(&error))?;
        self.read(response, error_if_not_2xx).await
    }

    /// The request headers: metadata whose names begin with a capital letter, and the trace headers.
    fn headers(&self, metadata: &Metadata) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, JSON);
        if let Some((name, token)) = &self.token {
            headers.insert(name.clone(), token.clone());
        }

        let is_header = |name: &str| name.starts_with(|first: char| first.is_ascii_uppercase());
        let entries = metadata.iter().filter(|(name, _)| is_header(name));
        let trace = metadata.iter().filter(|(name, _)| TRACE.contains(&name.as_str()));
        for (name, value) in entries.chain(trace) {
            if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), header_value(value)) {
                headers.insert(name, value);
            }
        }
        headers
    }

    async fn read(
        &self,
        response: HttpResponse<Body>,
        error_if_not_2xx: bool,
    ) -> Result<Response, BindingError> {
        let status = response.status();
        let mut metadata = Metadata::from([
            ("statusCode".to_owned(), status.as_u16().to_string()),
            ("status".to_owned(), status.to_string()),
        ]);
        for name in response.headers().keys() {
            let values = response.headers().get_all(name).iter();
            let values: Vec<_> =
                values.map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
            metadata.insert(canonical(name.as_str()), values.join(", "));
        }

        let content = body::collect(response.into_body(), self.response_bytes_max).await;
        let content = content.map_err(|error| match error {
            body::CollectError::TooLong { limit } => BindingError::Failed(format!(
                "the answer is longer than the {limit} bytes of maxResponseBodySize"
            )),
            body::CollectError::Broken(_) => BindingError::Failed(error.to_string()),
        })?;
        if error_if_not_2xx && !status.is_success() {
            let reason = format!("received status code {}", status.as_u16());
            return Err(BindingError::Refused { reason, metadata });
        }
        Ok(Response { data: Some(content), metadata })
    }
}

impl Output for HttpService {
    fn operations(&self) -> Vec<&'static str> {
        OPERATIONS.to_vec()
    }

    fn invoke(
        &self,
        request: Request,
        due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>> {
        Box::pin(self.call(request, due))
    }
}

fn checked_url(settings: &Settings<'_>) -> Result<String, Issue> {
    let url = settings.required("url")?;
    let reason = match address(url) {
        Ok(_) => return Ok(url.to_owned()),
        // Its target can end in the middle of a password that has a slash.
        Err(CallError::BadTarget { reason, .. }) => reason.to_owned(),
        Err(other) => other.to_string(),
    };
    let wanted = "write a URL such as https://example.com/api, and percent-encode a password in it";
    Err(settings.unusable("url", &format!("{reason}; {wanted}")))
}

fn method(operation: &str) -> Method {
    match operation {
        "create" => Method::POST,
        other => Method::from_bytes(other.to_ascii_uppercase().as_bytes()).unwrap_or_default(),
    }
}

fn failed(error: &CallError) -> BindingError {
    if error.nothing_sent() {
        BindingError::Unavailable(error.to_string())
    } else {
        BindingError::Failed(error.to_string())
    }
}

/// Splits a URL into origin and request target, and escapes illegal characters.
fn address(url: &str) -> Result<(Base, Uri), CallError> {
    let url = url.split('#').next().unwrap_or_default();
    let escaped = outrigger_resources::spellings::url::legal(url);
    let bad = |reason| CallError::BadTarget { target: url.to_owned(), reason };
    let start =
        escaped.find("://").map(|at| at + 3).ok_or_else(|| bad("it has no http:// or https://"))?;
    let end = escaped[start..].find(['/', '?']).map_or(escaped.len(), |at| start + at);
    let base = Base::parse(&escaped[..end])?;
    let rest = &escaped[end..];
    let slash = if rest.starts_with('/') { "" } else { "/" };
    let target = format!("{slash}{rest}")
        .parse()
        .map_err(|_| bad("its path is not a valid request path"))?;
    Ok((base, target))
}

/// A header name in canonical case.
fn canonical(name: &str) -> String {
    let part = |part: &str| {
        let mut letters = part.chars();
        letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
    };
    name.split('-').map(part).collect::<Vec<String>>().join("-")
}

/// The component's root CA and client certificate: PEM text, or the path of a PEM file.
fn tls(settings: &Settings<'_>) -> Result<Option<Arc<ClientTls>>, Issue> {
    let pem = |name: &'static str| -> Result<Option<Bytes>, Issue> {
        let Some(text) = settings.text(name) else { return Ok(None) };
        if text.contains("-----BEGIN") {
            return Ok(Some(text.to_owned().into()));
        }
        let read = fs::read(text).map(|content| Some(content.into()));
        read.map_err(|error| {
            settings.malformed(name, &format!("PEM text or the path of a file ({error})"))
        })
    };

    let root = pem("mtlsRootCA")?;
    let certificate = pem("mtlsClientCert")?;
    let key = pem("mtlsClientKey")?;
    if root.is_none() && certificate.is_none() && key.is_none() {
        return Ok(None);
    }

    let tls = ClientTls::from_pem(root.as_deref(), certificate.as_deref(), key.as_deref());
    let name = if certificate.is_some() || key.is_some() { "mtlsClientCert" } else { "mtlsRootCA" };
    tls.map(Some)
        .map_err(|error| settings.malformed(name, &format!("a usable certificate: {error}")))
}

/// `url` with `path` appended to its path. Both may have a query.
fn with_path(url: &str, path: &str) -> String {
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let separator = match query {
        "" => "",
        _ if path.contains('?') => "&",
        _ => "?",
    };
    format!("{}/{path}{separator}{query}", url.trim_end_matches('/'))
}

#[cfg(test)]
#[test]
fn a_path_goes_before_the_query_of_the_url() {
    assert_eq!(with_path("http://h/v/", "x?n=1"), "http://h/v/x?n=1");
    assert_eq!(with_path("http://h/v?k=a", "x"), "http://h/v/x?k=a");
    assert_eq!(with_path("http://h/v?k=a", "x?n=1"), "http://h/v/x?n=1&k=a");
}

#[cfg(test)]
mod tests {
    use super::{address, canonical};

    #[test]
    fn urls_are_split_and_escaped() {
        for (url, base, path) in [
            ("http://a.example", "http://a.example", "/"),
            ("https://A.example:8443/x/?q=1#top", "https://a.example:8443", "/x/?q=1"),
            ("http://a?q=a b\u{e9}", "http://a", "/?q=a%20b%C3%A9"),
            ("http://user:pass@a/", "http://a", "/"),
            ("http://a//b", "http://a", "//b"),
        ] {
            let (found, target) = address(url).unwrap();
            assert_eq!((found.as_str(), target.to_string().as_str()), (base, path), "{url}");
        }

        for wrong in ["a.example", "ftp://a", "http://"] {
            assert!(address(wrong).is_err(), "{wrong}");
        }
        assert_eq!(canonical("content-type"), "Content-Type");
    }
}
