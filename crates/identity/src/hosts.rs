//! Credentials of named hosts, and the list of them in the store.
//!
//! A credential is the subject of a certificate, whether a cluster's secret or an authority has signed it. So the holder can
//! change neither its name nor its expiry, and every renewed certificate stands for the same credential. It is valid only while
//! the list has it unrevoked: one that the list has lost, as after a restore, could not be revoked, and is refused.
//!
//! A host that has joined without a name has no credential. Such hosts cannot be told apart, so one entry revokes them all.
//!
//! The Kubernetes pods of a namespace share one credential, so that the list does not change as pods come and go. That credential
//! has no end, and each pod's certificate expires by itself.

use crate::{
    AuthorityError, Refused,
    crypto::random,
    id::check_segment,
    tables::{BOUND_HOSTS, HOSTS, HostRow, all_hosts},
};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Direction, Level, Space, Table, TransactError, Tx};
use std::time::Duration;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

/// The shortest and the longest lifetime of a host credential.
pub const HOST_TTL: (Duration, Duration) =
    (Duration::from_secs(10), Duration::from_secs(3_650 * 24 * 60 * 60));

const BOUND_TO: char = '@';
const SUBJECT_PREFIX: &str = "outrigger-host ";
/// How long a credential stays in the list after its expiry.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);
const COMMIT_WITHIN: Duration = Duration::from_secs(10);
/// The maximum number of credentials in the list.
const CREDENTIALS_MAX: usize = 10_000;
/// The name of the entry that revokes the hosts without a name. No host can have it.
const UNNAMED: &str = "(unnamed)";
/// The host name of the pods of a namespace. No other host can have it.
const PODS: &str = "(pods)";
/// The expiry of those two kinds of entry, in the year 2200.
const NEVER: Wall = Wall(7_258_118_400_000);

/// The right of one host to use a store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostCredential {
    /// The name of the host: `NAME`, or `NAME@NAMESPACE` if it is bound to a namespace.
    pub name: String,
    /// Random; tells the credentials of one name apart.
    pub id: u64,
    /// When it expires, in whole seconds.
    pub expires: Wall,
}

impl HostCredential {
    /// The credential that the certificate `der` stands for, if any. The certificate is not verified.
    #[must_use]
    pub fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        Self::parse(certificate.subject().iter_common_name().next()?.as_str().ok()?)
    }

    /// The only namespace that the host may use, if it is bound to one.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        Self::namespace_in(&self.name)
    }

    /// The namespace that credentials with this `name` are bound to.
    #[must_use]
    pub fn namespace_in(name: &str) -> Option<&str> {
        name.split_once(BOUND_TO).map(|(_, namespace)| namespace)
    }

    /// The name of the credentials that bind `host` to `namespace`.
    #[must_use]
    pub fn bound_name(host: &str, namespace: &str) -> String {
        format!("{host}{BOUND_TO}{namespace}")
    }

    /// Stands for all hosts without a name. The list has it only once it is revoked.
    pub(crate) fn unnamed() -> Self {
        Self { name: UNNAMED.to_owned(), id: 0, expires: NEVER }
    }

    /// Checks that hosts without a name are admitted, as `tx` reads the list.
    pub(crate) async fn check_unnamed(tx: &Tx) -> Result<(), TransactError<AuthorityError>> {
        let unnamed = Self::unnamed();
        if tx.get(&HOSTS, &unnamed.key()).await?.is_some() {
            return Err(TransactError::Refused(Refused::HostRevoked(unnamed.name).into()));
        }
        Ok(())
    }

    fn is_of_pods(&self) -> bool {
        self.name.starts_with(PODS)
    }

    fn table(&self) -> Table<(String, u64), HostRow> {
        if self.namespace().is_some() { BOUND_HOSTS } else { HOSTS }
    }

    /// The common name of its certificates.
    #[must_use]
    pub fn subject(&self) -> String {
        format!("{SUBJECT_PREFIX}{} {:016x} {}", self.name, self.id, self.expires.0)
    }

    pub(crate) fn parse(subject: &str) -> Option<Self> {
        let parts: Vec<_> = subject.strip_prefix(SUBJECT_PREFIX)?.split(' ').collect();
        let [name, id, expires] = parts[..] else { return None };
        let id = u64::from_str_radix(id, 16).ok()?;
        let expires = Wall(expires.parse().ok()?);
        Some(Self { name: name.to_owned(), id, expires })
    }

    /// Checks its expiry.
    ///
    /// # Errors
    /// [`Refused::HostExpired`].
    pub fn check_expiry(&self, now: Wall) -> Result<(), Refused> {
        if now < self.expires { Ok(()) } else { Err(Refused::HostExpired(self.name.clone())) }
    }

    /// Checks it against the list, as `tx` reads it.
    pub(crate) async fn check(
        &self,
        tx: &Tx,
        now: Wall,
    ) -> Result<(), TransactError<AuthorityError>> {
        let checked = match tx.get(&self.table(), &self.key()).await? {
            Some((row, _)) if row.revoked_ms == 0 => self.check_expiry(now),
            Some(_) => Err(Refused::HostRevoked(self.name.clone())),
            None => self.check_expiry(now).and(Err(Refused::HostUnknown(self.name.clone()))),
        };
        checked.map_err(|refused| TransactError::Refused(refused.into()))
    }

    fn key(&self) -> (String, u64) {
        (self.name.clone(), self.id)
    }
}

/// A credential in the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostEntry {
    /// The credential.
    pub credential: HostCredential,
    /// When it was issued.
    pub issued: Wall,
    /// When it was revoked.
    pub revoked: Option<Wall>,
}

/// The host credentials of one key space.
#[derive(Clone, Debug)]
pub struct HostList {
    pub(crate) space: Space,
}

impl HostList {
    /// The list in `space`.
    #[must_use]
    pub fn new(space: Space) -> Self {
        Self { space }
    }

    /// Adds a credential for the host `name`, which lasts `ttl`, within [`HOST_TTL`]. Its earlier ones stay valid.
    ///
    /// # Errors
    /// When the name is invalid, the list is full, or the store fails.
    pub async fn issue(&self, name: &str, ttl: Duration) -> Result<HostCredential, AuthorityError> {
        name.splitn(2, BOUND_TO).try_for_each(check_segment)?;
        let entries = self.read(Level::Linearizable).await?;
        if entries.iter().filter(|entry| !entry.credential.is_of_pods()).count() >= CREDENTIALS_MAX
        {
            return Err(AuthorityError::TooManyHosts(CREDENTIALS_MAX));
        }

        let issued = self.space.world().wall();
        let (ttl_min, ttl_max) = HOST_TTL;
        let expires = Wall(issued.plus(ttl.clamp(ttl_min, ttl_max)).0 / 1_000 * 1_000);
        let credential =
            HostCredential { name: name.to_owned(), id: u64::from_le_bytes(random()?), expires };
        let entry = HostEntry { credential, issued, revoked: None };
        self.write(std::slice::from_ref(&entry)).await?;
        Ok(entry.credential)
    }

    /// The credential of the Kubernetes pods that are bound to `namespace`. It is added if the list has none that is unrevoked.
    ///
    /// # Errors
    /// When the name is invalid, or the store fails.
    pub async fn of_pods(&self, namespace: &str) -> Result<HostCredential, AuthorityError> {
        check_segment(namespace)?;
        let world = &**self.space.world();
        let new = HostCredential {
            name: HostCredential::bound_name(PODS, namespace),
            id: u64::from_le_bytes(random()?),
            expires: NEVER,
        };
        let body = async |tx: Tx| {
            let range = BOUND_HOSTS.range(&(new.name.clone(),));
            for entry in tx.scan(&range, CREDENTIALS_MAX, Direction::Forward).await?.entries {
                if BOUND_HOSTS.decode(entry.value.bytes)?.revoked_ms == 0 {
                    return Ok(BOUND_HOSTS.decode_key(&entry.key)?.1);
                }
            }
            let row = HostRow { issued_ms: world.wall().0, expires_ms: NEVER.0, revoked_ms: 0 };
            tx.put(&BOUND_HOSTS, &new.key(), &row, None);
            // It takes running apps to drain a full store.
            tx.making_room();
            Ok::<_, TransactError<AuthorityError>>(new.id)
        };
        let (id, _) = self.space.transact(Deadline::after(world, COMMIT_WITHIN), body).await?;
        Ok(HostCredential { id, ..new })
    }

    /// All credentials, by name and then by age.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn all(&self) -> Result<Vec<HostEntry>, AuthorityError> {
        let mut entries = self.read(Level::Linearizable).await?;
        entries.sort_by_key(|entry| (entry.credential.name.clone(), entry.issued));
        Ok(entries)
    }

    /// Revokes the credentials of the host `name`, or only the one with `id`. Returns them, also those revoked earlier.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn revoke(
        &self,
        name: &str,
        id: Option<u64>,
    ) -> Result<Vec<HostEntry>, AuthorityError> {
        let mut entries = self.all().await?;
        entries.retain(|HostEntry { credential, .. }| {
            let host = credential.name.split(BOUND_TO).next();
            (credential.name == name || host == Some(name))
                && id.is_none_or(|id| id == credential.id)
        });
        for entry in &mut entries {
            entry.revoked.get_or_insert(self.revocation_time());
        }
        self.write(&entries).await?;
        Ok(entries)
    }

    /// Revokes the access of all hosts that have joined without a name, and admits no more of them. Returns the entry that says so.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn revoke_unnamed(&self) -> Result<HostEntry, AuthorityError> {
        let now = self.revocation_time();
        let entry =
            HostEntry { credential: HostCredential::unnamed(), issued: now, revoked: Some(now) };
        self.write(std::slice::from_ref(&entry)).await?;
        Ok(entry)
    }

    /// The current time, but never 0, which in a row means "not revoked".
    fn revocation_time(&self) -> Wall {
        Wall(self.space.world().wall().0.max(1))
    }

    /// Checks `credential` against the latest list.
    pub(crate) async fn check(&self, credential: &HostCredential) -> Result<(), AuthorityError> {
        let world = &**self.space.world();
        let body = async |tx: Tx| credential.check(&tx, world.wall()).await;
        self.space.transact(Deadline::after(world, COMMIT_WITHIN), body).await?;
        Ok(())
    }

    pub(crate) async fn read(&self, level: Level) -> Result<Vec<HostEntry>, AuthorityError> {
        let read = async {
            let snapshot = self.space.snapshot(level).await?;
            let mut entries = Vec::new();
            let mut range = all_hosts();
            loop {
                let page = snapshot.scan(&range, 1_000, Direction::Forward).await?;
                for entry in &page.entries {
                    let (name, id) = HOSTS
                        .decode_key(&entry.key)
                        .or_else(|_| BOUND_HOSTS.decode_key(&entry.key))?;
                    let row = HOSTS.decode(entry.value.bytes.clone())?;
                    entries.push(HostEntry {
                        credential: HostCredential { name, id, expires: Wall(row.expires_ms) },
                        issued: Wall(row.issued_ms),
                        revoked: (row.revoked_ms != 0).then_some(Wall(row.revoked_ms)),
                    });
                }

                match page.entries.last() {
                    Some(last) if page.more => range = range.after(&last.key),
                    _ => return Ok::<_, TransactError<AuthorityError>>(entries),
                }
            }
        };
        Ok(read.await?)
    }

    async fn write(&self, entries: &[HostEntry]) -> Result<(), AuthorityError> {
        let body = async |tx: Tx| {
            for HostEntry { credential, issued, revoked } in entries {
                let row = HostRow {
                    issued_ms: issued.0,
                    expires_ms: credential.expires.0,
                    revoked_ms: revoked.map_or(0, |at| at.0),
                };
                let ends = match revoked {
                    Some(at) if credential.is_of_pods() => *at,
                    _ => credential.expires,
                };
                tx.put(&credential.table(), &credential.key(), &row, Some(ends.plus(RETENTION)));
                if revoked.is_some() {
                    // A host that has filled the disk can still be revoked.
                    tx.making_room();
                }
            }
            Ok::<_, TransactError<AuthorityError>>(())
        };

        let deadline = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
        self.space.transact(deadline, body).await?;
        Ok(())
    }
}
