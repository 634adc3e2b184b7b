//! Tells the operator of a host that its token is about to expire, has expired, or is refused.

use http::Response;
use outrigger_calls::Body;
use outrigger_engine_raft::tls::Credentials;
use outrigger_identity::HostCredential;
use outrigger_kernel::World;
use outrigger_server::REFUSAL_HEADER;
use outrigger_settings::node::StoreHost;
use std::{io, sync::Arc, time::Duration};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long before the expiry the daily warnings begin.
const WARN_BEFORE: Duration = Duration::from_secs(14 * DAY.as_secs());
/// A runtime that has reached its store knows the store's time by then.
const TIME_KNOWN_AFTER: Duration = Duration::from_secs(1);

/// The credential in the host token that `host` is used with, if it is a cluster and there is one.
pub(super) fn of_cluster(host: &StoreHost) -> Option<HostCredential> {
    let Some(Credentials::Host(key)) = &host.secret else { return None };
    HostCredential::of(&key.certificate)
}

/// Warns daily before `credential` expires, and returns when it has.
pub(super) async fn warn_of_expiry(credential: Option<HostCredential>, world: Arc<dyn World>) {
    let Some(credential) = credential else { return };
    world.sleep(TIME_KNOWN_AFTER).await;
    loop {
        if let Err(refused) = credential.check_expiry(world.wall()) {
            return tracing::error!("this runtime cannot use its store: {}", refused.explained());
        }
        let left = credential.expires.since(world.wall());
        if left <= WARN_BEFORE {
            let name = &credential.name;
            let hours = left.as_secs().div_ceil(3_600);
            tracing::warn!(
                "the token of the host {name} expires within {hours} h; restart this runtime with a new one"
            );
        }
        world.sleep(left.min(DAY)).await;
    }
}

/// The answer of a store that no longer admits this host's token.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refusal(String);

impl Refusal {
    /// Fails if `response` is such an answer.
    pub(super) fn check(response: &Response<Body>) -> io::Result<()> {
        let Some(reason) = response.headers().get(REFUSAL_HEADER) else { return Ok(()) };
        let refusal = Self(reason.to_str().unwrap_or_default().to_owned());
        Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal))
    }

    pub(super) fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}
