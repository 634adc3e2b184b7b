//! The certificate of an app, replaced while it is in use: new connections use the new one, and open ones stay
//! as long as their root is trusted.

use crate::{
    HostCredential, Identity, Refused, RootStatus, SealKey, Trust, Usage,
    authority::tables::{ENROLLED, EnrolledRow},
    fingerprint, tls,
    trust::{leaf_of, times_of},
};
use arc_swap::ArcSwap;
use outrigger_kernel::{Deadline, Wall, World, namespace_or_default};
use outrigger_keyspace::{Direction, Space, TransactError, Tx};
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::watch;

/// How long a commit is retried on conflicts.
const COMMIT_WITHIN: Duration = Duration::from_secs(5);

/// A key, its certificate, and the roots to trust.
#[derive(Clone)]
pub struct Credentials {
    identity: Identity,
    key: Arc<PrivateKeyDer<'static>>,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    bundle: Vec<CertificateDer<'static>>,
    skew: Duration,
}

impl Credentials {
    /// Credentials from a PKCS#8 key, its certificate chain, and the roots.
    ///
    /// # Errors
    /// When there is no certificate, or it names no app. The chain is verified only when it is used.
    pub fn new(
        key: Vec<u8>,
        chain: Vec<CertificateDer<'static>>,
        bundle: Vec<CertificateDer<'static>>,
        skew: Duration,
    ) -> Result<Self, Refused> {
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key));
        Self::of(key, chain, bundle, skew)
    }

    fn of(
        key: PrivateKeyDer<'static>,
        chain: Vec<CertificateDer<'static>>,
        bundle: Vec<CertificateDer<'static>>,
        skew: Duration,
    ) -> Result<Self, Refused> {
        let leaf = chain.first().ok_or(Refused::NoCertificate)?;
        let identity = Identity::parse(&leaf_of(leaf)?.uri)?;
        Ok(Self { identity, key: Arc::new(key), chain, bundle, skew })
    }

    /// Credentials from a key, a certificate chain and roots in PEM format.
    ///
    /// # Errors
    /// When one of them cannot be read, or the certificate names no app.
    pub fn from_pem(
        key: &[u8],
        chain: &[u8],
        bundle: &[u8],
        skew: Duration,
    ) -> Result<Self, Refused> {
        let unreadable =
            |what: &str, error: &dyn fmt::Display| Refused::Unreadable(format!("{what}: {error}"));
        let key = PrivateKeyDer::from_pem_slice(key);
        let key = key.map_err(|error| unreadable("the key", &error))?;
        let all = |what: &str, pem: &[u8]| {
            let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
            read.map_err(|error| unreadable(what, &error))
        };
        Self::of(key, all("the certificate", chain)?, all("the roots", bundle)?, skew)
    }

    /// The identity it proves.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The credential of a named host that it stands for, if any.
    #[must_use]
    pub fn host(&self) -> Option<HostCredential> {
        HostCredential::of(self.chain.first()?)
    }

    /// The tolerated clock skew.
    #[must_use]
    pub fn skew(&self) -> Duration {
        self.skew
    }

    /// Key, chain and roots as PEM texts.
    #[must_use]
    pub fn to_pem(&self) -> [String; 3] {
        let key = pem("PRIVATE KEY", self.key.secret_der());
        let all = |list: &[CertificateDer<'_>]| {
            list.iter().map(|der| pem("CERTIFICATE", der)).collect::<String>()
        };
        [key, all(&self.chain), all(&self.bundle)]
    }

    /// The roots that the app trusts.
    ///
    /// # Errors
    /// When one of them cannot be read.
    pub fn roots(&self) -> Result<Vec<RootStatus>, Refused> {
        self.bundle.iter().map(|der| RootStatus::trusted(der)).collect()
    }

    /// The start and end of the certificate's validity period.
    ///
    /// # Errors
    /// When the certificate cannot be read.
    pub fn span(&self) -> Result<(Wall, Wall), Refused> {
        let leaf = self.chain.first().ok_or(Refused::NoCertificate)?;
        let times = times_of(leaf)?;
        let wall = crate::authority::wall;
        Ok((wall(times.not_before), wall(times.not_after)))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({})", self.identity)
    }
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, der), config)
}

/// The identity of one app of this process, with its current certificate.
pub struct Workload {
    current: ArcSwap<Current>,
    pub(crate) replaced: watch::Sender<()>,
    world: Arc<dyn World>,
}

pub(crate) struct Current {
    pub(crate) credentials: Credentials,
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) trust: Trust,
    span: (Wall, Wall),
    /// When the certificate was installed.
    since: Wall,
}

impl Workload {
    /// A workload that authenticates with `credentials`.
    ///
    /// # Errors
    /// [`Refused`] when a host that trusts the same roots would refuse them.
    pub fn new(credentials: Credentials, world: Arc<dyn World>) -> Result<Arc<Self>, Refused> {
        let current = verified(credentials, &*world)?;
        let replaced = watch::Sender::default();
        Ok(Arc::new(Self { current: ArcSwap::from_pointee(current), replaced, world }))
    }

    /// Uses `credentials` for new connections.
    ///
    /// # Errors
    /// When the credentials would be refused, or belong to another app. The previous ones then stay in use.
    pub fn replace(&self, credentials: Credentials) -> Result<(), Refused> {
        let new = verified(credentials, &*self.world)?;
        let old = self.identity();
        let identity = &new.credentials.identity;
        if !identity.is_app(old.namespace(), old.app_id()) {
            let expected = old.to_string();
            let found = identity.to_string();
            return Err(Refused::OtherIdentity { expected, found });
        }
        self.current.store(Arc::new(new));
        self.replaced.send_replace(());
        Ok(())
    }

    /// Stops trusting the roots that `trusted` lacks, unless `current` has been replaced, or depends on one of them.
    pub(crate) fn keep_roots(&self, current: &Arc<Current>, trusted: &[Vec<u8>]) {
        let mut credentials = current.credentials.clone();
        credentials.bundle.retain(|root| trusted.iter().any(|trusted| **trusted == **root));
        if credentials.bundle.len() < current.credentials.bundle.len()
            && let Ok(new) = verified(credentials, &*self.world)
        {
            self.current
                .compare_and_swap(current, Arc::new(Current { since: current.since, ..new }));
            self.replaced.send_replace(());
        }
    }

    /// Waits until the peer that has just authenticated with `chain` leads to no trusted root any more. The expiry of its
    /// certificate does not count.
    pub fn distrusted(
        self: &Arc<Self>,
        chain: &[CertificateDer<'static>],
    ) -> impl Future<Output = Refused> + Send + 'static + use<> {
        let own = Arc::clone(self);
        let chain = chain.to_vec();
        let at = self.now();
        async move {
            let mut replaced = own.replaced.subscribe();
            loop {
                let verify = |usage| own.current().trust.app(&chain, usage, at);
                let verified = verify(Usage::Client).or_else(|_| verify(Usage::Server));
                if let Err(refused @ Refused::Untrusted(_)) = verified {
                    return refused;
                }
                // The sender lives as long as `own`.
                let _open = replaced.changed().await;
            }
        }
    }

    /// The identity it proves.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.current.load().credentials.identity.clone()
    }

    /// The current credentials.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.current.load().credentials.clone()
    }

    /// When the current certificate expires.
    #[must_use]
    pub fn expires(&self) -> Wall {
        self.current.load().span.1
    }

    /// When to renew the certificate: after two thirds of the lifetime that was left when it was installed.
    #[must_use]
    pub fn renew_at(&self) -> Wall {
        let current = self.current.load();
        let to = current.span.1;
        let since = current.since;
        since.plus(to.since(since) / 3 * 2)
    }

    pub(crate) fn now(&self) -> Wall {
        self.world.wall()
    }

    pub(crate) fn current(&self) -> Arc<Current> {
        self.current.load_full()
    }
}

fn verified(credentials: Credentials, world: &dyn World) -> Result<Current, Refused> {
    let identity = &credentials.identity;
    let trust = Trust::new(identity.trust_domain(), &credentials.bundle, credentials.skew)?;
    let key = tls::certified(&credentials.key, credentials.chain.clone())?;
    let now = world.wall();
    for usage in [Usage::Client, Usage::Server] {
        trust.app(&credentials.chain, usage, now)?;
    }
    let span = credentials.span()?;
    Ok(Current { credentials, key, trust, span, since: now })
}

impl fmt::Debug for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Workload({})", self.identity())
    }
}

/// Stored certificates from a remote authority, so that a restarted runtime need not join again.
#[derive(Clone, Debug)]
pub struct Enrolments {
    space: Space,
    seal: SealKey,
}

/// Credentials and the authority they came from.
#[derive(Clone, Debug)]
pub struct Enrolled {
    /// The address of the authority.
    pub authority: String,
    /// The credentials that the authority issued.
    pub credentials: Credentials,
}

impl Enrolments {
    /// The enrolments in `space`, whose keys are sealed with `seal`.
    #[must_use]
    pub fn new(space: Space, seal: SealKey) -> Self {
        Self { space, seal }
    }

    /// The stored credentials of an app; `None` if there are none, or they cannot be read.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn get(&self, namespace: &str, app_id: &str) -> Result<Option<Enrolled>, String> {
        let key = (namespace_or_default(namespace).to_owned(), app_id.to_owned());
        let body = async |tx: Tx| {
            let row = tx.get(&ENROLLED, &key).await?;
            Ok::<_, TransactError<Refused>>(row.map(|(row, _)| row))
        };
        Ok(self.transact(body).await?.and_then(|row| self.unseal(row)))
    }

    /// The first hundred stored credentials, without those that cannot be read.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn all(&self) -> Result<Vec<Enrolled>, String> {
        let body = async |tx: Tx| {
            let page = tx.scan(&ENROLLED.range(&()), 100, Direction::Forward).await?;
            let rows = page.entries.into_iter().map(|entry| ENROLLED.decode(entry.value.bytes));
            Ok::<_, TransactError<Refused>>(rows.collect::<Result<Vec<_>, _>>()?)
        };
        Ok(self.transact(body).await?.into_iter().filter_map(|row| self.unseal(row)).collect())
    }

    fn unseal(&self, row: EnrolledRow) -> Option<Enrolled> {
        let key = self.seal.open(&row.sealed_key, &fingerprint(row.chain.first()?))?;
        let certificates =
            |list: Vec<Vec<u8>>| list.into_iter().map(CertificateDer::from).collect();
        let chain = certificates(row.chain);
        let bundle = certificates(row.bundle);
        let skew = Duration::from_millis(row.skew_ms);
        let credentials = Credentials::new(key, chain, bundle, skew).ok()?;
        Some(Enrolled { authority: row.authority, credentials })
    }

    /// Stores credentials from an authority.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn put(&self, enrolled: &Enrolled) -> Result<(), String> {
        let Enrolled { authority, credentials } = enrolled;
        let leaf = credentials.chain.first().ok_or("no certificate")?;
        let sealed = self.seal.seal(credentials.key.secret_der(), &fingerprint(leaf));
        let bytes = |list: &[CertificateDer<'_>]| list.iter().map(|der| der.to_vec()).collect();
        let row = EnrolledRow {
            authority: authority.clone(),
            chain: bytes(&credentials.chain),
            bundle: bytes(&credentials.bundle),
            sealed_key: sealed.map_err(|error| error.to_string())?,
            skew_ms: u64::try_from(credentials.skew.as_millis()).unwrap_or(0),
        };
        let identity = &credentials.identity;
        let key = (identity.namespace().to_owned(), identity.app_id().to_owned());
        let body = async |tx: Tx| {
            tx.put(&ENROLLED, &key, &row, None);
            Ok::<_, TransactError<Refused>>(())
        };
        self.transact(body).await
    }

    async fn transact<T, F, Fut>(&self, body: F) -> Result<T, String>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<Refused>>>,
    {
        let deadline = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
        let done = self.space.transact(deadline, body).await;
        Ok(done.map_err(|error| error.to_string())?.0)
    }
}
