//! The certificate of an app, replaced while it is in use: new connections use the new one, and open ones stay
//! as long as their root is trusted.

use crate::{Credentials, Identity, Refused, Trust, Usage, crypto::certified};
use arc_swap::ArcSwap;
use outrigger_kernel::{Wall, World};
use rustls::{pki_types::CertificateDer, sign::CertifiedKey};
use std::{fmt, sync::Arc};
use tokio::sync::watch;

/// The identity of one app of this process, with its current certificate.
pub struct Workload {
    current: ArcSwap<Current>,
    pub(crate) replaced: watch::Sender<()>,
    world: Arc<dyn World>,
}

pub(crate) struct Current {
    pub(crate) credentials: Credentials,
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) trust: Trust,
    expires: Wall,
    /// When the certificate was installed.
    since: Wall,
}

impl Workload {
    /// A workload that authenticates with `credentials`.
    ///
    /// # Errors
    /// [`Refused`] when a host that trusts the same roots would refuse them.
    pub fn new(credentials: Credentials, world: Arc<dyn World>) -> Result<Arc<Self>, Refused> {
        let current = verified(credentials, &*world)?;
        let replaced = watch::Sender::default();
        Ok(Arc::new(Self { current: ArcSwap::from_pointee(current), replaced, world }))
    }

    /// Uses `credentials` for new connections.
    ///
    /// # Errors
    /// When the credentials would be refused, or belong to another app. The previous ones then stay in use.
    pub fn replace(&self, credentials: Credentials) -> Result<(), Refused> {
        let new = verified(credentials, &*self.world)?;
        let old = self.identity();
        let identity = &new.credentials.identity;
        if !identity.is_app(old.namespace(), old.app_id()) {
            let expected = old.to_string();
            let found = identity.to_string();
            return Err(Refused::OtherIdentity { expected, found });
        }
        self.current.store(Arc::new(new));
        self.replaced.send_replace(());
        Ok(())
    }

    /// Stops trusting the roots that `trusted` lacks, unless `current` has been replaced, or depends on one of them.
    pub(crate) fn keep_roots(&self, current: &Arc<Current>, trusted: &[Vec<u8>]) {
        let mut credentials = current.credentials.clone();
        credentials.bundle.retain(|root| trusted.iter().any(|trusted| **trusted == **root));
        if credentials.bundle.len() < current.credentials.bundle.len()
            && let Ok(new) = verified(credentials, &*self.world)
        {
            self.current
                .compare_and_swap(current, Arc::new(Current { since: current.since, ..new }));
            self.replaced.send_replace(());
        }
    }

    /// Waits until the peer that has just authenticated with `chain` leads to no trusted root any more. The expiry of its
    /// certificate does not count.
    pub fn distrusted(
        self: &Arc<Self>,
        chain: &[CertificateDer<'static>],
    ) -> impl Future<Output = Refused> + Send + 'static + use<> {
        let workload = Arc::clone(self);
        let chain = chain.to_vec();
        let at = self.now();
        async move {
            let mut replaced = workload.replaced.subscribe();
            loop {
                let verify = |usage| workload.current().trust.app(&chain, usage, at);
                let verified = verify(Usage::Client).or_else(|_| verify(Usage::Server));
                if let Err(refused @ Refused::Untrusted(_)) = verified {
                    return refused;
                }
                // The sender lives as long as `workload`.
                let _open = replaced.changed().await;
            }
        }
    }

    /// The identity it proves.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.current.load().credentials.identity.clone()
    }

    /// The current credentials.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.current.load().credentials.clone()
    }

    /// When the current certificate expires.
    #[must_use]
    pub fn expires(&self) -> Wall {
        self.current.load().expires
    }

    /// When to renew the certificate: after two thirds of the lifetime that was left when it was installed.
    #[must_use]
    pub fn renew_at(&self) -> Wall {
        let current = self.current.load();
        let since = current.since;
        since.plus(current.expires.since(since) / 3 * 2)
    }

    pub(crate) fn now(&self) -> Wall {
        self.world.wall()
    }

    pub(crate) fn current(&self) -> Arc<Current> {
        self.current.load_full()
    }
}

fn verified(credentials: Credentials, world: &dyn World) -> Result<Current, Refused> {
    let identity = &credentials.identity;
    let trust = Trust::new(identity.trust_domain(), &credentials.bundle, credentials.skew)?;
    let key = certified(&credentials.key, credentials.chain.clone())?;
    let now = world.wall();
    for usage in [Usage::Client, Usage::Server] {
        trust.app(&credentials.chain, usage, now)?;
    }
    let (_, expires) = credentials.span()?;
    Ok(Current { credentials, key, trust, expires, since: now })
}

impl fmt::Debug for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Workload({})", self.identity())
    }
}
