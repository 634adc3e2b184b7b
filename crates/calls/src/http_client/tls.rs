//! TLS of the client: which certificates to trust, and which one to show.
//!
//! One cryptography provider for the whole runtime, named here and never looked up from process-wide state, so that no
//! other library's choice can change it.

use super::{
    Trust,
    tls_setup::{BadTls, builder, certificates, provider},
};
use outrigger_kernel::BoxFuture;
use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
};
use std::{fmt, sync::Arc};

/// The TLS configuration for one endpoint: trusted roots and client certificate.
pub struct ClientTls {
    config: ClientConfig,
    peer: Option<ServerName<'static>>,
    distrust: Option<Arc<Distrust>>,
    /// The same without the client certificate and the server name, if it has either.
    anonymous: Option<Arc<Self>>,
}

/// Given a server's certificate chain, waits until that server is no longer trusted, and says why.
type Distrust = dyn Fn(&[CertificateDer<'static>]) -> BoxFuture<'static, String> + Send + Sync;

impl ClientTls {
    /// Builds the configuration from PEM text. Without `root_ca`, the system's roots are trusted.
    ///
    /// # Errors
    /// [`BadTls`] when an input cannot be parsed, or certificate and key do not belong together.
    pub fn from_pem(
        root_ca: Option<&[u8]>,
        certificate: Option<&[u8]>,
        private_key: Option<&[u8]>,
    ) -> Result<Arc<Self>, BadTls> {
        let trust = root_ca.map_or_else(Trust::system, Trust::from_pem)?;
        let anonymous = Arc::new(Self::of(Arc::clone(&trust).config()?));
        let config = builder()?.dangerous().with_custom_certificate_verifier(trust);
        let config = match (certificate, private_key) {
            (None, None) => return Ok(anonymous),
            (Some(certificate), Some(key)) => {
                let chain = certificates(certificate)
                    .map_err(|error| BadTls::Certificate(error.to_string()))?;
                let key = PrivateKeyDer::from_pem_slice(key);
                let key = key.map_err(|error| BadTls::PrivateKey(error.to_string()))?;
                let config = config.with_client_auth_cert(chain, key);
                config.map_err(|error| BadTls::PrivateKey(error.to_string()))?
            }
            _ => return Err(BadTls::Half),
        };
        Ok(Arc::new(Self { anonymous: Some(anonymous), ..Self::of(config) }))
    }

    fn of(config: ClientConfig) -> Self {
        Self { config, peer: None, distrust: None, anonymous: None }
    }

    /// The configuration for a client of another protocol than HTTP.
    #[must_use]
    pub fn config(&self) -> ClientConfig {
        self.config.clone()
    }

    /// The same for another host.
    pub(crate) fn anonymous(self: &Arc<Self>) -> &Arc<Self> {
        self.anonymous.as_ref().unwrap_or(self)
    }

    /// Accepts any server certificate. `peer` is the server name (SNI), if it differs from the address.
    ///
    /// # Errors
    /// As [`ClientTls::with_server_name`].
    pub fn unchecked(peer: Option<&str>) -> Result<Arc<Self>, BadTls> {
        let tls = Arc::new(Self::of(unchecked()?));
        peer.map_or(Ok(Arc::clone(&tls)), |peer| tls.with_server_name(peer))
    }

    /// A copy that uses `name` as the server name, whatever the address.
    ///
    /// # Errors
    /// [`BadTls`] when `name` is not a valid server name.
    pub fn with_server_name(&self, name: &str) -> Result<Arc<Self>, BadTls> {
        let peer = Self::mutual(self.config(), name)?.peer.clone();
        let anonymous = self.anonymous.clone().unwrap_or_else(|| Arc::new(Self::of(self.config())));
        Ok(Arc::new(Self { peer, anonymous: Some(anonymous), ..Self::of(self.config()) }))
    }

    /// Mutual TLS as `config` describes, for a runtime of another host. Its server name is `name`, whatever its
    /// address.
    ///
    /// # Errors
    /// [`BadTls`] when `name` is not a valid server name.
    pub fn mutual(config: ClientConfig, name: &str) -> Result<Arc<Self>, BadTls> {
        let peer = ServerName::try_from(name.to_owned());
        let peer = peer.map_err(|_| BadTls::Name(name.to_owned()))?;
        Ok(Arc::new(Self { peer: Some(peer), ..Self::of(config) }))
    }

    /// A copy whose HTTP/2 connections are closed when the future that `distrust` makes of the server's certificate chain ends,
    /// with the reason. If it is ready at once, the connection is refused.
    #[must_use]
    pub fn until<F: Future<Output = String> + Send + 'static>(
        &self,
        distrust: impl Fn(&[CertificateDer<'static>]) -> F + Send + Sync + 'static,
    ) -> Arc<Self> {
        let distrust: Arc<Distrust> = Arc::new(move |chain| Box::pin(distrust(chain)));
        Arc::new(Self {
            config: self.config.clone(),
            peer: self.peer.clone(),
            distrust: Some(distrust),
            anonymous: self.anonymous.clone(),
        })
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientTls")
    }
}

/// Whether and how a connection is protected.
#[derive(Clone, Debug)]
pub(crate) enum Security {
    /// No TLS.
    Plain,
    /// TLS with a certificate that is not checked.
    Unchecked,
    /// TLS with a certificate that is checked, by the system's roots if nothing else is given.
    Checked(Option<Arc<ClientTls>>),
}

impl Security {
    /// The server name, if it differs from the address.
    pub(crate) fn peer(&self) -> Option<&ServerName<'static>> {
        match self {
            Self::Checked(Some(tls)) => tls.peer.as_ref(),
            _ => None,
        }
    }

    /// Waits until the server with `chain` is no longer trusted; `None` if it always is.
    pub(crate) fn distrusted(
        &self,
        chain: &[CertificateDer<'static>],
    ) -> Option<BoxFuture<'static, String>> {
        let Self::Checked(Some(tls)) = self else { return None };
        tls.distrust.as_ref().map(|distrust| distrust(chain))
    }

    /// The TLS settings, offering `protocols`; `None` for plain connections.
    pub(crate) fn config(&self, protocols: &[&[u8]]) -> Result<Option<Arc<ClientConfig>>, BadTls> {
        let mut config = match self {
            Self::Plain => return Ok(None),
            Self::Unchecked => unchecked()?,
            Self::Checked(Some(tls)) => tls.config.clone(),
            Self::Checked(None) => Trust::system()?.config()?,
        };
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(Some(Arc::new(config)))
    }
}

fn unchecked() -> Result<ClientConfig, BadTls> {
    let verifier = Arc::new(AcceptAnyCertificate(provider()));
    Ok(builder()?.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Accepts any certificate: for the local app, whose certificate is self-signed.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
