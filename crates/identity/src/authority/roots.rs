//! The root certificates of the certificate authority, as one transaction reads them.

use crate::{
    AuthorityError, RootState, RootStatus,
    crypto::hex,
    fingerprint,
    tables::{ROOTS, RootRow},
    trust::{times_of, wall},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Direction, TransactError, Tx};
use rustls::pki_types::CertificateDer;
use std::collections::BTreeMap;

/// The maximum number of roots that are trusted at once.
const ROOTS_MAX: usize = 4;

/// The status of an authority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorityStatus {
    /// Its trust domain.
    pub trust_domain: String,
    /// Its roots, the oldest first.
    pub roots: Vec<RootStatus>,
}

impl AuthorityStatus {
    /// The root that signs.
    #[must_use]
    pub fn signing(&self) -> Option<&RootStatus> {
        self.roots.iter().find(|root| root.state == RootState::Signing)
    }
}

pub(crate) struct Roots(BTreeMap<u32, RootRow>);

impl Roots {
    pub(crate) async fn read(tx: &Tx) -> Result<Self, TransactError<AuthorityError>> {
        let page = tx.scan(&ROOTS.range(&()), 64, Direction::Forward).await?;
        let mut roots = BTreeMap::new();
        for entry in page.entries {
            let (number,) = ROOTS.decode_key(&entry.key)?;
            roots.insert(number, ROOTS.decode(entry.value.bytes)?);
        }
        Ok(Self(roots))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The signing root and its number.
    pub(super) fn signing(&self) -> Option<(u32, &RootRow)> {
        self.0.last_key_value().map(|(number, row)| (*number, row))
    }

    fn trusted(&self, now: Wall) -> impl DoubleEndedIterator<Item = (u32, &RootRow)> {
        let trusted = move |row: &&RootRow| row.retires_ms == 0 || now.0 < row.retires_ms;
        self.0.iter().map(|(number, row)| (*number, row)).filter(move |(_, row)| trusted(row))
    }

    /// The numbers of the roots that are no longer trusted.
    pub(super) fn retired(&self, now: Wall) -> impl Iterator<Item = u32> {
        let is_retired = move |row: &RootRow| row.retires_ms != 0 && row.retires_ms <= now.0;
        self.0.iter().filter(move |(_, row)| is_retired(row)).map(|(number, _)| *number)
    }

    pub(super) fn is_full(&self, now: Wall) -> bool {
        self.trusted(now).count() >= ROOTS_MAX
    }

    /// Whether two thirds of the signing root's lifetime have passed.
    pub(super) fn is_old(&self, now: Wall) -> bool {
        let Some((_, row)) = self.signing() else { return false };
        let Ok(times) = times_of(&CertificateDer::from(&row.certificate[..])) else { return false };
        let from = wall(times.not_before);
        let to = wall(times.not_after);
        from.plus(to.since(from) / 3 * 2) <= now
    }

    /// The certificates of all trusted roots.
    pub(crate) fn bundle(&self, now: Wall) -> Vec<Vec<u8>> {
        self.trusted(now).map(|(_, row)| row.certificate.clone()).collect()
    }

    /// The cross-signed certificates of roots whose predecessor is still trusted, the latest first.
    pub(super) fn cross_signatures(&self, now: Wall) -> Vec<Vec<u8>> {
        let mut cross_signatures = Vec::new();
        for (number, row) in self.trusted(now).rev() {
            let before = number.checked_sub(1);
            let trusted =
                before.is_some_and(|before| self.trusted(now).any(|(other, _)| other == before));
            if row.crossed.is_empty() || !trusted {
                break;
            }
            cross_signatures.push(row.crossed.clone());
        }
        cross_signatures
    }

    /// The number of the root whose fingerprint starts with `text`. The signing root is refused.
    pub(super) fn named(&self, text: &str) -> Result<u32, AuthorityError> {
        let text = text.to_lowercase().replace(':', "");
        let named = |row: &RootRow| {
            text.len() >= 8 && hex(&fingerprint(&row.certificate)).starts_with(&text)
        };
        let number = self.0.iter().find(|(_, row)| named(row)).map(|(number, _)| *number);
        let number = number.ok_or(AuthorityError::Roots(
            "no root has that fingerprint: `outrigger ca show` lists them; give at least 8 digits",
        ))?;
        if self.signing().is_some_and(|(signing, _)| signing == number) {
            return Err(AuthorityError::Roots(
                "that is the signing root: `outrigger ca rotate` makes another one first",
            ));
        }
        Ok(number)
    }

    pub(super) fn status(&self, now: Wall) -> Option<AuthorityStatus> {
        let (signing, row) = self.signing()?;
        let status = |(number, row): (&u32, &RootRow)| {
            let root = RootStatus::trusted(&CertificateDer::from(&row.certificate[..])).ok()?;
            let state = match row.retires_ms {
                _ if *number == signing => RootState::Signing,
                at if at <= now.0 => RootState::Retired,
                at => RootState::TrustedUntil(Wall(at)),
            };
            Some(RootStatus { state, ..root })
        };
        let roots = self.0.iter().filter_map(status).collect();
        Some(AuthorityStatus { trust_domain: row.trust_domain.clone(), roots })
    }
}

/// When a root expires.
pub(super) fn expires_at(row: &RootRow) -> Wall {
    let times = times_of(&CertificateDer::from(&row.certificate[..]));
    times.map_or(Wall(0), |times| wall(times.not_after))
}
