//! The certificate with which a runtime uses the store of another host: obtained with a token, stored in files, and
//! renewed.

use super::token;
use outrigger_credentials::{
    files,
    joining::{self, AuthorityAddress, JoinError},
};
use outrigger_identity::{Credentials, KeyRequest, Refused, STORE, Workload, fingerprint};
use outrigger_kernel::{Deadline, World};
use outrigger_settings::{cluster::host_and_port, node::StoreHost};
use std::{fs, io, sync::Arc, time::Duration};

/// How long startup waits for a host that gives no certificate.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between attempts to join.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time between attempts to renew a certificate that is due, unless it expires soon.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The file with the hash of the token that was last tried.
const TRIED_TOKEN: &str = "token.sha256";

/// Why this host has no certificate for the store.
#[derive(Debug, thiserror::Error)]
pub(super) enum ObtainError {
    #[error(
        "this host may not use that store yet, or its certificate has expired: pass --join-token with what \
         `outrigger ca token --store` prints there; for a cluster, pass its --cluster-secret"
    )]
    NoToken,
    #[error(transparent)]
    Join(JoinError),
    #[error(transparent)]
    Invalid(Refused),
    #[error(transparent)]
    NotSaved(io::Error),
}

/// A certificate obtained with the token, if that is new; else the stored one, if it is still valid.
pub(super) async fn obtain(
    host: &StoreHost,
    world: &Arc<dyn World>,
) -> Result<Arc<Workload>, ObtainError> {
    let stored = || {
        let credentials = files::read(&host.folder).ok()?.credentials(host.skew).ok()?;
        Workload::new(credentials, Arc::clone(world)).ok()
    };
    let Some(token) = host.token.as_deref() else {
        return stored().ok_or(ObtainError::NoToken);
    };

    let hash_file = host.folder.join(TRIED_TOKEN);
    let hash = fingerprint(token.trim().as_bytes());
    let workload = stored();
    if let Some(workload) = &workload
        && fs::read(&hash_file).is_ok_and(|tried_hash| tried_hash == hash)
    {
        return Ok(Arc::clone(workload));
    }

    // The stored certificate may be revoked, which only the store can tell; but it saves waiting for the store.
    let timeout = if workload.is_some() { Duration::ZERO } else { JOIN_TIMEOUT };
    let joined = join(host, token, timeout, world).await;
    if let Ok(credentials) = &joined {
        files::write(&host.folder, credentials).map_err(ObtainError::NotSaved)?;
    }
    if !matches!(joined, Err(JoinError::Unreachable(_))) {
        // Without the file the token is tried again, and refused as used.
        drop(fs::write(hash_file, hash));
    }

    match joined {
        Ok(new) => Workload::new(new, Arc::clone(world)).map_err(ObtainError::Invalid),
        Err(error) => {
            // Another process of this host may have used the token meanwhile.
            let Some(workload) = stored() else { return Err(ObtainError::Join(error)) };
            tracing::info!(%error, "the join token is not used; the stored certificate is");
            Ok(workload)
        }
    }
}

async fn join(
    host: &StoreHost,
    token: &str,
    timeout: Duration,
    world: &Arc<dyn World>,
) -> Result<Credentials, JoinError> {
    let deadline = Deadline::after(&**world, timeout);
    let key = KeyRequest::new()?;
    loop {
        let key = &key;
        let join = |at| async move { joining::join(&at, token, key.clone(), STORE, world).await };
        match at_any(host, join).await {
            Err(JoinError::Unreachable(_)) if !deadline.expired(world.mono()) => {
                world.sleep(JOIN_RETRY_DELAY).await;
            }
            joined => return joined,
        }
    }
}

/// Makes a request at one address of `host` after the other, until one answers.
async fn at_any<F: Future<Output = Result<Credentials, JoinError>>>(
    host: &StoreHost,
    request: impl Fn(AuthorityAddress) -> F,
) -> Result<Credentials, JoinError> {
    let mut reasons = Vec::new();
    for address in &host.addresses {
        match request(host_and_port(address)).await {
            Err(JoinError::Unreachable(reason)) => reasons.push(reason),
            answer => return answer,
        }
    }
    Err(JoinError::Unreachable(reasons.join("; ")))
}

/// Renews the certificate at the start, since the roots may have changed, and after two thirds of each lifetime.
pub(super) async fn renew(host: StoreHost, workload: Arc<Workload>, world: Arc<dyn World>) {
    let expiry = token::warn_of_expiry(workload.credentials().host(), Arc::clone(&world));
    tokio::join!(expiry, keep_renewed(host, workload, world));
}

async fn keep_renewed(host: StoreHost, workload: Arc<Workload>, world: Arc<dyn World>) {
    loop {
        let workload = &workload;
        let world = &world;
        let renew = |at| async move { joining::renew(&at, workload, world).await };
        let renewed = at_any(&host, renew).await;
        let renewed = renewed.and_then(|new| {
            workload.replace(new.clone())?;
            Ok(new)
        });
        match renewed {
            Ok(new) => {
                if let Err(error) = files::write(&host.folder, &new) {
                    tracing::warn!(%error, "a new certificate was not saved for the next start");
                }
                tracing::info!("this host has a new certificate for its store");
            }
            Err(error) => tracing::warn!(%error, "the certificate for the store was not renewed"),
        }

        let now = world.wall();
        world
            .sleep(renewal_delay(workload.renew_at().since(now), workload.expires().since(now)))
            .await;
    }
}

/// The time until the next renewal of a certificate that is `due` for it, and has `left` until it expires.
fn renewal_delay(due: Duration, left: Duration) -> Duration {
    if left.is_zero() {
        return RETRY_INTERVAL;
    }
    due.max((left / 4).clamp(Duration::from_secs(1), RETRY_INTERVAL))
}

#[cfg(test)]
#[test]
fn a_certificate_is_renewed_before_it_expires_however_short_its_life() {
    for (due, left, expected) in
        [(57_600, 86_400, 57_600), (0, 28_800, 60), (13, 20, 13), (0, 8, 2), (0, 2, 1), (0, 0, 60)]
    {
        assert_eq!(
            renewal_delay(Duration::from_secs(due), Duration::from_secs(left)).as_secs(),
            expected
        );
    }
}
