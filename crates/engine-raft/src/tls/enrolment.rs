//! Short-lived certificates for hosts that make their own key, and prove who they are by other means.
//!
//! Such a host begins with nothing but the public [roots of the nodes](Signer::node_roots). It is a host like one with a
//! [`HostKey`](super::HostKey): the same root signs its certificate.

use super::credentials::{
    Fallible, HOST_ROOT, Material, NODE_ROOT, Signing, host_leaf, provider, trusting,
};
use outrigger_kernel::Wall;
use rcgen::{CertificateParams, CertificateSigningRequestParams, KeyPair, PKCS_ED25519};
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer},
    version::TLS13,
};
use std::{io, sync::Arc};

/// The name in TLS (ALPN) of the only protocol that a node speaks with a client that has no certificate.
pub const PROTOCOL: &[u8] = b"outrigger-enrolment/1";

/// A new key. Both parts are DER.
pub struct NewKey {
    /// The private key (PKCS#8).
    pub key: Vec<u8>,
    /// The request for its certificate (PKCS#10).
    pub request: Vec<u8>,
}

impl NewKey {
    /// Makes one.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn generate() -> io::Result<Self> {
        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(io::Error::other)?;
        let request =
            CertificateParams::default().serialize_request(&key).map_err(io::Error::other)?;
        Ok(Self { key: key.serialize_der(), request: request.der().to_vec() })
    }
}

/// A host's certificate, and whom the host trusts. All parts are DER, and public.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// The certificate, followed by those that lead to a root.
    pub chain: Vec<Vec<u8>>,
    /// The roots of the nodes.
    pub node_roots: Vec<Vec<u8>>,
    /// The roots of the hosts.
    pub host_roots: Vec<Vec<u8>>,
}

/// A node's side of an enrolment.
pub struct Signer {
    hosts: Signing,
    node_roots: Vec<Vec<u8>>,
    server: Arc<ServerConfig>,
}

impl Signer {
    /// The signer with the `current` secret. Those who know only the `previous` secret accept its certificates too.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn new(current: &str, previous: Option<&str>) -> io::Result<Self> {
        let new = || -> Fallible<Self> {
            let material = Material::of_secrets(current, previous)?;
            let mut server = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(&[&TLS13])?
                .with_no_client_auth()
                .with_single_cert(material.chain, PrivatePkcs8KeyDer::from(material.key).into())?;
            server.alpn_protocols = vec![PROTOCOL.to_vec()];
            Ok(Self {
                hosts: Signing::new(current, previous, HOST_ROOT)?,
                node_roots: bytes_of(&Signing::new(current, previous, NODE_ROOT)?.roots),
                server: Arc::new(server),
            })
        };
        new().map_err(io::Error::other)
    }

    /// The certificates by which a host recognises the nodes. The same secrets always give the same bytes.
    #[must_use]
    pub fn node_roots(&self) -> &[Vec<u8>] {
        &self.node_roots
    }

    /// The settings for a connection that speaks [`PROTOCOL`]. They admit every client.
    #[must_use]
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.server)
    }

    /// A certificate with the common name `subject` that is valid until `expires`. Of `request`, only the key is used.
    ///
    /// # Errors
    /// If `request` is damaged, or not signed with its key.
    pub fn sign(&self, request: &[u8], subject: &str, expires: Wall) -> io::Result<Issued> {
        let sign = || -> Fallible<Issued> {
            let key = CertificateSigningRequestParams::from_der(&request.into())?.public_key;
            Ok(Issued {
                chain: bytes_of(&self.hosts.chain(&host_leaf(subject, expires)?, &key)?),
                node_roots: self.node_roots.clone(),
                host_roots: bytes_of(&self.hosts.roots),
            })
        };
        sign().map_err(io::Error::other)
    }
}

/// The settings with which a host speaks [`PROTOCOL`] to the nodes that have one of `node_roots`.
///
/// # Errors
/// If a root is damaged.
pub fn client(node_roots: &[Vec<u8>]) -> io::Result<ClientConfig> {
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .with_root_certificates(trusting(node_roots).map_err(io::Error::other)?)
        .with_no_client_auth();
    client.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(client)
}

fn bytes_of(certificates: &[CertificateDer<'_>]) -> Vec<Vec<u8>> {
    certificates.iter().map(|der| der.to_vec()).collect()
}
