//! The guarantees of a subscription to an external broker, tested with a broker in memory that fails on purpose.

mod fairness;
mod ids;
mod pauses;
mod problems;
mod redrives;

use super::{LONG, Recorder, Setup, message, numbers, options};
use crate::{
    AnyBroker, Batch, ConnectorError, External, ExternalBroker, Left, NewMessage, Once,
    PublishError, Reader, Receipt, Received, Redelivery, SubscribeError, SubscribeOptions,
    SubscriptionHandle, Verdict, dead_letter,
};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World};
use outrigger_sim::SimWorld;
use outrigger_work::Streak;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// A broker with this many lanes has readers that own them.
const OWNED_LANES: u64 = 4;

/// The messages of a topic, and their state in its one group.
#[derive(Default)]
struct Topic {
    log: Vec<NewMessage>,
    /// By number: which member has it.
    held: BTreeMap<usize, String>,
    settled: BTreeSet<usize>,
    /// Settled more than once, or not in the order of its lane.
    faults: Vec<usize>,
}

pub(super) struct Log {
    world: Arc<SimWorld>,
    topics: Mutex<BTreeMap<String, Topic>>,
    /// Whether the broker is up; every change wakes the readers.
    up: watch::Sender<(bool, u64)>,
    /// How many readers were requested.
    asked: Mutex<u32>,
    /// How many lanes there are; 0 for none.
    lanes: u64,
    /// Whether the response to the next settle is lost.
    loses_answer: AtomicBool,
    /// The size of the largest message that it takes, with its metadata.
    bytes_max: Mutex<usize>,
    redelivery: Mutex<Option<Redelivery>>,
    /// How many more messages it has room for.
    room: Mutex<usize>,
    is_ordered: AtomicBool,
    stall: Mutex<Streak>,
}

impl Log {
    pub(super) fn new(setup: &Setup, lanes: u64) -> Arc<Self> {
        Arc::new(Self {
            world: Arc::clone(&setup.world),
            topics: Mutex::default(),
            up: watch::channel((true, 0)).0,
            asked: Mutex::default(),
            lanes,
            loses_answer: AtomicBool::default(),
            bytes_max: Mutex::new(usize::MAX),
            redelivery: Mutex::default(),
            room: Mutex::new(usize::MAX),
            is_ordered: AtomicBool::default(),
            stall: Mutex::default(),
        })
    }

    fn set_up(&self, up: bool) {
        self.up.send_modify(|state| *state = (up, state.1 + 1));
    }

    fn is_up(&self) -> bool {
        self.up.borrow().0
    }

    fn settled(&self, topic: &str) -> usize {
        self.topics.lock().get(topic).map_or(0, |topic| topic.settled.len())
    }

    fn texts(&self, topic: &str) -> Vec<String> {
        let topics = self.topics.lock();
        let log = topics.get(topic).map(|topic| &topic.log[..]).unwrap_or_default();
        log.iter().map(|one| String::from_utf8(one.data.to_vec()).unwrap()).collect()
    }
}

struct Hand {
    log: Arc<Log>,
    topic: String,
    member: String,
}

struct Shared(Arc<Log>);

impl ExternalBroker for Shared {
    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            if !self.0.is_up() {
                return Err(PublishError::Unavailable("it is down".to_owned()));
            }

            let size = |one: &NewMessage| {
                one.metadata.iter().fold(one.data.len(), |sum, (a, b)| sum + a.len() + b.len())
            };
            tokio::task::yield_now().await;

            let take = |one: NewMessage| {
                if size(&one) > *self.0.bytes_max.lock() {
                    return Err(PublishError::Invalid("too large".to_owned()));
                }
                let mut room = self.0.room.lock();
                *room = room.checked_sub(1).ok_or(PublishError::Full("no room".to_owned()))?;
                self.0.topics.lock().entry(topic.to_owned()).or_default().log.push(one);
                self.0.up.send_modify(|state| state.1 += 1);
                Ok(())
            };
            PublishError::of_each(messages.into_iter().map(take).collect())
        })
    }

    fn is_compacted<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move { topic == "compacted" })
    }

    fn is_ordered(&self) -> bool {
        self.0.is_ordered.load(Ordering::Relaxed)
    }

    fn read<'a>(
        &'a self,
        topic: &'a str,
        _: &'a str,
        member: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(async move {
            *self.0.asked.lock() += 1;
            if !self.0.is_up() {
                return Err(SubscribeError::External("it is down".to_owned()));
            }
            let log = Arc::clone(&self.0);
            let topic = topic.to_owned();
            let member = member.to_owned();
            let hand = Hand { log, topic, member };
            hand.release();
            Ok(Arc::new(hand) as Arc<dyn Reader>)
        })
    }
}

impl Hand {
    /// Releases this member's messages, so that they can be read again.
    fn release(&self) {
        let mut topics = self.log.topics.lock();
        let topic = topics.entry(self.topic.clone()).or_default();
        topic.held.retain(|_, holder| *holder != self.member);
    }

    fn take(&self, max: usize) -> Vec<Received> {
        let mut topics = self.log.topics.lock();
        let topic = topics.entry(self.topic.clone()).or_default();
        let free = (0..topic.log.len())
            .filter(|number| !topic.settled.contains(number) && !topic.held.contains_key(number));
        let numbers: Vec<usize> = free.take(max).collect();
        let lanes = self.log.lanes;
        let read = numbers.iter().map(|&number| {
            topic.held.insert(number, self.member.clone());
            let NewMessage { data, content_type, metadata, expires_at, .. } =
                topic.log[number].clone();
            let number = u64::try_from(number).unwrap();
            Received {
                receipt: Receipt { group: 0, number },
                id: number.to_string(),
                data,
                content_type,
                metadata,
                original: None,
                published_at: None,
                expires_at,
                lane: (lanes > 0).then(|| number % lanes),
                damage: None,
                redelivery: self.log.redelivery.lock().clone(),
            }
        });
        read.collect()
    }
}

impl Reader for Hand {
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, ConnectorError>> {
        Box::pin(async move {
            let mut changes = self.log.up.subscribe();
            loop {
                if !changes.borrow_and_update().0 {
                    return Err(ConnectorError::new("it went down"));
                }
                let messages = self.take(max);
                if !messages.is_empty() {
                    return Ok(messages);
                }
                changes.changed().await.unwrap();
            }
        })
    }

    fn stall(&self) -> Streak {
        self.log.stall.lock().clone()
    }

    fn limits_lanes(&self) -> bool {
        self.log.lanes == OWNED_LANES
    }

    fn begin(&self, receipt: Receipt) -> bool {
        let topics = self.log.topics.lock();
        let holder = topics[&self.topic].held.get(&usize::try_from(receipt.number).unwrap());
        holder.is_none_or(|holder| holder != "successor")
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        Box::pin(async move {
            // So that it can go down meanwhile.
            self.log.world.sleep(Duration::from_millis(1)).await;
            if !self.log.is_up() {
                return Err(ConnectorError::new("it is down"));
            }

            let mut topics = self.log.topics.lock();
            let topic = topics.get_mut(&self.topic).unwrap();
            for receipt in receipts {
                let number = usize::try_from(receipt.number).unwrap();
                let lanes = usize::try_from(self.log.lanes).unwrap();
                let earlier = (lanes > 0).then(|| number.checked_sub(lanes)).flatten();
                let overtakes = earlier.is_some_and(|earlier| !topic.settled.contains(&earlier));
                if !topic.settled.insert(number) || overtakes {
                    topic.faults.push(number);
                }
            }

            if self.log.loses_answer.swap(false, Ordering::Relaxed) {
                return Err(ConnectorError::new("the connection was lost"));
            }
            Ok(())
        })
    }

    fn give_back(&self, _: Vec<Receipt>) -> BoxFuture<'_, ()> {
        self.release();
        self.log.up.send_modify(|state| state.1 += 1);
        Box::pin(async {})
    }
}

pub(super) fn external(log: &Arc<Log>) -> AnyBroker {
    let broker = Arc::new(Shared(Arc::clone(log)));
    AnyBroker::External(External::new(broker, Arc::clone(&log.world) as _, ""))
}

async fn publish(setup: &Setup, broker: &AnyBroker, texts: &[String]) {
    let messages = texts.iter().map(|text| message(text)).collect();
    broker.publish("t", messages, setup.soon()).await.unwrap();
}

async fn subscribe(
    broker: &AnyBroker,
    options: SubscribeOptions,
    recorder: &Arc<Recorder>,
) -> SubscriptionHandle {
    broker.subscribe(options, Arc::clone(recorder) as _).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn every_message_is_handled_and_settled_once() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = external(&log);
    let one = Recorder::acks(&setup);
    let two = Recorder::acks(&setup);
    let wide = SubscribeOptions { max_in_flight: 16, ..options("t", "g") };
    let first = subscribe(&broker, wide.clone(), &one).await;
    let second = subscribe(&broker, wide, &two).await;
    let texts = numbers(500);
    for text in texts.chunks(50) {
        publish(&setup, &broker, text).await;
        setup.pass(Duration::from_millis(3)).await;
    }

    setup.pass(Duration::from_secs(1)).await;
    assert_eq!(first.stop(LONG).await, Left { abandoned: 0, settled: true });
    assert_eq!(second.stop(LONG).await, Left { abandoned: 0, settled: true });
    assert!(!one.texts().is_empty() && !two.texts().is_empty());

    let mut seen: Vec<usize> =
        one.texts().iter().chain(&two.texts()).map(|text| text.parse().unwrap()).collect();
    seen.sort_unstable();
    assert_eq!(seen, (0..500).collect::<Vec<_>>());
    assert_eq!((log.settled("t"), log.topics.lock()["t"].faults.len()), (500, 0));
}

#[tokio::test(start_paused = true)]
async fn nothing_of_a_revoked_lane_starts_until_it_is_read_again() {
    let setup = Setup::new();
    let log = Log::new(&setup, 1);
    let broker = external(&log);
    let is_failing = AtomicBool::new(true);
    let recorder = Recorder::new(&setup, move |_| {
        if is_failing.swap(false, Ordering::Relaxed) { Verdict::retry("no") } else { Verdict::Ack }
    });
    let wide = SubscribeOptions { max_in_flight: 16, ..options("t", "g") };
    let handle = subscribe(&broker, wide, &recorder).await;
    publish(&setup, &broker, &numbers(3)).await;
    recorder.count(1).await;

    let hold = |held| log.topics.lock().get_mut("t").unwrap().held = held;
    hold((0..3).map(|number| (number, "successor".to_owned())).collect());
    setup.pass(Duration::from_secs(5)).await;
    assert_eq!((recorder.texts().len(), log.settled("t")), (1, 0));

    hold(BTreeMap::new());
    log.set_up(true);
    setup.pass(Duration::from_secs(5)).await;
    assert_eq!(recorder.texts(), ["0", "0", "1", "2"]);
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(log.settled("t"), 3);
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_limits_its_lanes_is_read_while_others_wait() {
    let setup = Setup::new();
    let log = Log::new(&setup, OWNED_LANES);
    let broker = external(&log);
    publish(&setup, &broker, &numbers(40)).await;
    let narrow = SubscribeOptions { max_in_flight: 1, ..options("t", "g") };
    let _handle = broker.subscribe(narrow, Arc::new(Stuck)).await.unwrap();
    setup.pass(Duration::from_secs(1)).await;
    assert_eq!(log.topics.lock()["t"].held.len(), 40);
}

/// A consumer that never answers.
struct Stuck;

impl crate::Consumer for Stuck {
    fn deliver(&self, _: Vec<crate::Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test(start_paused = true)]
async fn a_failing_message_is_retried_then_dead_lettered() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = external(&log);
    let recorder = Recorder::new(&setup, |seen| match &*seen.text {
        "bad" => Verdict::retry("no"),
        "unwanted" => Verdict::drop("never"),
        _ => Verdict::Ack,
    });
    let asked =
        SubscribeOptions { dead_letter_topic: Some("dead".to_owned()), ..options("t", "g") };
    let handle = subscribe(&broker, asked, &recorder).await;
    publish(&setup, &broker, &["bad", "good", "unwanted"].map(str::to_owned)).await;

    let late = NewMessage { expires_at: Some(Wall(1)), ..message("late") };
    broker.publish("t", vec![late], setup.soon()).await.unwrap();
    let seen = recorder.count(6).await;
    let bad: Vec<_> = seen.iter().filter(|seen| seen.text == "bad").collect();
    assert_eq!(bad.iter().map(|seen| seen.attempt).collect::<Vec<_>>(), [1, 2, 3, 4]);
    assert_eq!(bad[3].at.since(bad[0].at), Duration::from_secs(3));
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(
        (log.settled("t"), log.texts("dead")),
        (4, vec!["unwanted".to_owned(), "late".to_owned(), "bad".to_owned()])
    );

    let topics = log.topics.lock();
    let causes = topics["dead"].log.iter().map(|letter| &*letter.metadata[dead_letter::CAUSE]);
    assert_eq!(causes.collect::<Vec<_>>(), ["dropped", "expired", "exhausted"]);
    let notes = &topics["dead"].log[2].metadata;
    assert_eq!((&*notes[dead_letter::ID], &*notes[dead_letter::ATTEMPTS]), ("0", "4"));
    assert_eq!((&*notes[dead_letter::TOPIC], &*notes[dead_letter::REASON]), ("t", "no"));
}

#[tokio::test(start_paused = true)]
async fn only_the_message_that_crashes_the_consumer_becomes_a_dead_letter() {
    for lanes in [0, 3] {
        let setup = Setup::new();
        let log = Log::new(&setup, lanes);
        let world = Arc::clone(&setup.world);
        let broker = external(&log);
        let crashes = watch::Sender::new(());
        let recorder = Recorder::slow(&setup, move |seen| {
            let poison = (seen.text == "bad").then(|| crashes.clone());
            let time = Duration::from_millis(if poison.is_some() { 200 } else { 500 });
            let mut crashed = crashes.subscribe();
            let work = world.sleep(time);
            async move {
                let is_done =
                    tokio::select! { biased; () = work => true, _ = crashed.changed() => false };
                poison.iter().for_each(|crashes| crashes.send_modify(|()| ()));
                if is_done && poison.is_none() {
                    Verdict::Ack
                } else {
                    Verdict::Crash { reason: "gone".to_owned() }
                }
            }
        });

        let asked =
            SubscribeOptions { dead_letter_topic: Some("dead".to_owned()), ..options("t", "g") };
        let _handle = subscribe(&broker, asked, &recorder).await;
        publish(&setup, &broker, &["a", "bad", "c"].map(str::to_owned)).await;
        setup.pass(Duration::from_secs(60)).await;
        assert_eq!((log.settled("t"), log.texts("dead")), (3, vec!["bad".to_owned()]));
        assert_eq!(recorder.texts().iter().filter(|text| *text == "bad").count(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lane_keeps_its_order_during_retries() {
    let setup = Setup::new();
    let log = Log::new(&setup, 3);
    let broker = external(&log);
    let recorder = Recorder::new(&setup, |seen| {
        if seen.text.ends_with('5') && seen.attempt < 3 {
            Verdict::retry("later")
        } else {
            Verdict::Ack
        }
    });

    let batch = Some(Batch { max_messages: 7, max_wait: Duration::from_millis(5) });
    for batch in [None, batch] {
        let before = recorder.texts().len();
        let asked = SubscribeOptions { max_in_flight: 20, batch, ..options("t", "g") };
        let handle = subscribe(&broker, asked, &recorder).await;
        publish(&setup, &broker, &numbers(90)).await;
        recorder.count(before + 90 + 2 * 9).await;
        setup.pass(Duration::from_secs(1)).await;
        assert!(handle.stop(LONG).await.settled);
        assert!(log.topics.lock()["t"].faults.is_empty());

        if batch.is_none() {
            let seen = recorder.attempts();
            for lane in 0..3 {
                let lane = seen.iter().filter(|(text, _)| text.parse::<u32>().unwrap() % 3 == lane);
                let lane: Vec<u32> = lane.map(|(text, _)| text.parse().unwrap()).collect();
                assert!(lane.is_sorted(), "{lane:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_settle_whose_response_is_lost_still_counts() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = external(&log);
    let recorder = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    log.loses_answer.store(true, Ordering::Relaxed);
    publish(&setup, &broker, &numbers(1)).await;
    setup.pass(Duration::from_secs(3)).await;
    publish(&setup, &broker, &numbers(1)).await;
    setup.pass(Duration::from_secs(3)).await;
    assert!(handle.stop(LONG).await.settled);
    assert_eq!((recorder.texts().len(), log.settled("t")), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn an_outage_loses_nothing_and_repeats_nothing() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = external(&log);
    let world = Arc::clone(&setup.world);
    let recorder = Recorder::slow(&setup, move |_| {
        let sleep = world.sleep(Duration::from_millis(50));
        async move {
            sleep.await;
            Verdict::Ack
        }
    });

    let asked = SubscribeOptions { max_in_flight: 10, ..options("t", "g") };
    let handle = subscribe(&broker, asked, &recorder).await;
    publish(&setup, &broker, &numbers(200)).await;
    recorder.count(25).await;
    log.set_up(false);
    setup.pass(Duration::from_secs(60)).await;
    let asked = *log.asked.lock();
    assert!((50..150).contains(&asked), "no busy loop, and no long pause: {asked}");

    let seen = recorder.texts().len();
    log.set_up(true);
    setup.pass(Duration::from_millis(1_600)).await;
    assert!(recorder.texts().len() > seen, "not reading again within two seconds");
    recorder.count(200).await;
    assert!(handle.stop(LONG).await.settled);
    assert_eq!((recorder.texts().len(), log.settled("t")), (200, 200));
}

#[tokio::test(start_paused = true)]
async fn stopping_and_pausing_leave_the_rest_to_others() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = external(&log);
    let stuck = Recorder::slow(&setup, |_| std::future::pending());
    let asked = SubscribeOptions { max_in_flight: 4, ..options("t", "g") };
    let first = subscribe(&broker, asked, &stuck).await;
    publish(&setup, &broker, &numbers(10)).await;
    stuck.count(4).await;
    setup.pass(Duration::from_secs(5)).await;
    assert_eq!(stuck.texts().len(), 4, "more in flight than asked for");
    assert_eq!(first.stop(Duration::from_secs(1)).await, Left { abandoned: 4, settled: true });
    assert_eq!(log.settled("t"), 0);

    let idle = Recorder::acks(&setup);
    let second = subscribe(&broker, options("t", "g"), &idle).await;
    idle.count(10).await;
    second.pause();
    setup.pass(Duration::from_secs(30)).await;
    publish(&setup, &broker, &["more".to_owned()]).await;
    let other = Recorder::acks(&setup);
    let third = subscribe(&broker, options("t", "g"), &other).await;
    other.count(1).await;
    assert!(third.stop(LONG).await.settled);

    second.resume();
    publish(&setup, &broker, &["last".to_owned()]).await;
    idle.count(11).await;
    assert_eq!(idle.texts()[10], "last");
}

#[tokio::test(start_paused = true)]
async fn a_pause_keeps_a_message_that_the_broker_would_not_deliver_again() {
    for (is_last, kept) in [(true, 1), (false, 0)] {
        let setup = Setup::new();
        let log = Log::new(&setup, 0);
        let redelivery = Redelivery { attempts_max: Some(1), is_last, ..Redelivery::default() };
        *log.redelivery.lock() = Some(redelivery);
        let broker = external(&log);
        let handle = subscribe(&broker, options("t", "g"), &Recorder::acks(&setup)).await;
        setup.pass(Duration::from_secs(1)).await;
        handle.pause();
        publish(&setup, &broker, &numbers(1)).await;
        setup.pass(Duration::from_secs(30)).await;
        assert_eq!(log.topics.lock()["t"].held.len(), kept);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_that_cannot_be_published_keeps_its_message() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = external(&log);
    let down = Arc::clone(&log);
    let first = AtomicBool::new(true);
    let recorder = Recorder::new(&setup, move |_| {
        if first.swap(false, Ordering::Relaxed) {
            down.set_up(false);
        }
        Verdict::drop("unwanted")
    });

    let asked =
        SubscribeOptions { dead_letter_topic: Some("dead".to_owned()), ..options("t", "g") };
    let handle = subscribe(&broker, asked, &recorder).await;
    publish(&setup, &broker, &["x".to_owned()]).await;
    recorder.count(1).await;
    setup.pass(Duration::from_secs(2)).await;
    assert_eq!((log.settled("t"), log.texts("dead").len()), (0, 0));

    log.set_up(true);
    setup.pass(Duration::from_secs(10)).await;
    assert_eq!((log.settled("t"), log.texts("dead").len()), (1, 1));
    assert_eq!(recorder.texts(), ["x"]);
    assert!(handle.stop(LONG).await.settled);
}

#[tokio::test(start_paused = true)]
async fn a_refused_dead_letter_is_shortened_and_its_message_is_not_delivered_again() {
    for (bytes_max, notes) in [(1, 0), (30, 1), (1_000, 7)] {
        let setup = Setup::new();
        let log = Log::new(&setup, 1);
        let broker = external(&log);
        publish(&setup, &broker, &numbers(2)).await;
        *log.bytes_max.lock() = 0;
        let recorder = Recorder::new(&setup, |_| Verdict::drop("unwanted"));
        let asked =
            SubscribeOptions { dead_letter_topic: Some("dead".to_owned()), ..options("t", "g") };
        let _handle = subscribe(&broker, asked, &recorder).await;
        let hold = |held| log.topics.lock().get_mut("t").unwrap().held = held;

        // The reader is lost, and then the lane is revoked and comes back.
        for up in [false, true] {
            setup.pass(Duration::from_secs(12)).await;
            log.set_up(up);
        }
        setup.pass(Duration::from_secs(12)).await;
        hold((0..2).map(|number| (number, "successor".to_owned())).collect());
        setup.pass(Duration::from_secs(12)).await;
        hold(BTreeMap::new());
        log.set_up(true);
        setup.pass(Duration::from_secs(12)).await;
        assert_eq!((recorder.texts().len(), log.settled("t")), (1, 0));

        *log.bytes_max.lock() = bytes_max;
        setup.pass(Duration::from_secs(12)).await;
        assert_eq!((recorder.texts(), log.texts("dead")), (numbers(2), numbers(2)));
        assert_eq!(log.settled("t"), 2);
        assert_eq!(log.topics.lock()["dead"].log[0].metadata.len(), notes);
    }
}

/// Two runtimes of one app: one of them publishes a due message, which is repeated only if that runtime dies midway.
#[tokio::test(start_paused = true)]
async fn delayed_messages_wait_in_our_store() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let open = || match external(&log) {
        AnyBroker::External(external) => external.with_store(setup.space(), "app/b"),
        AnyBroker::Embedded(_) => unreachable!(),
    };
    let one = open();
    let two = AnyBroker::External(open());
    let start = setup.world.wall();
    let later = |text: &str, seconds| NewMessage {
        not_before: Some(start.plus(Duration::from_secs(seconds))),
        ..message(text)
    };
    let all = vec![later("2", 20), message("0"), later("1", 10), later("3", 20)];
    two.publish("t", all, setup.soon()).await.unwrap();
    setup.pass(Duration::from_millis(9_999)).await;
    assert_eq!(log.texts("t"), ["0"]);

    setup.pass(Duration::from_millis(2)).await;
    assert_eq!(log.texts("t"), ["0", "1"]);
    drop(one);
    log.set_up(false);
    setup.pass(Duration::from_secs(30)).await;
    assert_eq!(log.texts("t"), ["0", "1"]);
    log.set_up(true);
    setup.pass(LONG).await;
    assert_eq!(log.texts("t"), ["0", "1", "2", "3"]);
    let all = vec![later("4", LONG.as_secs() * 2)];
    let refused = external(&log).publish("t", all, setup.soon()).await;
    assert!(matches!(refused, Err(PublishError::External(_))));
}

#[tokio::test(start_paused = true)]
async fn a_message_id_is_published_once_within_its_window() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    // Each call is another runtime of the app.
    let send = async |ids: &[&str]| {
        let AnyBroker::External(broker) = external(&log) else { unreachable!() };
        let broker = AnyBroker::External(broker.with_store(setup.space(), "app/b"));
        let once = |id: &str| Some(Once { id: id.to_owned(), within: Duration::from_secs(600) });
        let messages = ids.iter().map(|id| NewMessage { once: once(id), ..message(id) });
        broker.publish("t", messages.collect(), setup.soon()).await
    };
    log.set_up(false);
    send(&["a"]).await.unwrap_err();
    log.set_up(true);
    tokio::try_join!(send(&["a"]), send(&["a", "b", "b"])).unwrap();

    // A caller that hangs up, and one that retries.
    assert!(futures_util::FutureExt::now_or_never(send(&["c"])).is_none());
    setup.pass(Duration::from_secs(500)).await;
    send(&["a", "c"]).await.unwrap();
    assert_eq!(log.texts("t"), ["a", "b", "c"]);
    setup.pass(Duration::from_secs(200)).await;
    send(&["a"]).await.unwrap();
    assert_eq!(log.texts("t"), ["a", "b", "c", "a"]);
    assert!(matches!(send(&[&"x".repeat(10_000)]).await, Err(PublishError::TooLong { .. })));
}

#[tokio::test(start_paused = true)]
async fn an_external_broker_does_not_wait_for_our_store() {
    use outrigger_keyspace::conformance::{Interruptible, Interruption};
    const SECOND: Duration = Duration::from_secs(1);
    for outage in [Interruption::Hangs, Interruption::Refuses] {
        let setup = Setup::new();
        let (link, space) = Interruptible::open(Arc::clone(&setup.world) as _);
        link.interrupt(Some(outage));

        let log = Log::new(&setup, 1);
        let AnyBroker::External(plain) = external(&log) else { unreachable!() };
        let broker = AnyBroker::External(plain.with_store(space, "app/b"));
        let recorder = Recorder::new(&setup, |_| Verdict::drop("never"));
        let asked =
            SubscribeOptions { dead_letter_topic: Some("dead".to_owned()), ..options("t", "g") };
        let _handle = subscribe(&broker, asked, &recorder).await;
        publish(&setup, &broker, &["a", "b", "c", "d", "e"].map(str::to_owned)).await;
        setup.pass(3 * SECOND).await;
        assert_eq!(log.settled("t"), 5, "{outage:?}");

        setup.pass(600 * SECOND).await;
        let began = setup.world.mono();
        let keyed = NewMessage { key: "k".to_owned(), ..message("keyed") };
        broker.publish("other", vec![keyed], setup.soon()).await.unwrap();
        let later = NewMessage { not_before: Some(Wall(u64::MAX / 2)), ..message("later") };
        let refused = broker.publish("other", vec![message("now"), later], setup.soon()).await;
        assert!(matches!(refused, Err(PublishError::Unavailable(_))), "{refused:?}");
        assert!(setup.world.mono().since(began) < SECOND / 2);
        assert_eq!(log.texts("other"), ["keyed"]);

        link.interrupt(None);
        setup.pass(3 * SECOND).await;
        let copies = broker.dead_letter_store().unwrap();
        let all = crate::Filter::default();
        assert_eq!(copies.dead_letters("dead", &all, 10).await.unwrap().letters.len(), 5);
    }
}

#[tokio::test(start_paused = true)]
async fn an_ordered_topic_waits_for_a_failed_message_and_leaves_its_backlog_in_the_broker() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    log.is_ordered.store(true, Ordering::Relaxed);
    let broker = external(&log);
    let recorder = Recorder::new(&setup, |seen| {
        if seen.text == "1" && seen.attempt < 3 { Verdict::retry("no") } else { Verdict::Ack }
    });
    publish(&setup, &broker, &numbers(5)).await;

    let narrow = SubscribeOptions { max_in_flight: 1, ..options("t", "g") };
    let _handle = subscribe(&broker, narrow, &recorder).await;
    recorder.count(3).await;
    assert_eq!(log.topics.lock()["t"].held.len(), 2);
    recorder.count(7).await;
    assert_eq!(recorder.texts(), ["0", "1", "1", "1", "2", "3", "4"]);
}

fn with_store(setup: &Setup, log: &Arc<Log>) -> AnyBroker {
    let AnyBroker::External(plain) = external(log) else { unreachable!() };
    AnyBroker::External(plain.with_store(setup.space(), "app/b"))
}

#[tokio::test(start_paused = true)]
async fn a_bulk_that_is_taken_in_part_names_the_rest_and_remembers_the_ids_of_that_part() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = with_store(&setup, &log);
    let one = |id: &str| NewMessage {
        once: Some(Once { id: id.to_owned(), within: LONG }),
        not_before: (id == "later").then(|| setup.world.wall().plus(Duration::from_secs(5))),
        ..message(id)
    };
    for (room, failed) in [(1, &[2, 3, 4][..]), (1, &[4]), (0, &[4]), (9, &[])] {
        *log.room.lock() = room;
        let all = ["later", "a", "b", "b", "c"].map(one).to_vec();
        let results = PublishError::each(broker.publish("t", all, setup.soon()).await, 5);
        assert_eq!((0..5).filter(|at| results[*at].is_err()).collect::<Vec<_>>(), failed);
    }
    setup.pass(Duration::from_secs(20)).await;
    assert_eq!(log.texts("t"), ["a", "b", "c", "later"]);
}
