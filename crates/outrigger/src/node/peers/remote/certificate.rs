//! The certificate with which a runtime uses the store of another host: obtained with a token, stored in files, and
//! renewed.

use super::{CONNECT_TIMEOUT, PAUSE};
use crate::{
    node::identity::{
        files,
        joining::{self, AuthorityAddress, JoinError},
    },
    settings::{cluster::host_and_port, node::StoreHost},
};
use outrigger_identity::{Credentials, KeyRequest, STORE, Workload};
use outrigger_kernel::{Deadline, World};
use std::{sync::Arc, time::Duration};

/// The shortest time between two renewals.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// The stored certificate if it is still valid, else a new one obtained with the token.
pub(super) async fn obtain(
    host: &StoreHost,
    world: &Arc<dyn World>,
) -> Result<Arc<Workload>, String> {
    let kept = files::read(&host.folder).and_then(|texts| texts.credentials(host.skew));
    if let Ok(credentials) = kept
        && let Ok(workload) = Workload::new(credentials, Arc::clone(world))
    {
        return Ok(workload);
    }
    let token = host.token.as_deref().ok_or(
        "this host may not use that store yet, or its certificate has expired: pass --join-token with what \
         `outrigger ca token --store` prints there; for a cluster, pass its --cluster-secret",
    )?;
    let deadline = Deadline::after(&**world, CONNECT_TIMEOUT);
    let key = KeyRequest::new().map_err(|refused| refused.to_string())?;
    let credentials = loop {
        let key = &key;
        let join = |at| async move { joining::join(&at, token, key.clone(), STORE, world).await };
        match at_any(host, join).await {
            Err(JoinError::Unreachable(_)) if !deadline.expired(world.mono()) => {
                world.sleep(PAUSE).await;
            }
            joined => break joined.map_err(|error| error.to_string())?,
        }
    };
    files::write(&host.folder, &credentials).map_err(|error| error.to_string())?;
    Workload::new(credentials, Arc::clone(world)).map_err(|refused| refused.to_string())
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

/// Renews the certificate after two thirds of each lifetime.
pub(super) async fn renew(host: StoreHost, workload: Arc<Workload>, world: Arc<dyn World>) {
    loop {
        let due = workload.renew_at().since(world.wall());
        world.sleep(due.max(RENEWAL_INTERVAL_MIN)).await;
        let (workload, world) = (&workload, &world);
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
            }
            Err(error) => tracing::warn!(%error, "the certificate for the store was not renewed"),
        }
    }
}
