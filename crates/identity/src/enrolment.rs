//! The request and response with which a host joins an authority or renews a certificate.
//!
//! The request carries a certificate signing request ([`KeyRequest`]) and, the first time, the secret of a join token.
//! Renewals are authenticated by the connection's client certificate. The response always carries the whole trust
//! bundle, so that every renewal brings the current roots.

use crate::{Credentials, Refused, signing};
use outrigger_kernel::namespace_or_default;
use prost::Message;
use rustls::pki_types::CertificateDer;
use std::time::Duration;

/// The HTTP path of the authority's enrolment endpoint.
pub const ENROL_PATH: &str = "/outrigger/identity/v1/enrol";
/// The maximum size of a request or response.
pub const MESSAGE_BYTES_MAX: usize = 256 * 1024;

/// A request for a certificate.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct EnrolRequest {
    /// The secret of a join token; empty if the connection authenticates the app.
    #[prost(bytes = "vec", tag = "1")]
    pub secret: Vec<u8>,
    /// The certificate signing request (DER).
    #[prost(bytes = "vec", tag = "2")]
    pub key_request: Vec<u8>,
    /// The namespace of the app.
    #[prost(string, tag = "3")]
    pub namespace: String,
    /// The app.
    #[prost(string, tag = "4")]
    pub app_id: String,
}

impl std::fmt::Debug for EnrolRequest {
    /// Omits the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "EnrolRequest({}/{})", self.namespace, self.app_id)
    }
}

/// The response: certificates, or the reason for a refusal.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EnrolAnswer {
    /// The app's certificate and its intermediates.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub chain: Vec<Vec<u8>>,
    /// The roots to trust from now on.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub bundle: Vec<Vec<u8>>,
    /// The tolerated clock skew, in milliseconds.
    #[prost(uint64, tag = "3")]
    pub skew_ms: u64,
    /// The code of a refusal.
    #[prost(string, tag = "4")]
    pub code: String,
    /// The message of a refusal.
    #[prost(string, tag = "5")]
    pub message: String,
}

/// A new private key and its certificate signing request.
#[derive(Clone)]
pub struct KeyRequest {
    key: Vec<u8>,
    request: Vec<u8>,
}

impl KeyRequest {
    /// Makes a new key.
    ///
    /// # Errors
    /// When key generation fails.
    pub fn new() -> Result<Self, Refused> {
        let (key, request) = signing::request()?;
        Ok(Self { key, request })
    }

    /// The certificate signing request (DER).
    #[must_use]
    pub fn request(&self) -> &[u8] {
        &self.request
    }

    /// Combines the key with the certificates in the authority's response.
    ///
    /// # Errors
    /// [`Refused`] when the response is for another app, or has no certificate.
    pub fn answered(
        self,
        response: EnrolAnswer,
        namespace: &str,
        app_id: &str,
    ) -> Result<Credentials, Refused> {
        let certificates = |list: Vec<Vec<u8>>| list.into_iter().map(CertificateDer::from);
        let chain = certificates(response.chain).collect();
        let bundle = certificates(response.bundle).collect();
        let skew = Duration::from_millis(response.skew_ms);
        let credentials = Credentials::new(self.key, chain, bundle, skew)?;
        if credentials.identity().is_app(namespace, app_id) {
            return Ok(credentials);
        }

        Err(Refused::OtherIdentity {
            expected: format!(
                "the app {app_id} of the namespace {}",
                namespace_or_default(namespace)
            ),
            found: credentials.identity().to_string(),
        })
    }
}

impl std::fmt::Debug for KeyRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyRequest")
    }
}
