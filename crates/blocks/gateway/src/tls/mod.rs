//! The TLS of a port. Certificates are chosen by the name that a client asks for, and files are read again when they change.

mod acme;
mod certificate;
mod clients;
mod files;
mod issuer;

pub(crate) use acme::CHALLENGE_PATH;
pub(crate) use clients::holder;

use crate::{
    matching::patterns,
    table::{Site, Table},
};
use arc_swap::{ArcSwap, ArcSwapOption};
use certificate::{Certificate, Issued, Source};
use clients::Authorities;
use files::TlsError;
use issuer::Issuer;
use outrigger_command::failure::Failure;
use outrigger_kernel::{StorageName, Wall, World};
use outrigger_resources::{gateway::ClientValidation, json::without_bom};
use outrigger_server::{Host, problems::ListedProblem};
use parking_lot::Mutex;
use rustls::{
    ServerConfig,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{ClientHello, ParsedCertificate, ResolvesServerCert, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio_util::sync::CancellationToken;

/// Whether a listener can use these as `tls.crt` and `tls.key`. No reason is given, since it could quote the key.
#[must_use]
pub fn is_certificate(chain: &[u8], key: &[u8]) -> bool {
    Issued::from_pem(without_bom(chain), without_bom(key)).is_ok()
}

/// Whether a listener can use this as `ca.crt`.
#[must_use]
pub fn is_authority(content: &[u8]) -> bool {
    Authorities::parse(without_bom(content).to_vec())
        .and_then(|authorities| authorities.verifier())
        .is_ok()
}

/// The certificates of a gateway, and its ports that have TLS.
#[derive(Debug, Default)]
pub(crate) struct Tls {
    folder: PathBuf,
    certificates: Vec<Arc<Certificate>>,
    ports: BTreeMap<SocketAddr, SecurePort>,
}

#[derive(Debug)]
struct SecurePort {
    resolver: Arc<Resolver>,
    validation: Option<ClientValidation>,
    current: ArcSwap<Configured>,
    /// Why the files of its authorities could not be used when they were last read.
    failure: ArcSwapOption<String>,
}

#[derive(Debug)]
struct Configured {
    authorities: Authorities,
    config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// The client certificates that have been verified since the files were last read.
    verified: Mutex<BTreeSet<Vec<u8>>>,
}

impl Tls {
    /// The certificates that `previous` has too are taken over.
    pub(crate) fn open(
        table: &Table,
        folder: &Path,
        previous: Option<&Self>,
    ) -> Result<Self, Failure> {
        let mut tls = Self { folder: folder.to_owned(), ..Self::default() };
        for (address, sites) in &table.ports {
            let Some(first) = sites.values().find(|site| site.is_secure()) else { continue };
            let by_host = sites
                .iter()
                .map(|(pattern, site)| Ok((pattern.clone(), tls.certificates_of(site, previous)?)));
            let resolver = Arc::new(Resolver(by_host.collect::<Result<_, Failure>>()?));
            let validation = first.options.client_validation.clone();
            let configured = Authorities::read(folder, validation.as_ref())
                .and_then(|authorities| Configured::new(authorities, &resolver));
            let configured = configured.map_err(|error| error.of(&authorities_of(address)))?;
            tls.ports.insert(
                *address,
                SecurePort {
                    resolver,
                    validation,
                    current: ArcSwap::new(configured),
                    failure: ArcSwapOption::empty(),
                },
            );
        }
        Ok(tls)
    }

    fn certificates_of(
        &mut self,
        site: &Site,
        previous: Option<&Self>,
    ) -> Result<Vec<Arc<Certificate>>, Failure> {
        let listener = &site.listener;
        let mut sources = Vec::from_iter(
            listener.certificates.iter().map(|name| (name, Source::Folder(self.folder.join(name)))),
        );
        if let Some(settings) = &site.options.acme {
            let issuer = Issuer::new(&listener.hostname, settings, &self.folder);
            sources.push((
                &listener.hostname,
                Source::Acme(
                    issuer.map_err(|error| error.of("the authority of the ACME directory"))?,
                ),
            ));
        }

        let open = |(name, source): (&String, Source)| {
            let find = |tls: &Self| {
                tls.certificates.iter().find(|certificate| certificate.source == source).cloned()
            };
            if let Some(existing) = find(self) {
                return Ok(existing);
            }
            let opened =
                previous.and_then(find).map_or_else(|| Certificate::open(name, source), Ok);
            let opened = opened.map_err(|error| error.of(&format!("the certificate {name}")))?;

            // A new directory, which may be mistyped, does not cost a name its certificate.
            let mut former = previous.into_iter().flat_map(|tls| &tls.certificates);
            if opened.current.load().is_none()
                && let Some(former) = former.find(|certificate| certificate.name == *name)
            {
                opened.current.store(former.current.load_full());
            }
            self.certificates.push(Arc::clone(&opened));
            Ok(opened)
        };
        sources.into_iter().map(open).collect()
    }

    /// `None` for a port without TLS.
    pub(crate) fn config(&self, port: &SocketAddr) -> Option<Arc<ServerConfig>> {
        Some(Arc::clone(&self.ports.get(port)?.current.load().config))
    }

    /// Whether a client with this chain, which may be empty, is let in now. Its connection may be older than the authorities in force.
    pub(crate) fn admits(
        &self,
        port: &SocketAddr,
        chain: &[CertificateDer<'_>],
        world: &dyn World,
    ) -> bool {
        let Some(port) = self.ports.get(port) else { return true };
        match chain.split_first() {
            None => port.validation.as_ref().is_none_or(|validation| validation.is_optional),
            Some((leaf, intermediates)) => {
                port.validation.is_some()
                    && port.current.load().verifies(leaf, intermediates, world.host_wall())
            }
        }
    }

    /// Starts a task for each certificate by ACME that has none.
    pub(crate) fn keep_renewed(&self, host: &Arc<Host>, stop: &CancellationToken) {
        for certificate in &self.certificates {
            acme::keep_renewed(host, certificate, stop);
        }
    }

    /// The response to a challenge for `hostname`, if it is one of this gateway's orders.
    pub(crate) async fn answer_challenge(
        &self,
        host: &Host,
        hostname: &str,
        token: &str,
    ) -> Option<String> {
        acme::answer_challenge(host, &self.certificates, hostname, token).await
    }

    pub(crate) fn reload(&self, now: Wall) {
        self.certificates.iter().for_each(|certificate| certificate.reload(now));
        for port in self.ports.values() {
            let reloaded =
                Authorities::read(&self.folder, port.validation.as_ref()).and_then(|new| {
                    if new != port.current.load().authorities {
                        port.current.store(Configured::new(new, &port.resolver)?);
                    }
                    Ok(())
                });

            if let Err(error) = &reloaded
                && port.failure.load().is_none()
            {
                tracing::warn!(%error, "the new files of an authority for clients cannot be used");
            }
            port.failure.store(reloaded.err().map(|error| Arc::new(error.to_string())));
            port.current.load().verified.lock().clear();
        }
    }

    pub(crate) fn problems(&self, app: &StorageName, now: Wall) -> Vec<ListedProblem> {
        let of_ports = self.ports.iter().filter_map(|(address, port)| {
            Some(certificate::not_reloaded(
                app,
                &authorities_of(address),
                &port.failure.load_full()?,
            ))
        });
        self.certificates
            .iter()
            .flat_map(|certificate| certificate.problems(app, now))
            .chain(of_ports)
            .collect()
    }
}

fn authorities_of(address: &SocketAddr) -> String {
    format!("the authority for clients of port {}", address.port())
}

impl Configured {
    fn new(authorities: Authorities, resolver: &Arc<Resolver>) -> Result<Arc<Self>, TlsError> {
        let verifier = authorities.verifier()?;
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_cert_resolver(Arc::clone(resolver) as _);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(Self {
            authorities,
            config: Arc::new(config),
            verifier,
            verified: Mutex::default(),
        }))
    }

    fn verifies(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Wall,
    ) -> bool {
        if self.verified.lock().contains(&**leaf) {
            return true;
        }
        let now = UnixTime::since_unix_epoch(now.since(Wall(0)));
        let is_valid = self.verifier.verify_client_cert(leaf, intermediates, now).is_ok();
        if is_valid {
            self.verified.lock().insert(leaf.to_vec());
        }
        is_valid
    }
}

/// The certificates of each listener of a port, by the pattern of its host name.
#[derive(Debug)]
struct Resolver(BTreeMap<String, Vec<Arc<Certificate>>>);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default();
        let keys = patterns(name)
            .find_map(|pattern| self.0.get(pattern))?
            .iter()
            .filter_map(|certificate| Some(Arc::clone(&certificate.current.load_full()?.key)));
        let has_name = |key: &Arc<CertifiedKey>| {
            let parsed = ParsedCertificate::try_from(key.cert.first()?).ok()?;
            rustls::client::verify_server_name(&parsed, &ServerName::try_from(name).ok()?).ok()
        };
        keys.min_by_key(|key| {
            (key.key.choose_scheme(hello.signature_schemes()).is_none(), has_name(key).is_none())
        })
    }
}
