//! Heartbeats to the hosts whose apps are called from here: reachability and clock skew.
//!
//! ```text
//!   a channel to an app of a host --watch_host--> asked every ten seconds, over the connection that calls take
//!                                          |-- its time --> how far its clock is from ours, give or take half the round trip
//!                                          '-- no answer --> silent, in the registry
//! ```
//!
//! It is the question by which a channel is made, asked again: what does the app speak? The other runtime answers it itself, so
//! the answer is as quick as the network. A host is asked for as long as there is a channel to one of its apps, and a process that
//! calls no other host sends nothing.

use super::Identities;
use futures_util::{StreamExt, stream};
use outrigger_api::HostStatus;
use outrigger_calls::{AppChannel, CallError, Caller};
use outrigger_coordination::nodes::{Exchange, Exchanges, Skew};
use outrigger_kernel::{Deadline, Mono, logical::SKEW_ALLOWED};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

/// How often a host is asked.
const EVERY: Duration = Duration::from_secs(10);
/// How long it may take to answer.
const ANSWERED_WITHIN: Duration = Duration::from_secs(3);
/// How many are asked at once.
const AT_ONCE: usize = 16;
/// Most hosts that are asked. More can be called.
const HOSTS_MAX: usize = 1_000;

/// The hosts whose apps are called here, by place.
#[derive(Debug, Default)]
pub(super) struct Hosts(Mutex<BTreeMap<String, Host>>);

#[derive(Debug)]
struct Host {
    /// The channels to its apps, each with its caller.
    channels: Vec<(Weak<AppChannel>, Caller)>,
    exchanges: Exchanges,
    heard: Mono,
    /// Whether its clock and ours are further apart than stamps may be.
    astray: bool,
}

impl Hosts {
    /// What is known of each.
    pub(super) fn statuses(&self, now: Mono) -> Vec<HostStatus> {
        let standing = |(place, host): (&String, &Host)| HostStatus {
            address: place.clone(),
            silent_for: now.since(host.heard),
            skew: host.exchanges.skew(),
        };
        self.known().iter().map(standing).collect()
    }

    /// There is a channel to an app of the host at `place`. Whether it is the first to any host.
    fn add(&self, place: String, channel: &Arc<AppChannel>, asks: Caller, now: Mono) -> bool {
        let mut known = self.known();
        let first = known.is_empty();
        if known.len() >= HOSTS_MAX && !known.contains_key(&place) {
            return false;
        }
        let new = || Host {
            channels: Vec::new(),
            exchanges: Exchanges::default(),
            heard: now,
            astray: false,
        };
        known.entry(place).or_insert_with(new).channels.push((Arc::downgrade(channel), asks));
        first
    }

    /// A channel to each of the hosts. Those to which there is none any more are forgotten.
    fn channels(&self) -> Vec<(String, Arc<AppChannel>, Caller)> {
        let mut known = self.known();
        let mut channels = Vec::new();
        known.retain(|place, host| {
            host.channels.retain(|(channel, _)| channel.strong_count() > 0);
            let channel = host
                .channels
                .iter()
                .find_map(|(channel, asks)| Some((channel.upgrade()?, asks.clone())));
            let called = channel.is_some();
            channels.extend(channel.map(|(channel, asks)| (place.clone(), channel, asks)));
            called
        });
        channels
    }

    /// The host at `place` has answered. Says how far its clock is from ours when that becomes too far, or is no longer.
    fn heard(&self, place: &str, exchange: Option<Exchange>, now: Mono) -> Option<(bool, Skew)> {
        let mut known = self.known();
        let host = known.get_mut(place)?;
        host.heard = now;
        host.exchanges.learn(exchange?);
        let skew = host.exchanges.skew()?;
        let before = std::mem::replace(&mut host.astray, skew.exceeds(SKEW_ALLOWED));
        (before != host.astray).then_some((host.astray, skew))
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Host>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Identities {
    /// Asks the host at `place` for the first time, over `channel`, and again for as long as that is in use.
    pub(super) async fn watch_host(
        self: &Arc<Self>,
        place: String,
        channel: &Arc<AppChannel>,
        asks: Caller,
    ) -> Result<(), CallError> {
        let first = self.hosts.add(place.clone(), channel, asks.clone(), self.world.mono());
        if first {
            let identities = Arc::clone(self);
            self.spawn("heartbeats of hosts", async move { identities.keep_asking().await });
        }
        self.ask(&place, channel, asks).await
    }

    async fn keep_asking(&self) {
        loop {
            self.world.sleep(EVERY).await;
            let channels = self.hosts.channels();
            if channels.is_empty() {
                return;
            }
            let ask = |(place, channel, asks): (String, Arc<AppChannel>, Caller)| async move {
                if let Err(error) = self.ask(&place, &channel, asks).await {
                    tracing::debug!(host = place, %error, "a host does not answer");
                }
            };
            stream::iter(channels).for_each_concurrent(AT_ONCE, ask).await;
        }
    }

    async fn ask(&self, place: &str, channel: &AppChannel, asks: Caller) -> Result<(), CallError> {
        let sent = self.world.wall();
        let answer = channel.learn(asks, Deadline::after(&*self.world, ANSWERED_WITHIN)).await?;
        let back = self.world.wall();
        let exchange = answer.clock.map(|clock| Exchange { sent, came: clock, left: clock, back });
        match self.hosts.heard(place, exchange, self.world.mono()) {
            Some((true, Skew { ahead_ms, .. })) => tracing::warn!(
                host = place,
                ahead_ms,
                "the clocks of that host and this one are too far apart: stamps of the one ahead are not believed; let a time service set both"
            ),
            Some((false, _)) => {
                tracing::info!(host = place, "the clocks of that host and this one agree again")
            }
            None => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{HOSTS_MAX, Hosts};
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

    fn asks() -> Caller {
        let [app_id, namespace, trust_domain] = ["shop", "default", "public"].map(str::to_owned);
        Caller { app_id, namespace, trust_domain }
    }

    #[tokio::test]
    async fn a_host_is_known_for_as_long_as_there_is_a_way_to_it() {
        let (hosts, one, other) = (Hosts::default(), channel(), channel());
        assert!(hosts.add("far:1".to_owned(), &one, asks(), Mono(0)), "the first one");
        assert!(!hosts.add("far:1".to_owned(), &other, asks(), Mono(0)));
        drop(one);
        assert!(Arc::ptr_eq(&hosts.channels()[0].1, &other));
        drop(other);
        assert!(hosts.channels().is_empty() && hosts.statuses(Mono(0)).is_empty());
        let one = channel();
        for port in 0..=HOSTS_MAX {
            assert_eq!(hosts.add(format!("far:{port}"), &one, asks(), Mono(0)), port == 0);
        }
        assert_eq!(hosts.channels().len(), HOSTS_MAX);
    }

    #[tokio::test]
    async fn clocks_that_are_too_far_apart_are_told_of_once() {
        let (hosts, channel) = (Hosts::default(), channel());
        hosts.add("far:1".to_owned(), &channel, asks(), Mono(0));
        let answer = |ahead: u64| {
            let there = Wall(10_000 + ahead);
            let (sent, back) = (Wall(9_990), Wall(10_010));
            let exchange = Exchange { sent, came: there, left: there, back };
            hosts.heard("far:1", Some(exchange), Mono(1)).map(|(astray, _)| astray)
        };
        let reported = [400, 505, 900, 950, 20].map(answer);
        assert_eq!(reported, [None, None, Some(true), None, Some(false)]);
        let skew = hosts.statuses(Mono(1))[0].skew.unwrap();
        assert_eq!((skew.ahead_ms, skew.within.as_millis()), (20, 11));
        assert!(hosts.heard("unknown:1", None, Mono(1)).is_none());
    }
}
