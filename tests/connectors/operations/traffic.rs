//! Numbered writes by a connector and by the system's usual client, in step, and the count of what became of them.

use crate::{
    component::{due, world},
    pubsub::{self, Recorder, message},
    state,
};
use outrigger_events::{AnyBroker, SubscribeOptions, SubscriptionHandle};
use outrigger_state::{AnyStore, Set};
use outrigger_tests::{
    tools,
    wait::{self, SOON, WaitLimit},
};
use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Lines, Write},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::{
        Arc, LazyLock, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};
use tokio::runtime::Runtime;

/// The topics of the connector and of the usual client. NATS keeps them in the stream `shop`.
pub(super) const TOPICS: [&str; 2] = ["shop.ours", "shop.usual"];
/// How many writes succeed before and after an operation.
const STEADY: usize = 20;
/// How long a write waits for the consumers that follow it.
const FOLLOW_WITHIN: Duration = Duration::from_millis(250);

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    // The world has a runtime of its own, which cannot be made inside another.
    drop(world());
    Runtime::new().unwrap()
});

/// How both reach a system.
#[derive(Clone)]
pub(super) struct Access {
    /// The type's name after the block: `redis`.
    pub(super) kind: &'static str,
    pub(super) entries: Vec<(&'static str, String)>,
    /// The system and the address, as `tests/apps/go/usual` takes them.
    pub(super) usual: (&'static str, String),
}

impl Access {
    fn open<T>(&self, block: &str, open: fn(&str, &[(&str, &str)]) -> T) -> T {
        let entries: Vec<_> = self.entries.iter().map(|(name, value)| (*name, &**value)).collect();
        RUNTIME.block_on(async { open(&format!("{block}.{}", self.kind), &entries) })
    }

    fn usual(&self, verb: &str, name: &str) -> (Usual, ChildStdin, Lines<BufReader<ChildStdout>>) {
        let mut command = Command::new(tools::usual_client().unwrap());
        command.args([self.usual.0, &self.usual.1, verb, name]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let input = child.stdin.take().unwrap();
        let output = child.stdout.take().unwrap();
        (Usual(child), input, BufReader::new(output).lines())
    }
}

/// A process of the usual client, killed on drop.
struct Usual(Child);

impl Drop for Usual {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

enum Ours {
    Store(AnyStore),
    Broker(AnyBroker),
}

/// A writer of each kind. Pairs have the connector first.
pub(super) struct Writers {
    ours: Ours,
    usual: (Usual, ChildStdin, Lines<BufReader<ChildStdout>>),
    sent: usize,
    /// What the consumers have got that each write waits for.
    followers: Option<Seen>,
    acknowledged: [BTreeSet<usize>; 2],
}

impl Writers {
    /// They store the keys `ours-N` and `usual-N`.
    pub(super) fn saving(access: &Access) -> Self {
        let ours = Ours::Store(access.open("state", state::open));
        let usual = access.usual("save", "usual");
        Self { ours, usual, sent: 0, followers: None, acknowledged: Default::default() }
    }

    /// They publish numbers to [`TOPICS`].
    pub(super) fn publishing(access: &Access) -> Self {
        let ours = Ours::Broker(access.open("pubsub", pubsub::open));
        let usual = access.usual("publish", TOPICS[1]);
        Self { ours, usual, sent: 0, followers: None, acknowledged: Default::default() }
    }

    /// Lets each write wait a moment for `consumers`. What a failover doubles depends on how far they are behind.
    pub(super) fn followed_by(self, consumers: &Consumers) -> Self {
        Self { followers: Some(consumers.seen.clone()), ..self }
    }

    /// Goes on with the connections of `other`, as after a reload.
    pub(super) fn replace(&mut self, other: Self) {
        (self.ours, self.usual) = (other.ours, other.usual);
    }

    /// Both write the next number at the same time. Returns whether both were acknowledged.
    fn step(&mut self) -> bool {
        let number = self.sent;
        let (_, input, output) = &mut self.usual;
        self.sent += 1;
        writeln!(input, "{number}").unwrap();
        let ours = RUNTIME.block_on(async {
            match &self.ours {
                Ours::Store(store) => {
                    state::set(store, Set::new(format!("ours-{number}"), "1")).await.is_ok()
                }
                Ours::Broker(broker) => broker
                    .publish(TOPICS[0], vec![message(&number.to_string())], due())
                    .await
                    .is_ok(),
            }
        });
        let usual = output.next().unwrap().unwrap() == "ok";
        for (all, is_acknowledged) in self.acknowledged.iter_mut().zip([ours, usual]) {
            all.extend(is_acknowledged.then_some(number));
        }
        if let Some(seen) = self.followers.as_ref().filter(|_| ours && usual) {
            wait::poll(FOLLOW_WITHIN, || {
                (0..2).all(|side| seen.of(side).contains(&number)).then_some(())
            });
        }
        ours && usual
    }

    /// Writes, without pauses between successes, until `count` in a row have succeeded.
    pub(super) fn write(&mut self, count: usize) {
        let limit = WaitLimit::of(SOON * 2);
        let mut in_a_row = 0;
        while in_a_row < count {
            assert!(
                !limit.is_over(),
                "writes do not succeed: the last were {:?}",
                self.acknowledged.each_ref().map(BTreeSet::last)
            );
            in_a_row = if self.step() { in_a_row + 1 } else { 0 };
            if in_a_row == 0 {
                limit.pause();
            }
        }
    }

    /// Writes before, during and after `operation`.
    pub(super) fn during(&mut self, operation: impl FnOnce() + Send) {
        self.write(STEADY);
        thread::scope(|scope| {
            let operating = scope.spawn(operation);
            wait::within(SOON * 4, "the operation ends", || {
                self.step();
                operating.is_finished().then_some(())
            });
        });
        self.write(STEADY);
    }

    /// Compares the losses, given the keys that the system has.
    pub(super) fn judge_keys(&self, keys: &str, in_flight: usize) {
        let tally = |side: usize, prefix| {
            let kept = keys.lines().filter_map(|key| key.strip_prefix(prefix)?.parse().ok());
            self.tally(side, &[kept.collect::<BTreeSet<usize>>().into_iter().collect()])
        };
        compare(tally(0, "ours-"), tally(1, "usual-"), in_flight);
    }

    /// Compares what `consumers` get. Events that are overtaken have `timeout` to arrive.
    pub(super) fn judge_events(
        &self,
        consumers: &[&Consumers],
        timeout: Duration,
        in_flight: usize,
    ) {
        let seen = |side| consumers.iter().map(|one| one.seen.of(side)).collect::<Vec<_>>();
        for (side, topic) in TOPICS.iter().enumerate() {
            let last = self.acknowledged[side].last().unwrap();
            wait::eventually(&format!("the last event of {topic}"), || {
                seen(side).concat().contains(last).then_some(())
            });
        }
        wait::poll(timeout, || {
            (0..2).all(|side| self.tally(side, &seen(side)).lost == 0).then_some(())
        });
        compare(self.tally(0, &seen(0)), self.tally(1, &seen(1)), in_flight);
    }

    /// What the connector has lost and doubled.
    pub(super) fn lost_and_doubled(&self, consumers: &[&Consumers]) -> (usize, usize) {
        let tally = self.tally(0, &consumers.iter().map(|one| one.seen.of(0)).collect::<Vec<_>>());
        (tally.lost, tally.doubled)
    }

    /// `seen` has the numbers that each instance got, in its order.
    fn tally(&self, side: usize, seen: &[Vec<usize>]) -> Tally {
        let all = seen.concat();
        let acknowledged = &self.acknowledged[side];
        let distinct: BTreeSet<usize> = all.iter().copied().collect();
        Tally {
            acknowledged: acknowledged.len(),
            failed: self.sent - acknowledged.len(),
            lost: acknowledged.difference(&distinct).count(),
            doubled: all.len() - distinct.len(),
            reordered: seen
                .iter()
                .flat_map(|one| one.windows(2))
                .filter(|pair| pair[1] < pair[0])
                .count(),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Tally {
    acknowledged: usize,
    failed: usize,
    lost: usize,
    doubled: usize,
    reordered: usize,
}

/// `in_flight` is how many writes an operation may catch on one side and not on the other.
#[expect(clippy::print_stdout, reason = "the long forms report their counts")]
fn compare(ours: Tally, usual: Tally, in_flight: usize) {
    let both = format!(
        "{}\n  ours:  {ours:?}\n  usual: {usual:?}",
        thread::current().name().unwrap_or_default()
    );
    println!("{both}");
    let counts = |one: Tally| [one.lost, one.doubled, one.reordered];
    let is_no_worse =
        counts(ours).into_iter().zip(counts(usual)).all(|(ours, usual)| ours <= usual + in_flight);
    assert!(is_no_worse && ours.acknowledged > ours.failed.min(STEADY), "{both}");
}

/// What an instance of each kind of consumer has got.
#[derive(Clone)]
struct Seen(Arc<Recorder>, Arc<Mutex<Vec<usize>>>);

impl Seen {
    fn of(&self, side: usize) -> Vec<usize> {
        match side {
            0 => self.0.texts().iter().map(|text| text.parse().unwrap()).collect(),
            _ => self.1.lock().unwrap().clone(),
        }
    }
}

/// An instance of each kind of consumer, which handles one event at a time.
pub(super) struct Consumers {
    ours: Option<SubscriptionHandle>,
    _usual: Usual,
    seen: Seen,
    /// While set, no handler returns.
    is_held: Arc<AtomicBool>,
    is_stopping: Arc<AtomicBool>,
}

impl Consumers {
    /// Each event takes `takes_ms`.
    pub(super) fn start(access: &Access, takes_ms: u64) -> Self {
        let is_held = Arc::<AtomicBool>::default();
        let is_stopping = Arc::<AtomicBool>::default();
        let broker = access.open("pubsub", pubsub::open);
        let recorder = Recorder::holding(takes_ms, &is_held);
        let mut options =
            SubscribeOptions { max_in_flight: 1, ..SubscribeOptions::new(TOPICS[0], "ours") };
        // Only RabbitMQ reads this.
        options.metadata.insert("queueType".to_owned(), "quorum".to_owned());
        let handle =
            RUNTIME.block_on(broker.subscribe(options, Arc::clone(&recorder) as _)).unwrap();
        let (process, mut input, mut output) = access.usual("consume", TOPICS[1]);
        assert_eq!(output.next().unwrap().unwrap(), "ready");
        let seen = Arc::<Mutex<Vec<usize>>>::default();
        let record = Arc::clone(&seen);
        let held = Arc::clone(&is_held);
        let stopping = Arc::clone(&is_stopping);
        let handling = move || {
            for line in output.map_while(Result::ok) {
                record.lock().unwrap().push(line.parse().unwrap());
                thread::sleep(Duration::from_millis(takes_ms));
                wait::poll(SOON, || (!held.load(Ordering::Relaxed)).then_some(()));
                drop(writeln!(
                    input,
                    "{}",
                    if stopping.load(Ordering::Relaxed) { "last" } else { "" }
                ));
            }
        };
        thread::Builder::new().spawn(handling).unwrap();
        Self {
            ours: Some(handle),
            _usual: process,
            seen: Seen(recorder, seen),
            is_held,
            is_stopping,
        }
    }

    /// Waits until both have got `count` events.
    pub(super) fn wait_for(&self, count: usize) {
        wait::eventually("events arrive", || {
            (0..2).all(|side| self.seen.of(side).len() >= count).then_some(())
        });
    }

    /// Keeps the handlers from returning, or lets them.
    pub(super) fn hold(&self, is_held: bool) {
        self.is_held.store(is_held, Ordering::Relaxed);
    }

    /// Stops both gracefully; the usual client after its next event.
    pub(super) fn stop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        assert!(RUNTIME.block_on(self.ours.take().unwrap().stop(SOON)).settled);
    }
}
