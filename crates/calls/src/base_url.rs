//! [`Base`]: the URL of an external service, to which the paths of calls are appended.

use crate::{BadPath, CallError, header_value::header_value};
use http::{HeaderValue, Uri};

/// The part of a URL that paths are appended to: scheme, host, port, and perhaps a path of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    text: String,
    https: bool,
    host: String,
    port: u16,
    authority: HeaderValue,
    path_start: usize,
    /// The user and password that the URL had, as the value of `Authorization`.
    pub(crate) login: Option<HeaderValue>,
}

impl Base {
    /// Parses `http(s)://[user:password@]host[:port][/path]`. A login is sent with each request that has no `Authorization`, and
    /// is never shown.
    ///
    /// # Errors
    /// [`CallError::BadTarget`] for anything else, such as a URL with a query or fragment.
    pub fn parse(url: &str) -> Result<Self, CallError> {
        let bad = |reason| CallError::BadTarget { target: url.to_owned(), reason };
        let (url, login) = crate::split_login(url);
        let uri: Uri = url.parse().map_err(|_| bad("it is not a URL"))?;
        let https = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(bad("only http and https URLs can be called")),
        };
        let authority = uri.authority().ok_or_else(|| bad("the URL has no host"))?;
        if uri.query().is_some() || url.contains('#') {
            return Err(bad("the URL must end before the query"));
        }

        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        if host.is_empty() {
            return Err(bad("the URL has no host"));
        }

        let port = match &authority.as_str()[authority.host().len()..] {
            "" if https => 443,
            "" => 80,
            port => {
                let number = port.strip_prefix(':').and_then(|digits| digits.parse().ok());
                number.ok_or_else(|| bad("the URL's port is not a port number"))?
            }
        };

        let path = crate::CanonicalPath::parse(uri.path())?;
        let ambiguity = path.ambiguity().filter(|bad| *bad != BadPath::EmptySegment);
        if let Some(ambiguity) = ambiguity {
            return Err(CallError::BadPath(ambiguity));
        }

        let path = path.as_str().trim_end_matches('/');
        let scheme = if https { "https" } else { "http" };
        let host_and_port = authority.as_str().to_ascii_lowercase();
        let root = format!("{scheme}://{host_and_port}");
        let value = header_value(host_and_port).map_err(|_| bad("the host is not valid"))?;
        let path_start = root.len();
        Ok(Self { text: root + path, https, host, port, authority: value, path_start, login })
    }

    pub(crate) fn login(&self) -> Option<&HeaderValue> {
        self.login.as_ref()
    }

    pub(crate) fn has_login(&self) -> bool {
        self.login.is_some()
    }

    /// The URL without its login, in lower case up to the path, without a trailing slash.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether it is reached over TLS.
    #[must_use]
    pub fn https(&self) -> bool {
        self.https
    }

    /// The host, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port; the scheme's default if the URL has none.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The path that comes before the caller's; empty or without a trailing slash.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.text[self.path_start..]
    }

    pub(crate) fn authority(&self) -> &HeaderValue {
        &self.authority
    }

    /// The origin: scheme, host and port.
    #[must_use]
    pub fn root(&self) -> &str {
        &self.text[..self.path_start]
    }
}
