//! The ids by which apps recognise a repeated event.

use super::{LONG, Log, Setup, external, options};
use crate::{NewMessage, Puller};
use outrigger_kernel::Deadline;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn an_id_differs_between_topics_and_not_between_readers() {
    let setup = Setup::new();
    let broker = external(&Log::new(&setup, 0));
    let due = Deadline::after(&*setup.world, LONG);
    for topic in ["a", "b"] {
        broker.publish(topic, vec![NewMessage::default()], due).await.unwrap();
    }

    let mut ids = Vec::new();
    for topic in ["a", "a", "b"] {
        let puller = Puller::new(broker.clone(), options(topic, "g"), setup.world.clone());
        let pulled = puller.receive(1, LONG, due).await.unwrap().remove(0);
        puller.stop(Duration::ZERO).await;
        ids.push(pulled.delivery.id);
    }
    assert!(ids[0] == ids[1] && ids[1] != ids[2], "{ids:?}");
}
