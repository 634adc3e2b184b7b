//! A client for a service that the runtime itself uses, such as an identity provider or a trace collector: one URL, and a
//! response that is read whole.

use crate::{
    Base, Body, BoxError, CallError, OutboundClient, Timeouts, body, split_login, without_secrets,
};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header::AUTHORIZATION, uri::PathAndQuery};
use outrigger_kernel::{Deadline, World, within};
use std::{fmt, time::Duration};

/// The maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// The URL of a service. Unlike a [`Base`] it may have a query. Neither that nor a login is displayed.
#[derive(Clone, PartialEq, Eq)]
pub struct ServiceUrl {
    text: String,
    path: PathAndQuery,
    login: Option<HeaderValue>,
}

impl ServiceUrl {
    /// Parses `http(s)://[user:password@]host[:port][/path][?query]`.
    ///
    /// # Errors
    /// When `text` is not such a URL.
    pub fn parse(text: &str) -> Result<Self, BoxError> {
        let invalid = |reason: &dyn fmt::Display| {
            format!("{} is not a valid service URL: {reason}", without_secrets(text))
        };
        let (text, login) = split_login(text);
        let uri: Uri = text.parse().map_err(|error| invalid(&error))?;
        let path = uri.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/"));
        let url = Self { text, path, login };
        url.base().map_err(|error| match error {
            // Its target can end in the middle of a password that has a slash.
            CallError::BadTarget { reason, .. } => invalid(&reason),
            other => invalid(&other),
        })?;
        Ok(url)
    }

    /// Its scheme, host and port.
    fn base(&self) -> Result<Base, CallError> {
        let rest = self.path.as_str();
        Base::parse(self.text.strip_suffix(rest).unwrap_or(&self.text))
    }

    /// Sends `request` to this URL, ignoring the request's own URI, and reads the whole response within `timeout`.
    ///
    /// # Errors
    /// When there is no response, or its body cannot be read. An error status is returned as a response.
    pub async fn ask(
        &self,
        client: &OutboundClient,
        world: &dyn World,
        request: Request<Body>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, BoxError> {
        let deadline = Deadline::after(world, timeout);
        let exchange = async {
            let response = self.send(client, request, deadline).await?;
            let (head, body) = response.into_parts();
            let content = body::collect(body, RESPONSE_BYTES_MAX).await?;
            Ok::<_, BoxError>(Response::from_parts(head, content))
        };
        let response = within(world, deadline, Box::pin(exchange)).await;
        let response = response.unwrap_or_else(|_| Err("it did not answer in time".into()));
        response.map_err(|error| format!("{self}: {error}").into())
    }

    /// Sends `request`, and returns the response without waiting for its body.
    ///
    /// # Errors
    /// If there is no response by the `deadline`.
    pub async fn send(
        &self,
        client: &OutboundClient,
        mut request: Request<Body>,
        deadline: Deadline,
    ) -> Result<Response<Body>, BoxError> {
        *request.uri_mut() = Uri::from(self.path.clone());
        if let Some(login) = &self.login {
            request.headers_mut().entry(AUTHORIZATION).or_insert_with(|| login.clone());
        }
        Ok(client.send(&self.base()?, None, request, Timeouts::until(deadline)).await?)
    }
}

impl fmt::Display for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text.split_once('?') {
            Some((start, _)) => write!(f, "{start}?***"),
            None => f.write_str(&self.text),
        }
    }
}

impl fmt::Debug for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ServiceUrl({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::ServiceUrl;

    #[test]
    fn a_login_is_never_quoted() {
        for text in [
            "http://ann:hunter2@a/keys?key=hunter2",
            "ftp://ann:hunter2@a",
            "http://ann:hunter2/x@a",
            "ann:hunter2@a",
        ] {
            let shown = format!("{:?}", ServiceUrl::parse(text));
            assert!(!shown.contains("hunter2"), "{shown}");
        }
    }

    #[test]
    fn a_url_splits_into_base_and_path() {
        for (text, base, path) in [
            ("https://a.example", "https://a.example", "/"),
            ("http://a:8080/keys?p=1", "http://a:8080", "/keys?p=1"),
            ("http://[::1]:9411/api/v2/spans", "http://[::1]:9411", "/api/v2/spans"),
        ] {
            let url = ServiceUrl::parse(text).unwrap();
            assert_eq!((url.base().unwrap().as_str(), url.path.as_str()), (base, path));
        }
        for bad in ["", "a.example/keys", "ftp://a/"] {
            assert!(ServiceUrl::parse(bad).is_err(), "{bad}");
        }
    }
}
