//! Verifies a certificate chain against the roots of a trust domain.
//!
//! ```text
//!   readable, exactly one URI, not an authority itself
//!     -> within its validity period, give or take the clock skew
//!     -> a chain of signatures to a root that is still valid, for this use
//!     -> the trust domain
//! ```
//!
//! webpki builds the path. This file adds what webpki lacks: URI names, clock skew, and the expiry of roots.

use crate::{
    Identity, Refused,
    crypto::algorithms,
    id::{of_authority, shown},
};
use outrigger_kernel::Wall;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

/// The maximum number of certificates in a chain, and of roots in a bundle.
const CHAIN_MAX: usize = 8;
/// The maximum size of a certificate.
const CERTIFICATE_BYTES_MAX: usize = 16 * 1024;

/// The role in which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// As the server of a connection.
    Server,
    /// As the client of a connection.
    Client,
}

/// The roots of a trust domain, and the tolerated clock skew.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    trust_domain: String,
    roots: Vec<Root>,
    skew: Duration,
}

#[derive(Clone, Debug)]
struct Root {
    anchor: TrustAnchor<'static>,
    times: Times,
}

/// The validity period of a certificate, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Times {
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
}

/// A presented leaf certificate: parsed, not yet verified.
pub(crate) struct Leaf {
    pub(crate) uri: String,
    pub(crate) times: Times,
}

impl Trust {
    /// Trusts the certificates of `trust_domain` that the roots in `bundle` have signed.
    ///
    /// # Errors
    /// When a root cannot be read, or there is none.
    pub(crate) fn new(
        trust_domain: &str,
        bundle: &[CertificateDer<'static>],
        skew: Duration,
    ) -> Result<Self, Refused> {
        crate::id::check_trust_domain(trust_domain)?;
        if bundle.is_empty() || bundle.len() > CHAIN_MAX {
            let reason =
                format!("a bundle of {} roots; 1 to {CHAIN_MAX} can be trusted", bundle.len());
            return Err(Refused::Untrusted(reason));
        }
        let root = |der: &CertificateDer<'static>| {
            let anchor = anchor_from_trusted_cert(der).map_err(unreadable)?.to_owned();
            Ok(Root { anchor, times: read(der)?.times })
        };
        let roots = bundle.iter().map(root).collect::<Result<_, Refused>>()?;
        Ok(Self { trust_domain: trust_domain.to_owned(), roots, skew })
    }

    /// Its trust domain.
    #[must_use]
    pub(crate) fn trust_domain(&self) -> &str {
        &self.trust_domain
    }

    /// Verifies `chain`, leaf first, and returns the identity of its app.
    ///
    /// # Errors
    /// [`Refused`].
    pub(crate) fn app(
        &self,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        now: Wall,
    ) -> Result<Identity, Refused> {
        let uri = self.uri(chain, usage, now)?;
        let identity = Identity::parse(&uri)?;
        if identity.trust_domain() != self.trust_domain {
            let theirs = identity.trust_domain().to_owned();
            let ours = self.trust_domain.clone();
            return Err(Refused::OtherDomain { found: uri, theirs, ours });
        }
        Ok(identity)
    }

    /// Verifies that `chain` belongs to the authority of this trust domain.
    ///
    /// # Errors
    /// [`Refused`].
    pub(crate) fn authority(&self, chain: &[CertificateDer<'_>], now: Wall) -> Result<(), Refused> {
        let found = self.uri(chain, Usage::Server, now)?;
        let expected = of_authority(&self.trust_domain);
        if found == expected { Ok(()) } else { Err(Refused::OtherIdentity { expected, found }) }
    }

    /// Verifies `chain` against the roots, and returns the leaf's only URI.
    fn uri(
        &self,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        now: Wall,
    ) -> Result<String, Refused> {
        let (leaf, intermediates) = chain.split_first().ok_or(Refused::NoCertificate)?;
        if chain.len() > CHAIN_MAX || chain.iter().any(|der| der.len() > CERTIFICATE_BYTES_MAX) {
            return Err(Refused::Unreadable("the chain is too long".to_owned()));
        }
        let parsed = leaf_of(leaf)?;
        let now = seconds(now);
        let at = parsed.times.nearest(now, self.skew)?;

        // webpki does not check the validity period of roots.
        let is_valid = |root: &&Root| root.times.nearest(now, self.skew).is_ok();
        let anchors: Vec<TrustAnchor<'_>> =
            self.roots.iter().filter(is_valid).map(|root| root.anchor.clone()).collect();
        let certificate = EndEntityCert::try_from(leaf).map_err(unreadable)?;
        let purpose = match usage {
            Usage::Server => KeyUsage::server_auth(),
            Usage::Client => KeyUsage::client_auth(),
        };
        let time = UnixTime::since_unix_epoch(Duration::from_secs(at.unsigned_abs()));
        certificate
            .verify_for_usage(algorithms().all, &anchors, intermediates, time, purpose, None, None)
            .map_err(|error| Refused::Untrusted(error.to_string()))?;
        Ok(parsed.uri)
    }
}

impl Times {
    /// The time within the validity period that is nearest to `now`. Fails if it is more than `skew` away.
    fn nearest(self, now: i64, skew: Duration) -> Result<i64, Refused> {
        let skew = i64::try_from(skew.as_secs()).unwrap_or(i64::MAX);
        if self.not_after < self.not_before || now.saturating_sub(self.not_after) > skew {
            return Err(Refused::Expired(now.saturating_sub(self.not_after).unsigned_abs()));
        }
        if self.not_before.saturating_sub(now) > skew {
            return Err(Refused::NotYetValid(self.not_before.saturating_sub(now).unsigned_abs()));
        }
        Ok(now.clamp(self.not_before, self.not_after))
    }
}

pub(crate) fn seconds(now: Wall) -> i64 {
    i64::try_from(now.0 / 1_000).unwrap_or(i64::MAX)
}

pub(crate) fn wall(seconds: i64) -> Wall {
    Wall(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000))
}

fn unreadable(error: impl std::fmt::Display) -> Refused {
    Refused::Unreadable(error.to_string())
}

/// Parses the leaf certificate of an app or an authority.
pub(crate) fn leaf_of(der: &CertificateDer<'_>) -> Result<Leaf, Refused> {
    let read = read(der)?;
    if read.is_authority {
        return Err(Refused::IsAuthority);
    }
    match &read.uris[..] {
        [uri] => Ok(Leaf { uri: uri.clone(), times: read.times }),
        uris => Err(Refused::NotOneName(uris.len())),
    }
}

struct Parsed {
    uris: Vec<String>,
    times: Times,
    is_authority: bool,
}

fn read(der: &CertificateDer<'_>) -> Result<Parsed, Refused> {
    let (rest, certificate) = X509Certificate::from_der(der).map_err(unreadable)?;
    if !rest.is_empty() {
        return Err(Refused::Unreadable("something follows it".to_owned()));
    }

    // These calls fail on a duplicate extension, which makes the certificate invalid.
    let names = certificate.subject_alternative_name().map_err(unreadable)?;
    let constraints = certificate.basic_constraints().map_err(unreadable)?;
    let usage = certificate.key_usage().map_err(unreadable)?;
    let uris = names.iter().flat_map(|names| &names.value.general_names);
    let uris = uris.filter_map(|name| match name {
        GeneralName::URI(uri) => Some(bounded_uri(uri)),
        _ => None,
    });
    let validity = certificate.validity();
    let not_before = validity.not_before.timestamp();
    let not_after = validity.not_after.timestamp();
    Ok(Parsed {
        uris: uris.collect(),
        times: Times { not_before, not_after },
        is_authority: constraints.is_some_and(|constraints| constraints.value.ca)
            || usage.is_some_and(|usage| usage.value.key_cert_sign() || usage.value.crl_sign()),
    })
}

/// A SPIFFE id has at most 2,048 bytes. A longer URI is truncated for the error message.
fn bounded_uri(uri: &str) -> String {
    if uri.len() <= 2_048 { uri.to_owned() } else { shown(uri) }
}

/// The validity period of a certificate.
pub(crate) fn times_of(der: &CertificateDer<'_>) -> Result<Times, Refused> {
    Ok(read(der)?.times)
}

/// The trust domain that a root is for.
pub(crate) fn domain_of_root(der: &CertificateDer<'_>) -> Result<String, Refused> {
    let read = read(der)?;
    let [uri] = &read.uris[..] else { return Err(Refused::NotOneName(read.uris.len())) };
    let domain = uri.strip_prefix("spiffe://").unwrap_or_default();
    crate::id::check_trust_domain(domain)?;
    Ok(domain.to_owned())
}
