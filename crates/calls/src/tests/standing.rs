//! Instance selection: by weight, nearest first, and never a suspected or unready instance while there is another.

use crate::{
    AppChannel, AppProtocol::Http, AppTarget, CallError, CallOptions, CallPolicy, ChannelSettings,
    Directory, PeerApp, PeerInstance, Target, directory::Requirements, marks::REQUIREMENTS,
};
use http::{HeaderMap, HeaderValue};
use outrigger_kernel::World;
use outrigger_resilience::{BalanceSettings, Policy, Target as _, Tried};
use outrigger_sim::SimWorld;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// Instances of the app `a` in other processes, with their zones and weights.
struct Others {
    directory: Arc<Directory>,
    names: Vec<(String, Arc<AppChannel>)>,
    silent: Vec<Arc<AtomicBool>>,
    is_registry_unavailable: Arc<AtomicBool>,
}

impl Others {
    fn new(own_zone: Option<&str>, all: &[(&str, u32)]) -> Self {
        let world = SimWorld::new(1);
        let directory = Directory::new();
        directory.set_zone(own_zone.map(Into::into));

        let mut names = Vec::new();
        let mut silent = Vec::new();
        let mut apps = Vec::new();
        let is_registry_unavailable = Arc::<AtomicBool>::default();
        for (number, (zone, weight)) in all.iter().enumerate() {
            let suspected = Arc::<AtomicBool>::default();
            let peer = PeerApp::new("a", "default", || ()).suspected_by(suspected.clone());
            let unavailable = is_registry_unavailable.clone();
            let peer = peer.outdated_while(move || unavailable.load(Ordering::Relaxed));
            let channel = AppChannel::to_local_peer(Http, "nowhere".into(), peer, world.clone());
            names.push((format!("{zone}{number}"), channel.clone()));
            silent.push(suspected);
            apps.push(PeerInstance {
                app_id: "a".to_owned(),
                namespace: "default".to_owned(),
                channel: Some(channel),
                weight: *weight,
                zone: (!zone.is_empty()).then(|| (*zone).into()),
            });
        }
        directory.set_peer_instances(apps);
        Self { directory, names, silent, is_registry_unavailable }
    }

    /// How many of 60 calls each instance gets.
    fn turns(&self) -> BTreeMap<&str, u32> {
        self.turns_for(&Requirements::default())
    }

    fn turns_for(&self, needs: &Requirements) -> BTreeMap<&str, u32> {
        let Ok(Target::App(instances)) = self.directory.resolve("a", "default") else { panic!() };
        let mut turns = BTreeMap::new();
        for _ in 0..60 {
            let picked = instances.pick(&[], needs).unwrap();
            let found = self.names.iter().find(|(_, channel)| Arc::ptr_eq(channel, &picked));
            *turns.entry(&*found.unwrap().0).or_default() += 1;
        }
        turns
    }
}

#[tokio::test]
async fn a_suspected_instance_gets_no_calls_while_there_is_another() {
    let others = Others::new(None, &[("", 1), ("", 1)]);
    assert_eq!(others.turns(), BTreeMap::from([("0", 30), ("1", 30)]));
    others.silent[0].store(true, Ordering::Relaxed);
    assert_eq!(others.turns(), BTreeMap::from([("1", 60)]));
    // Suspicion is no proof: if all instances are suspected, all are used.
    others.silent[1].store(true, Ordering::Relaxed);
    assert_eq!(others.turns(), BTreeMap::from([("0", 30), ("1", 30)]));
    others.silent.iter().for_each(|silent| silent.store(false, Ordering::Relaxed));
    assert_eq!(others.turns(), BTreeMap::from([("0", 30), ("1", 30)]));
}

#[tokio::test]
async fn without_the_registry_an_unready_instance_is_tried_if_there_is_no_other() {
    let others = Others::new(None, &[("", 1), ("", 1)]);
    others.is_registry_unavailable.store(true, Ordering::Relaxed);
    others.names[0].1.set_ready(false);
    assert_eq!(others.turns(), BTreeMap::from([("1", 60)]));
    others.names[1].1.set_ready(false);
    assert_eq!(others.turns(), BTreeMap::from([("0", 30), ("1", 30)]));
    // A silent one would only let the call hang.
    others.silent[1].store(true, Ordering::Relaxed);
    assert_eq!(others.turns(), BTreeMap::from([("0", 60)]));
    others.names[1].1.set_ready(true);
    assert_eq!(others.turns(), BTreeMap::from([("0", 60)]));
    others.names[1].1.set_ready(false);

    others.is_registry_unavailable.store(false, Ordering::Relaxed);
    let Ok(Target::App(instances)) = others.directory.resolve("a", "default") else { panic!() };
    let refused = instances.pick(&[], &Requirements::default());
    assert!(matches!(refused, Err(CallError::Unhealthy { .. })));
}

#[tokio::test]
async fn weights_and_zones_are_respected() {
    let others = Others::new(Some("west"), &[("east", 1), ("west", 1), ("west", 5), ("", 0)]);
    let turns = others.turns();
    assert_eq!(turns.len(), 2, "{turns:?}");
    assert!((8..=12).contains(&turns["west1"]), "{turns:?}");

    // Far instances get calls when no near one can take them.
    for near in [1, 2] {
        others.names[near].1.set_ready(false);
    }
    others.names[3].1.set_healthy(false);
    assert_eq!(others.turns(), BTreeMap::from([("east0", 60)]));
    // To a caller without a zone, all instances of this machine are near.
    let others = Others::new(None, &[("east", 1), ("west", 2)]);
    assert!((18..=22).contains(&others.turns()["east0"]));
}

#[tokio::test]
async fn the_weight_of_an_app_of_this_process_counts_too() {
    let others = Others::new(None, &[("", 3)]);
    let target = AppTarget { protocol: Http, host: "127.0.0.1".to_owned(), port: 1, socket: None };
    let own = AppChannel::new(target, ChannelSettings::default(), SimWorld::new(2));
    let registration = others.directory.register("a", "default", own.clone());
    others.directory.set_weight(&registration, 0);
    assert_eq!(others.turns(), BTreeMap::from([("0", 60)]));
}

#[tokio::test]
async fn an_instance_that_lacks_a_requirement_is_skipped() {
    let others = Others::new(None, &[("", 1), ("", 1)]);
    let headers = |text| HeaderMap::from_iter([(REQUIREMENTS, HeaderValue::from_static(text))]);
    let needs = |text| Requirements::of(&headers(text));
    let unready = |number: usize, words: &[&str]| {
        let words = words.iter().map(|word| (*word).to_owned()).collect();
        others.names[number].1.set_unready(&words);
    };
    unready(0, &["pay", "scan"]);
    assert_eq!(others.turns(), BTreeMap::from([("0", 30), ("1", 30)]));
    assert_eq!(others.turns_for(&needs("find")), BTreeMap::from([("0", 30), ("1", 30)]));
    assert_eq!(others.turns_for(&needs("find, pay")), BTreeMap::from([("1", 60)]));

    // A balancer applies the same rule.
    let Ok(Target::App(instances)) = others.directory.resolve("a", "default") else { panic!() };
    let world = SimWorld::new(1);
    let policy = CallPolicy::new(Policy::default(), 10);
    let policy = policy
        .with(CallOptions { balance: Some(BalanceSettings::default()), ..CallOptions::default() });
    let balancing = policy.balancing(&instances, &headers("pay"), world.mono());
    for _ in 0..20 {
        let chosen = balancing.pick(&Tried::default(), world.mono(), &*world).unwrap().unwrap();
        assert!(Arc::ptr_eq(&chosen.preferred().channel, &others.names[1].1));
    }
    unready(1, &["pay"]);

    let refused = instances.pick(&[], &needs("pay")).unwrap_err();
    assert!(matches!(&refused, CallError::Unready { need, .. } if need == "pay"), "{refused}");
    assert!(refused.nothing_sent());
    unready(0, &[]);
    assert_eq!(others.turns_for(&needs("pay")), BTreeMap::from([("0", 60)]));
}

#[tokio::test]
async fn the_calls_of_skipped_instances_are_shared_evenly() {
    let others = Others::new(None, &[("", 1); 5]);
    others.silent[..2].iter().for_each(|silent| silent.store(true, Ordering::Relaxed));
    assert_eq!(others.turns(), BTreeMap::from([("2", 20), ("3", 20), ("4", 20)]));
}
