//! Client certificates: who may issue them, and who a client with one is.

use super::{TlsError, read_file};
use crate::identity::Identity;
use aws_lc_rs::digest::{SHA256, digest};
use outrigger_resources::gateway::ClientValidation;
use rustls::{
    RootCertStore,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, CertificateRevocationListDer, pem::PemObject},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use serde_json::json;
use std::{path::Path, sync::Arc};
use x509_parser::extensions::GeneralName;

/// The content of the files `ca.crt` and `ca.crl` of a port.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Authorities {
    roots: Vec<CertificateDer<'static>>,
    revocations: Vec<CertificateRevocationListDer<'static>>,
    /// The number of files that those come from.
    pub(super) revocation_files: usize,
    is_optional: bool,
}

/// The items of a PEM file, or else the file itself as DER. So a file that is neither is an error later, and not an empty list.
fn items<T: PemObject + From<Vec<u8>>>(content: Vec<u8>) -> Result<Vec<T>, TlsError> {
    let items: Vec<T> = T::pem_slice_iter(&content).collect::<Result<_, _>>()?;
    Ok(if items.is_empty() { vec![content.into()] } else { items })
}

impl Authorities {
    pub(super) fn read(
        tls_dir: &Path,
        validation: Option<&ClientValidation>,
    ) -> Result<Self, TlsError> {
        let Some(validation) = validation else { return Ok(Self::default()) };
        let mut all = Self { is_optional: validation.is_optional, ..Self::default() };
        for folder in validation.authorities.iter().map(|name| tls_dir.join(name)) {
            all.roots.extend(items(read_file(folder.join("ca.crt"))?)?);
            let revocations = folder.join("ca.crl");
            if revocations.exists() {
                all.revocation_files += 1;
                all.revocations.extend(items(read_file(revocations)?)?);
            }
        }
        // Only the first list of an issuer counts, so that has to be its newest.
        all.revocations.sort_by_cached_key(|list| {
            let parsed = x509_parser::parse_x509_crl(list).ok();
            std::cmp::Reverse(
                parsed.map(|(_, it)| (it.last_update().timestamp(), it.crl_number().cloned())),
            )
        });
        all.check_revocations()?;
        Ok(all)
    }

    /// The list of another authority would revoke nothing, and silently replace the right one.
    fn check_revocations(&self) -> Result<(), TlsError> {
        for list in &self.revocations {
            let (_, list) =
                x509_parser::parse_x509_crl(list).map_err(|_| TlsError::NoRevocationList)?;
            let mut roots =
                self.roots.iter().filter_map(|it| x509_parser::parse_x509_certificate(it).ok());
            if !roots.any(|(_, root)| root.subject().as_raw() == list.issuer().as_raw()) {
                return Err(TlsError::ForeignRevocationList(list.issuer().to_string()));
            }
        }
        Ok(())
    }

    /// The verifier trusts each as it is. So an intermediate authority that is revoked is left out here, with those below it.
    fn unrevoked_roots(&self) -> Result<Vec<&CertificateDer<'static>>, TlsError> {
        let mut roots = Vec::new();
        for root in &self.roots {
            let (_, parsed) =
                x509_parser::parse_x509_certificate(root).map_err(|_| TlsError::NoCertificate)?;
            roots.push((root, parsed));
        }
        let mut revoked = Vec::new();
        for (_, list) in
            self.revocations.iter().filter_map(|it| x509_parser::parse_x509_crl(it).ok())
        {
            revoked.extend(roots.extract_if(.., |(_, root)| {
                root.issuer().as_raw() == list.issuer().as_raw()
                    && list.iter_revoked_certificates().any(|it| *it.serial() == root.serial)
            }));
        }
        while let Some((_, issuer)) = revoked.pop() {
            revoked.extend(
                roots.extract_if(.., |(_, root)| {
                    root.issuer().as_raw() == issuer.subject().as_raw()
                }),
            );
        }
        Ok(roots.into_iter().map(|(root, _)| root).collect())
    }

    pub(super) fn verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
        if self.roots.is_empty() {
            return Ok(WebPkiClientVerifier::no_client_auth());
        }
        let mut roots = RootCertStore::empty();
        for root in self.unrevoked_roots()? {
            roots.add(root.clone()).map_err(|_| TlsError::NoCertificate)?;
        }
        let builder = WebPkiClientVerifier::builder_with_provider(
            Arc::new(roots),
            Arc::new(default_provider()),
        )
        .with_crls(self.revocations.clone())
        // Not every authority has a list.
        .allow_unknown_revocation_status();
        Ok(if self.is_optional { builder.allow_unauthenticated() } else { builder }.build()?)
    }
}

/// The holder of a certificate that has been verified.
pub(crate) fn holder(certificate: &CertificateDer<'_>) -> Option<Identity> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let extension = parsed.subject_alternative_name().ok().flatten();
    let names: Vec<&str> = extension
        .iter()
        .flat_map(|it| &it.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(it) | GeneralName::URI(it) | GeneralName::RFC822Name(it) => {
                Some(*it)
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
