//! Speaking to a proxy. It forwards plain HTTP/1.1 request by request, and opens a tunnel for all else (RFC 9110, section 9.3.6).

use super::{
    Security,
    request::AGENT,
    stream::{Socket, Transport},
};
use crate::Base;
use http::{HeaderValue, StatusCode};
use rustls::pki_types::ServerName;
use std::{io, sync::Once};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

/// The longest response to `CONNECT`.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// The route to one service through a proxy.
#[derive(Debug)]
pub(crate) struct ProxyRoute {
    proxy: Result<Base, BadProxy>,
    /// The service's `host:port`.
    target: String,
    /// Whether the proxy can read the requests.
    is_plain: bool,
    logged: Once,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    #[error("the proxy answered 407; its URL needs a valid user and password")]
    Login,
    #[error("the proxy answered {0}; to reach this host directly, add it to NO_PROXY")]
    Refused(StatusCode),
    #[error("the proxy's response is not HTTP")]
    NotHttp,
}

impl ProxyRoute {
    pub(super) fn new(proxy: Result<Base, BadProxy>, target: String, is_plain: bool) -> Self {
        Self { proxy, target, is_plain, logged: Once::new() }
    }

    pub(crate) fn proxy(&self) -> io::Result<&Base> {
        self.proxy.as_ref().map_err(|bad| io::Error::other(*bad))
    }

    pub(super) fn login(&self) -> Option<&HeaderValue> {
        self.proxy.as_ref().ok()?.login()
    }

    /// Begins to use a `socket` that leads to the proxy, with TLS if the proxy's URL says so.
    pub(super) async fn open(&self, socket: Socket) -> io::Result<Transport> {
        let proxy = self.proxy()?;
        self.logged.call_once(|| {
            let route = format!("{} is reached through the proxy {}", self.target, proxy.root());
            if self.is_plain {
                tracing::warn!("{route} without TLS; if it is internal, add it to NO_PROXY");
            } else {
                tracing::info!("{route}");
            }
        });

        let security = if proxy.https() { Security::Checked(None) } else { Security::Plain };
        let Some(config) = security.config(&[b"http/1.1"]).map_err(io::Error::other)? else {
            return Ok(Either::Left(socket));
        };
        let name = ServerName::try_from(proxy.host().to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(config).connect(name, socket).await?;
        Ok(Either::Right(Box::new(stream)))
    }

    /// Turns a connection to the proxy into a tunnel to the service.
    pub(super) async fn tunnel(&self, transport: &mut Transport) -> io::Result<()> {
        let target = &self.target;
        let login = self.login().and_then(|login| login.to_str().ok());
        let login =
            login.map(|login| format!("Proxy-Authorization: {login}\r\n")).unwrap_or_default();
        let request = format!(
            "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: {AGENT}\r\n{login}\r\n"
        );
        transport.write_all(request.as_bytes()).await?;
        transport.flush().await?;

        // Byte by byte, because what follows the head is the service's: an HTTP/2 server speaks first.
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
            if head.len() == HEAD_BYTES_MAX {
                return Err(io::Error::other(ProxyError::NotHttp));
            }
            head.push(transport.read_u8().await?);
        }

        Err(io::Error::other(match status(&head) {
            Some(status) if status.is_success() => return Ok(()),
            Some(StatusCode::PROXY_AUTHENTICATION_REQUIRED) => ProxyError::Login,
            Some(status) => ProxyError::Refused(status),
            None => ProxyError::NotHttp,
        }))
    }
}

fn status(head: &[u8]) -> Option<StatusCode> {
    let code = head.strip_prefix(b"HTTP/1.")?.split(u8::is_ascii_whitespace).nth(1)?;
    StatusCode::from_bytes(code).ok()
}

/// A variable that names no usable proxy. Requests then fail, since they were not meant to go directly. Its value may have a
/// password, and is not quoted.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{0} is not an http:// or https:// URL; correct it, or add the host to NO_PROXY")]
pub(crate) struct BadProxy(pub(super) &'static str);
