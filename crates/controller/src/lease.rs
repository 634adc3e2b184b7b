//! Leader election on a Lease. The replicas of the controller have no store, and share only the API server.
//!
//! The clocks of replicas are never compared. A replica takes the Lease when it has seen it unchanged for [`DURATION`], and the
//! holder steps down when it has not renewed it for the shorter [`TERM`].

use crate::{
    api::{ApiError, Kind},
    context::Context,
    status::timestamp,
};
use outrigger_kernel::{Deadline, Mono, within};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::watch;

const LEASE: Kind = Kind::new("coordination.k8s.io", "v1", "Lease", "leases");
const DURATION: Duration = Duration::from_secs(15);
const TERM: Duration = Duration::from_secs(10);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Election<'a> {
    context: &'a Context,
    leader: watch::Sender<bool>,
    observed: LastSeenLease,
}

/// The last version of the Lease that was seen, and when it was first seen.
#[derive(Default)]
struct LastSeenLease(Option<(Value, Mono)>);

impl LastSeenLease {
    fn may_take(&mut self, lease: &Value, candidate: &str, now: Mono) -> bool {
        let version = &lease["metadata"]["resourceVersion"];
        self.0.take_if(|(seen, _)| seen != version);
        let (_, since) = self.0.get_or_insert_with(|| (version.clone(), now));
        holder(lease).is_empty() || holder(lease) == candidate || now.since(*since) >= DURATION
    }
}

impl<'a> Election<'a> {
    pub(crate) fn new(context: &'a Context, leader: watch::Sender<bool>) -> Self {
        Self { context, leader, observed: LastSeenLease::default() }
    }

    /// Takes part in the election until the future is dropped.
    pub(crate) async fn campaign(&mut self) {
        let world = &*self.context.world;
        let mut term = None;
        loop {
            // From before the request, since other replicas may start to count as soon as it is sent.
            let next_term = Deadline::after(world, TERM);
            match within(world, term.unwrap_or(next_term), self.acquire()).await {
                Ok(Ok(is_held)) => term = is_held.then_some(next_term),
                Ok(Err(error)) if error.is_conflict() => {}
                Ok(Err(error)) => tracing::warn!("cannot update the Lease: {error}"),
                Err(_) => term = None,
            }
            term.take_if(|term| term.expired(world.mono()));
            self.announce(term.is_some());
            world.sleep(RENEW_INTERVAL).await;
        }
    }

    /// Steps down, so that another replica need not wait for the Lease to expire.
    pub(crate) async fn resign(self) -> Result<(), ApiError> {
        self.announce(false);
        let Context { api, settings, .. } = self.context;
        if let Some(mut lease) = api.get(LEASE, &settings.namespace, &settings.name).await?
            && holder(&lease) == settings.pod_name
        {
            lease["spec"]["holderIdentity"] = "".into();
            api.replace(LEASE, &lease).await?;
        }
        Ok(())
    }

    /// Takes or renews the Lease, unless another replica holds it.
    async fn acquire(&mut self) -> Result<bool, ApiError> {
        let Context { api, settings, world, .. } = self.context;
        let spec = json!({
            "holderIdentity": settings.pod_name,
            "leaseDurationSeconds": DURATION.as_secs(),
            "renewTime": format!("{:.6}", timestamp(world.wall())),
        });
        let Some(mut lease) = api.get(LEASE, &settings.namespace, &settings.name).await? else {
            let metadata = json!({ "namespace": settings.namespace, "name": settings.name });
            api.create(LEASE, &json!({ "metadata": metadata, "spec": spec })).await?;
            return Ok(true);
        };
        if !self.observed.may_take(&lease, &settings.pod_name, world.mono()) {
            return Ok(false);
        }

        lease["spec"] = spec;
        api.replace(LEASE, &lease).await?;
        Ok(true)
    }

    fn announce(&self, is_leader: bool) {
        if self.context.is_leader() != is_leader {
            self.leader.send_replace(is_leader);
            self.context.metrics.leader.set(i64::from(is_leader));
            tracing::info!(
                "this replica is {} the leader",
                if is_leader { "now" } else { "no longer" }
            );
        }
    }
}

fn holder(lease: &Value) -> &str {
    lease["spec"]["holderIdentity"].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{Duration, LastSeenLease, Mono, json};

    #[test]
    fn a_held_lease_is_taken_only_after_it_was_seen_unchanged_for_its_duration() {
        let mut observed = LastSeenLease::default();
        for (second, version, holder, may_take) in [
            (100, "1", "other", false),
            (114, "2", "other", false),
            (128, "2", "other", false),
            (129, "2", "other", true),
            (130, "3", "me", true),
            (131, "4", "other", false),
            (132, "5", "", true),
        ] {
            let lease = json!({ "metadata": { "resourceVersion": version }, "spec": { "holderIdentity": holder } });
            let now = Mono(0).plus(Duration::from_secs(second));
            assert_eq!(observed.may_take(&lease, "me", now), may_take, "at {second}");
        }
    }
}
