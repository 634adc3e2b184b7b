//! What every TLS configuration of the client is built from, and why that can fail.

use rustls::{
    ClientConfig,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, pem::PemObject},
};
use std::sync::{Arc, OnceLock};

/// TLS material that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BadTls {
    /// The root certificates cannot be read.
    #[error("the root certificate is not usable: {0}")]
    RootCa(String),
    /// The client's certificate cannot be read.
    #[error("the client certificate is not usable: {0}")]
    Certificate(String),
    /// The client's key cannot be read.
    #[error("the private key is not usable: {0}")]
    PrivateKey(String),
    /// A certificate without a key, or a key without a certificate.
    #[error("a client certificate and its private key only work together")]
    Half,
    /// Not a valid TLS server name.
    #[error("{0:?} is not a name that a TLS server can be asked for")]
    Name(String),
    /// This system has no root certificates.
    #[error("this system has no root certificates: {0}")]
    NoRoots(String),
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    Arc::clone(PROVIDER.get_or_init(|| Arc::new(aws_lc_rs::default_provider())))
}

pub(super) fn builder() -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, BadTls>
{
    // Fails only for a provider without cipher suites, which ours is not.
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| BadTls::NoRoots(error.to_string()))
}

/// Why PEM data gives no certificates.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadPem {
    #[error(transparent)]
    Syntax(#[from] rustls::pki_types::pem::Error),
    #[error("the PEM data contains no certificate")]
    NoCertificate,
}

pub(super) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, BadPem> {
    let certificates = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>()?;
    if certificates.is_empty() { Err(BadPem::NoCertificate) } else { Ok(certificates) }
}
