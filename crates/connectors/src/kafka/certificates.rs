//! Certificates and keys in the form that librdkafka takes.

use outrigger_resources::{Issue, Settings};
use std::sync::LazyLock;

/// The authorities that this machine trusts, in PEM form: the same as for all other connections of the runtime.
pub(super) static SYSTEM_AUTHORITIES: LazyLock<String> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs().certs;
    found.iter().map(|der| pem::encode(&pem::Pem::new("CERTIFICATE", der.to_vec()))).collect()
});

/// The certificates of `caCert`.
pub(super) fn authorities(settings: &Settings<'_>) -> Result<Option<String>, Issue> {
    let malformed = || settings.malformed("caCert", "a certificate in PEM form");
    settings.text("caCert").map(|text| canonical_pem(text).ok_or_else(malformed)).transpose()
}

/// PEM text as OpenSSL reads it: without indentation, and with line breaks for the literal `\n` of environment variables.
pub(super) fn canonical_pem(text: &str) -> Option<String> {
    let parts =
        pem::parse_many(text.replace("\\n", "\n")).ok().filter(|blocks| !blocks.is_empty())?;
    Some(parts.iter().map(pem::encode).collect())
}
