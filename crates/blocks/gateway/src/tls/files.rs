//! Reads the files of certificates and authorities, and says what is wrong with them.

use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::json::without_bom;
use rustls::{pki_types::pem, server::VerifierBuilderError};
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(super) enum TlsError {
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: std::io::Error },
    #[error("a file is not in PEM format, or its key is encrypted: {0}")]
    Pem(#[from] pem::Error),
    #[error("a file has no valid X.509 certificate")]
    NoCertificate,
    #[error(
        "revocation lists are not supported: remove ca.crl, and keep clients out with allow in a RoutePolicy"
    )]
    RevocationList,
    #[error(transparent)]
    Key(#[from] rustls::Error),
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
}

impl TlsError {
    pub(super) fn of(self, what: &str) -> Failure {
        Failure::new("OUTR-0156", Exit::Usage, format!("{what} cannot be used"))
            .why(self)
            .help("correct its files, or name the folder that has them with --tls-dir")
    }
}

pub(super) fn read_file(path: PathBuf) -> Result<Vec<u8>, TlsError> {
    std::fs::read(&path)
        .map(|content| without_bom(&content).to_vec())
        .map_err(|error| TlsError::File { path, error })
}
