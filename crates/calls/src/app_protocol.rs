//! The protocols that apps speak.

use crate::http_client::{Protocol, Security};
use std::{fmt, str::FromStr};

/// The protocol that an app serves on its port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AppProtocol {
    /// HTTP/1.1.
    #[default]
    Http,
    /// HTTP/1.1 over TLS. The certificate is not verified: it is the local app's, and self-signed.
    Https,
    /// HTTP/2 without TLS, with prior knowledge.
    H2c,
    /// gRPC.
    Grpc,
    /// gRPC over TLS; the certificate is not verified.
    Grpcs,
}

impl AppProtocol {
    /// Whether the app speaks gRPC.
    #[must_use]
    pub fn is_grpc(self) -> bool {
        matches!(self, Self::Grpc | Self::Grpcs)
    }

    /// Whether the app speaks HTTP/2, which is what gRPC travels on.
    #[must_use]
    pub fn is_http2(self) -> bool {
        let (protocol, _) = self.wire();
        protocol == Protocol::Http2
    }

    /// The protocol's name in settings.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::H2c => "h2c",
            Self::Grpc => "grpc",
            Self::Grpcs => "grpcs",
        }
    }

    pub(crate) fn wire(self) -> (Protocol, Security) {
        match self {
            Self::Http => (Protocol::Http1, Security::Plain),
            Self::Https => (Protocol::Http1, Security::Unchecked),
            Self::H2c | Self::Grpc => (Protocol::Http2, Security::Plain),
            Self::Grpcs => (Protocol::Http2, Security::Unchecked),
        }
    }
}

/// The error for an unknown protocol name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an app protocol: http, https, h2c, grpc or grpcs")]
pub struct UnknownProtocol(pub String);

impl FromStr for AppProtocol {
    type Err = UnknownProtocol;

    fn from_str(name: &str) -> Result<Self, UnknownProtocol> {
        let protocols = [Self::Http, Self::Https, Self::H2c, Self::Grpc, Self::Grpcs];
        protocols
            .into_iter()
            .find(|protocol| protocol.as_str().eq_ignore_ascii_case(name))
            .ok_or_else(|| UnknownProtocol(name.to_owned()))
    }
}

impl fmt::Display for AppProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
