//! rustls settings for connections between hosts. TLS 1.3 only, no early data, no resumption: each connection
//! authenticates both ends with their current certificates.

use crate::{
    Identity, JoinToken, Refused, Trust,
    crypto::{algorithms, provider},
    fingerprint,
    trust::{domain_of_root, leaf_of, wall},
};
use outrigger_kernel::{Wall, World};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    ServerConfig, SignatureScheme,
    client::{
        ResolvesClientCert, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::verify_tls13_signature,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    version::TLS13,
};
use std::{fmt, sync::Arc, time::Duration};

/// The server name of an authority.
pub const AUTHORITY_NAME: &str = "ca.outrigger";
/// The clock skew that is tolerated while a host joins. The certificate that it receives is checked more strictly.
const JOIN_SKEW: Duration = Duration::from_secs(24 * 60 * 60);
const HTTP2: &[u8] = b"h2";

/// The TLS client configuration for an authority that is known only by the fingerprint in a join token.
///
/// # Errors
/// None with the built-in crypto provider.
pub fn joining(token: &JoinToken, world: Arc<dyn World>) -> Result<ClientConfig, Refused> {
    let expected = *token.root();
    let check: ChainCheck = Box::new(move |chain| {
        let root = chain.iter().skip(1).find(|der| fingerprint(der) == expected);
        let root = root.ok_or(Refused::OtherRoot)?.clone().into_owned();
        let trust_domain = domain_of_root(&root)?;
        // The pinned fingerprint is stronger evidence than the validity period.
        Trust::new(&trust_domain, &[root], JOIN_SKEW)?.authority(chain, world.wall())
    });
    client(None, check)
}

/// The identity that the client of an accepted connection has proved, and when its certificate expires; `None` if it
/// presented no certificate.
///
/// # Errors
/// [`Refused`] when the certificate names no app, which the handshake would have refused already.
pub fn peer(presented: Option<&[CertificateDer<'_>]>) -> Result<Option<(Identity, Wall)>, Refused> {
    let Some(leaf) = presented.and_then(<[_]>::first) else { return Ok(None) };
    let leaf = leaf_of(leaf)?;
    Ok(Some((Identity::parse(&leaf.uri)?, wall(leaf.times.not_after))))
}

/// Whether a server needs a certificate from its clients.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientAuth {
    Required,
    Optional,
}

/// A TLS server configuration with `certificate`. `check` verifies client certificates.
pub(crate) fn server(
    certificate: Arc<dyn ResolvesServerCert>,
    client_auth: ClientAuth,
    check: ChainCheck,
) -> Result<Arc<ServerConfig>, Refused> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| Refused::BadRequest(error.to_string()))?;
    let callers = Arc::new(Verifier { mandatory: client_auth == ClientAuth::Required, check });
    let mut config = builder.with_client_cert_verifier(callers).with_cert_resolver(certificate);
    config.alpn_protocols = vec![HTTP2.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(Arc::new(config))
}

pub(crate) fn client(
    certificate: Option<Arc<dyn ResolvesClientCert>>,
    check: ChainCheck,
) -> Result<ClientConfig, Refused> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| Refused::BadRequest(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { mandatory: true, check }));
    let mut config = match certificate {
        Some(certificate) => builder.with_client_cert_resolver(certificate),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![HTTP2.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Ok(config)
}

/// Decides whether the peer's certificate chain, leaf first, is accepted.
pub(crate) type ChainCheck =
    Box<dyn Fn(&[CertificateDer<'_>]) -> Result<(), Refused> + Send + Sync>;

/// Passes the peer's certificates to `check`, on either end of a connection.
struct Verifier {
    mandatory: bool,
    check: ChainCheck,
}

impl Verifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        let chain: Vec<_> = std::iter::once(leaf).chain(intermediates).cloned().collect();
        (self.check)(&chain).map_err(|refused| {
            Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(Coded(refused)))))
        })
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").field("mandatory", &self.mandatory).finish_non_exhaustive()
    }
}

/// A refusal as it appears in logs and responses: with its code and remedy.
struct Coded(Refused);

impl fmt::Debug for Coded {
    /// rustls prints errors with `Debug`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Coded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}; {})", self.0, self.0.code(), self.0.remedy())
    }
}

impl std::error::Error for Coded {}

fn tls12() -> Error {
    Error::General("only TLS 1.3 is spoken between hosts".to_owned())
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, intermediates).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, intermediates).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
