//! The cryptographic primitives that the rest of the crate shares.

use crate::Refused;
use aws_lc_rs::{
    digest::{SHA256, digest},
    rand::{SecureRandom, SystemRandom},
};
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::{
    Error,
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs::default_provider},
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::CertifiedKey,
};
use std::sync::{Arc, OnceLock};

pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    Arc::clone(PROVIDER.get_or_init(|| Arc::new(default_provider())))
}

pub(crate) fn algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

/// A key with its certificate, if they belong together.
pub(crate) fn certified(
    key: &PrivateKeyDer<'static>,
    chain: Vec<CertificateDer<'static>>,
) -> Result<Arc<CertifiedKey>, Refused> {
    let mismatch = |error: Error| Refused::KeyMismatch(error.to_string());
    let key = provider().key_provider.load_private_key(key.clone_key()).map_err(mismatch)?;
    let certified = CertifiedKey::new(chain, key);
    certified.keys_match().map_err(mismatch)?;
    Ok(Arc::new(certified))
}

/// Random bytes for secrets.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Refused> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| Refused::BadRequest("the system has no random bytes".to_owned()))?;
    Ok(bytes)
}

/// The fingerprint of a certificate: the SHA-256 of its DER encoding.
#[must_use]
pub fn fingerprint(der: &[u8]) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest(&SHA256, der).as_ref());
    bytes
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, der), config)
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
