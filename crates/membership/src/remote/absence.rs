//! Why a runtime cannot use the store of another host, for its requests, its calls and its log.

use super::{RemoteStore, hosts::OTHER_CLUSTER, token::Refusal};
use outrigger_calls::Directory;
use outrigger_engine_remote::Refused;
use std::{io, mem::discriminant};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Absence {
    /// No host answers.
    #[error("{0}")]
    Unreachable(String),
    /// The hosts that answer have another secret or authority.
    #[error(
        "this host and its store do not trust each other, so it needs the current secret or a new token ({0})"
    )]
    Untrusted(String),
    /// This host's token is revoked or has expired.
    #[error("{0}")]
    Refused(String),
    /// The nodes have other data than this runtime remembers, as after a recovery or a restore, or than each other.
    #[error("{0}")]
    Replaced(String),
}

impl Absence {
    pub(super) fn of(error: &io::Error) -> Self {
        match error.kind() {
            _ if Refusal::is_cause_of(error) => Self::Refused(error.to_string()),
            io::ErrorKind::PermissionDenied => Self::Untrusted(error.to_string()),
            OTHER_CLUSTER => Self::Replaced(error.to_string()),
            _ => Self::Unreachable(error.to_string()),
        }
    }
}

impl RemoteStore {
    /// Why an attempt to attach has failed with `error`. An expired token is refused by all, also if no host is there to say so.
    pub(super) fn absence_after(&self, error: &io::Error) -> Absence {
        let enrolled = || self.direct.callers.workload.as_ref()?.credentials().host();
        let credential = self.credential.clone().or_else(enrolled);
        match credential.map(|credential| credential.check_expiry(self.world.wall())) {
            Some(Err(expired)) => Absence::Refused(expired.explained()),
            _ => Absence::of(error),
        }
    }

    /// Records the result of an attempt to attach, and logs when its kind has changed.
    pub(super) fn set_absence(&self, absence: Option<Absence>) {
        // The certificate of a refused token expires too, which says less.
        if let (Some(Absence::Refused(_)), Some(Absence::Untrusted(_))) =
            (&*self.absence.borrow(), &absence)
        {
            return;
        }
        let before = self.absence.send_replace(absence.clone());
        match absence {
            Some(Absence::Unreachable(why)) => tracing::debug!(why, "the store does not answer"),
            Some(denied) if before.as_ref().map(discriminant) != Some(discriminant(&denied)) => {
                tracing::error!("this runtime cannot use its store: {denied}");
            }
            _ => {}
        }
    }

    /// Why the engine does not answer.
    pub(crate) fn why_absent(&self) -> Refused {
        match self.absence.borrow().clone() {
            None => Refused::InUse("the store is on another host".into()),
            Some(why @ Absence::Unreachable(_)) => Refused::InUse(why.into()),
            Some(denied) => Refused::Denied(denied.into()),
        }
    }

    /// Keeps `directory` informed of whether this host's token is refused, which all other runtimes do too. Never returns.
    pub(crate) async fn report_refusals(&self, directory: &Directory) {
        let mut absence = self.absence.subscribe();
        loop {
            directory.set_shut_out(match &*absence.borrow_and_update() {
                Some(Absence::Refused(why)) => Some(why.clone()),
                _ => None,
            });
            drop(absence.changed().await);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{HostCredential, StoreHosts, cluster_tls, tls::Credentials},
        Absence, RemoteStore,
    };
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::{io, sync::Arc, time::Duration};

    #[tokio::test(start_paused = true)]
    async fn a_token_expires_while_no_host_answers() {
        let world: Arc<dyn World> = SimWorld::new(1);
        let life = Duration::from_secs(60);
        let secret = Credentials::Secret { current: "secret".to_owned(), previous: None };
        let hosts = StoreHosts::cluster(Vec::new(), &secret, Arc::clone(&world)).unwrap();
        let place = (hosts, cluster_tls(&secret).unwrap(), String::new());
        let token =
            HostCredential { name: "south".to_owned(), id: 1, expires: world.wall().plus(life) };
        let store =
            RemoteStore::new(place, Some(token), "".into(), Arc::default(), Arc::clone(&world));
        let absence = || store.absence_after(&io::ErrorKind::ConnectionRefused.into());
        assert!(matches!(absence(), Absence::Unreachable(_)));
        world.sleep(life * 2).await;
        assert!(matches!(absence(), Absence::Refused(why) if why.contains("HOST_EXPIRED")));
    }
}
