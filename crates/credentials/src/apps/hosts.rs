//! Heartbeats to the hosts whose apps are called from here: reachability and clock skew.
//!
//! ```text
//!   a channel to an app of a host --probe_host--> probed every ten seconds, over the connection that calls take
//!                                          |-- its time --> how far its clock is from ours, give or take half the round trip
//!                                          '-- no response --> silent, in the registry
//! ```
//!
//! The probe repeats the protocol query that opens a channel. The other runtime responds without involving its app, so
//! the latency is that of the network. A host is probed as long as a channel to one of its apps exists; a process that
//! calls no other host sends nothing.
//!
//! These hosts need not share a store with this one, so they are in no registry and get none of its heartbeats. The probes only
//! inform operators: no call and no work depends on their result.

use super::tasks::Tasks;
use futures_util::{StreamExt, stream};
use outrigger_calls::{AppChannel, CallError, Caller};
use outrigger_coordination::nodes::{Exchange, Exchanges, Skew};
use outrigger_kernel::{Deadline, Mono, World, logical::SKEW_ALLOWED};
use outrigger_server::HostStatus;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

/// Interval between probes of a host.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of concurrent probes.
const CONCURRENT_PROBES_MAX: usize = 16;
/// Maximum number of hosts that are probed. Further hosts can still be called.
const HOSTS_MAX: usize = 1_000;

/// The hosts whose apps are called from here, by address.
#[derive(Debug, Default)]
struct Hosts(Mutex<BTreeMap<String, Host>>);

#[derive(Debug)]
struct Host {
    /// The channels to its apps, each with its caller.
    channels: Vec<(Weak<AppChannel>, Caller)>,
    exchanges: Exchanges,
    last_response: Mono,
    /// Whether its clock skew exceeds the limit for timestamps.
    is_skewed: bool,
}

/// The skew of a host's clock has crossed the limit for timestamps.
enum SkewChange {
    Exceeded(Skew),
    Recovered,
}

impl Hosts {
    /// The status of each host.
    fn statuses(&self, now: Mono) -> Vec<HostStatus> {
        let status = |(address, host): (&String, &Host)| HostStatus {
            address: address.clone(),
            silent_for: now.since(host.last_response),
            skew: host.exchanges.skew(),
        };
        self.0.lock().iter().map(status).collect()
    }

    /// Records a channel to an app of the host at `address`. Returns whether no host was known before.
    fn add(&self, address: String, channel: &Arc<AppChannel>, caller: Caller, now: Mono) -> bool {
        let mut hosts = self.0.lock();
        let is_first = hosts.is_empty();
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(&address) {
            return false;
        }

        let new = || Host {
            channels: Vec::new(),
            exchanges: Exchanges::default(),
            last_response: now,
            is_skewed: false,
        };
        hosts.entry(address).or_insert_with(new).channels.push((Arc::downgrade(channel), caller));
        is_first
    }

    /// One channel to each host. Removes the hosts that have no channel left.
    fn channels(&self) -> Vec<(String, Arc<AppChannel>, Caller)> {
        let mut hosts = self.0.lock();
        let mut channels = Vec::new();
        hosts.retain(|address, host| {
            host.channels.retain(|(channel, _)| channel.strong_count() > 0);
            let channel = host
                .channels
                .iter()
                .find_map(|(channel, caller)| Some((channel.upgrade()?, caller.clone())));
            let Some((channel, caller)) = channel else { return false };
            channels.push((address.clone(), channel, caller));
            true
        });
        channels
    }

    /// Records a response of the host at `address`. Returns a change when its skew crosses the limit.
    fn record_response(
        &self,
        address: &str,
        exchange: Option<Exchange>,
        now: Mono,
    ) -> Option<SkewChange> {
        let mut hosts = self.0.lock();
        let host = hosts.get_mut(address)?;
        host.last_response = now;
        host.exchanges.record(exchange?);
        let skew = host.exchanges.skew()?;
        let was_skewed = std::mem::replace(&mut host.is_skewed, skew.exceeds(SKEW_ALLOWED));
        match (was_skewed, host.is_skewed) {
            (false, true) => Some(SkewChange::Exceeded(skew)),
            (true, false) => Some(SkewChange::Recovered),
            _ => None,
        }
    }
}

/// Probes the hosts whose apps are called from here.
pub(super) struct Probes {
    hosts: Hosts,
    tasks: Tasks,
    world: Arc<dyn World>,
}

impl Probes {
    pub(super) fn new(tasks: Tasks, world: Arc<dyn World>) -> Arc<Self> {
        Arc::new(Self { hosts: Hosts::default(), tasks, world })
    }

    /// The status of each host.
    pub(super) fn statuses(&self) -> Vec<HostStatus> {
        self.hosts.statuses(self.world.mono())
    }

    /// Probes the host at `address` over `channel` now, and periodically as long as the channel is in use.
    pub(super) async fn probe_host(
        self: &Arc<Self>,
        address: String,
        channel: &Arc<AppChannel>,
        caller: Caller,
    ) -> Result<(), CallError> {
        let is_first = self.hosts.add(address.clone(), channel, caller.clone(), self.world.mono());
        if is_first {
            let probes = Arc::clone(self);
            self.tasks
                .spawn("heartbeats of hosts", async move { probes.probe_periodically().await });
        }
        self.probe(&address, channel, caller).await
    }

    async fn probe_periodically(&self) {
        loop {
            self.world.sleep(PROBE_INTERVAL).await;
            let channels = self.hosts.channels();
            if channels.is_empty() {
                return;
            }
            let probe = |(address, channel, caller): (String, Arc<AppChannel>, Caller)| async move {
                if let Err(error) = self.probe(&address, &channel, caller).await {
                    tracing::debug!(host = address, %error, "a host does not answer");
                }
            };
            stream::iter(channels).for_each_concurrent(CONCURRENT_PROBES_MAX, probe).await;
        }
    }

    async fn probe(
        &self,
        address: &str,
        channel: &AppChannel,
        caller: Caller,
    ) -> Result<(), CallError> {
        let sent = self.world.wall();
        let response = channel.learn(caller, Deadline::after(&*self.world, PROBE_TIMEOUT)).await?;
        let back = self.world.wall();
        let exchange =
            response.clock.map(|clock| Exchange { sent, came: clock, left: clock, back });
        match self.hosts.record_response(address, exchange, self.world.mono()) {
            Some(SkewChange::Exceeded(Skew { ahead_ms, .. })) => tracing::warn!(
                host = address,
                ahead_ms,
                "the clocks of that host and this one are too far apart: time stamps of the host that is ahead are not trusted; synchronise both with NTP"
            ),
            Some(SkewChange::Recovered) => {
                tracing::info!(host = address, "the clocks of that host and this one agree again")
            }
            None => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{HOSTS_MAX, Hosts, SkewChange};
    use outrigger_calls::{AppChannel, AppTarget, Caller, ChannelSettings};
    use outrigger_coordination::nodes::Exchange;
    use outrigger_kernel::{Mono, Wall};
    use outrigger_sim::SimWorld;
    use std::sync::Arc;

    fn channel() -> Arc<AppChannel> {
        let target = AppTarget {
            protocol: outrigger_calls::AppProtocol::H2c,
            host: "10.0.0.2".to_owned(),
            port: 50002,
            socket: None,
        };
        AppChannel::new(target, ChannelSettings::default(), SimWorld::new(1))
    }

    fn caller() -> Caller {
        let [app_id, namespace, trust_domain] = ["shop", "default", "public"].map(str::to_owned);
        Caller { app_id, namespace, trust_domain }
    }

    #[tokio::test]
    async fn a_host_is_tracked_while_a_channel_to_it_exists() {
        let hosts = Hosts::default();
        let one = channel();
        let other = channel();
        assert!(hosts.add("far:1".to_owned(), &one, caller(), Mono(0)), "the first one");
        assert!(!hosts.add("far:1".to_owned(), &other, caller(), Mono(0)));
        drop(one);
        assert!(Arc::ptr_eq(&hosts.channels()[0].1, &other));

        drop(other);
        assert!(hosts.channels().is_empty() && hosts.statuses(Mono(0)).is_empty());
        let one = channel();
        for port in 0..=HOSTS_MAX {
            assert_eq!(hosts.add(format!("far:{port}"), &one, caller(), Mono(0)), port == 0);
        }
        assert_eq!(hosts.channels().len(), HOSTS_MAX);
    }

    #[tokio::test]
    async fn excessive_clock_skew_is_reported_once() {
        let hosts = Hosts::default();
        let channel = channel();
        hosts.add("far:1".to_owned(), &channel, caller(), Mono(0));

        let response = |ahead: u64| {
            let there = Wall(10_000 + ahead);
            let sent = Wall(9_990);
            let back = Wall(10_010);
            let exchange = Exchange { sent, came: there, left: there, back };
            hosts
                .record_response("far:1", Some(exchange), Mono(1))
                .map(|change| matches!(change, SkewChange::Exceeded(_)))
        };
        let reported = [400, 505, 900, 950, 20].map(response);
        assert_eq!(reported, [None, None, Some(true), None, Some(false)]);

        let skew = hosts.statuses(Mono(1))[0].skew.unwrap();
        assert_eq!((skew.ahead_ms, skew.within.as_millis()), (20, 11));
        assert!(hosts.record_response("unknown:1", None, Mono(1)).is_none());
    }
}
