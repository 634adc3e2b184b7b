//! [`Credentials`]: a key with its certificates, as they are passed around and stored.

use crate::{
    HostCredential, Identity, Refused, RootStatus,
    crypto::pem,
    trust::{leaf_of, times_of, wall},
};
use outrigger_kernel::Wall;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, pem::PemObject};
use std::{fmt, sync::Arc, time::Duration};

/// A key, its certificate, and the roots to trust.
#[derive(Clone)]
pub struct Credentials {
    pub(crate) identity: Identity,
    pub(crate) key: Arc<PrivateKeyDer<'static>>,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) bundle: Vec<CertificateDer<'static>>,
    pub(crate) skew: Duration,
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
        let certificates = |what: &str, pem: &[u8]| {
            let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
            read.map_err(|error| unreadable(what, &error))
        };
        Self::of(
            key,
            certificates("the certificate", chain)?,
            certificates("the roots", bundle)?,
            skew,
        )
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
        let concatenated = |list: &[CertificateDer<'_>]| {
            list.iter().map(|der| pem("CERTIFICATE", der)).collect::<String>()
        };
        [key, concatenated(&self.chain), concatenated(&self.bundle)]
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
        Ok((wall(times.not_before), wall(times.not_after)))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({})", self.identity)
    }
}
