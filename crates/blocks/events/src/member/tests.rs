//! Several brokers of one name in one space, as several processes have them.

mod adoption;

use crate::{Broker, Consumer, Delivery, SubscribeOptions, Verdict, tests::machine::Machine};
use outrigger_kernel::{BoxFuture, Deadline, StorageName, World, within};
use outrigger_resilience::{Backoff, Retry};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::{Semaphore, watch};

/// The deliveries of a test: consumer and text.
#[derive(Clone)]
struct Log(Arc<watch::Sender<Vec<(String, String)>>>, Arc<SimWorld>);

impl Log {
    fn new(machine: &Machine) -> Self {
        Self(Arc::new(watch::channel(Vec::new()).0), Arc::clone(&machine.world))
    }

    async fn until(&self, enough: impl Fn(&[(String, String)]) -> bool) -> Vec<(String, String)> {
        let mut seen = self.0.subscribe();
        let waited = seen.wait_for(|seen| enough(seen));
        let deadline = Deadline::after(&*self.1, Duration::from_secs(3600));
        within(&*self.1, deadline, waited).await.expect("in an hour").unwrap().clone()
    }

    fn count(&self, who: &str) -> usize {
        self.0.borrow().iter().filter(|(name, _)| name == who).count()
    }
}

type Judge = dyn Fn(&Delivery) -> BoxFuture<'static, Verdict> + Send + Sync;

struct Reader {
    name: String,
    log: Log,
    judge: Box<Judge>,
}

impl Consumer for Reader {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let mut verdicts = Vec::new();
            for delivery in batch {
                let text = String::from_utf8(delivery.data.to_vec()).unwrap();
                self.log.0.send_modify(|all| all.push((self.name.clone(), text)));
                verdicts.push((self.judge)(&delivery).await);
            }
            verdicts
        })
    }
}

fn reader(
    name: &str,
    log: &Log,
    judge: impl Fn(&Delivery) -> BoxFuture<'static, Verdict> + Send + Sync + 'static,
) -> Arc<Reader> {
    Arc::new(Reader { name: name.to_owned(), log: log.clone(), judge: Box::new(judge) })
}

/// Takes a moment for each, so that the dispatching process does not take all.
fn acks(name: &str, log: &Log) -> Arc<Reader> {
    let world = Arc::clone(&log.1);
    reader(name, log, move |_| {
        let moment = world.sleep(Duration::from_millis(10));
        Box::pin(async {
            moment.await;
            Verdict::Ack
        })
    })
}

fn options() -> SubscribeOptions {
    let backoff = Backoff::Constant { delay: Duration::from_secs(1) };
    let retry = Retry { backoff, max_retries: Some(1), ..Retry::default() };
    let dead_letter_topic = Some("dead".to_owned());
    SubscribeOptions {
        retry,
        dead_letter_topic,
        max_in_flight: 4,
        ..SubscribeOptions::new("t", "g")
    }
}

/// Whether this process dispatches to the group.
async fn dispatches(broker: &Broker) -> bool {
    let stats = broker.stats().await.unwrap();
    stats.iter().flat_map(|topic| &topic.groups).any(|group| group.dispatch.consumers > 0)
}

fn times(seen: &[(String, String)]) -> BTreeMap<&str, usize> {
    let mut times = BTreeMap::new();
    seen.iter().for_each(|(_, text)| *times.entry(text.as_str()).or_default() += 1);
    times
}

#[tokio::test(start_paused = true)]
async fn a_group_in_two_processes_gets_each_message_once_and_both_work() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let _one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    let _two = b.subscribe(options(), acks("b", &log)).await.unwrap();
    assert!(dispatches(&a).await && !dispatches(&b).await);

    machine.publish(&a, 0..50).await;
    machine.publish(&b, 50..100).await;
    let seen = log.until(|seen| seen.len() >= 100).await;
    machine.world.sleep(Duration::from_secs(60)).await;
    assert_eq!(log.0.borrow().len(), 100, "each once");
    assert_eq!(times(&seen).len(), 100);
    assert!(log.count("a") >= 20 && log.count("b") >= 20, "they take turns");
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_dead_member_are_redelivered_uncounted() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let tried = Arc::clone(&attempts);
    let _one = a
        .subscribe(
            options(),
            reader("a", &log, move |delivery| {
                tried.lock().push(delivery.attempt);
                Box::pin(async { Verdict::Ack })
            }),
        )
        .await
        .unwrap();

    let hangs = reader("b", &log, |_| Box::pin(std::future::pending()));
    let two = b.subscribe(options(), hangs).await.unwrap();
    machine.publish(&a, 0..20).await;
    log.until(|_| log.count("b") == 4).await;

    let died = machine.world.mono();
    machine.cut("a");
    machine.kill("b");
    drop(b);
    log.until(|_| log.count("a") == 20).await;
    assert!(machine.world.mono().since(died) < Duration::from_secs(1));
    drop(two);
    assert_eq!(attempts.lock().iter().max(), Some(&1));
}

/// A leaving member may finish its deliveries, unless it dies meanwhile.
#[tokio::test(start_paused = true)]
async fn messages_of_a_member_that_dies_while_leaving_are_redelivered_at_once() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let _one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    let hangs = reader("b", &log, |_| Box::pin(std::future::pending()));
    let two = b.subscribe(options(), hangs).await.unwrap();
    machine.publish(&a, 0..20).await;
    log.until(|_| log.count("b") == 4 && log.count("a") == 16).await;
    drop(two);
    machine.world.sleep(Duration::from_secs(1)).await;
    assert_eq!(log.count("a"), 16, "it may finish");

    let died = machine.world.mono();
    machine.cut("a");
    machine.kill("b");
    drop(b);
    log.until(|_| log.count("a") == 20).await;
    let took = machine.world.mono().since(died);
    assert!(took < Duration::from_secs(1), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn the_claim_of_a_process_that_left_the_group_is_taken_over() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    one.stop(Duration::from_secs(1)).await;
    let _two = b.subscribe(options(), acks("b", &log)).await.unwrap();

    // After subscribing again, this process is the member.
    let _back = a.subscribe(options(), acks("a", &log)).await.unwrap();
    assert!(dispatches(&b).await && !dispatches(&a).await);
    machine.publish(&a, 0..40).await;
    log.until(|seen| seen.len() == 40).await;
    assert!(log.count("a") > 0 && log.count("b") > 0);
}

#[tokio::test(start_paused = true)]
async fn many_start_at_once_and_one_dispatches() {
    let machine = Machine::new();
    let log = Log::new(&machine);
    let names = ["a", "b", "c", "d"];
    let brokers: Vec<_> = names.iter().map(|name| machine.start(name)).collect();
    let joining = brokers
        .iter()
        .zip(names)
        .map(|(broker, name)| broker.subscribe(options(), acks(name, &log)));
    let handles = futures_util::future::join_all(joining).await;
    let _handles: Vec<_> = handles.into_iter().map(Result::unwrap).collect();
    let mut dispatching = 0;
    for broker in &brokers {
        dispatching += u32::from(dispatches(broker).await);
    }
    assert_eq!(dispatching, 1);

    machine.publish(&brokers[0], 0..100).await;
    log.until(|seen| seen.len() >= 100).await;
    machine.world.sleep(Duration::from_secs(60)).await;
    assert_eq!(log.0.borrow().len(), 100);
    assert!(names.iter().all(|name| log.count(name) > 0));
}

#[tokio::test(start_paused = true)]
async fn a_member_leaves_in_order_pauses_and_fails_like_any_other() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    one.pause();
    let fails = reader("b", &log, |delivery| {
        let first = delivery.attempt == 1;
        Box::pin(async move { if first { Verdict::retry("no") } else { Verdict::drop("never") } })
    });
    let two = b.subscribe(options(), fails).await.unwrap();
    machine.publish(&a, 0..3).await;

    // Each twice, and then to the dead letters.
    log.until(|_| log.count("b") == 6).await;
    two.pause();
    machine.world.sleep(Duration::from_secs(5)).await;
    machine.publish(&a, 3..6).await;
    machine.world.sleep(Duration::from_secs(60)).await;
    assert_eq!(log.count("b"), 6, "paused");

    let left = two.stop(Duration::from_secs(5)).await;
    assert!(left.settled, "{left:?}");
    one.resume();
    log.until(|_| log.count("a") == 3).await;
    let stats = a.stats().await.unwrap();
    assert_eq!(stats.iter().find(|topic| topic.topic == "dead").unwrap().published, 3);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_cancels_its_deliveries_keeps_the_verdicts_that_have_come() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    one.pause();
    let permits = Arc::new(Semaphore::new(0));
    let gate = Arc::clone(&permits);
    let gated = reader("b", &log, move |_| {
        let gate = Arc::clone(&gate);
        Box::pin(async move {
            gate.acquire().await.unwrap().forget();
            Verdict::Ack
        })
    });
    let two = b.subscribe(options(), gated).await.unwrap();
    machine.publish(&a, 0..4).await;
    log.until(|_| log.count("b") == 4).await;

    // Nothing yields between these, so the member finds the verdicts and the commands together.
    permits.add_permits(3);
    let left = two.leave();
    two.take_back();
    left.await.unwrap();

    one.resume();
    machine.world.sleep(Duration::from_secs(60)).await;
    assert_eq!(log.count("a"), 1, "only the one without a verdict");
}

#[tokio::test(start_paused = true)]
async fn a_frozen_process_loses_its_messages_and_its_group() {
    for frozen in ["a", "b"] {
        let machine = Machine::new();
        let log = Log::new(&machine);
        let other = if frozen == "a" { "b" } else { "a" };
        let hangs = |name| reader(name, &log, |_| Box::pin(std::future::pending()));
        let consumer = |name| if name == frozen { hangs(name) } else { acks(name, &log) };
        let a = machine.start("a");
        let b = machine.start("b");
        let _one = a.subscribe(options(), consumer("a")).await.unwrap();
        let two = b.subscribe(options(), consumer("b")).await.unwrap();
        machine.publish(&b, 0..20).await;
        log.until(|_| log.count(frozen) == 4 && log.count(other) == 16).await;
        machine.world.sleep(Duration::from_secs(5)).await;

        let since = machine.world.mono();
        machine.freeze(frozen);
        log.until(|_| log.count(other) >= 20).await;
        assert!(machine.world.mono().since(since) < Duration::from_secs(7), "{frozen}");
        drop(two);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dispatcher_that_was_replaced_unawares_starts_no_delivery() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    let _two = b.subscribe(options(), acks("b", &log)).await.unwrap();
    machine.freeze("a");
    machine.world.sleep(Duration::from_secs(6)).await;
    machine.publish(&b, 0..20).await;
    log.until(|_| log.count("b") == 20).await;
    one.ended().await;
    assert_eq!(log.count("a"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_process_was_paused_leaves_its_connection() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let _one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    let _two = b.subscribe(options(), acks("b", &log)).await.unwrap();
    for connections in [1, 2] {
        machine.world.sleep(Duration::from_secs(60)).await;
        assert_eq!(machine.connections_to("a"), connections);
        tokio::time::advance(Duration::from_secs(7)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_dispatcher_that_only_the_store_reaches_keeps_its_group_while_it_can_deliver() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    machine.isolate("a");
    let refused = b.subscribe(options(), acks("b", &log)).await.unwrap_err();
    assert!(refused.to_string().contains("still uses the store"), "{refused}");
    one.pause();
    let _two = b.subscribe(options(), acks("b", &log)).await.unwrap();
    assert!(dispatches(&b).await);
}

#[tokio::test(start_paused = true)]
async fn a_challenged_dispatcher_that_resumes_delivers_only_if_it_keeps_its_group() {
    // It resumes while the challenge is open, and just after it has lost.
    for (resumes_ms, keeps) in [(1_000, true), (3_000, false)] {
        let machine = Machine::new();
        let a = machine.start("a");
        let b = machine.start("b");
        let log = Log::new(&machine);
        let hangs = |name| reader(name, &log, |_| Box::pin(std::future::pending()));
        let one = a.subscribe(options(), hangs("a")).await.unwrap();
        one.pause();
        machine.publish(&a, 0..1).await;
        machine.isolate("a");

        let (two, ()) = tokio::join!(b.subscribe(options(), hangs("b")), async {
            machine.world.sleep(Duration::from_millis(resumes_ms)).await;
            one.resume();
        });
        machine.world.sleep(Duration::from_secs(5)).await;
        assert_eq!(two.is_err(), keeps);
        assert_eq!([log.count("a"), log.count("b")], if keeps { [1, 0] } else { [0, 1] });
    }
}

#[tokio::test(start_paused = true)]
async fn a_dispatcher_keeps_its_group_when_the_store_returns() {
    for unavailable_seconds in 11..16 {
        let machine = Machine::new();
        let a = machine.start("a");
        let b = machine.start("b");
        let log = Log::new(&machine);
        let _one = a.subscribe(options(), acks("a", &log)).await.unwrap();
        machine.set_refused("a", true);
        machine.publish(&b, 0..1).await;
        machine.world.sleep(Duration::from_secs(unavailable_seconds)).await;
        machine.set_refused("a", false);
        machine.isolate("a");
        assert!(b.subscribe(options(), acks("b", &log)).await.is_err(), "{unavailable_seconds} s");
        assert_eq!([log.count("a"), log.count("b")], [1, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn after_an_outage_that_one_read_has_outlasted_a_member_has_time_to_return() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let _one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    let hangs = reader("b", &log, |_| Box::pin(std::future::pending()));
    let _two = b.subscribe(options(), hangs).await.unwrap();
    machine.publish(&a, 0..2).await;
    log.until(|seen| seen.len() == 2).await;
    machine.stall("a", Duration::from_secs(10));
    machine.isolate("b");
    for (seconds, count) in [(15, 1), (2, 2)] {
        machine.world.sleep(Duration::from_secs(seconds)).await;
        assert_eq!(log.count("a"), count);
    }
}

#[tokio::test(start_paused = true)]
async fn handled_messages_stay_while_any_app_keeps_them() {
    let machine = Machine::new();
    let a = machine.start("a");
    let b = machine.start("b");
    let log = Log::new(&machine);
    let keep = |time, messages| crate::KeepHandled { time, messages, ..Default::default() };
    let hours = |count: u64| Duration::from_secs(count * 3_600);
    a.keep_handled_for(&StorageName::from_text("shop"), keep(hours(3), None));
    a.keep_handled_for(&StorageName::from_text("audit"), keep(Duration::MAX, Some(5)));
    a.keep_handled_for(&StorageName::from_text("neighbour"), crate::KeepHandled::default());
    b.keep_handled_for(&StorageName::from_text("bystander"), crate::KeepHandled::default());

    let stored_after = async |time| {
        machine.world.sleep(time).await;
        b.stats().await.unwrap().iter().map(|topic| topic.stored).sum::<u64>()
    };
    stored_after(Duration::from_secs(10)).await;
    let reading = b.subscribe(options(), acks("b", &log)).await.unwrap();
    machine.publish(&b, 0..20).await;
    assert_eq!(stored_after(hours(2)).await, 20);

    reading.stop(Duration::ZERO).await;
    machine.kill("a");
    drop(a);
    assert_eq!(stored_after(hours(3)).await, 5);
    assert_eq!(stored_after(hours(31 * 24)).await, 0, "those apps have not run for a month");
}
