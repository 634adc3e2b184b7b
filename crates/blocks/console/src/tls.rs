//! The TLS configuration of the console's port.

use rustls::{
    ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject},
    },
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// Why the console's certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// This file cannot be read, or is not in PEM format.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, pem::Error),
    /// The chain in this file is invalid, or does not belong to the key.
    #[error("{}: {}", .0.display(), .1)]
    Unusable(PathBuf, rustls::Error),
}

/// Reads a certificate chain and its key from PEM files.
///
/// # Errors
/// When a file cannot be read, or the two do not belong together.
pub fn tls_config(chain: &Path, key: &Path) -> Result<Arc<ServerConfig>, CertificateError> {
    let certificates = CertificateDer::pem_file_iter(chain).and_then(Iterator::collect);
    let certificates =
        certificates.map_err(|error| CertificateError::File(chain.to_owned(), error))?;
    let key = PrivateKeyDer::from_pem_file(key)
        .map_err(|error| CertificateError::File(key.to_owned(), error))?;
    let builder = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions();
    let config = builder
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(certificates, key));
    let mut config = config.map_err(|error| CertificateError::Unusable(chain.to_owned(), error))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
