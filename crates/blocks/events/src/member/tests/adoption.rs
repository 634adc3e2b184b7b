//! The deliveries of the members outlive the dispatcher.

use super::{Log, Reader, acks, options, reader, times};
use crate::{
    AnyBroker, Batch, Broker, NewMessage, Place, Puller, SubscribeOptions, Verdict,
    tests::machine::Machine,
};
use futures_util::FutureExt;
use outrigger_kernel::{Deadline, World};
use std::{sync::Arc, time::Duration};

const SECOND: Duration = Duration::from_secs(1);

/// Acknowledges after `seconds`.
fn slow(name: &str, log: &Log, seconds: u32) -> Arc<Reader> {
    let world = Arc::clone(&log.1);
    reader(name, log, move |_| world.sleep(seconds * SECOND).map(|()| Verdict::Ack).boxed())
}

fn texts(log: &Log) -> Vec<String> {
    log.0.borrow().iter().map(|(_, text)| text.clone()).collect()
}

async fn publish(machine: &Machine, broker: &Broker, count: usize, keys: usize) {
    let key = |n: usize| n.checked_rem(keys).map(|key| key.to_string()).unwrap_or_default();
    let message =
        |n: usize| NewMessage { data: n.to_string().into(), key: key(n), ..NewMessage::default() };
    let soon = Deadline::after(&*machine.world, 60 * SECOND);
    broker.publish("t", (0..count).map(message).collect(), soon).await.unwrap();
}

async fn lag(broker: &Broker) -> u64 {
    broker.topic_stats("t").await.unwrap().unwrap().groups[0].lag
}

#[tokio::test(start_paused = true)]
async fn only_the_messages_of_a_lost_dispatcher_are_repeated() {
    let batch = Some(Batch { max_messages: 3, max_wait: Duration::ZERO });
    for fault in ["kill", "freeze", "close"] {
        for (keys, batch) in [(0, None), (20, None), (0, batch), (20, batch)] {
            let machine = Machine::new();
            let [a, b, c] = ["a", "b", "c"].map(|it| machine.start(it));
            let log = Log::new(&machine);
            let options = || SubscribeOptions { batch, ..options() };
            let _one = a.subscribe(options(), slow("a", &Log::new(&machine), 9_999)).await.unwrap();

            // The handlers of one end while there is no dispatcher, those of the other long after.
            let _two = b.subscribe(options(), slow("b", &log, 2)).await.unwrap();
            let _three = c.subscribe(options(), slow("c", &log, 60)).await.unwrap();
            publish(&machine, &b, 100, keys).await;
            machine.world.sleep(3 * SECOND).await;
            match fault {
                "kill" => machine.kill("a"),
                "freeze" => machine.freeze("a"),
                _ => a.close(SECOND).await,
            }
            drop(a);

            let before = (log.count("b"), log.count("c"));
            machine.world.sleep(15 * SECOND).await;
            assert!(log.count("b") > before.0 + 4, "{fault}: the group goes on");
            assert_eq!(log.count("c"), before.1, "{fault}: its in-flight limit holds");

            machine.world.sleep(1_000 * SECOND).await;
            let counts = (times(&log.0.borrow()).len(), texts(&log).len());
            assert_eq!((counts, lag(&b).await), ((100, 100), 0), "{fault} {keys} {batch:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_outlives_two_dispatchers_and_its_verdict_counts() {
    let machine = Machine::new();
    let [a, b, c] = ["a", "b", "c"].map(|it| machine.start(it));
    let log = Log::new(&machine);
    let one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    let two = b.subscribe(options(), acks("b", &log)).await.unwrap();
    [&one, &two].iter().for_each(|idle| idle.pause());

    let world = Arc::clone(&machine.world);
    let fails = move |_: &_| world.sleep(60 * SECOND).map(|()| Verdict::retry("no")).boxed();
    let _three = c.subscribe(options(), reader("c", &log, fails)).await.unwrap();
    publish(&machine, &c, 1, 1).await;
    log.until(|seen| seen.len() == 2).await;
    for (name, broker) in [("a", a), ("b", b)] {
        machine.set_refused("c", name == "a");
        machine.kill(name);
        drop(broker);
        machine.world.sleep(10 * SECOND).await;
    }

    machine.world.sleep(600 * SECOND).await;
    assert_eq!((log.count("c"), texts(&log).len()), (2, 2));
    assert_eq!(c.topic_stats("dead").await.unwrap().unwrap().published, 1);
}

#[tokio::test(start_paused = true)]
async fn a_leaving_member_finishes_at_the_next_dispatcher_and_takes_no_more() {
    let machine = Machine::new();
    let [a, b] = ["a", "b"].map(|it| machine.start(it));
    let log = Log::new(&machine);
    let one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    one.pause();
    let two = b.subscribe(options(), slow("b", &log, 20)).await.unwrap();
    publish(&machine, &b, 10, 0).await;
    log.until(|seen| seen.len() == 4).await;
    let closing = machine.world.sleep(SECOND).then(|()| a.close(SECOND));
    let (left, ()) = tokio::join!(two.stop(30 * SECOND), closing);
    assert_eq!((left.abandoned, left.settled, log.count("b"), lag(&b).await), (0, true, 4, 6));
}

#[tokio::test(start_paused = true)]
async fn thousands_of_pulled_messages_stay_leased() {
    let machine = Machine::new();
    let [a, b] = ["a", "b"].map(|it| machine.start(it));
    let log = Log::new(&machine);
    let one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    one.pause();
    publish(&machine, &b, 5_010, 0).await;

    let world = Arc::clone(&machine.world);
    let puller =
        Puller::new(AnyBroker::Embedded(Arc::clone(&b)), options(), Arc::clone(&world) as _);
    let due = Deadline::after(&*world, SECOND);
    let pulled = puller.receive(5_000, 600 * SECOND, due).await.unwrap();
    machine.freeze("a");
    for half in pulled.chunks(2_500) {
        assert!(half.iter().all(|one| puller.settle(&one.receipt, Verdict::Ack)));
        world.sleep(30 * SECOND).await;
    }
    assert_eq!(lag(&b).await, 10);
}

#[tokio::test(start_paused = true)]
async fn a_delivery_behind_a_lost_verdict_of_its_key_is_repeated_in_order() {
    let machine = Machine::new();
    let [a, b] = ["a", "b"].map(|it| machine.start(it));
    let log = Log::new(&machine);
    let _one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    let _two = b.subscribe(options(), slow("b", &log, 20)).await.unwrap();
    machine.world.sleep(SECOND).await;
    machine.set_refused("a", true);
    publish(&machine, &b, 2, 1).await;
    log.until(|_| log.count("b") == 1).await;
    machine.kill("a");
    drop(a);
    machine.world.sleep(100 * SECOND).await;
    assert_eq!(texts(&log), ["0", "1", "0", "1"]);
}

#[tokio::test(start_paused = true)]
async fn no_verdict_from_before_a_replay_is_adopted() {
    let machine = Machine::new();
    let [a, b, c] = ["a", "b", "c"].map(|it| machine.start(it));
    let log = Log::new(&machine);
    let one = a.subscribe(options(), acks("a", &log)).await.unwrap();
    one.pause();

    let _two = b.subscribe(options(), slow("b", &log, 1)).await.unwrap();
    publish(&machine, &b, 1, 0).await;
    log.until(|seen| seen.len() == 1).await;
    machine.freeze("a");
    c.set_paused("t", "g", true).await.unwrap();
    c.replay("t", "g", &Place::Start).await.unwrap();
    let _three = c.subscribe(options(), acks("c", &log)).await.unwrap();
    machine.world.sleep(30 * SECOND).await;
    c.set_paused("t", "g", false).await.unwrap();
    log.until(|seen| seen.len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_does_not_return_is_awaited_for_seconds_unless_it_is_gone() {
    for (is_gone, seconds) in [(false, 4), (true, 0)] {
        let machine = Machine::new();
        let [a, b, c] = ["a", "b", "c"].map(|it| machine.start(it));
        let log = Log::new(&machine);
        let _one = a.subscribe(options(), acks("a", &log)).await.unwrap();
        let _two = b.subscribe(options(), acks("b", &log)).await.unwrap();
        let _three = c.subscribe(options(), acks("c", &log)).await.unwrap();
        machine.world.sleep(SECOND).await;
        c.close(SECOND).await;
        ["a", "c"].iter().take(1 + usize::from(is_gone)).for_each(|name| machine.kill(name));
        drop(a);

        let since = machine.world.mono();
        machine.world.sleep(SECOND / 100).await;
        publish(&machine, &b, 1, 0).await;
        log.until(|seen| seen.len() == 1).await;
        assert_eq!(machine.world.mono().since(since).as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_returns_to_its_dispatcher_keeps_its_deliveries() {
    // Both ends notice that the connection has failed, or only the member does.
    for is_noticed in [true, false] {
        let machine = Machine::new();
        let [a, b] = ["a", "b"].map(|it| machine.start(it));
        let log = Log::new(&machine);
        let _one = a.subscribe(options(), acks("a", &log)).await.unwrap();
        let _two = b.subscribe(options(), slow("b", &log, 3)).await.unwrap();
        publish(&machine, &b, 40, 10).await;
        machine.world.sleep(SECOND).await;
        if is_noticed {
            machine.cut("a")
        } else {
            machine.isolate("a")
        }

        machine.world.sleep(10 * SECOND).await;
        machine.isolate("");
        machine.world.sleep(60 * SECOND).await;
        assert_eq!((texts(&log).len(), lag(&b).await), (40, 0), "{is_noticed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscription_that_cannot_rejoin_ends_unless_the_store_is_failing() {
    for is_store_failing in [false, true] {
        let machine = Machine::new();
        let [a, b] = ["a", "b"].map(|it| machine.start(it));
        let log = Log::new(&machine);
        let _one = a.subscribe(options(), acks("a", &log)).await.unwrap();
        let two = b.subscribe(options(), acks("b", &log)).await.unwrap();
        machine.set_refused("b", is_store_failing);
        if is_store_failing {
            machine.kill("a");
        } else {
            machine.isolate("a");
        }
        machine.world.sleep(60 * SECOND).await;
        assert_eq!(two.has_ended(), !is_store_failing);
    }
}
