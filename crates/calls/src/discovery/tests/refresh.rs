//! Refreshing a set: when the source is queried, and what remains when it fails.

use super::super::{
    Discovery, DiscoverySettings, Endpoint, EndpointAddress, EndpointSet, FindError, Found,
    MergedSources, Source,
};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

/// A source that returns its results in order, repeating the last.
#[derive(Debug, Default)]
struct Script {
    answers: Mutex<VecDeque<Result<Found, FindError>>>,
    lookups: AtomicU32,
    hangs: bool,
}

impl Script {
    fn new(answers: impl IntoIterator<Item = Result<Found, FindError>>) -> Arc<Self> {
        let answers = Mutex::new(answers.into_iter().collect());
        Arc::new(Self { answers, ..Self::default() })
    }
}

impl Source for Script {
    fn find(&self) -> BoxFuture<'_, Result<Found, FindError>> {
        self.lookups.fetch_add(1, SeqCst);
        if self.hangs {
            return Box::pin(std::future::pending());
        }
        let mut answers = self.answers.lock();
        let answer = if answers.len() > 1 { answers.pop_front() } else { answers.front().cloned() };
        Box::pin(async move { answer.unwrap() })
    }
}

fn found(ports: &[u16], valid_for_s: u64) -> Result<Found, FindError> {
    let endpoint = |port: &u16| Endpoint::at(SocketAddr::from(([10, 0, 0, 1], *port)));
    let valid_for = Some(Duration::from_secs(valid_for_s));
    Ok(Found { endpoints: ports.iter().map(endpoint).collect(), valid_for })
}

fn down() -> Result<Found, FindError> {
    Err(FindError("down".to_owned()))
}

fn ports(set: &EndpointSet) -> Vec<u16> {
    let port = |endpoint: &Endpoint| match endpoint.at {
        EndpointAddress::Address(address) => address.port(),
        _ => 0,
    };
    set.endpoints.iter().map(port).collect()
}

type Seen = Arc<Mutex<Vec<Vec<u16>>>>;

fn start(world: &Arc<SimWorld>, source: &Arc<Script>) -> (Discovery, Seen) {
    let seen = Seen::default();
    let world = Arc::clone(world);
    let told = Arc::clone(&seen);
    let changed = move |set: &EndpointSet| told.lock().push(ports(set));
    let source = Arc::clone(source);
    (Discovery::start(world, source, DiscoverySettings::default(), changed), seen)
}

async fn seconds(world: &SimWorld, seconds: u64) {
    world.sleep(Duration::from_secs(seconds)).await;
}

fn soon(world: &SimWorld) -> Deadline {
    Deadline::after(world, Duration::from_secs(1))
}

#[tokio::test(start_paused = true)]
async fn a_set_is_refreshed_when_it_expires_and_changes_are_reported() {
    let world = SimWorld::new(1);
    let source = Script::new([found(&[2, 1, 1], 10), found(&[1, 2], 10), found(&[3], 10)]);
    let (discovery, seen) = start(&world, &source);
    assert_eq!(ports(&*discovery.settled(soon(&world)).await), [1, 2]);
    seconds(&world, 8).await;
    assert_eq!((discovery.present().version, source.lookups.load(SeqCst)), (1, 1));
    seconds(&world, 3).await;
    assert_eq!((discovery.present().version, source.lookups.load(SeqCst)), (1, 2));
    assert_eq!(*seen.lock(), [[1, 2]], "another order is no change");
    seconds(&world, 11).await;
    assert_eq!(ports(&discovery.present()), [3]);
    assert_eq!(*seen.lock(), [vec![1, 2], vec![3]]);
}

#[tokio::test(start_paused = true)]
async fn an_unused_set_is_not_refreshed() {
    let world = SimWorld::new(2);
    let source = Script::new([found(&[1], 10), found(&[2], 10)]);
    let (discovery, _) = start(&world, &source);
    world.sleep(Duration::from_millis(1)).await;
    seconds(&world, 3_600).await;
    assert_eq!(source.lookups.load(SeqCst), 1);
    assert_eq!(ports(&discovery.present()), [1], "the old one at once");
    seconds(&world, 1).await;
    assert_eq!((ports(&discovery.present()), source.lookups.load(SeqCst)), (vec![2], 2));
}

#[tokio::test(start_paused = true)]
async fn a_source_that_is_down_changes_nothing() {
    let world = SimWorld::new(3);
    let source = Script::new([found(&[1], 5), down(), down(), down(), down(), found(&[2], 5)]);
    let (discovery, seen) = start(&world, &source);
    let first = discovery.settled(soon(&world)).await;
    assert_eq!((ports(&first), &first.stale), (vec![1], &None));
    seconds(&world, 6).await;
    let stale = discovery.present();
    assert_eq!(
        (ports(&stale), stale.stale.is_some(), stale.found_at),
        (vec![1], true, first.found_at)
    );

    // The source is queried again after 1, 2, 4 and 8 s.
    seconds(&world, 4).await;
    assert!((3..=4).contains(&source.lookups.load(SeqCst)));
    seconds(&world, 14).await;
    let fresh = discovery.present();
    assert_eq!((ports(&fresh), &fresh.stale), (vec![2], &None));
    assert_eq!(*seen.lock(), [[1], [2]]);
}

#[tokio::test(start_paused = true)]
async fn an_empty_result_must_come_twice() {
    let world = SimWorld::new(4);
    let blip = Script::new([found(&[1], 5), found(&[], 5), found(&[1], 5)]);
    let (discovery, seen) = start(&world, &blip);
    discovery.settled(soon(&world)).await;
    seconds(&world, 20).await;
    assert_eq!((ports(&discovery.present()), seen.lock().len()), (vec![1], 1));

    let gone = Script::new([found(&[1], 5), found(&[], 5)]);
    let (discovery, seen) = start(&world, &gone);
    discovery.settled(soon(&world)).await;
    seconds(&world, 5).await;
    assert_eq!(ports(&discovery.present()), [1]);
    seconds(&world, 5).await;
    assert_eq!((ports(&discovery.present()), seen.lock().len()), (vec![], 2));
}

#[tokio::test(start_paused = true)]
async fn a_hanging_lookup_times_out_and_releases_readers() {
    let world = SimWorld::new(5);
    let source = Arc::new(Script { hangs: true, ..Script::default() });
    let (discovery, _) = start(&world, &source);
    let begun = world.mono();
    let set = discovery.settled(soon(&world)).await;
    assert_eq!((set.found_at, world.mono().since(begun).as_secs()), (None, 1));
    seconds(&world, 10).await;
    assert!(discovery.present().stale.is_some() && source.lookups.load(SeqCst) >= 2);
}

#[tokio::test(start_paused = true)]
async fn a_refresh_is_made_at_once_but_not_more_than_once_a_second() {
    let world = SimWorld::new(6);
    let source = Script::new([found(&[1], 300)]);
    let (discovery, _) = start(&world, &source);
    discovery.settled(soon(&world)).await;
    for _ in 0..1_000 {
        discovery.refresh();
        world.sleep(Duration::from_millis(10)).await;
    }

    let lookups = source.lookups.load(SeqCst);
    assert!((9..=12).contains(&lookups), "{lookups} looks in ten seconds");
    drop(discovery);
    seconds(&world, 600).await;
    assert_eq!(source.lookups.load(SeqCst), lookups, "it ends when dropped");
}

#[tokio::test(start_paused = true)]
async fn sources_are_merged_and_a_failed_one_keeps_its_endpoints() {
    let one = Script::new([found(&[1, 2], 10), down(), down(), found(&[], 10)]);
    let two = Script::new([down(), found(&[2, 3], 60)]);
    let both = MergedSources::new(vec![one.clone(), two.clone()]);
    let sources = |found: Found| {
        let set = EndpointSet { endpoints: found.endpoints.into(), ..EndpointSet::default() };
        (ports(&set), found.valid_for.map(|valid_for| valid_for.as_secs()))
    };
    assert_eq!(sources(both.find().await.unwrap()), (vec![1, 2], Some(5)));
    assert_eq!(sources(both.find().await.unwrap()), (vec![1, 2, 3], Some(5)));
    both.find().await.unwrap();
    assert_eq!(sources(both.find().await.unwrap()), (vec![2, 3], Some(10)));
    assert!(MergedSources::new(vec![Script::new([down()])]).find().await.is_err());
}
