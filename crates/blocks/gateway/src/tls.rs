//! Certificates: chosen by the name that a client asks for, and read again when their files change.

use crate::table::Site;
use arc_swap::ArcSwap;
use rustls::{
    ServerConfig,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    server::{ClientHello, ParsedCertificate, ResolvesServerCert},
    sign::CertifiedKey,
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

/// The files `tls.crt` and `tls.key` of one folder.
#[derive(Debug)]
pub(crate) struct Certificate {
    folder: PathBuf,
    key: ArcSwap<CertifiedKey>,
    /// Why the files could not be used when they were last read.
    pub(crate) failure: Mutex<Option<String>>,
}

fn read(folder: &Path) -> Result<CertifiedKey, String> {
    let (chain, key) = (folder.join("tls.crt"), folder.join("tls.key"));
    let certificates = CertificateDer::pem_file_iter(&chain)
        .and_then(Iterator::collect)
        .map_err(|error| format!("{}: {error}", chain.display()))?;
    let key = PrivateKeyDer::from_pem_file(&key)
        .map_err(|error| format!("{}: {error}", key.display()))?;
    CertifiedKey::from_der(certificates, key, &default_provider())
        .map_err(|error| format!("{}: {error}", folder.display()))
}

impl Certificate {
    pub(crate) fn load(folder: PathBuf) -> Result<Arc<Self>, String> {
        Ok(Arc::new(Self {
            key: ArcSwap::from_pointee(read(&folder)?),
            folder,
            failure: Mutex::default(),
        }))
    }

    /// Files that do not fit, as between the writes of the two, leave the old ones in use.
    pub(crate) fn reload(&self) {
        let result = read(&self.folder).map(|new| {
            if new.cert != self.key.load().cert {
                tracing::info!(folder = %self.folder.display(), "a new certificate is in use");
                self.key.store(Arc::new(new));
            }
        });
        *self.failure.lock().unwrap_or_else(PoisonError::into_inner) = result.err();
    }
}

/// The certificates of each listener of a port, by the pattern of its host name.
#[derive(Debug)]
struct Resolver(BTreeMap<String, Vec<Arc<Certificate>>>);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default();
        let all = crate::matching::patterns(name)
            .find_map(|it| self.0.get(it))?
            .iter()
            .map(|it| it.key.load_full());
        let has_name = |key: &Arc<CertifiedKey>| {
            let parsed = ParsedCertificate::try_from(key.cert.first()?).ok()?;
            rustls::client::verify_server_name(&parsed, &ServerName::try_from(name).ok()?).ok()
        };
        all.min_by_key(|key| {
            (key.key.choose_scheme(hello.signature_schemes()).is_none(), has_name(key).is_none())
        })
    }
}

/// `None` for a port without TLS.
pub(crate) fn configure(
    sites: &BTreeMap<String, Arc<Site>>,
    all: &BTreeMap<String, Arc<Certificate>>,
) -> Option<Arc<ServerConfig>> {
    let of_site = |site: &Site| {
        site.listener
            .certificates
            .iter()
            .filter_map(|name| all.get(name).cloned())
            .collect::<Vec<_>>()
    };
    let resolver =
        Resolver(sites.iter().map(|(pattern, site)| (pattern.clone(), of_site(site))).collect());
    resolver.0.values().flatten().next()?;
    let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions();
    let mut config = builder
        .expect("the provider has the default versions")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Some(Arc::new(config))
}
