//! Whether the host at the other end of a connection is still admitted.
//!
//! A process follows the list of host credentials, and checks peers against its copy, so no connection waits for the store. While
//! the store is unavailable the last copy holds. A revocation is remembered, whatever the list says later. A credential that the copy
//! lacks may have been issued a moment ago: it is admitted while the store is asked, and refused if the store lacks it too.

use crate::{
    AuthorityError, HostCredential, HostList, Refused, STORE, Workload,
    authority::Roots,
    peer,
    tables::{ROOTS, all_hosts},
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::{KeyRange, Level, Space, Tx};
use rustls::pki_types::CertificateDer;
use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// Delay after a failed read of the list.
const PAUSE: Duration = Duration::from_secs(1);
const READ_WITHIN: Duration = Duration::from_secs(5);
/// The longest wait before an expiry is checked again, since the wall clock may jump.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A process's copy of the [`HostList`].
#[derive(Debug)]
pub struct Revocations {
    list: HostList,
    copy: watch::Sender<ListCopy>,
}

#[derive(Debug, Default)]
struct ListCopy {
    listed: BTreeSet<HostCredential>,
    /// Kept until each has expired.
    refused: BTreeMap<HostCredential, Refused>,
}

impl Revocations {
    /// An empty copy of the list in `space`; [`Self::follow`] fills it.
    #[must_use]
    pub fn new(space: Space) -> Arc<Self> {
        Arc::new(Self { list: HostList::new(space), copy: watch::Sender::default() })
    }

    /// The keys that a copy reads. The private keys of the roots are sealed with a key that is not in the store.
    #[must_use]
    pub fn ranges() -> [KeyRange; 2] {
        [all_hosts(), ROOTS.range(&())]
    }

    /// Reads the list once, from the local replica if there is one.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn refresh(&self) -> Result<(), AuthorityError> {
        let entries = self.list.read(Level::Local).await?;
        let now = self.list.space.world().wall();
        self.copy.send_modify(|copy| {
            copy.listed.clear();
            for entry in entries {
                if entry.revoked.is_some() {
                    let refused = Refused::HostRevoked(entry.credential.name.clone());
                    copy.refused.insert(entry.credential, refused);
                } else {
                    copy.listed.insert(entry.credential);
                }
            }
            copy.refused.retain(|credential, _| now < credential.expires);
        });
        Ok(())
    }

    /// Keeps the copy up to date. Never returns.
    pub async fn follow(self: Arc<Self>) {
        let mut watch = self.list.space.watch(all_hosts());
        loop {
            while self.refresh().await.is_err() {
                self.list.space.world().sleep(PAUSE).await;
            }
            watch.changed().await;
        }
    }

    /// Checks a peer that has authenticated with `chain`. One that has the secret of a cluster passes.
    ///
    /// # Errors
    /// When its credential has expired, or is known to be revoked.
    pub fn check(&self, chain: &[CertificateDer<'_>]) -> Result<(), Refused> {
        credential_of(chain).map_or(Ok(()), |credential| self.is_listed(&credential).map(drop))
    }

    /// Waits until the peer that has authenticated with `chain` is refused; ready at once if [`Self::check`] fails. If `own`
    /// has verified the chain, the retirement of its root counts too.
    pub fn refused(
        self: &Arc<Self>,
        chain: &[CertificateDer<'static>],
        own: Option<&Arc<Workload>>,
    ) -> BoxFuture<'static, Refused> {
        let this = Arc::clone(self);
        let credential = credential_of(chain);
        let distrusted = own.map(|own| own.distrusted(chain));
        Box::pin(async move {
            tokio::select! {
                biased;
                Some(refused) = async { Some(this.until_refused(credential?).await) } => refused,
                Some(refused) = async { Some(distrusted?.await) } => refused,
                else => pending().await,
            }
        })
    }

    /// Takes the roots that the authority in the store retires out of those that `own` trusts. Never returns.
    ///
    /// No root is added, and nothing renewed: a host that is to be shut out by a rotation must not follow it by itself.
    pub async fn follow_roots(self: Arc<Self>, own: Arc<Workload>) {
        let space = &self.list.space;
        let mut watch = space.watch(ROOTS.range(&()));
        let mut replaced = own.replaced.subscribe();
        loop {
            // Taken first, so that it has no root that is newer than those read.
            let current = own.current();
            let world = &**space.world();
            let read = async |tx: Tx| Roots::read(&tx).await;
            let Ok((roots, _)) = space.transact(Deadline::after(world, READ_WITHIN), read).await
            else {
                world.sleep(PAUSE).await;
                continue;
            };
            own.keep_roots(&current, &roots.bundle(world.wall()));
            tokio::select! {
                biased;
                _ = watch.changed() => {}
                _ = replaced.changed() => {}
            }
        }
    }

    async fn until_refused(&self, credential: HostCredential) -> Refused {
        let world = self.list.space.world();
        let mut changes = self.copy.subscribe();
        loop {
            let is_listed = match self.is_listed(&credential) {
                Ok(is_listed) => is_listed,
                Err(refused) => return refused,
            };
            let left = credential.expires.since(world.wall());
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = self.look_up(&credential), if !is_listed => {}
                () = world.sleep(left.min(EXPIRY_CHECK_INTERVAL)) => {}
            }
        }
    }

    /// Asks the store about a credential that the copy lacks.
    async fn look_up(&self, credential: &HostCredential) {
        match self.list.check(credential).await {
            Ok(()) => self.copy.send_modify(|copy| {
                copy.listed.insert(credential.clone());
            }),
            Err(AuthorityError::Refused(refused)) => self.copy.send_modify(|copy| {
                copy.refused.insert(credential.clone(), refused);
            }),
            Err(_) => self.list.space.world().sleep(PAUSE).await,
        }
    }

    fn is_listed(&self, credential: &HostCredential) -> Result<bool, Refused> {
        credential.check_expiry(self.list.space.world().wall())?;
        let copy = self.copy.borrow();
        // Hosts without a name need no entry.
        let is_listed =
            copy.listed.contains(credential) || *credential == HostCredential::unnamed();
        copy.refused.get(credential).cloned().map_or(Ok(is_listed), Err)
    }
}

fn credential_of(chain: &[CertificateDer<'_>]) -> Option<HostCredential> {
    HostCredential::of(chain.first()?).or_else(|| {
        // A certificate made from the secret of a cluster has no identity.
        let (identity, _) = peer(Some(chain)).ok()??;
        identity.is_app(STORE.0, STORE.1).then(HostCredential::unnamed)
    })
}
