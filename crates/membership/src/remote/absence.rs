//! Why a runtime cannot use the store of another host, for its requests, its calls and its log.

use super::{protocol::OTHER_CLUSTER, token::Refusal};
use outrigger_calls::Directory;
use outrigger_engine_remote::Refused;
use outrigger_identity::HostCredential;
use outrigger_kernel::Wall;
use std::{io, mem::discriminant};
use tokio::sync::watch;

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

    /// Why an attempt to attach has failed with `error`. An expired token is refused by all, also if no host is there to say so.
    pub(super) fn after(error: &io::Error, token: Option<&HostCredential>, now: Wall) -> Self {
        match token.map(|token| token.check_expiry(now)) {
            Some(Err(expired)) => Self::Refused(expired.explained()),
            _ => Self::of(error),
        }
    }
}

/// Why the last attempt to attach has failed; `None` if it has not.
#[derive(Default)]
pub(super) struct LastAttempt(watch::Sender<Option<Absence>>);

impl LastAttempt {
    /// Changes with each attempt.
    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Absence>> {
        self.0.subscribe()
    }

    /// Records the result of an attempt, and logs when its kind has changed.
    pub(super) fn set(&self, absence: Option<Absence>) {
        // The certificate of a refused token expires too, which says less.
        if let (Some(Absence::Refused(_)), Some(Absence::Untrusted(_))) =
            (&*self.0.borrow(), &absence)
        {
            return;
        }

        let before = self.0.send_replace(absence.clone());
        match absence {
            Some(Absence::Unreachable(why)) => tracing::debug!(why, "the store does not answer"),
            Some(denied) if before.as_ref().map(discriminant) != Some(discriminant(&denied)) => {
                tracing::error!("this runtime cannot use its store: {denied}");
            }
            _ => {}
        }
    }

    /// Why the engine does not answer.
    pub(super) fn why_absent(&self) -> Refused {
        match self.0.borrow().clone() {
            None => Refused::InUse("the store is on another host".into()),
            Some(why @ Absence::Unreachable(_)) => Refused::InUse(why.into()),
            Some(denied) => Refused::Denied(denied.into()),
        }
    }

    /// Keeps `directory` informed of whether this host's token is refused, which all other runtimes do too. Never returns.
    pub(super) async fn report_refusals(&self, directory: &Directory) {
        let mut absence = self.0.subscribe();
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
    use super::{Absence, HostCredential};
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::{io, sync::Arc, time::Duration};

    #[tokio::test(start_paused = true)]
    async fn a_token_expires_while_no_host_answers() {
        let world: Arc<dyn World> = SimWorld::new(1);
        let life = Duration::from_secs(60);
        let token =
            HostCredential { name: "south".to_owned(), id: 1, expires: world.wall().plus(life) };
        let refused = io::ErrorKind::ConnectionRefused.into();
        let absence = || Absence::after(&refused, Some(&token), world.wall());
        assert!(matches!(absence(), Absence::Unreachable(_)));
        world.sleep(life * 2).await;
        assert!(matches!(absence(), Absence::Refused(why) if why.contains("HOST_EXPIRED")));
    }
}
