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
    /// The cluster was recovered or restored, and has other data than this runtime remembers.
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
