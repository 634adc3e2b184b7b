//! What a process proves to the others of its cluster: that it knows the secret, or that it was given a key for one host.
//!
//! ```text
//!   secret --> node root --> a fresh key of each process that knows the secret     names: node, runtime
//!          '-> host root --> the key of one host, until it expires                 name:  runtime
//! ```
//!
//! The keys of both roots are derived from the secret, so trust between nodes needs neither the store nor a right clock. Only the
//! node root is trusted for a node, so a host cannot pose as one; and 0.2, which cannot revoke a host, does not know the host
//! root, and admits none.
//!
//! While the secret changes, a process trusts the roots of both secrets. Its certificate is then signed by a fresh intermediate key
//! that both node roots have signed, so processes with either secret alone accept it.

use super::PROTOCOL;
use aws_lc_rs::{hmac, signature::Ed25519KeyPair};
use outrigger_kernel::Wall;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519, PublicKeyData,
};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::verify_server_name,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName},
    server::{ParsedCertificate, WebPkiClientVerifier},
    version::TLS13,
};
use std::{error::Error, fmt, io, sync::Arc, time::Duration};

/// The name in the certificates of those who know the secret.
pub const SERVER_NAME: &str = "cluster.outrigger.internal";
/// The name in the certificates of all runtimes, also those with a [`HostKey`].
pub const RUNTIME_NAME: &str = "runtime.outrigger.internal";

pub(super) const NODE_ROOT: RootKind =
    RootKind { purpose: "outrigger cluster root", common_name: "Outrigger cluster" };
pub(super) const HOST_ROOT: RootKind =
    RootKind { purpose: "outrigger cluster host root", common_name: "Outrigger cluster hosts" };
/// The last second that a certificate can name, in the year 9999.
const SECONDS_MAX: u64 = 253_402_300_799;

pub(super) type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// One of the two roots of a secret.
#[derive(Clone, Copy)]
pub(super) struct RootKind {
    /// What its key is [derived](derive()) for.
    purpose: &'static str,
    common_name: &'static str,
}

/// Whom a client accepts as the server.
#[derive(Clone, Copy)]
enum Callees {
    Nodes,
    NodesAndHosts,
}

/// The credentials of a process in a cluster. `Debug` shows none of them.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// The cluster's secret.
    Secret {
        /// The secret.
        current: String,
        /// The one that it replaces, while some processes may know only that.
        previous: Option<String>,
    },
    /// The key of one host without data.
    Host(HostKey),
}

/// A key with which one host uses a cluster. The secret cannot be computed from it. All parts are DER.
#[derive(Clone, PartialEq, Eq)]
pub struct HostKey {
    /// The private key (PKCS#8).
    pub key: Vec<u8>,
    /// Its certificate.
    pub certificate: Vec<u8>,
    /// The root of the nodes.
    pub node_root: Vec<u8>,
    /// The root of the hosts.
    pub host_root: Vec<u8>,
}

impl HostKey {
    /// A new key in the cluster of `secret`, whose certificate has the common name `subject` and is valid until `expires`.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn issue(secret: &str, subject: &str, expires: Wall) -> io::Result<Self> {
        let issue = || -> Fallible<Self> {
            let (host_root, issuer) = root(secret, HOST_ROOT)?;
            let key = KeyPair::generate_for(&PKCS_ED25519)?;
            Ok(Self {
                certificate: host_leaf(subject, expires)?.signed_by(&key, &issuer)?.der().to_vec(),
                key: key.serialize_der(),
                node_root: root(secret, NODE_ROOT)?.0.to_vec(),
                host_root: host_root.to_vec(),
            })
        };
        issue().map_err(io::Error::other)
    }
}

impl Credentials {
    /// The settings for connections to a node, and for a node's port; both offer [`PROTOCOL`]. The client expects
    /// [`SERVER_NAME`]. The server admits hosts too, so it must ask [`is_node`] before it speaks that protocol.
    ///
    /// # Errors
    /// When the system has no random numbers, or a [`HostKey`] is damaged.
    pub fn for_nodes(&self) -> io::Result<(ClientConfig, ServerConfig)> {
        self.configs(PROTOCOL, Callees::Nodes).map_err(io::Error::other)
    }

    /// The settings for HTTP/2 between two runtimes, either of which may be a host. The client expects [`RUNTIME_NAME`].
    ///
    /// # Errors
    /// As [`Self::for_nodes`].
    pub fn for_calls(&self) -> io::Result<(ClientConfig, ServerConfig)> {
        self.configs(b"h2", Callees::NodesAndHosts).map_err(io::Error::other)
    }

    fn configs(&self, protocol: &[u8], callees: Callees) -> Fallible<(ClientConfig, ServerConfig)> {
        let Material { key, chain, node_roots, host_roots } = self.material()?;
        let roots = trusting(node_roots.iter().chain(&host_roots))?;
        let node_roots = trusting(&node_roots)?;
        let callee_roots = match callees {
            Callees::Nodes => node_roots,
            Callees::NodesAndHosts => roots.clone(),
        };
        let provider = provider();
        let key = || PrivatePkcs8KeyDer::from(key.clone()).into();
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(callee_roots)
            .with_client_auth_cert(chain.clone(), key())?;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(
                WebPkiClientVerifier::builder_with_provider(roots, provider).build()?,
            )
            .with_single_cert(chain, key())?;

        // A resumed session would outlive the certificate with which it began.
        server.send_tls13_tickets = 0;
        client.alpn_protocols = vec![protocol.to_vec()];
        server.alpn_protocols = vec![protocol.to_vec()];
        Ok((client, server))
    }

    fn material(&self) -> Fallible<Material> {
        match self {
            Self::Secret { current, previous } => {
                Material::of_secrets(current, previous.as_deref())
            }
            Self::Host(host) => Ok(Material {
                key: host.key.clone(),
                chain: vec![host.certificate.clone().into()],
                node_roots: vec![host.node_root.clone().into()],
                host_roots: vec![host.host_root.clone().into()],
            }),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

/// Whether the peer that has authenticated with `chain` knows the secret.
#[must_use]
pub fn is_node(chain: &[CertificateDer<'_>]) -> bool {
    let leaf = chain.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    leaf.zip(ServerName::try_from(SERVER_NAME).ok())
        .is_some_and(|(leaf, name)| verify_server_name(&leaf, &name).is_ok())
}

/// Derives 32 bytes from `secret`, different for each `purpose`.
#[must_use]
pub fn derive(secret: &str, purpose: &str) -> [u8; 32] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), purpose.as_bytes());
    std::array::from_fn(|at| tag.as_ref()[at])
}

/// What a process presents, and what it trusts.
pub(super) struct Material {
    pub(super) key: Vec<u8>,
    pub(super) chain: Vec<CertificateDer<'static>>,
    node_roots: Vec<CertificateDer<'static>>,
    host_roots: Vec<CertificateDer<'static>>,
}

impl Material {
    pub(super) fn of_secrets(current: &str, previous: Option<&str>) -> Fallible<Self> {
        let nodes = Signing::new(current, previous, NODE_ROOT)?;
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        Ok(Self {
            key: key.serialize_der(),
            chain: nodes.chain(&leaf(&[SERVER_NAME, RUNTIME_NAME])?, &key)?,
            node_roots: nodes.roots,
            host_roots: Signing::new(current, previous, HOST_ROOT)?.roots,
        })
    }
}

/// Signs for one kind of root: with the root itself, or while the secret changes, with a key that both roots have signed.
pub(super) struct Signing {
    pub(super) roots: Vec<CertificateDer<'static>>,
    intermediates: Vec<CertificateDer<'static>>,
    issuer: Issuer<'static, KeyPair>,
}

impl Signing {
    pub(super) fn new(current: &str, previous: Option<&str>, kind: RootKind) -> Fallible<Self> {
        let (current_root, issuer) = root(current, kind)?;
        let Some(previous) = previous else {
            return Ok(Self { roots: vec![current_root], intermediates: Vec::new(), issuer });
        };
        let (previous_root, previous_issuer) = root(previous, kind)?;
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let mut intermediate = authority("Outrigger");
        intermediate.not_before = rcgen::date_time_ymd(1970, 1, 1);
        Ok(Self {
            roots: vec![current_root, previous_root],
            intermediates: vec![
                intermediate.signed_by(&key, &issuer)?.into(),
                intermediate.signed_by(&key, &previous_issuer)?.into(),
            ],
            issuer: Issuer::new(intermediate, key),
        })
    }

    pub(super) fn chain(
        &self,
        leaf: &CertificateParams,
        key: &impl PublicKeyData,
    ) -> Fallible<Vec<CertificateDer<'static>>> {
        let mut chain = self.intermediates.clone();
        chain.insert(0, leaf.signed_by(key, &self.issuer)?.into());
        Ok(chain)
    }
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

pub(super) fn trusting(
    roots: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Fallible<Arc<RootCertStore>> {
    let mut store = RootCertStore::empty();
    for root in roots {
        store.add(CertificateDer::from(root.as_ref()))?;
    }
    Ok(Arc::new(store))
}

pub(super) fn host_leaf(subject: &str, expires: Wall) -> Fallible<CertificateParams> {
    let mut params = leaf(&[RUNTIME_NAME])?;
    params.distinguished_name.push(DnType::CommonName, subject);
    params.not_after =
        params.not_before + Duration::from_secs((expires.0 / 1_000).min(SECONDS_MAX));
    Ok(params)
}

fn root(
    secret: &str,
    kind: RootKind,
) -> Fallible<(CertificateDer<'static>, Issuer<'static, KeyPair>)> {
    let key = Ed25519KeyPair::from_seed_unchecked(&derive(secret, kind.purpose))?;
    let key = KeyPair::try_from(key.to_pkcs8v1()?.as_ref())?;
    let root = authority(kind.common_name);
    Ok((root.self_signed(&key)?.into(), Issuer::new(root, key)))
}

/// A certificate that may sign. Only a root's key and name are trusted, so its path length does not exclude an intermediate.
fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params
}

fn leaf(names: &[&str]) -> Fallible<CertificateParams> {
    let names: Vec<_> = names.iter().copied().map(str::to_owned).collect();
    let mut params = CertificateParams::new(names)?;
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::{Credentials, HostKey, RUNTIME_NAME, SERVER_NAME, is_node};
    use crate::tls::{
        Renewable,
        enrolment::{NewKey, Signer},
    };
    use outrigger_kernel::Wall;
    use rustls::{ClientConfig, ServerConfig};
    use std::sync::Arc;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    fn secret(current: &str, previous: Option<&str>) -> Credentials {
        Credentials::Secret { current: current.to_owned(), previous: previous.map(str::to_owned) }
    }

    fn host(secret: &str, expires: u64) -> Credentials {
        Credentials::Host(HostKey::issue(secret, "south", Wall(expires)).unwrap())
    }

    /// Whether the server takes the client for a node; `None` if either refuses the other.
    async fn meet(client: ClientConfig, server: ServerConfig, name: &'static str) -> Option<bool> {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (client, server) = tokio::join!(
            TlsConnector::from(Arc::new(client)).connect(name.try_into().unwrap(), near),
            TlsAcceptor::from(Arc::new(server)).accept(far)
        );
        client.ok()?;
        Some(is_node(server.ok()?.get_ref().1.peer_certificates()?))
    }

    async fn at_node(client: &Credentials, server: &Credentials) -> Option<bool> {
        meet(client.for_nodes().unwrap().0, server.for_nodes().unwrap().1, SERVER_NAME).await
    }

    async fn calls(client: &Credentials, server: &Credentials) -> Option<bool> {
        meet(client.for_calls().unwrap().0, server.for_calls().unwrap().1, RUNTIME_NAME).await
    }

    #[tokio::test]
    async fn processes_meet_if_they_share_one_secret() {
        let steps = [secret("old", None), secret("new", Some("old")), secret("new", None)];
        for (at, client) in steps.iter().enumerate() {
            for (other, server) in steps.iter().enumerate() {
                let expected = (at.abs_diff(other) < 2).then_some(true);
                assert_eq!(at_node(client, server).await, expected, "{at} to {other}");
                assert_eq!(calls(client, server).await, expected, "{at} to {other}");
            }
        }
    }

    #[tokio::test]
    async fn a_host_is_a_runtime_and_never_a_node() {
        let node = secret("one", None);
        let south = host("one", u64::MAX);
        assert_eq!(at_node(&south, &node).await, Some(false));
        assert_eq!(at_node(&node, &south).await, None);
        assert_eq!(at_node(&host("one", u64::MAX), &south).await, None);
        assert_eq!(calls(&node, &south).await, Some(true));
        assert_eq!(calls(&host("one", u64::MAX), &south).await, Some(false));
    }

    #[tokio::test]
    async fn a_renewal_changes_whom_the_same_settings_meet() {
        let NewKey { key, request } = NewKey::generate().unwrap();
        let issue = |current, previous, expires| {
            Signer::new(current, previous).unwrap().sign(&request, "pod", Wall(expires)).unwrap()
        };
        let own = Renewable::new(&key, &issue("old", None, u64::MAX)).unwrap();
        let (client, server) = own.configs().unwrap();
        for (issued, accepted_by) in [
            (issue("old", None, u64::MAX), &["old"][..]),
            (issue("old", None, 1_000), &[]),
            (issue("new", Some("old"), u64::MAX), &["old", "new"]),
            (issue("new", None, u64::MAX), &["new"]),
        ] {
            own.replace(&key, &issued).unwrap();
            for name in ["old", "new"] {
                let expected = accepted_by.contains(&name).then_some(false);
                let (_, node) = secret(name, None).for_calls().unwrap();
                let (caller, callee) = host(name, u64::MAX).for_calls().unwrap();
                assert_eq!(meet(client.clone(), node, SERVER_NAME).await, expected);
                assert_eq!(meet(client.clone(), callee, RUNTIME_NAME).await, expected);
                assert_eq!(meet(caller, server.clone(), RUNTIME_NAME).await, expected);
            }
        }
        assert_eq!(meet(client, server, SERVER_NAME).await, None);
    }

    #[tokio::test]
    async fn a_host_key_ends_with_its_expiry_and_with_its_secret() {
        assert_eq!(at_node(&host("old", 1_000), &secret("old", None)).await, None);
        let south = host("old", u64::MAX);
        assert_eq!(at_node(&south, &secret("new", Some("old"))).await, Some(false));
        assert_eq!(at_node(&south, &secret("new", None)).await, None);
    }
}
