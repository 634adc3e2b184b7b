//! rustls settings for connections between hosts. TLS 1.3 only, no early data, no resumption: each connection
//! authenticates both ends with their current certificates.

use crate::{Identity, JoinToken, Refused, Trust, Usage, Workload, fingerprint};
use outrigger_kernel::{Wall, World};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    ServerConfig, SignatureScheme,
    client::{
        ResolvesClientCert, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    server::{
        ClientHello, NoServerSessionStorage, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
    version::TLS13,
};
use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The server name of an authority.
pub const AUTHORITY_NAME: &str = "ca.outrigger";
/// The clock skew that is tolerated while a host joins. The certificate that it receives is checked more strictly.
const JOIN_SKEW: Duration = Duration::from_secs(24 * 60 * 60);
const HTTP2: &[u8] = b"h2";

fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    Arc::clone(PROVIDER.get_or_init(|| Arc::new(aws_lc_rs::default_provider())))
}

pub(crate) fn algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

/// A key with its certificate, if they belong together.
pub(crate) fn certified(
    key: &PrivateKeyDer<'static>,
    chain: Vec<CertificateDer<'static>>,
) -> Result<Arc<CertifiedKey>, Refused> {
    let mismatch = |error: Error| Refused::KeyMismatch(error.to_string());
    let key = provider().key_provider.load_private_key(key.clone_key()).map_err(mismatch)?;
    let certified = CertifiedKey::new(chain, key);
    certified.keys_match().map_err(mismatch)?;
    Ok(Arc::new(certified))
}

impl Workload {
    /// The TLS server configuration of this app. Clients must authenticate as an app of the same trust domain.
    ///
    /// # Errors
    /// None with the built-in crypto provider.
    pub fn server(self: &Arc<Self>) -> Result<Arc<ServerConfig>, Refused> {
        let own = Arc::clone(self);
        let check: ChainCheck = Box::new(move |chain| {
            own.current().trust.app(chain, Usage::Client, own.now()).map(drop)
        });
        server(Arc::clone(self) as _, true, check)
    }

    /// The TLS client configuration for calls from this app to the app `app_id` of `namespace`.
    ///
    /// # Errors
    /// None with the built-in crypto provider.
    pub fn calling(
        self: &Arc<Self>,
        namespace: &str,
        app_id: &str,
    ) -> Result<ClientConfig, Refused> {
        let own = Arc::clone(self);
        let namespace = namespace.to_owned();
        let app_id = app_id.to_owned();
        let check: ChainCheck = Box::new(move |chain| {
            let current = own.current();
            let trust = &current.trust;
            let found = trust.app(chain, Usage::Server, own.now())?;
            if found.is_app(&namespace, &app_id) {
                return Ok(());
            }
            let expected = Identity::new(trust.trust_domain(), &namespace, &app_id)?.to_string();
            Err(Refused::OtherIdentity { expected, found: found.to_string() })
        });
        client(Some(Arc::clone(self) as _), check)
    }

    /// The TLS client configuration for calls from this app to the authority of its trust domain.
    ///
    /// # Errors
    /// None with the built-in crypto provider.
    pub fn renewing(self: &Arc<Self>) -> Result<ClientConfig, Refused> {
        let own = Arc::clone(self);
        let check: ChainCheck =
            Box::new(move |chain| own.current().trust.authority(chain, own.now()));
        client(Some(Arc::clone(self) as _), check)
    }
}

/// The TLS client configuration for an authority that is known only by the fingerprint in a join token.
///
/// # Errors
/// None with the built-in crypto provider.
pub fn joining(token: &JoinToken, world: Arc<dyn World>) -> Result<ClientConfig, Refused> {
    let expected = *token.root();
    let check: ChainCheck = Box::new(move |chain| {
        let root = chain.iter().skip(1).find(|der| fingerprint(der) == expected);
        let root = root.ok_or(Refused::OtherRoot)?.clone().into_owned();
        let trust_domain = crate::trust::domain_of_root(&root)?;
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
    let leaf = crate::trust::leaf_of(leaf)?;
    Ok(Some((Identity::parse(&leaf.uri)?, crate::authority::wall(leaf.times.not_after))))
}

/// A TLS server configuration with the certificate of `own`. `check` verifies client certificates, which are required
/// if `mandatory`.
pub(crate) fn server(
    own: Arc<dyn ResolvesServerCert>,
    mandatory: bool,
    check: ChainCheck,
) -> Result<Arc<ServerConfig>, Refused> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| Refused::BadRequest(error.to_string()))?;
    let callers = Arc::new(Verifier { mandatory, check });
    let mut config = builder.with_client_cert_verifier(callers).with_cert_resolver(own);
    config.alpn_protocols = vec![HTTP2.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(Arc::new(config))
}

fn client(
    own: Option<Arc<dyn ResolvesClientCert>>,
    check: ChainCheck,
) -> Result<ClientConfig, Refused> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| Refused::BadRequest(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { mandatory: true, check }));
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![HTTP2.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Ok(config)
}

impl ResolvesServerCert for Workload {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().key))
    }
}

impl ResolvesClientCert for Workload {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().key))
    }

    fn has_certs(&self) -> bool {
        true
    }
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
