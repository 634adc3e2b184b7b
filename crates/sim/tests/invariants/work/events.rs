//! The adapter for events that are delayed, have keys, or expire. A piece of work is one attempt at an event, or the
//! delivery of its dead letter.

use super::{
    Block, finds, hold,
    ledger::ON_ITS_WAY,
    model::{Host, Model, OnDrop, Servers},
    plan::{MILLI, SECOND},
    run::STOPPING,
};
use crate::cluster::locked;
use outrigger_events::{
    Broker, BrokerSettings, Connection, Consumer, Delivery, NewMessage, Peers, SubscribeOptions,
    Verdict, envelope::Envelope, serve_member,
};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_resilience::Backoff;
use outrigger_work::planted::Bug;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

const TOPIC: &str = "orders";
const DEAD_LETTERS: &str = "dead-letters";
const UNAVAILABLE: &str = "no consumer is there";
const FULL: &str = "a consumer is at its limit";

#[test]
fn events_are_delivered_once() {
    hold::<Topic>();
}

#[test]
fn finds_planted_bugs() {
    finds::<Topic>(Bug::ExpireDeadLetters, "expires again");
    finds::<Topic>(Bug::OvertakeDelayed, "overtakes");
}

/// An event. Its id is its number.
#[derive(Clone, Debug, Default)]
struct Event {
    key: &'static str,
    due: Option<Duration>,
    expires: Option<Duration>,
    takes: Duration,
    /// How many attempts fail.
    fails: u32,
    sent: Duration,
    /// When its publish was acknowledged.
    stored: Option<Duration>,
    /// How many attempts have failed.
    failed: u32,
    is_handled: bool,
}

impl Event {
    /// Whether it must be handled before `other`: by due time, and then in the order of publishing.
    fn precedes(&self, other: &Self) -> bool {
        let Some(stored) = self.stored.filter(|_| !self.key.is_empty() && self.key == other.key)
        else {
            return false;
        };
        let enters = other.due.unwrap_or(other.sent);
        let is_due_first = self.due.is_none_or(|due| due < enters);
        stored <= other.sent && (is_due_first || self.due == Some(enters))
            || is_due_first && stored + ON_ITS_WAY < enters
    }
}

/// One topic and its dead letters, with one group that has a consumer in each process.
struct Topic {
    model: Arc<Model>,
    servers: Servers<Arc<Broker>>,
    in_flight_max: usize,
    backoff: Duration,
    events: Mutex<Vec<Event>>,
    /// Whether the app of each node takes events, and how many it has in flight.
    apps: Mutex<[(bool, usize); 3]>,
    processes: Mutex<BTreeMap<String, (Host, Weak<Broker>)>>,
}

impl Block for Topic {
    const NAME: &'static str = "work::events";
    const SEEDS: u64 = 100;
    const SOMETIMES: &'static [&'static str] =
        &["a consumer of another process", "a dead letter", "a repeat after a fault", "a retry"];
    const CLAIMS_WORK: bool = false;

    fn begin(model: &Arc<Model>) -> Arc<Self> {
        let topic = Arc::new(Self {
            model: Arc::clone(model),
            servers: Servers::new(model),
            in_flight_max: model.pick(&[1, 3, 100, 100]),
            backoff: model.time().max(MILLI),
            events: Mutex::default(),
            apps: Mutex::default(),
            processes: Mutex::default(),
        });
        topic.update(0, |_| {});
        for _ in 0..2 + model.below(4) {
            model.spawn(model.time(), Arc::clone(&topic).client());
        }
        topic
    }

    async fn serve(self: Arc<Self>, host: Host) {
        let name = format!("process {}", locked(&self.processes).len());
        let peers = Arc::new(Machine { topic: Arc::clone(&self), name: name.clone() });
        let broker = Broker::open_among(host.space.clone(), "b", BrokerSettings::default(), peers);
        locked(&self.processes).insert(name, (host.clone(), Arc::downgrade(&broker)));
        let app = Arc::new(App { topic: Arc::clone(&self), host: host.clone() });
        futures_util::join!(
            self.servers.serve(&host, Arc::clone(&broker)),
            app.come_and_go(&broker)
        );
        broker.close(self.model.plan.grace()).await;
    }

    async fn conclude(self: Arc<Self>) {
        let events = locked(&self.events);
        if let Some(lost) = events.iter().position(|one| one.stored.is_some() && !one.is_handled) {
            self.model.ledger.broken(format!("event {lost} is lost: {:?}", events[lost]));
        }
    }
}

fn attempt(number: usize, failed: u32) -> String {
    format!("event {number}, attempt {}", failed + 1)
}

impl Topic {
    /// Changes the app of a node, and with it the excuses.
    fn update(&self, node: usize, change: impl FnOnce(&mut (bool, usize))) {
        let mut apps = locked(&self.apps);
        change(&mut apps[node]);
        self.model.ledger.excuse(UNAVAILABLE, apps.iter().all(|(is_there, _)| !is_there));
        self.model.ledger.excuse(FULL, apps.iter().any(|(_, count)| *count >= self.in_flight_max));
    }

    /// Publishes events of one key, many of them for the same time, and some just when that time has come.
    async fn client(self: Arc<Self>) {
        let model = &self.model;
        let key = self.model.pick(&["", "ada", "ada", "bob"]);
        let time = Duration::from_millis((model.ledger.now() + model.time()).as_millis() as u64);
        for _ in 0..=model.below(5) {
            let until_due = time.saturating_sub(model.ledger.now());
            model.sleep(model.pick(&[Duration::ZERO, until_due, model.time()])).await;
            self.servers.until_open().await;

            let sent = model.ledger.now();
            let event = Event {
                key,
                due: model.chance(600).then_some(time),
                expires: model.chance(250).then(|| sent + model.time()),
                takes: model.time(),
                fails: model.pick(&[0, 0, 0, 1, 2]),
                sent,
                ..Event::default()
            };
            self.publish(event).await;
        }
    }

    async fn publish(&self, event: Event) {
        let model = &self.model;
        let ledger = &self.model.ledger;
        let number = locked(&self.events).len();
        locked(&self.events).push(event.clone());
        event.expires.inspect(|at| ledger.end(&format!("the lifetime of event {number}"), *at));

        let expiration = event.expires.map_or("", |_| r#","expiration":"2001-01-01T00:00:00Z""#);
        let message = NewMessage {
            data: format!(r#"{{"specversion":"1.0","id":"{number}"{expiration}}}"#).into(),
            content_type: "application/cloudevents+json".to_owned(),
            key: event.key.to_owned(),
            not_before: event.due.map(|due| model.wall(due)),
            expires_at: event.expires.map(|at| model.wall(at)),
            ..NewMessage::default()
        };

        let deadline = Deadline::after(&*model.judge, 10 * SECOND);
        let send = async move |broker: Arc<Broker>| {
            broker.publish(TOPIC, vec![message], deadline).await.map(drop)
        };
        match self.servers.request(&format!("event {number}: {event:?}"), send).await {
            Some(Ok(())) => {
                locked(&self.events)[number].stored = Some(ledger.now());
                self.expect(&attempt(number, 0), &event, event.due.unwrap_or_default());
            }
            Some(Err(error)) if !ledger.has_faults_since(event.sent) => {
                ledger.broken(format!("event {number} is refused without a fault: {error}"));
            }
            _ => {}
        }
    }

    fn expect(&self, what: &str, event: &Event, due: Duration) {
        let key = (!event.key.is_empty()).then(|| format!("{} is busy", event.key));
        let excuses = [UNAVAILABLE, FULL, STOPPING].map(str::to_owned).into_iter().chain(key);
        self.model.ledger.expect(what, due, excuses.collect());
    }

    fn check_order(&self, number: usize, event: &Event) {
        let ledger = &self.model.ledger;
        let events = locked(&self.events);
        // With wrong clocks, or a store that is late, only the order of publishing is certain.
        let has_faults = ledger.has_faults_since(Duration::ZERO);
        let is_certain = |one: &Event| !has_faults || one.due.or(event.due).is_none();
        let is_open = |one: &Event| !one.is_handled && one.expires.is_none();
        let is_overtaken = |(other, one): &(usize, &Event)| {
            *other != number && is_open(one) && is_certain(one) && one.precedes(event)
        };
        if let Some((other, one)) = events.iter().enumerate().find(is_overtaken) {
            ledger.broken(format!("event {number} overtakes event {other}: {event:?}, {one:?}"));
        }
    }
}

/// The app beside one process.
struct App {
    topic: Arc<Topic>,
    host: Host,
}

impl App {
    async fn come_and_go(self: Arc<Self>, broker: &Broker) {
        let topic = &self.topic;
        let model = &self.topic.model;
        let stop = &self.host.stop;
        let change = |is_there| {
            model
                .ledger
                .change(&format!("the app of node {} is there: {is_there}", self.host.node));
            topic.update(self.host.node, |app| app.0 = is_there);
        };

        for left in (0..=model.pick(&[0, 0, 1, 2])).rev() {
            let unavailable = if model.chance(500) { model.time() } else { Duration::ZERO };
            stop.run_until_cancelled(model.sleep_before_calm(unavailable)).await;
            let leave = stop.child_token();
            let stay = async {
                change(true);
                let _gone = OnDrop(|| change(false));
                if left > 0 && model.sleep_before_calm(model.time()).await {
                    leave.cancel();
                }
                leave.cancelled().await;
            };

            let [events, letters] =
                [TOPIC, DEAD_LETTERS].map(|name| self.consume(broker, name, &leave));
            futures_util::join!(stop.run_until_cancelled(stay), events, letters);
        }
    }

    /// Subscribes, and again whenever the subscription ends, until `leave`.
    async fn consume(self: &Arc<Self>, broker: &Broker, topic: &str, leave: &CancellationToken) {
        let model = &self.topic.model;
        let mut options = SubscribeOptions::new(topic, "shop");
        options.max_in_flight = self.topic.in_flight_max as u32;
        options.retry.backoff = Backoff::Constant { delay: self.topic.backoff };
        options.dead_letter_topic = (topic == TOPIC).then(|| DEAD_LETTERS.to_owned());

        let mut pause = 100 * MILLI;
        while !leave.is_cancelled() {
            if let Ok(subscription) = broker.subscribe(options.clone(), Arc::clone(self) as _).await
            {
                leave.run_until_cancelled(subscription.ended()).await;
                subscription.stop(model.plan.grace()).await;
                pause = 100 * MILLI;
            }
            model.sleep(pause).await;
            pause = (2 * pause).min(5 * SECOND);
        }
    }

    async fn handle(&self, delivery: Delivery) -> Verdict {
        let topic = &self.topic;
        let model = &self.topic.model;
        let ledger = &self.topic.model.ledger;
        let Ok(envelope) = Envelope::parse(&delivery.data) else { panic!("{delivery:?}") };
        let number = envelope.id().parse().unwrap_or(usize::MAX);
        let event = locked(&topic.events)[number].clone();
        let work = attempt(number, event.failed);
        let end = format!("the end of event {number}");
        if &*delivery.topic == DEAD_LETTERS {
            let letter = format!("the dead letter of event {number}");
            ledger.seen("a dead letter");
            ledger.start(&letter, &[], None);
            ledger.not_before(&letter, event.expires.unwrap_or(Duration::MAX));
            if envelope.is_expired(self.host.process.wall()) {
                ledger.broken(format!("{letter} expires again"));
            } else if event.is_handled && !ledger.has_faults_since(event.sent) {
                ledger.broken(format!("{letter} comes after the event was handled"));
            }
            [work, end].iter().for_each(|what| ledger.happens(what));
            locked(&topic.events)[number].is_handled = true;
            return Verdict::Ack;
        }

        // An event also depends on the process that dispatches it.
        let _busy = ledger.start(&work, &[format!("the lifetime of event {number}")], None);
        ledger.not_before(&work, event.due.unwrap_or_default());
        topic.check_order(number, &event);
        topic.expect(&end, &event, ledger.now() + event.takes);
        let key = ledger.busy_with(&format!("{} is busy", event.key));
        topic.update(self.host.node, |app| app.1 += 1);

        let _running = OnDrop(|| topic.update(self.host.node, |app| app.1 -= 1));
        self.host.process.sleep(event.takes).await;
        ledger.note(&format!("{work} ends"));
        if event.failed >= event.fails {
            ledger.happens(&end);
            locked(&topic.events)[number].is_handled = true;
            return Verdict::Ack;
        }

        ledger.seen("a retry");
        locked(&topic.events)[number].failed = event.failed + 1;
        topic.expect(&end, &event, ledger.now() + topic.backoff);
        model.spawn(topic.backoff, async move { drop(key) });
        Verdict::retry("status 500")
    }
}

impl Consumer for App {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(futures_util::future::join_all(batch.into_iter().map(|one| self.handle(one))))
    }
}

/// The other processes, as the process `name` reaches them.
struct Machine {
    topic: Arc<Topic>,
    name: String,
}

impl Peers for Machine {
    fn own(&self) -> &str {
        &self.name
    }

    fn connect<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let found = locked(&self.topic.processes).get(name).cloned();
            let found = found.filter(|(host, _)| host.process.runs());
            let (host, broker) = found.ok_or(io::ErrorKind::ConnectionRefused)?;
            self.topic.model.ledger.seen("a consumer of another process");
            let (near, far) = tokio::io::duplex(64 * 1024);
            let world = Arc::clone(&host.process) as _;
            host.spawn(serve_member(Box::new(far), world, move |_| broker.upgrade()));
            Ok(Box::new(near) as _)
        })
    }
}
