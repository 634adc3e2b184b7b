//! [`Renewable`]: TLS settings of a host whose certificate and roots are replaced while they are in use.

use super::{
    credentials::{Fallible, provider, trusting},
    enrolment::Issued,
};
use parking_lot::RwLock;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
    client::{
        ResolvesClientCert, Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    server::{
        ClientHello, ResolvesServerCert, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
    version::TLS13,
};
use std::{fmt, io, sync::Arc};

/// The credentials of an [enrolled](super::enrolment) host. Each handshake uses the latest ones, and open connections stay open.
pub struct Renewable(RwLock<Current>);

struct Current {
    key: Arc<CertifiedKey>,
    nodes: Arc<WebPkiServerVerifier>,
    callees: Arc<WebPkiServerVerifier>,
    callers: Arc<dyn ClientCertVerifier>,
}

impl Current {
    fn new(key: &[u8], issued: &Issued) -> Fallible<Self> {
        let chain = issued.chain.iter().cloned().map(CertificateDer::from).collect();
        let key = PrivatePkcs8KeyDer::from(key.to_vec());
        let nodes = trusting(&issued.node_roots)?;
        let all_roots = trusting(issued.node_roots.iter().chain(&issued.host_roots))?;
        let servers =
            |roots| WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
        Ok(Self {
            key: Arc::new(CertifiedKey::from_der(chain, key.into(), &provider())?),
            nodes: servers(nodes)?,
            callees: servers(Arc::clone(&all_roots))?,
            callers: WebPkiClientVerifier::builder_with_provider(all_roots, provider()).build()?,
        })
    }
}

impl Renewable {
    /// Begins with the private `key`, and what was `issued` for it.
    ///
    /// # Errors
    /// If they are damaged, or do not belong together.
    pub fn new(key: &[u8], issued: &Issued) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self(RwLock::new(Current::new(key, issued).map_err(io::Error::other)?))))
    }

    /// Goes on with another `key`.
    ///
    /// # Errors
    /// As [`Self::new`]. Nothing has changed then.
    pub fn replace(&self, key: &[u8], issued: &Issued) -> io::Result<()> {
        let next = Current::new(key, issued).map_err(io::Error::other)?;
        *self.0.write() = next;
        Ok(())
    }

    /// The settings for HTTP/2. The client accepts only a node under [`SERVER_NAME`](super::SERVER_NAME), and any runtime under
    /// [`RUNTIME_NAME`](super::RUNTIME_NAME).
    ///
    /// # Errors
    /// If the library lacks TLS 1.3.
    pub fn configs(self: &Arc<Self>) -> io::Result<(ClientConfig, ServerConfig)> {
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(self.clone())
            .with_client_cert_resolver(self.clone());
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(self.clone())
            .with_cert_resolver(self.clone());

        // A resumed session would go on with the certificate that was replaced.
        client.resumption = Resumption::disabled();
        server.send_tls13_tickets = 0;
        client.alpn_protocols = vec![b"h2".to_vec()];
        server.alpn_protocols = vec![b"h2".to_vec()];
        Ok((client, server))
    }
}

impl fmt::Debug for Renewable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Renewable")
    }
}

impl ResolvesClientCert for Renewable {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.read().key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for Renewable {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.read().key))
    }
}

impl ServerCertVerifier for Renewable {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let current = self.0.read();
        let verifier =
            if name.to_str() == super::RUNTIME_NAME { &current.callees } else { &current.nodes };
        verifier.verify_server_cert(leaf, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.read().callees.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.read().callees.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.read().callees.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Renewable {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.read().callers.verify_client_cert(leaf, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.read().callers.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.read().callers.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.read().callers.supported_verify_schemes()
    }
}
