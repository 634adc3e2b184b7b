//! [`Issuer`]: the settings with which a certificate is ordered by ACME.

use super::files::{TlsError, read_file};
use outrigger_resources::gateway::Acme;
use std::path::Path;

/// Where the certificate of one host name comes from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Issuer {
    pub(super) hostname: String,
    pub(super) settings: Acme,
    pub(super) trusted_root: Option<Vec<u8>>,
}

impl Issuer {
    pub(super) fn new(hostname: &str, settings: &Acme, tls_dir: &Path) -> Result<Self, TlsError> {
        let trusted_root =
            settings.trusted_root.as_ref().map(|name| read_file(tls_dir.join(name).join("ca.crt")));
        Ok(Self {
            hostname: hostname.to_owned(),
            settings: settings.clone(),
            trusted_root: trusted_root.transpose()?,
        })
    }

    /// The name under which its account is stored.
    pub(super) fn account(&self) -> &str {
        self.settings.email.as_deref().unwrap_or_default()
    }
}
