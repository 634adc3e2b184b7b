//! Verification of the server's certificate, by the levels of libpq's `sslmode`.

use outrigger_calls::{BadTls, Trust};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    SupportedProtocolVersion,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature,
        verify_tls13_signature,
    },
    pki_types::{
        CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
        pem::{self, PemObject},
    },
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use std::sync::Arc;
use webpki::{EndEntityCert, RawPublicKeyEntity};

/// The name that stands for the system's authorities.
pub(super) const SYSTEM: &str = "system";

/// How far the server's certificate is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// Nothing: the connection is encrypted, to whichever server answers.
    Nothing,
    /// The certificate is signed by a trusted authority.
    Authority,
    /// The certificate is signed by a trusted authority and valid for the host name.
    Name,
}

/// The TLS files that a component names. The authorities may also be given inline as PEM text.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    pub(super) authorities: Option<String>,
    pub(super) certificate: Option<String>,
    pub(super) key: Option<String>,
}

/// Why the settings or files for TLS cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The range of versions has none that is supported.
    #[error("ssl_min_protocol_version and ssl_max_protocol_version must allow TLSv1.2 or TLSv1.3")]
    NoVersion,
    /// The library refuses the versions.
    #[error("{0}")]
    Versions(Error),
    /// The authorities of the system cannot be read.
    #[error("{0}")]
    SystemAuthorities(BadTls),
    /// The named file or text cannot be read as PEM.
    #[error("{0}: {1}")]
    Unreadable(String, pem::Error),
    /// The library refuses the key or the certificate in the named file.
    #[error("{0}: {1}")]
    Refused(String, Error),
    /// The named file or text has no authority.
    #[error("{0} holds no certificate in PEM form")]
    NoAuthority(String),
}

/// The versions of TLS from `min` to `max`, by libpq's names.
pub(super) fn versions(
    min: Option<&str>,
    max: Option<&str>,
) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    let names = ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"];
    let minor =
        |name: &str| names.iter().position(|candidate| candidate.eq_ignore_ascii_case(name));
    let range = min.map_or(Some(0), minor).zip(max.map_or(Some(3), minor));
    let supported = [(3, &TLS13), (2, &TLS12)].into_iter();
    let allowed =
        supported.filter(|(minor, _)| range.is_some_and(|(min, max)| (min..=max).contains(minor)));
    let allowed: Vec<_> = allowed.map(|(_, version)| version).collect();

    if allowed.is_empty() { Err(TlsError::NoVersion) } else { Ok(allowed) }
}

/// The client configuration for the level `check`. The error names the file that cannot be used.
pub(super) fn config(
    check: Check,
    files: &Files,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let trust = match check {
        Check::Nothing => None,
        Check::Authority | Check::Name => Some(authorities(files.authorities.as_deref())?),
    };
    let verifier = Verifier { trust, check, provider: Arc::clone(&provider) };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(versions)
        .map_err(TlsError::Versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let (Some(certificate), Some(key)) = (&files.certificate, &files.key) else {
        if files.certificate.is_some() || files.key.is_some() {
            tracing::warn!("sslcert and sslkey have an effect only together");
        }
        return Ok(builder.with_no_client_auth());
    };

    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
    let chain = chain.map_err(|error| TlsError::Unreadable(certificate.clone(), error))?;
    let private_key = PrivateKeyDer::from_pem_file(key)
        .map_err(|error| TlsError::Unreadable(key.clone(), error))?;
    let signing_key = provider
        .key_provider
        .load_private_key(private_key)
        .map_err(|error| TlsError::Refused(key.clone(), error))?;
    let identity = CertifiedKey::new(chain, signing_key);
    match identity.keys_match() {
        // It is for the server to judge a certificate that the library cannot read, such as X.509 version 1.
        Ok(()) | Err(Error::InvalidCertificate(_)) => {
            Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
        }
        Err(error) => Err(TlsError::Refused(certificate.clone(), error)),
    }
}

/// The authorities in a file or text; else those of the system.
fn authorities(named: Option<&str>) -> Result<Arc<Trust>, TlsError> {
    let Some(named) = named.filter(|named| *named != SYSTEM) else {
        return Trust::system_now().map_err(TlsError::SystemAuthorities);
    };
    let read: Result<Vec<_>, _> = if named.contains("-----BEGIN") {
        CertificateDer::pem_slice_iter(named.as_bytes()).collect()
    } else {
        CertificateDer::pem_file_iter(named).and_then(Iterator::collect)
    };
    // Inline PEM text is not quoted in errors: it may be long.
    let place = if named.contains('\n') { "the certificate" } else { named };
    let read = read.map_err(|error| TlsError::Unreadable(place.to_owned(), error))?;
    Trust::new(read).map_err(|_| TlsError::NoAuthority(place.to_owned()))
}

#[derive(Debug)]
struct Verifier {
    trust: Option<Arc<Trust>>,
    check: Check,
    provider: Arc<CryptoProvider>,
}

type VerifySignature = fn(
    &[u8],
    &CertificateDer<'_>,
    &DigitallySignedStruct,
    &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error>;

impl Verifier {
    /// Checks that the server has the key of its certificate, on which channel binding relies at every level. A
    /// certificate that is not verified may be one that `usual` cannot read, such as X.509 version 1.
    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
        usual: VerifySignature,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        if self.check != Check::Nothing || EndEntityCert::try_from(certificate).is_ok() {
            return usual(message, certificate, signed, algorithms);
        }

        let unreadable = Error::from(CertificateError::BadEncoding);
        let (_, read) =
            x509_parser::parse_x509_certificate(certificate).map_err(|_| unreadable.clone())?;
        let key = SubjectPublicKeyInfoDer::from(read.public_key().raw);
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| unreadable)?;
        let of_scheme = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut candidates = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
        if candidates
            .any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok())
        {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trust) = &self.trust else { return Ok(ServerCertVerified::assertion()) };
        match trust.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            // The name is checked last, so the chain is valid.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.check != Check::Name => Ok(ServerCertVerified::assertion()),
            outcome => outcome,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, certificate, signed, verify_tls12_signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, certificate, signed, verify_tls13_signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
