//! Client certificates: who may issue them, and who a client with one is.

use super::files::{TlsError, read_file};
use crate::identity::Identity;
use aws_lc_rs::digest::{SHA256, digest};
use outrigger_resources::gateway::ClientValidation;
use rustls::{
    RootCertStore,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, pem::PemObject},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use serde_json::json;
use std::{path::Path, sync::Arc};
use x509_parser::extensions::GeneralName;

/// The content of the files `ca.crt` of a port.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Authorities {
    roots: Vec<CertificateDer<'static>>,
    is_optional: bool,
}

impl Authorities {
    pub(super) fn read(
        tls_dir: &Path,
        validation: Option<&ClientValidation>,
    ) -> Result<Self, TlsError> {
        let Some(validation) = validation else { return Ok(Self::default()) };
        let mut roots = Vec::new();
        for folder in validation.authorities.iter().map(|name| tls_dir.join(name)) {
            // Other gateways read this file, so its owner would believe that it is in force.
            if folder.join("ca.crl").exists() {
                return Err(TlsError::RevocationList);
            }
            roots.extend(Self::parse(read_file(folder.join("ca.crt"))?)?.roots);
        }
        Ok(Self { roots, is_optional: validation.is_optional })
    }

    pub(super) fn parse(content: Vec<u8>) -> Result<Self, TlsError> {
        let found: Vec<_> = CertificateDer::pem_slice_iter(&content).collect::<Result<_, _>>()?;
        // Without PEM the file is taken for DER. So an empty one is an error later, and not an open port.
        let roots = if found.is_empty() { vec![content.into()] } else { found };
        Ok(Self { roots, is_optional: false })
    }

    pub(super) fn verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
        if self.roots.is_empty() {
            return Ok(WebPkiClientVerifier::no_client_auth());
        }
        let mut roots = RootCertStore::empty();
        for root in &self.roots {
            roots.add(root.clone()).map_err(|_| TlsError::NoCertificate)?;
        }
        let builder = WebPkiClientVerifier::builder_with_provider(
            Arc::new(roots),
            Arc::new(default_provider()),
        );
        Ok(if self.is_optional { builder.allow_unauthenticated() } else { builder }.build()?)
    }
}

/// The holder of a certificate that has been verified.
pub(crate) fn holder(certificate: &CertificateDer<'_>) -> Option<Identity> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let extension = parsed.subject_alternative_name().ok().flatten();
    let names: Vec<&str> = extension
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(text) | GeneralName::URI(text) | GeneralName::RFC822Name(text) => {
                Some(*text)
            }
            _ => None,
        })
        .collect();

    // Certificates of workloads often differ only in their alternative names.
    let subject = match (parsed.subject().iter_common_name().next(), names.first()) {
        (None, Some(name)) => (*name).to_owned(),
        _ => parsed.subject().to_string(),
    };
    let fingerprint: String =
        digest(&SHA256, certificate).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    // The claim `iss` would tell idempotency keys that the request's bearer token has been verified.
    Some(Identity::of(
        json!({"sub": subject, "issuer": parsed.issuer().to_string(), "names": names, "sha256": fingerprint}),
    ))
}
