//! The verification of a server's certificate, for the HTTP client and for connectors.

use super::tls_setup::{BadTls, builder, certificates, provider};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use std::sync::{Arc, OnceLock};

/// Accepts a certificate that one of its authorities has signed, or that is itself one of them. Either must be valid now, and
/// for the server's name.
#[derive(Clone, Debug)]
pub struct Trust {
    chains: Arc<WebPkiServerVerifier>,
    authorities: Arc<[CertificateDer<'static>]>,
    other_names: Vec<ServerName<'static>>,
}

impl Trust {
    /// Trusts those of `authorities` that can be read.
    ///
    /// # Errors
    /// [`BadTls::RootCa`] if none can.
    pub fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Arc<Self>, BadTls> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(|_| BadTls::RootCa("it is not an X.509 certificate".to_owned()))?;
        Ok(Arc::new(Self { chains, authorities: authorities.into(), other_names: Vec::new() }))
    }

    /// Trusts the authorities in PEM text.
    ///
    /// # Errors
    /// [`BadTls::RootCa`] if it has none, or one that cannot be read.
    pub fn from_pem(pem: &[u8]) -> Result<Arc<Self>, BadTls> {
        let authorities = certificates(pem).map_err(|error| BadTls::RootCa(error.to_string()))?;
        for authority in &authorities {
            let added = RootCertStore::empty().add(authority.clone());
            added.map_err(|error| BadTls::RootCa(error.to_string()))?;
        }
        Self::new(authorities)
    }

    /// Trusts the system's authorities. They are loaded once: that takes several milliseconds, and they rarely change.
    ///
    /// # Errors
    /// [`BadTls::NoRoots`] if the system has none.
    pub fn system() -> Result<Arc<Self>, BadTls> {
        static SYSTEM: OnceLock<Arc<Trust>> = OnceLock::new();
        if let Some(loaded) = SYSTEM.get() {
            return Ok(Arc::clone(loaded));
        }
        let loaded = Self::system_now()?;
        Ok(Arc::clone(SYSTEM.get_or_init(|| loaded)))
    }

    /// Like [`Trust::system`], but reads the authorities again.
    ///
    /// # Errors
    /// [`BadTls::NoRoots`] if the system has none.
    pub fn system_now() -> Result<Arc<Self>, BadTls> {
        let found = rustls_native_certs::load_native_certs();
        let reasons: Vec<String> = found.errors.iter().map(ToString::to_string).collect();
        Self::new(found.certs).map_err(|_| BadTls::NoRoots(reasons.join(", ")))
    }

    /// A copy that also accepts a certificate for one of `names`: for drivers that know the nodes of a cluster only by address.
    #[must_use]
    pub fn or_names(&self, names: Vec<ServerName<'static>>) -> Arc<Self> {
        Arc::new(Self { other_names: names, ..self.clone() })
    }

    /// The configuration of a client that has no certificate of its own.
    ///
    /// # Errors
    /// If the cryptography provider supports no version of TLS.
    pub fn config(self: Arc<Self>) -> Result<ClientConfig, BadTls> {
        Ok(builder()?.dangerous().with_custom_certificate_verifier(self).with_no_client_auth())
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        let other = self
            .other_names
            .iter()
            .find(|other_name| verify_server_name(&parsed, other_name).is_ok());
        let name = other.unwrap_or(name);
        if !self.authorities.iter().any(|authority| authority[..] == own[..]) {
            return self.chains.verify_server_cert(own, intermediates, name, ocsp, now);
        }

        // `openssl req -x509` marks a self-signed certificate as an authority, which the library refuses for a server.
        check_validity(own, now)?;
        // Last, as in the library: a caller that tolerates a wrong name relies on all else having been checked.
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

fn check_validity(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let (_, read) = x509_parser::parse_x509_certificate(certificate)
        .map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < read.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > read.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{CertificateDer, ServerCertVerifier, ServerName, Trust, UnixTime};
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
    use std::time::Duration;

    const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

    /// As `openssl req -x509` makes it, valid from 2020 to 2030.
    fn self_signed(name: &str) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2030, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    fn accepts(trust: &Trust, certificate: &CertificateDer<'_>, name: &str, year: u32) -> bool {
        let name = ServerName::try_from(name).unwrap();
        let now = UnixTime::since_unix_epoch(YEAR * (year - 1970));
        trust.verify_server_cert(certificate, &[], &name, &[], now).is_ok()
    }

    #[test]
    fn a_certificate_that_is_the_authority_needs_the_right_name_and_time() {
        let own = self_signed("db.test");
        let trust = Trust::new(vec![own.clone()]).unwrap();
        assert!(accepts(&trust, &own, "db.test", 2025));
        assert!(!accepts(&trust, &own, "other.test", 2025));
        assert!(!accepts(&trust, &own, "db.test", 2019));
        assert!(!accepts(&trust, &own, "db.test", 2031));
        assert!(!accepts(&trust, &self_signed("db.test"), "db.test", 2025));
    }

    #[test]
    fn another_name_stands_for_the_address_but_not_for_the_authority() {
        let all = ["db.test", "192.0.2.1", "other.test"].map(self_signed);
        let names = vec![ServerName::try_from("db.test").unwrap()];
        let trust = Trust::new(all.to_vec()).unwrap().or_names(names);
        assert_eq!(all.map(|own| accepts(&trust, &own, "192.0.2.1", 2025)), [true, true, false]);
        assert!(!accepts(&trust, &self_signed("db.test"), "192.0.2.1", 2025));
    }
}
