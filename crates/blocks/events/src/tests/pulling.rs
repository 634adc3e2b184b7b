//! Messages that are pulled.

use super::{LONG, Recorder, Setup, numbers, options, subscribe};
use crate::{Pulled, Puller, SubscribeOptions, Verdict};
use outrigger_kernel::{Deadline, World};
use std::{sync::Arc, time::Duration};

const LEASE: Duration = Duration::from_secs(30);

struct Worker<'a> {
    setup: &'a Setup,
    puller: Arc<Puller>,
}

impl<'a> Worker<'a> {
    fn new(setup: &'a Setup, broker: &Arc<crate::Broker>, options: SubscribeOptions) -> Self {
        let world = Arc::clone(&setup.world) as Arc<dyn World>;
        Self { setup, puller: Puller::new(Arc::clone(broker).into(), options, world) }
    }

    async fn receive(&self, most: usize) -> Vec<Pulled> {
        let due = Deadline::after(&*self.setup.world, Duration::from_secs(1));
        self.puller.receive(most, LEASE, due).await.unwrap()
    }
}

fn texts(pulled: &[Pulled]) -> Vec<String> {
    let text = |one: &Pulled| String::from_utf8(one.delivery.data.to_vec()).unwrap();
    pulled.iter().map(text).collect()
}

#[tokio::test(start_paused = true)]
async fn a_worker_takes_no_more_than_it_asks_for() {
    let setup = Setup::new();
    let broker = setup.broker();
    let worker = Worker::new(&setup, &broker, options("t", "g"));
    assert_eq!(worker.receive(5).await.len(), 0);
    let all = numbers(10);
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    setup.publish(&broker, "t", &all).await;
    let pulled = worker.receive(4).await;
    assert_eq!(texts(&pulled), ["0", "1", "2", "3"]);

    // Other members of the group get the rest at once.
    let consumer = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    consumer.count(6).await;
    handle.stop(LONG).await;
    for one in &pulled {
        assert!(worker.puller.settle(&one.receipt, Verdict::Ack));
        assert!(!worker.puller.settle(&one.receipt, Verdict::Ack), "once");
    }

    setup.pass(LEASE * 2).await;
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
    assert!(worker.puller.is_idle());
    setup.publish(&broker, "t", &["later"]).await;
    assert_eq!(texts(&worker.receive(4).await), ["later"], "subscribed again");
}

#[tokio::test(start_paused = true)]
async fn a_message_is_redelivered_when_its_lease_expires() {
    let setup = Setup::new();
    let broker = setup.broker();
    let worker = Worker::new(&setup, &broker, options("t", "g"));
    setup.publish(&broker, "t", &["a"]).await;
    let first = worker.receive(1).await;
    setup.pass(LEASE / 2).await;
    assert!(worker.puller.extend(&first[0].receipt, LEASE));

    setup.pass(LEASE - Duration::from_secs(2)).await;
    assert_eq!(worker.receive(1).await.len(), 0, "lent for longer");
    setup.pass(Duration::from_secs(5)).await;
    let again = worker.receive(1).await;
    assert_eq!((texts(&again), again[0].delivery.attempt), (vec!["a".to_owned()], 2));
    assert!(!worker.puller.settle(&first[0].receipt, Verdict::Ack), "an old receipt");

    // A release does not count as an attempt.
    assert!(worker.puller.settle(&again[0].receipt, Verdict::Release));
    assert_eq!(worker.receive(1).await[0].delivery.attempt, 2);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_receive_releases_its_messages() {
    let setup = Setup::new();
    let broker = setup.broker();
    let worker = Worker::new(&setup, &broker, options("t", "g"));
    {
        let asking = worker.receive(3);
        tokio::pin!(asking);
        assert!(futures_util::poll!(&mut asking).is_pending());
        setup.publish(&broker, "t", &["a", "b"]).await;
        setup.pass(Duration::from_millis(2)).await;
        assert!(futures_util::poll!(&mut asking).is_pending());
    }

    let pulled = worker.receive(3).await;
    let mut again = texts(&pulled);
    again.sort();
    assert_eq!(again, ["a", "b"]);
    assert!(pulled.iter().all(|one| one.delivery.attempt == 1));
}
