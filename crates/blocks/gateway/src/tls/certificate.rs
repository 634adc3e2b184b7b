//! [`Certificate`]: what a listener presents, and what is wrong with it.

use super::{
    files::{TlsError, read_file},
    issuer::Issuer,
};
use arc_swap::ArcSwapOption;
use outrigger_kernel::{StorageName, Wall};
use outrigger_server::{
    clock::rfc3339,
    problems::{ListedProblem, Severity},
};
use rustls::{
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// A certificate is reported this long before its end, but only in the last quarter of its life.
const WARNED_BEFORE: Duration = Duration::from_secs(14 * 86_400);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The files `tls.crt` and `tls.key` of this folder.
    Folder(PathBuf),
    Acme(Issuer),
}

#[derive(Debug)]
pub(crate) struct Certificate {
    pub(super) name: String,
    pub(super) source: Source,
    /// `None` until ACME has given one.
    pub(super) current: ArcSwapOption<Issued>,
    /// Why the last attempt to get a newer one has failed.
    pub(super) failure: ArcSwapOption<String>,
    /// Whether a task renews it by ACME.
    pub(super) is_renewed: AtomicBool,
}

/// A chain with its key.
#[derive(Debug)]
pub(super) struct Issued {
    pub(super) key: Arc<CertifiedKey>,
    pub(super) ends: Wall,
    lifetime: Duration,
    is_end_logged: AtomicBool,
}

impl Issued {
    pub(super) fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>()?;
        let key = CertifiedKey::from_der(
            chain,
            PrivateKeyDer::from_pem_slice(key)?,
            &default_provider(),
        )?;
        let (_, parsed) = x509_parser::parse_x509_certificate(key.end_entity_cert()?)
            .map_err(|_| TlsError::NoCertificate)?;
        let [begins, ends] = [parsed.validity.not_before, parsed.validity.not_after]
            .map(|time| Wall(u64::try_from(time.timestamp()).unwrap_or(0) * 1_000));
        Ok(Self {
            key: Arc::new(key),
            ends,
            lifetime: ends.since(begins),
            is_end_logged: AtomicBool::new(false),
        })
    }

    /// The time until the last third of its life, in which authorities ask for a renewal.
    pub(super) fn until_renewal(&self, now: Wall) -> Duration {
        self.ends.since(now).saturating_sub(self.lifetime / 3)
    }

    fn ends_soon(&self, now: Wall) -> bool {
        self.ends.since(now) <= WARNED_BEFORE.min(self.lifetime / 4)
    }
}

impl Certificate {
    pub(super) fn open(name: &str, source: Source) -> Result<Arc<Self>, TlsError> {
        let certificate = Self {
            name: name.to_owned(),
            source,
            current: ArcSwapOption::empty(),
            failure: ArcSwapOption::empty(),
            is_renewed: AtomicBool::new(false),
        };
        certificate.read_files()?;
        Ok(Arc::new(certificate))
    }

    fn read_files(&self) -> Result<(), TlsError> {
        if let Source::Folder(folder) = &self.source {
            self.present(Issued::from_pem(
                &read_file(folder.join("tls.crt"))?,
                &read_file(folder.join("tls.key"))?,
            )?);
            self.failure.store(None);
        }
        Ok(())
    }

    pub(super) fn present(&self, new: Issued) {
        if self.current.load().as_ref().is_none_or(|current| current.key.cert != new.key.cert) {
            tracing::info!(
                certificate = self.name,
                expires = rfc3339(new.ends),
                "a new certificate is in use"
            );
            self.current.store(Some(Arc::new(new)));
        }
    }

    /// Files that do not fit, as between the writes of the two, leave the old ones in use.
    pub(super) fn reload(&self, now: Wall) {
        if let Err(error) = self.read_files() {
            self.failure.store(Some(Arc::new(error.to_string())));
        }
        if let Some(current) = &*self.current.load()
            && current.ends_soon(now)
            && !current.is_end_logged.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                "the certificate {} is valid only until {}",
                self.name,
                rfc3339(current.ends)
            );
        }
    }

    pub(super) fn problems(&self, app: &StorageName, now: Wall) -> Vec<ListedProblem> {
        let name = &self.name;
        let current = self.current.load_full();
        let severity = if current.as_ref().is_some_and(|current| current.ends > now) {
            Severity::Warning
        } else {
            Severity::Error
        };
        let mut problems = Vec::new();
        if let Some(cause) = self.failure.load_full() {
            problems.push(match self.source {
                Source::Folder(_) => not_reloaded(app, &format!("the certificate {name}"), &cause),
                Source::Acme(_) => ListedProblem::new(
                    severity,
                    "certificate-not-issued",
                    app,
                    format!("no new certificate for {name} could be obtained"),
                )
                .cause(cause.to_string())
                .next(format!(
                    "the order is retried; it needs the store, the authority, and that http://{name}/ reaches this gateway. After a fix, another outrigger.dev/acme-email ends a long pause"
                )),
            });
        }

        if let Some(current) = current.filter(|current| current.ends_soon(now)) {
            let verb = if current.ends > now { "expires soon" } else { "has expired" };
            let problem = ListedProblem::new(
                severity,
                "certificate-expires",
                app,
                format!("the certificate {name} {verb}"),
            );
            problems.push(
                problem
                    .cause(format!("it is valid until {}", rfc3339(current.ends)))
                    .next("renew it; the gateway needs no restart"),
            );
        }
        problems
    }
}

pub(super) fn not_reloaded(app: &StorageName, what: &str, cause: &str) -> ListedProblem {
    ListedProblem::new(
        Severity::Warning,
        "certificate-not-reloaded",
        app,
        format!("the new files of {what} cannot be used"),
    )
    .cause(cause)
    .next("correct them; the old ones stay in use")
}
