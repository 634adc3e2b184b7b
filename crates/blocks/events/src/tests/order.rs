//! History checks: random consumers, crashes and a store that is sometimes full.
//!
//! Processes that share a space start, stop and are killed; consumers fail, also after applying a message's effect;
//! publishers resend unanswered publishes, and mix old messages with new ones. The invariants:
//!
//! - A message is delivered only when every earlier one of its key is settled, or precedes it in the same delivery; no
//!   two concurrent deliveries of a dispatcher have messages of one key; and redeliveries after a crash are in order
//!   too.
//! - Consumers that commit an effect together with its deduplication record have applied every message once, in order
//!   by key, except for dead letters.
//! - No message is left unsettled.
//!
//! `OUTRIGGER_SEEDS` and `OUTRIGGER_SEED` say how many histories there are, and which is the first (`cargo xtask sim --only
//! events`).

use super::{
    LONG, Recorder, Setup,
    faulty_engine::{Fault, FaultyEngine},
    machine::Machine,
    message, numbers, options, subscribe,
};
use crate::{
    Batch, Broker, Consumer, Delivery, NewMessage, Once, SubscribeOptions, SubscriptionHandle,
    Verdict,
    ledger::lanes::{Bug, PLANTED},
};
use bytes::Bytes;
use futures_util::FutureExt;
use outrigger_kernel::{BoxFuture, World};
use outrigger_keyspace::{Direction, KeyRange, Level, ReadError, Space, TransactError, Tx, Write};
use outrigger_resilience::{Backoff, Retry};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

const MAX_RETRIES: u32 = 3;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
/// The tables in which consumers store their effects, and the deliveries that they have handled.
const DONE: &[u8] = b"done/";
const SEEN: &str = "seen/";

/// Key and number of a message.
type Name = (String, u32);

/// The deliveries and verdicts of all consumers.
#[derive(Default)]
struct History {
    /// Dispatcher and key of the messages in flight.
    running: BTreeSet<(u32, String)>,
    done: BTreeSet<Name>,
    /// The last delivery of each message.
    last: BTreeMap<Name, usize>,
    deliveries: usize,
    wrong: Vec<String>,
}

impl History {
    /// A delivery begins.
    fn begin(&mut self, dispatcher: u32, batch: &[Name]) {
        self.deliveries += 1;
        for (place, (key, number)) in batch.iter().enumerate() {
            let earlier = (0..*number).map(|before| (key.clone(), before));
            for before in earlier.filter(|before| !self.done.contains(before)) {
                if !batch[..place].contains(&before) {
                    self.wrong.push(format!("{key}{number} overtakes {before:?}"));
                }
            }
            self.last.insert((key.clone(), *number), self.deliveries);
        }

        for key in keys(batch) {
            if !self.running.insert((dispatcher, key.clone())) {
                self.wrong.push(format!("two deliveries have {key}"));
            }
        }
    }
}

fn keys(batch: &[Name]) -> BTreeSet<String> {
    batch.iter().map(|(key, _)| key.clone()).collect()
}

fn name(text: &[u8]) -> Name {
    let text = std::str::from_utf8(text).unwrap();
    (text[..1].to_owned(), text[1..].parse().unwrap())
}

/// Ends a delivery, also a cancelled one.
struct Running {
    history: Arc<Mutex<History>>,
    dispatcher: u32,
    keys: BTreeSet<String>,
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut history = self.history.lock();
        for key in std::mem::take(&mut self.keys) {
            history.running.remove(&(self.dispatcher, key));
        }
    }
}

/// Fails some messages, drops some, and is slow for others. In a batch it does not handle a message after an unfinished
/// one of its key.
struct FlakyConsumer {
    world: Arc<SimWorld>,
    space: Space,
    history: Arc<Mutex<History>>,
    /// The dispatcher that it subscribed to. A message of a killed dispatcher may still arrive.
    dispatcher: u32,
    /// A planted bug: it stores the deduplication record in a second commit.
    forgets: bool,
}

impl FlakyConsumer {
    /// Applies a message's effect, unless that was done before.
    async fn act(&self, delivery: &Delivery) -> Result<(), TransactError<ReadError>> {
        let seen = Bytes::from(format!("{SEEN}{}", delivery.id));
        let prefix = Bytes::from_static(DONE);
        let value = delivery.data.clone();
        let act = Write::PutStamped { prefix, suffix: Bytes::new(), value, expires_at: None };
        let note = Write::Put { key: seen.clone(), value: Bytes::new(), expires_at: None };
        let body = |tx: Tx| {
            let seen = seen.clone();
            let act = act.clone();
            let note = (!self.forgets).then(|| note.clone());
            async move {
                if tx.get_raw(&seen).await?.is_none() {
                    [Some(act), note].into_iter().flatten().for_each(|write| tx.write(write));
                }
                Ok(())
            }
        };
        self.space.transact(delivery.deadline, body).await?;
        if self.forgets {
            self.world.sleep(Duration::from_millis(1)).await;
            self.space.write(vec![note]).await.map_err(TransactError::Commit)?;
        }
        Ok(())
    }

    async fn judge(&self, delivery: &Delivery) -> Verdict {
        // Some are so slow that they are parked in flight.
        let millis_max = if self.world.random().is_multiple_of(20) { 4_000 } else { 50 };
        self.world.sleep(Duration::from_millis(self.world.random() % millis_max)).await;
        match self.world.random() % 10 {
            0..2 => Verdict::retry("this time not"),
            2 => Verdict::drop("unwanted"),
            dice => match self.act(delivery).await {
                Ok(()) if dice == 3 => Verdict::retry("it ended after it had done it"),
                Ok(()) => Verdict::Ack,
                Err(error) => Verdict::retry(error.to_string()),
            },
        }
    }
}

impl Consumer for FlakyConsumer {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let names: Vec<Name> = batch.iter().map(|delivery| name(&delivery.data)).collect();
            let history = Arc::clone(&self.history);
            let dispatcher = self.dispatcher;
            history.lock().begin(dispatcher, &names);

            let _running = Running { history, dispatcher, keys: keys(&names) };
            let mut verdicts = Vec::new();
            let mut left = BTreeSet::new();
            for (name, delivery) in names.into_iter().zip(batch) {
                let verdict = if left.contains(&name.0) {
                    Verdict::retry("behind another")
                } else {
                    self.judge(&delivery).await
                };
                let is_new = verdict != Verdict::Ack && left.insert(name.0.clone());
                let given_up = match verdict {
                    Verdict::Retry { .. } => is_new && delivery.attempt > MAX_RETRIES,
                    _ => true,
                };
                if given_up {
                    self.history.lock().done.insert(name);
                }
                verdicts.push(verdict);
            }
            verdicts
        })
    }
}

/// A process and its subscriptions.
struct Process {
    name: String,
    broker: Arc<Broker>,
    handles: Vec<(SubscribeOptions, SubscriptionHandle)>,
}

struct Simulation {
    setup: Setup,
    faulty: Arc<FaultyEngine>,
    machine: Arc<Machine>,
    processes: Vec<Process>,
    started: usize,
    /// How many dispatchers ended with their processes.
    dispatcher: u32,
    history: Arc<Mutex<History>>,
    published: BTreeMap<String, u32>,
    forgets: bool,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut setup = Setup::seeded(seed);
        setup.settings.window_messages = 4;
        setup.settings.window_bytes = 64;
        setup.settings.held_max = 12;

        let faulty = FaultyEngine::over(&setup);
        let world = Arc::clone(&setup.world);
        let engine = Arc::clone(&faulty) as _;
        let machine = Machine::over(world, engine, setup.settings.clone());
        let history = Arc::default();
        let published = BTreeMap::new();
        let processes = Vec::new();
        let started = 0;
        let dispatcher = 0;
        let forgets = false;
        Self { setup, faulty, machine, processes, started, dispatcher, history, published, forgets }
    }

    fn random(&self, below: usize) -> usize {
        usize::try_from(self.setup.world.random()).unwrap() % below
    }

    fn start(&mut self) {
        let name = format!("p{}", self.started);
        self.started += 1;
        let broker = self.machine.start(&name);
        self.processes.push(Process { name, broker, handles: Vec::new() });
    }

    /// A consumer joins in one of the processes.
    async fn join(&mut self, max_in_flight: usize, batch: bool) {
        let backoff = Backoff::exponential(Duration::from_millis(20), Duration::from_millis(500));
        let asked = SubscribeOptions {
            max_in_flight: u32::try_from(max_in_flight).unwrap(),
            batch: batch.then_some(Batch { max_messages: 4, max_wait: Duration::from_millis(10) }),
            retry: Retry { backoff, max_retries: Some(MAX_RETRIES), ..Retry::default() },
            dead_letter_topic: Some("dead".to_owned()),
            ..SubscribeOptions::new("t", "g")
        };
        let process = self.random(self.processes.len());
        self.subscribe(process, asked).await;
    }

    async fn subscribe(&mut self, process: usize, asked: SubscribeOptions) {
        let world = Arc::clone(&self.setup.world);
        let history = Arc::clone(&self.history);
        let space = self.faulty.space(&self.setup);
        let dispatcher = self.dispatcher;
        let consumer = FlakyConsumer { world, space, history, dispatcher, forgets: self.forgets };
        let process = &mut self.processes[process];
        let handle = process.broker.subscribe(asked.clone(), Arc::new(consumer)).await.unwrap();
        process.handles.push((asked, handle));
    }

    /// Renews the subscriptions that ended with their dispatching process.
    async fn subscribe_again(&mut self) {
        for process in 0..self.processes.len() {
            let handles = std::mem::take(&mut self.processes[process].handles);
            for (asked, handle) in handles {
                if handle.ended().now_or_never().is_some() {
                    self.subscribe(process, asked).await;
                } else {
                    self.processes[process].handles.push((asked, handle));
                }
            }
        }
    }

    /// A publisher in one of the processes. It resends unanswered publishes, and sometimes answered ones.
    async fn publish(&mut self) {
        let mut messages = Vec::new();
        let mut published = self.published.clone();
        for _ in 0..=self.random(12) {
            let key = KEYS[self.random(KEYS.len())];
            let number = published.entry(key.to_owned()).or_default();
            if *number > 0 && self.random(4) == 0 {
                let again = u32::try_from(self.random(*number as usize)).unwrap();
                messages.push(ordered(key, again));
            }
            messages.push(ordered(key, *number));
            *number += 1;
        }

        let broker = Arc::clone(&self.processes[self.random(self.processes.len())].broker);
        if self.random(4) == 0 && !self.faulty.is_full() {
            self.faulty.set(Fault::Unanswered);
            broker.publish("t", messages.clone(), self.setup.soon()).await.unwrap_err();
            self.faulty.set(Fault::None);
        }
        if broker.publish("t", messages, self.setup.soon()).await.is_ok() {
            self.published = published;
        }
    }

    async fn step(&mut self) {
        match self.random(14) {
            0..4 => self.publish().await,
            4..6 => {
                let max = self.random(5);
                let batch = self.random(3) == 0;
                self.join(max, batch).await;
            }
            6 => {
                let process = self.random(self.processes.len());
                if let Some((_, handle)) = self.processes[process].handles.pop() {
                    let grace = self.random(100) as u64;
                    handle.stop(Duration::from_millis(grace)).await;
                }
            }
            7 => {
                let full = self.random(2) == 0;
                self.faulty.set(if full { Fault::NoRoom } else { Fault::None });
            }
            8 if self.processes.len() < 3 => self.start(),
            8 | 9 => self.end().await,
            _ => self.setup.pass(Duration::from_millis(self.random(800) as u64)).await,
        }
        self.subscribe_again().await;
    }

    /// One of the processes is killed, or shuts down gracefully.
    async fn end(&mut self) {
        let process = self.processes.remove(self.random(self.processes.len()));
        let topics = process.broker.stats().await.unwrap();
        let mut groups = topics.iter().flat_map(|topic| &topic.groups);
        self.dispatcher += u32::from(groups.any(|group| group.dispatch.consumers > 0));
        if self.random(3) == 0 {
            process.broker.close(Duration::from_millis(self.random(100) as u64)).await;
        }
        self.machine.kill(&process.name);
        drop(process);
        if self.processes.is_empty() {
            self.start();
        }
    }

    /// Runs the simulation, and returns the violations.
    async fn run(mut self) -> Vec<String> {
        self.start();
        self.join(1, false).await;
        for _ in 0..60 {
            self.step().await;
        }
        self.faulty.set(Fault::None);
        self.join(3, false).await;
        self.join(1, false).await;
        self.setup.pass(Duration::from_secs(3_600)).await;

        let mut wrong = std::mem::take(&mut self.history.lock().wrong);
        let broker = &self.processes[0].broker;
        let lag = self.setup.lag(broker, "t", "g").await.0;
        if lag > 0 {
            wrong.push(format!("{lag} messages are left"));
        }

        let dead = Recorder::acks(&self.setup);
        let _dead = subscribe(broker, options("dead", "d"), &dead).await;
        self.setup.pass(Duration::from_secs(60)).await;
        let dead = dead.texts().iter().map(|text| name(text.as_bytes())).collect();
        self.judge(&self.done().await, &dead, &mut wrong);
        wrong
    }

    /// The effects of the consumers, in order.
    async fn done(&self) -> Vec<Name> {
        let snapshot = self.faulty.space(&self.setup).snapshot(Level::Local).await.unwrap();
        let mut range = KeyRange::prefix(DONE);
        let mut done = Vec::new();
        loop {
            let page = snapshot.scan(&range, usize::MAX, Direction::Forward).await.unwrap();
            done.extend(page.entries.iter().map(|entry| name(&entry.value.bytes)));
            match page.entries.last() {
                Some(last) if page.more => range = range.after(&last.key),
                _ => return done,
            }
        }
    }

    fn judge(&self, done: &[Name], dead: &BTreeSet<Name>, wrong: &mut Vec<String>) {
        let history = self.history.lock();
        for (key, count) in &self.published {
            let last = (0..*count).map(|number| history.last.get(&(key.clone(), number)));
            let last: Vec<_> = last.collect();
            if last.contains(&None) || !last.is_sorted() {
                wrong.push(format!("{key} came out of order, or not at all: {last:?}"));
            }

            let of_key = done.iter().filter(|(one, _)| one == key).map(|(_, number)| *number);
            let of_key: Vec<u32> = of_key.collect();
            if !of_key.is_sorted_by(|one, next| one < next) {
                wrong.push(format!("{key} was done twice or out of order: {of_key:?}"));
            }
            let lost =
                |number: &u32| !of_key.contains(number) && !dead.contains(&(key.clone(), *number));
            wrong.extend((0..*count).filter(lost).map(|number| format!("{key}{number} is lost")));
        }
    }
}

/// A message with a deduplication id.
fn ordered(key: &str, number: u32) -> NewMessage {
    let text = format!("{key}{number}");
    let once = Some(Once { id: text.clone(), within: LONG });
    NewMessage { key: key.to_owned(), once, ..message(&text) }
}

fn play(seed: u64, forgets: bool) -> Vec<String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(async { Simulation { forgets, ..Simulation::new(seed) }.run().await })
}

#[test]
fn histories_are_in_order_and_whole() {
    let number = |name: &str| std::env::var(name).ok().and_then(|value| value.parse().ok());
    let first = number("OUTRIGGER_SEED").unwrap_or(0);
    for seed in first..first + number("OUTRIGGER_SEEDS").unwrap_or(40) {
        assert_eq!(play(seed, false), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn nothing_is_spilled_past_a_failed_message_that_a_full_store_has_refused() {
    // In this history, the refusal comes while the later messages are read for the spill.
    assert_eq!(play(172, false), Vec::<String>::new());
}

#[test]
fn planted_bugs_are_found() {
    for bug in [Bug::Overtake, Bug::ForgetFailed] {
        PLANTED.set(Some(bug));
        assert!((0..100).any(|seed| !play(seed, false).is_empty()), "{bug:?}");
        PLANTED.set(None);
    }
}

#[test]
fn deduplicating_in_a_second_commit_repeats_effects() {
    let twice = |seed| play(seed, true).iter().any(|wrong| wrong.contains("done twice"));
    // One in thirty.
    assert!((0..1_000).any(twice));
}

fn keyed(key: &str, texts: &[String]) -> Vec<NewMessage> {
    let one = |text: &String| NewMessage { key: key.to_owned(), ..message(text) };
    texts.iter().map(one).collect()
}

#[tokio::test(start_paused = true)]
async fn a_failing_message_blocks_only_its_key() {
    let setup = Setup::new();
    let broker = setup.broker();
    let bad = Recorder::new(&setup, |seen| {
        if seen.text == "bad" { Verdict::retry("never") } else { Verdict::Ack }
    });
    let mut asked = SubscribeOptions { max_in_flight: 10, ..options("t", "g") };
    asked.retry.max_retries = None;

    let _handle = subscribe(&broker, asked.clone(), &bad).await;
    let mut all = keyed("k", &["bad".to_owned(), "behind".to_owned()]);
    all.extend(keyed("other", &["x".to_owned(), "y".to_owned()]));
    all.push(message("free"));
    broker.publish("t", all, setup.soon()).await.unwrap();
    bad.count(10).await;
    let mut texts = bad.texts();
    texts.retain(|text| text != "bad");
    texts.sort();
    assert_eq!(texts, ["free", "x", "y"]);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 2);
}

/// All of one key, most of them not in memory: a batch has as many as it may, in order.
#[tokio::test(start_paused = true)]
async fn a_batch_has_many_of_one_key() {
    let mut setup = Setup::new();
    setup.settings.window_bytes = 400;
    let broker = setup.broker();
    let texts = numbers(500);
    broker.publish("t", keyed("k", &texts), setup.soon()).await.unwrap();

    let recorder = Recorder::acks(&setup);
    let batch = Some(Batch { max_messages: 10, max_wait: Duration::from_secs(1) });
    let asked = SubscribeOptions { batch, max_in_flight: 100, ..options("t", "g") };
    let handle = subscribe(&broker, asked, &recorder).await;
    recorder.count(500).await;
    assert_eq!(recorder.texts(), texts);
    assert!(recorder.batches().len() < 80, "{:?}", recorder.batches());
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}
