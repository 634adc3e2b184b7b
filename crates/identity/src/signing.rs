//! X.509 certificate issuance: roots, cross-signatures between successive roots, and leaves.
//!
//! A new root is also signed by the previous one, and its leaves carry that cross-signature in their chain. A host that
//! does not have the new root yet trusts them through the old root, so hosts need not switch at the same time.

use crate::{
    HostCredential, Identity, Refused,
    crypto::{hex, random},
    id::of_authority,
    trust::seconds,
};
use outrigger_kernel::Wall;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
};
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer, PrivatePkcs8KeyDer};
use std::time::Duration;
use time::OffsetDateTime;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

/// Certificates are backdated by this much, for hosts whose clocks are behind.
const BACKDATED: Duration = Duration::from_secs(60);

/// The path length constraint of a root: the maximum number of successors that chain to it.
const PATH_LENGTH_MAX: u8 = 4;

/// A root with its key.
pub(crate) struct RootKey {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) key: Vec<u8>,
}

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) from: Wall,
    pub(crate) lasts: Duration,
}

fn failed(error: impl std::fmt::Display) -> Refused {
    Refused::BadRequest(error.to_string())
}

fn at(seconds: i64) -> Result<OffsetDateTime, Refused> {
    OffsetDateTime::from_unix_timestamp(seconds).map_err(failed)
}

fn base_params(span: Span) -> Result<CertificateParams, Refused> {
    let from = seconds(span.from);
    let mut params = CertificateParams::default();
    params.not_before = at(from.saturating_sub(BACKDATED.as_secs().cast_signed()))?;
    params.not_after = at(from.saturating_add(i64::try_from(span.lasts.as_secs()).unwrap_or(0)))?;
    let mut serial = random::<16>()?;
    // Positive, and of fixed length.
    serial[0] = serial[0] & 0x7f | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.distinguished_name = DistinguishedName::new();
    // RFC 5280 section 4.2.1.1 asks for it wherever there is an issuer.
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn authority_params(
    name: DistinguishedName,
    trust_domain: &str,
    span: Span,
    path_length: u8,
) -> Result<CertificateParams, Refused> {
    let mut params = base_params(span)?;
    params.distinguished_name = name;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let uri = format!("spiffe://{trust_domain}").try_into().map_err(failed)?;
    params.subject_alt_names = vec![SanType::URI(uri)];
    Ok(params)
}

/// A new root for `trust_domain`.
pub(crate) fn root(trust_domain: &str, span: Span) -> Result<RootKey, Refused> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "Outrigger");
    // Root names must be unique, because chains are built by name.
    let number = hex(&random::<4>()?);
    name.push(DnType::CommonName, format!("{trust_domain} root {number}"));
    let params = authority_params(name, trust_domain, span, PATH_LENGTH_MAX)?;
    let certificate = params.self_signed(&key).map_err(failed)?;
    Ok(RootKey { der: certificate.der().clone(), key: key.serialize_der() })
}

fn issuer(root: &RootKey) -> Result<Issuer<'static, KeyPair>, Refused> {
    let key = KeyPair::try_from(&PrivatePkcs8KeyDer::from(&root.key[..])).map_err(failed)?;
    Issuer::from_ca_cert_der(&root.der, key).map_err(failed)
}

/// `new` signed by `old`, for hosts that have only `old`.
pub(crate) fn crossed(
    old: &RootKey,
    new: &RootKey,
    trust_domain: &str,
    span: Span,
) -> Result<CertificateDer<'static>, Refused> {
    let key = KeyPair::try_from(&PrivatePkcs8KeyDer::from(&new.key[..])).map_err(failed)?;
    // Use the new root's subject name, so that leaves chain to both certificates.
    let (_, certificate) = X509Certificate::from_der(&new.der).map_err(failed)?;
    let common =
        certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "Outrigger");
    name.push(DnType::CommonName, common.unwrap_or_default());
    let params = authority_params(name, trust_domain, span, PATH_LENGTH_MAX)?;
    Ok(params.signed_by(&key, &issuer(old)?).map_err(failed)?.der().clone())
}

/// A leaf for the key of `subject`, named `uri`, which may stand for the credential of a host.
fn leaf(
    root: &RootKey,
    uri: &str,
    host: Option<&HostCredential>,
    subject: &impl PublicKeyData,
    span: Span,
) -> Result<CertificateDer<'static>, Refused> {
    let mut params = base_params(span)?;
    if let Some(host) = host {
        params.distinguished_name.push(DnType::CommonName, host.subject());
    }
    params.subject_alt_names = vec![SanType::URI(uri.to_owned().try_into().map_err(failed)?)];
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params.signed_by(subject, &issuer(root)?).map_err(failed)?.der().clone())
}

/// A leaf for the key that signed `request`. The request's other fields are not copied, but it is refused if it asks
/// for another name or for CA rights.
pub(crate) fn requested(
    root: &RootKey,
    identity: &Identity,
    host: Option<&HostCredential>,
    request: &[u8],
    span: Span,
) -> Result<CertificateDer<'static>, Refused> {
    let request = CertificateSigningRequestDer::from(request);
    // Verifies the signature, which proves possession of the private key.
    let parsed = CertificateSigningRequestParams::from_der(&request).map_err(failed)?;
    let uri = identity.to_string();
    let other = |name: &&SanType| !matches!(name, SanType::URI(text) if text.as_str() == uri);
    if let Some(name) = parsed.params.subject_alt_names.iter().find(other) {
        return Err(failed(format!("it asks for another name than {uri}: {name:?}")));
    }
    if !matches!(parsed.params.is_ca, IsCa::NoCa | IsCa::ExplicitNoCa) {
        return Err(failed("it asks for the right to sign others"));
    }
    leaf(root, &uri, host, &parsed.public_key, span)
}

/// A key with a leaf for the authority itself.
pub(crate) fn for_authority(
    root: &RootKey,
    trust_domain: &str,
    span: Span,
) -> Result<(Vec<u8>, CertificateDer<'static>), Refused> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let der = leaf(root, &of_authority(trust_domain), None, &key, span)?;
    Ok((key.serialize_der(), der))
}

/// A new private key and its certificate signing request.
pub(crate) fn request() -> Result<(Vec<u8>, Vec<u8>), Refused> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&key).map_err(failed)?;
    Ok((key.serialize_der(), request.der().to_vec()))
}

#[cfg(test)]
mod tests {
    use super::{Span, for_authority, root};
    use outrigger_kernel::Wall;
    use std::time::Duration;
    use x509_parser::{
        certificate::X509Certificate, extensions::ParsedExtension, prelude::FromDer,
    };

    #[test]
    fn a_leaf_names_the_key_that_signed_it() {
        let span = Span { from: Wall(1_800_000_000_000), lasts: Duration::from_secs(3600) };
        let root = root("shop", span).unwrap();
        let (_, leaf) = for_authority(&root, "shop", span).unwrap();
        let id = |der: &[u8], of_issuer: bool| {
            let (_, read) = X509Certificate::from_der(der).unwrap();
            let ids = read.extensions().iter().filter_map(|one| match one.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(own) if of_issuer => {
                    own.key_identifier.as_ref().map(|id| id.0.to_vec())
                }
                ParsedExtension::SubjectKeyIdentifier(own) if !of_issuer => Some(own.0.to_vec()),
                _ => None,
            });
            ids.collect::<Vec<_>>()
        };
        assert_eq!(id(&leaf, true), id(&root.der, false));
        assert_eq!(id(&leaf, true).len(), 1);
    }
}
