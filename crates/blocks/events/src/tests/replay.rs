//! Replay, retention of handled messages, and pausing.

use super::{LONG, Recorder, Setup, options, subscribe};
use crate::{GroupError, KeepHandled, Place, Replayed, tables::id};
use outrigger_kernel::World;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn a_group_continues_at_the_replay_position() {
    let setup = Setup::new();
    let broker = setup.broker();
    broker.keep_handled(KeepHandled { time: LONG * 10, ..KeepHandled::default() });

    let consumer = Recorder::acks(&setup);
    let other = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    let _other = subscribe(&broker, options("t", "other"), &other).await;
    let mut stamps = setup.publish(&broker, "t", &["a", "b"]).await;
    setup.pass(Duration::from_secs(60)).await;
    let later = setup.world.wall();
    stamps.extend(setup.publish(&broker, "t", &["c", "d"]).await);
    setup.pass(LONG).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 4));

    // A subscribed consumer has to subscribe again, as after a takeover by another process.
    assert_eq!(
        broker.replay("t", "g", &Place::Time(later)).await.unwrap(),
        Replayed { offset: 2, messages: 2 }
    );

    handle.ended().await;
    drop(handle);
    for (place, expected) in [
        (Place::Time(later), "cd"),
        (Place::Start, "abcd"),
        (Place::Offset(3), "d"),
        (Place::Event(id(stamps[1])), "bcd"),
        (Place::End, ""),
    ] {
        broker.replay("t", "g", &place).await.unwrap();
        let consumer = Recorder::acks(&setup);
        let handle = subscribe(&broker, options("t", "g"), &consumer).await;
        setup.pass(LONG).await;
        assert_eq!(consumer.texts().concat(), expected, "{place:?}");
        assert_eq!(setup.lag(&broker, "t", "g").await.0, 0, "{place:?}");
        handle.stop(LONG).await;
    }
    assert_eq!(other.texts().len(), 4);

    let unknown = broker.replay("t", "unknown", &Place::Start).await;
    assert!(matches!(unknown, Err(GroupError::NoGroup { .. })), "{unknown:?}");
    let wrong = broker.replay("t", "g", &Place::Event("7".to_owned())).await;
    assert!(matches!(wrong, Err(GroupError::NoId(_))), "{wrong:?}");
}

#[tokio::test(start_paused = true)]
async fn handled_messages_are_retained_by_time() {
    let setup = Setup::new();
    let broker = setup.broker();
    broker.keep_handled(KeepHandled { time: Duration::from_secs(3_600), ..KeepHandled::default() });
    let consumer = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &consumer).await;
    setup.publish(&broker, "t", &["a", "b"]).await;
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 2));
    setup.pass(LONG).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn handled_messages_are_retained_by_count() {
    let setup = Setup::new();
    let broker = setup.broker();
    broker.keep_handled(KeepHandled {
        time: LONG * 10,
        messages: Some(3),
        ..KeepHandled::default()
    });
    let consumer = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    setup.publish(&broker, "t", &["a", "b", "c", "d", "e"]).await;
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 3));

    handle.stop(LONG).await;
    setup.publish(&broker, "t", &["f", "g", "h", "i", "j"]).await;
    setup.pass(LONG).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (5, 5), "what a group has not handled is kept");
}

#[tokio::test(start_paused = true)]
async fn handled_messages_are_retained_by_size() {
    let setup = Setup::new();
    let broker = setup.broker();
    let keep = |bytes| {
        let bytes = Some(bytes);
        broker.keep_handled(KeepHandled { time: LONG * 10, bytes, ..KeepHandled::default() });
    };
    keep(100_000);

    let consumer = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    let text = "x".repeat(10_000);
    for published in [3, 9, 9, 9] {
        // More than one batch of them.
        setup.publish(&broker, "t", &vec![&*text; published]).await;
        setup.publish(&broker, "t", &vec!["x"; if published == 3 { 2_100 } else { 0 }]).await;
        setup.pass(Duration::from_secs(60)).await;
    }

    assert_eq!(
        setup.lag(&broker, "t", "g").await,
        (0, 9),
        "each takes a little more than its text"
    );

    keep(25_000);
    setup.publish(&broker, "t", &[&text]).await;
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 2));
    handle.stop(LONG).await;
    setup.publish(&broker, "t", &[&*text; 9]).await;
    setup.pass(LONG).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (9, 11), "what a group has not handled is kept");
}

#[tokio::test(start_paused = true)]
async fn a_paused_group_gets_nothing_until_it_is_resumed() {
    let setup = Setup::new();
    let broker = setup.broker();
    let consumer = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    broker.set_paused("t", "g", true).await.unwrap();
    setup.pass(Duration::from_secs(1)).await;
    setup.publish(&broker, "t", &["a", "b"]).await;
    setup.pass(LONG).await;
    assert_eq!(consumer.texts().len(), 0);
    assert!(broker.stats().await.unwrap()[0].groups[0].paused);

    // The pause is durable.
    handle.stop(LONG).await;
    let _handle = subscribe(&broker, options("t", "g"), &consumer).await;
    setup.pass(LONG).await;
    assert_eq!(consumer.texts().len(), 0);
    broker.set_paused("t", "g", false).await.unwrap();
    assert_eq!(consumer.count(2).await.len(), 2);
    let unknown = broker.set_paused("t", "unknown", true).await;
    assert!(matches!(unknown, Err(GroupError::NoGroup { .. })), "{unknown:?}");
}

#[tokio::test(start_paused = true)]
async fn of_a_pause_and_a_resume_in_quick_succession_the_last_holds() {
    for pauses in [&[true, false][..], &[false, true, false], &[true, false, true]] {
        for apart_ms in 0..12 {
            let setup = Setup::new();
            let broker = setup.broker();
            let consumer = Recorder::acks(&setup);
            let _handle = subscribe(&broker, options("t", "g"), &consumer).await;
            for paused in pauses {
                broker.set_paused("t", "g", *paused).await.unwrap();
                setup.pass(Duration::from_millis(apart_ms)).await;
            }
            setup.pass(Duration::from_secs(1)).await;
            setup.publish(&broker, "t", &["a"]).await;
            setup.pass(Duration::from_secs(1)).await;
            assert_eq!(Some(&consumer.texts().is_empty()), pauses.last(), "{apart_ms} ms apart");
        }
    }
}
