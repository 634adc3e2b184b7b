//! Cross-origin resource sharing. The gateway answers preflights itself, before any policy, since they carry no credentials.

use crate::headers::{HeaderError, header_value};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use outrigger_calls::{body, remove_headers};
use outrigger_resources::gateway as spec;
use outrigger_server::http::Reply;

#[derive(Debug)]
pub(crate) struct Cors {
    origins: Vec<String>,
    allows_credentials: bool,
    methods: HeaderValue,
    headers: HeaderValue,
    exposed: HeaderValue,
    max_age: u32,
}

impl Cors {
    pub(crate) fn new(spec: &spec::Cors) -> Result<Self, HeaderError> {
        let list = |items: &[String]| {
            header_value(&if items.iter().any(|item| item == "*") {
                "*".to_owned()
            } else {
                items.join(", ")
            })
        };

        let origin = |origin: &String| {
            let origin = origin.to_ascii_lowercase();
            origin
                .strip_suffix(if origin.starts_with("https") { ":443" } else { ":80" })
                .unwrap_or(&origin)
                .to_owned()
        };
        Ok(Self {
            origins: spec.origins.iter().map(origin).collect(),
            allows_credentials: spec.allows_credentials,
            methods: list(&spec.methods)?,
            headers: list(&spec.headers)?,
            exposed: list(&spec.exposed)?,
            max_age: spec.max_age,
        })
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let origin = origin.to_str().unwrap_or_default();
        self.origins.iter().any(|allowed| match allowed.split_once('*') {
            None => allowed == origin,
            Some((start, end)) => {
                origin.len() > start.len() + end.len()
                    && origin.starts_with(start)
                    && origin.ends_with(end)
            }
        })
    }

    /// The answer to a preflight, which [`Cors::apply`] completes.
    pub(crate) fn preflight(&self, request: &HeaderMap) -> Reply {
        let mut reply = Reply::new(body::empty());
        *reply.status_mut() = StatusCode::NO_CONTENT;
        if request.get(header::ORIGIN).is_some_and(|origin| self.allows(origin)) {
            for (name, allowed, asked) in [
                (
                    header::ACCESS_CONTROL_ALLOW_METHODS,
                    &self.methods,
                    header::ACCESS_CONTROL_REQUEST_METHOD,
                ),
                (
                    header::ACCESS_CONTROL_ALLOW_HEADERS,
                    &self.headers,
                    header::ACCESS_CONTROL_REQUEST_HEADERS,
                ),
            ] {
                // With credentials, a browser does not take `*` for all.
                let value = if allowed == "*" { request.get(asked) } else { Some(allowed) };
                reply.headers_mut().extend(
                    value.filter(|value| !value.is_empty()).map(|value| (name, value.clone())),
                );
            }
            reply.headers_mut().insert(header::ACCESS_CONTROL_MAX_AGE, self.max_age.into());
        }
        reply
    }

    /// Replaces what the backend has allowed.
    pub(crate) fn apply(&self, origin: Option<HeaderValue>, response: &mut HeaderMap) {
        let replaced = [
            header::ACCESS_CONTROL_ALLOW_ORIGIN,
            header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
        ];
        remove_headers(response, |name| replaced.contains(name));

        let Some(origin) = origin.filter(|origin| self.allows(origin)) else { return };
        let exposed = if self.exposed == "*" && self.allows_credentials {
            // With credentials, a browser does not take `*` for all.
            let names: Vec<_> = response.keys().map(|name| name.as_str()).collect();
            header_value(&names.join(", ")).ok()
        } else {
            Some(self.exposed.clone()).filter(|exposed| !exposed.is_empty())
        };
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        if self.allows_credentials {
            response
                .insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }

        if let Some(exposed) = exposed {
            response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        }
    }
}
