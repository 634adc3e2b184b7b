//! [`Enrolments`]: the certificates that this host has from a remote authority, in its own store.

use crate::{
    Credentials, Refused, SealKey, fingerprint,
    tables::{ENROLLED, EnrolledRow},
};
use outrigger_kernel::{Deadline, namespace_or_default};
use outrigger_keyspace::{Direction, Space, TransactError, Tx};
use rustls::pki_types::CertificateDer;
use std::time::Duration;

/// How long a commit is retried on conflicts.
const COMMIT_WITHIN: Duration = Duration::from_secs(5);

/// Why stored credentials cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum EnrolmentsError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] TransactError<Refused>),
    /// The credentials have no certificate.
    #[error("no certificate")]
    NoCertificate,
    /// The private key could not be sealed.
    #[error(transparent)]
    Sealing(#[from] Refused),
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
    pub async fn get(
        &self,
        namespace: &str,
        app_id: &str,
    ) -> Result<Option<Enrolled>, EnrolmentsError> {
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
    pub async fn all(&self) -> Result<Vec<Enrolled>, EnrolmentsError> {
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
    pub async fn put(&self, enrolled: &Enrolled) -> Result<(), EnrolmentsError> {
        let Enrolled { authority, credentials } = enrolled;
        let leaf = credentials.chain.first().ok_or(EnrolmentsError::NoCertificate)?;
        let sealed_key = self.seal.seal(credentials.key.secret_der(), &fingerprint(leaf))?;
        let bytes = |list: &[CertificateDer<'_>]| list.iter().map(|der| der.to_vec()).collect();
        let row = EnrolledRow {
            authority: authority.clone(),
            chain: bytes(&credentials.chain),
            bundle: bytes(&credentials.bundle),
            sealed_key,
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

    async fn transact<T, F, Fut>(&self, body: F) -> Result<T, EnrolmentsError>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<Refused>>>,
    {
        let deadline = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
        let (value, _) = self.space.transact(deadline, body).await?;
        Ok(value)
    }
}
