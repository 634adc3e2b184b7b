//! The controller's certificates: one root in a Secret, and a certificate of each replica that never leaves its memory.
//!
//! A pod keeps the root that it was created with for its whole life, so the root does not expire.

use base64::{Engine, prelude::BASE64_STANDARD};
use outrigger_kernel::Wall;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use rustls::{ServerConfig, crypto::aws_lc_rs, pki_types::PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use time::OffsetDateTime;

const LIFETIME: Duration = Duration::from_hours(30 * 24);
const RENEW_AFTER: Duration = Duration::from_hours(24);
/// For clients whose clock is behind.
const BACKDATING: Duration = Duration::from_hours(24);
const CERTIFICATE_KEY: &str = "ca.crt";
const PRIVATE_KEY: &str = "ca.key";

/// Why no certificate could be made.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The root or its key is malformed.
    #[error(transparent)]
    Signing(#[from] rcgen::Error),
    /// TLS does not accept the result.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// The root certificate and its key, in PEM.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Root {
    pub(crate) certificate: String,
    key: String,
}

impl Root {
    pub(crate) fn generate() -> Result<Self, CertificateError> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "Outrigger controller root");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.not_after = date_time_ymd(9999, 1, 1);
        Ok(Self { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    pub(crate) fn of_secret(secret: &Value) -> Option<Self> {
        let text = |key: &str| {
            String::from_utf8(BASE64_STANDARD.decode(secret["data"][key].as_str()?).ok()?).ok()
        };
        Some(Self { certificate: text(CERTIFICATE_KEY)?, key: text(PRIVATE_KEY)? })
    }

    /// The field `data` of the Secret.
    pub(crate) fn secret_data(&self) -> Value {
        json!({ CERTIFICATE_KEY: self.bundle(), PRIVATE_KEY: BASE64_STANDARD.encode(&self.key) })
    }

    /// The `caBundle` of a webhook.
    pub(crate) fn bundle(&self) -> String {
        BASE64_STANDARD.encode(&self.certificate)
    }
}

/// What a replica serves TLS with.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) root: Root,
    pub(crate) tls: Arc<ServerConfig>,
    issued: Wall,
}

impl Credentials {
    pub(crate) fn issue(root: Root, host: &str, now: Wall) -> Result<Self, CertificateError> {
        let date = |time: Wall| OffsetDateTime::UNIX_EPOCH + Duration::from_millis(time.0);
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new([host.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, "Outrigger controller");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        params.not_before = date(now.minus(BACKDATING));
        params.not_after = date(now.plus(LIFETIME));

        let issuer = Issuer::from_ca_cert_pem(&root.certificate, KeyPair::from_pem(&root.key)?)?;
        let chain = vec![params.signed_by(&key, &issuer)?.der().clone()];
        let mut tls = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Self { root, tls: Arc::new(tls), issued: now })
    }

    /// Also true after the clock was set back, when the certificate may not be valid yet.
    pub(crate) fn is_due(&self, now: Wall) -> bool {
        now.distance(self.issued) >= RENEW_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::{Arc, Credentials, LIFETIME, Root, Wall, aws_lc_rs, json};
    use rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, UnixTime, pem::PemObject},
    };
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    const HOST: &str = "controller.system.svc";

    async fn is_trusted(credentials: &Credentials, root: &Root) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(root.certificate.as_bytes()).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (client, server) = tokio::io::duplex(1 << 16);
        let client = TlsConnector::from(Arc::new(config)).connect(HOST.try_into().unwrap(), client);
        let server = TlsAcceptor::from(Arc::clone(&credentials.tls)).accept(server);
        tokio::join!(client, server).0.is_ok()
    }

    #[tokio::test]
    async fn a_pod_trusts_certificates_that_are_renewed_from_the_secret() {
        let now = Wall(UnixTime::now().as_secs() * 1_000);
        let root = Root::generate().unwrap();
        let old = Credentials::issue(root.clone(), HOST, now.minus(LIFETIME * 2)).unwrap();
        assert!(old.is_due(now) && !is_trusted(&old, &root).await);
        let stored = Root::of_secret(&json!({ "data": root.secret_data() })).unwrap();
        let renewed = Credentials::issue(stored, HOST, now).unwrap();
        assert!(!renewed.is_due(now) && is_trusted(&renewed, &root).await);
        assert!(!is_trusted(&renewed, &Root::generate().unwrap()).await);
    }
}
