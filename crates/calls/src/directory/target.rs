//! What can be called: an app, a named HTTP endpoint or a URL.

use super::{external::External, instances::Instances};
use crate::{
    CallError, ClientTls,
    base_url::Base,
    http_client::{AGENT, Outgoing},
};
use http::{HeaderName, HeaderValue};
use std::{borrow::Cow, fmt, sync::Arc};

/// Something that can be called.
#[derive(Clone, Debug)]
pub enum Target {
    /// An app, by its id.
    App(Arc<Instances>),
    /// An external HTTP service, by the name of a resource.
    Endpoint(Arc<HttpEndpoint>),
    /// An external HTTP service, by its address.
    Url(Base),
}

impl Target {
    /// An app of which no instance is known.
    #[must_use]
    pub fn absent(app_id: &str, namespace: &str) -> Self {
        Self::App(Arc::new(Instances::new(app_id, namespace, Vec::new(), None, None)))
    }

    /// The target's id in breakers, headers and metrics.
    #[must_use]
    pub fn id(&self) -> &str {
        match self {
            Self::App(app) => app.app_id(),
            Self::Endpoint(endpoint) => &endpoint.name,
            Self::Url(base) => base.as_str(),
        }
    }

    /// A key that is unique to the target: it differs for apps with one id in two namespaces, and for an endpoint of
    /// that name.
    pub(crate) fn scope(&self) -> String {
        match self {
            Self::App(app) => format!("app\n{}\n{}", app.app_id(), app.namespace()),
            Self::Endpoint(endpoint) => format!("endpoint\n{}", endpoint.name),
            Self::Url(base) => format!("url\n{}", base.as_str()),
        }
    }

    /// The operation name of `path` for policies. A URL's own path is prepended.
    pub(crate) fn operation<'a>(&self, path: &'a str) -> Cow<'a, str> {
        match self {
            Self::Url(base) if !base.path().is_empty() => [base.path(), path].concat().into(),
            _ => path.into(),
        }
    }

    /// For an external service, adds its headers to the request and prepends its base path. Returns the service if it
    /// has its own connections.
    pub(crate) fn address(
        &self,
        request: &mut Outgoing,
    ) -> Result<Option<&Arc<External>>, CallError> {
        let (base, service) = match self {
            Self::App(_) => return Ok(None),
            Self::Endpoint(endpoint) => {
                for (name, value) in &endpoint.headers {
                    request.headers_mut().insert(name.clone(), value.clone());
                }
                (&endpoint.base, endpoint.own.as_ref())
            }
            Self::Url(base) => (base, None),
        };

        if !service.is_some_and(|service| service.is_backend()) {
            let agent = HeaderValue::from_static(AGENT);
            request.headers_mut().entry(http::header::USER_AGENT).or_insert(agent);
        }
        if let Some(login) = &base.login {
            request
                .headers_mut()
                .entry(http::header::AUTHORIZATION)
                .or_insert_with(|| login.clone());
        }

        if !base.path().is_empty() {
            let uri = &request.head.uri;
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            let joined = format!("{}{}{query}", base.path(), uri.path());
            request.head.uri = joined.parse().map_err(|_| CallError::BadTarget {
                target: base.as_str().to_owned(),
                reason: "the path cannot be appended to its URL",
            })?;
        }
        Ok(service)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id())
    }
}

/// A named external HTTP service.
#[derive(Clone, Debug)]
pub struct HttpEndpoint {
    /// Its name.
    pub name: String,
    /// Its base URL.
    pub base: Base,
    /// Headers added to every call.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// Custom root certificates and client certificate, if any.
    pub tls: Option<Arc<ClientTls>>,
    /// Its own connections, made by [`crate::OutboundClient::external`]. With `None` it shares connections with other
    /// targets of the same URL.
    pub own: Option<Arc<External>>,
}

#[cfg(test)]
mod tests {
    use crate::base_url::Base;

    #[test]
    fn parts_of_a_base() {
        let base = Base::parse("https://[::1]/a/%62/").unwrap();
        assert_eq!((base.host(), base.port(), base.path()), ("::1", 443, "/a/b"));
        assert_eq!(base.root(), "https://[::1]");
        assert_eq!(base.authority(), "[::1]");
    }

    #[test]
    fn apps_in_different_namespaces_have_different_scopes() {
        let app = |namespace| super::Target::absent("orders", namespace).scope();
        assert_ne!(app("dev"), app("prod"));
        assert_eq!(app("dev"), app("dev"));
    }
}
