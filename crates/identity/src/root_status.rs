//! [`RootStatus`]: a root certificate as the authority and its hosts show it.

use crate::{
    Refused,
    crypto::{hex, pem},
    fingerprint,
    trust::{times_of, wall},
};
use outrigger_kernel::Wall;
use rustls::pki_types::CertificateDer;

/// The status of a root certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootStatus {
    /// SHA-256 of the certificate.
    pub fingerprint: [u8; 32],
    /// Its certificate.
    pub certificate: Vec<u8>,
    /// Whether the root signs, is only trusted, or is retired.
    pub state: RootState,
    /// The start of the validity period.
    pub not_before: Wall,
    /// The end of the validity period.
    pub not_after: Wall,
}

/// The role of a root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RootState {
    /// The root signs new certificates.
    Signing,
    /// The root no longer signs, and is trusted until this time.
    TrustedUntil(Wall),
    /// The root is no longer trusted.
    Retired,
}

impl RootStatus {
    /// The status of a root as seen from a trust bundle: trusted until it expires.
    pub(crate) fn trusted(der: &CertificateDer<'_>) -> Result<Self, Refused> {
        let times = times_of(der)?;
        let not_before = wall(times.not_before);
        let not_after = wall(times.not_after);
        Ok(Self {
            fingerprint: fingerprint(der),
            certificate: der.to_vec(),
            state: RootState::TrustedUntil(not_after),
            not_before,
            not_after,
        })
    }

    /// Its certificate as a PEM text.
    #[must_use]
    pub fn pem(&self) -> String {
        pem("CERTIFICATE", &self.certificate)
    }

    /// The fingerprint in hexadecimal.
    #[must_use]
    pub fn hex(&self) -> String {
        hex(&self.fingerprint)
    }
}
