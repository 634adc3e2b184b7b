//! TLS with a NATS server, verified as all other servers are.

use async_nats::ConnectOptions;
use outrigger_calls::{BoxError, Trust};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        ResolvesClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{
        WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
    },
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    sign::CertifiedKey,
};
use std::sync::Arc;

/// The client's certificate and key. They are read for each connection, because another program may renew them.
#[derive(Debug)]
struct ClientFiles {
    certificate: String,
    key: String,
}

/// The authorities of the system, which are read for each connection too, and only if the server asks for TLS.
#[derive(Debug)]
struct CurrentTrust(WebPkiSupportedAlgorithms);

/// With the `files` of a client's certificate and key, TLS is required.
pub(super) fn configure(
    options: ConnectOptions,
    files: Option<(&str, &str)>,
) -> Result<ConnectOptions, Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let trust = Arc::new(CurrentTrust(provider.signature_verification_algorithms));
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(trust);
    // Otherwise the client would pass over the other servers of a cluster that is reached by its IP addresses.
    let options = options.verify_discovered_servers_by_ip();
    let Some((certificate, key)) = files else {
        // Each server gets TLS if its URL says so, or if it asks for it.
        return Ok(options.tls_client_config(builder.with_no_client_auth()).tls_optional());
    };
    let files = Arc::new(ClientFiles { certificate: certificate.to_owned(), key: key.to_owned() });
    Ok(options.tls_client_config(builder.with_client_cert_resolver(files)).require_tls(true))
}

impl ServerCertVerifier for CurrentTrust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let trust = Trust::system_now().map_err(|_| CertificateError::UnknownIssuer)?;
        trust.verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

impl ClientFiles {
    fn read(&self) -> Result<CertifiedKey, BoxError> {
        let chain = CertificateDer::pem_file_iter(&self.certificate)?.collect::<Result<_, _>>()?;
        let key = PrivateKeyDer::from_pem_file(&self.key)?;
        Ok(CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider())?)
    }
}

impl ResolvesClientCert for ClientFiles {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let read = self.read().inspect_err(|error| {
            tracing::warn!(
                "the files of tls_client_cert and tls_client_key cannot be used: {error}"
            );
        });
        read.ok().map(Arc::new)
    }

    fn has_certs(&self) -> bool {
        true
    }
}
