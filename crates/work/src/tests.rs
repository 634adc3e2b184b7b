//! Tests of slots, timers and scans on the memory engine, with a simulated clock.

mod distant;

use crate::{Limit, Scan, Slot, Slots, TimeUnit, Timers};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Level, Record, Space, Table, TransactError, Tx, Write, memory::Memory};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{future::pending, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

#[derive(Clone, PartialEq, prost::Message)]
struct Payload {
    #[prost(bytes = "vec", tag = "1")]
    bytes: Vec<u8>,
}

const DUE: Table<(String, u64, u32), Payload> = Table::new(0xff00);
const ONE: Limit = Limit { rows: 1, bytes: usize::MAX };
const SECOND: Duration = Duration::from_secs(1);

fn setup() -> (Arc<SimWorld>, Space) {
    let world = SimWorld::new(1);
    let space = Space::new(Memory::new(Arc::clone(&world) as _), Arc::clone(&world) as _);
    (world, space)
}

fn prefix() -> (String,) {
    ("app".to_owned(),)
}

async fn set(space: &Space, at_ms: u64, number: u32, bytes: usize) {
    let key = DUE.key(&(prefix().0, at_ms, number));
    let value = Payload { bytes: vec![0; bytes] }.encode_record();
    space.write(vec![Write::Put { key, value, expires_at: None }]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_scan_crosses_pages_and_ends_at_either_limit() {
    let (_, space) = setup();
    for number in 0..12 {
        set(&space, 1, number, 1 << 20).await;
    }

    let snapshot = space.snapshot(Level::Linearizable).await.unwrap();
    let scan = |limit| Scan::new(&*snapshot, &DUE, DUE.range(&prefix())).limit(limit);
    for (mut scan, numbers, has_more) in [
        (scan(Limit::NONE), (0..12).collect::<Vec<_>>(), false),
        (scan(Limit::NONE).backward(), (0..12).rev().collect(), false),
        (scan(Limit { rows: 7, ..Limit::NONE }), (0..7).collect(), true),
        (scan(Limit { rows: 12, ..Limit::NONE }), (0..12).collect(), false),
        (scan(Limit { bytes: 6 << 20, ..Limit::NONE }), (0..6).collect(), true),
        (scan(Limit { bytes: 1, ..Limit::NONE }).backward(), vec![11], true),
    ] {
        let found: Vec<u32> = scan.rows().await.unwrap().iter().map(|row| row.key.2).collect();
        assert_eq!((found, scan.has_more()), (numbers, has_more));
    }
}

#[tokio::test(start_paused = true)]
async fn timers_are_due_on_time_and_busy_ones_delay_no_others() {
    let (world, space) = setup();
    let start = world.wall().0;
    let day_ms = 86_400_000;
    for number in 0..200 {
        set(&space, start + 5, number, 0).await;
    }
    set(&space, start + day_ms, 200, 0).await;
    let mut timers = Timers::new(&space, &DUE, &prefix(), TimeUnit::Millis);
    assert_eq!(timers.due(ONE, |key| key.2 < 150).await[0].key.2, 150);
    assert_eq!(world.wall().0, start + 5);
    assert_eq!(timers.due(ONE, |key| key.2 < 200).await[0].key.2, 200);
    assert_eq!(world.wall().0, start + day_ms);
}

#[tokio::test(start_paused = true)]
async fn newly_due_timers_are_returned_once_a_minute() {
    let (world, space) = setup();
    let start = world.wall().0;
    set(&space, start, 0, 0).await;
    set(&space, start, 1, 0).await;
    let mut timers = Timers::new(&space, &DUE, &prefix(), TimeUnit::Millis);
    assert_eq!(timers.newly_due(ONE).await[0].key.2, 0);
    assert_eq!(timers.newly_due(ONE).await[0].key.2, 1);
    set(&space, start - 1, 2, 0).await;
    assert_eq!(timers.newly_due(ONE).await[0].key.2, 2);
    assert_eq!(world.wall().0, start + 60_000);
}

/// A member whose tasks take two seconds to drain. Returns the slots that it has been given, and its stop.
fn member(space: &Space) -> (Arc<Mutex<Vec<Slot>>>, CancellationToken) {
    let given = Arc::<Mutex<Vec<Slot>>>::default();
    let stop = CancellationToken::new();
    let slots = Slots::new(space, "store", "app", 4);
    let world = Arc::clone(space.world());
    let log = Arc::clone(&given);
    let stopped = stop.clone();
    let task = move |slot: Slot| {
        log.lock().push(slot.clone());
        let world = Arc::clone(&world);
        async move {
            slot.draining.cancelled().await;
            world.sleep(2 * SECOND).await;
        }
    };

    let run = async move { slots.run(stopped.cancelled(), task).await };
    drop(space.world().spawn("member", Box::pin(run)));
    (given, stop)
}

async fn held(space: &Space, slots: &Mutex<Vec<Slot>>) -> usize {
    let slots = slots.lock().clone();
    let mut held = 0;
    for slot in slots {
        let holds = async |tx: Tx| Ok::<_, TransactError<()>>(slot.fence.holds(&tx).await?);
        let deadline = Deadline::after(&**space.world(), SECOND);
        held += usize::from(space.transact(deadline, holds).await.unwrap().0);
    }
    held
}

#[tokio::test(start_paused = true)]
async fn a_slot_moves_after_its_task_has_drained_and_when_its_member_leaves() {
    let (world, space) = setup();
    let (first, stop) = member(&space);
    world.sleep(SECOND).await;
    let (second, _stop) = member(&space);
    world.sleep(2 * SECOND).await;
    assert_eq!((held(&space, &first).await, held(&space, &second).await), (4, 0));
    world.sleep(2 * SECOND).await;
    assert_eq!((held(&space, &first).await, held(&space, &second).await), (2, 2));
    stop.cancel();
    world.sleep(SECOND).await;
    assert_eq!((held(&space, &first).await, held(&space, &second).await), (0, 4));
}

#[tokio::test(start_paused = true)]
async fn a_session_ends_with_its_work_or_two_leases_after_its_process() {
    let (world, space) = setup();
    let slots = Slots::new(&space, "store", "app", 1);
    let soon = |seconds| Deadline::after(&*world, seconds * SECOND);
    let session = slots.open_session().await;
    let start = world.mono();
    let ended = async {
        slots.session_ended(&session).await;
        world.mono().since(start).as_secs()
    };
    assert_eq!(tokio::join!(slots.keep_session(&session, world.sleep(60 * SECOND)), ended).1, 60);

    let session = slots.open_session().await;
    assert!(within(&*world, soon(9), slots.keep_session(&session, pending())).await.is_err());
    assert!(within(&*world, soon(6), slots.session_ended(&session)).await.is_err());
    assert!(within(&*world, soon(5), slots.session_ended(&session)).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_session_that_has_expired_during_an_outage_goes_on() {
    let (world, space) = setup();
    let slots = Slots::new(&space, "store", "app", 1);
    let session = slots.open_session().await;
    world.sleep(60 * SECOND).await;
    tokio::select! {
        () = slots.session_ended(&session) => panic!("its claims are taken away"),
        () = slots.keep_session(&session, world.sleep(60 * SECOND)) => {}
    }
}

#[tokio::test(start_paused = true)]
async fn processes_on_standby_are_members_only_while_there_is_no_other() {
    let (world, space) = setup();
    let standby = tokio::sync::watch::Sender::new(true);
    for name in ["a", "b"] {
        let slots = Slots::new(&space, "store", "app", 4).with_member(name);
        slots.follow_standby(standby.subscribe());
        let run = async move {
            let owning = async {
                loop {
                    slots.until_needed().await;
                    slots.run(slots.until_relieved(), |slot| slot.draining.cancelled_owned()).await;
                }
            };
            tokio::join!(biased; owning, slots.show_standby());
        };
        drop(world.spawn("member", Box::pin(run)));
    }

    let members_after = async |seconds| {
        world.sleep(seconds * SECOND).await;
        Slots::new(&space, "store", "app", 4).status().await.unwrap().members.len()
    };
    assert!(members_after(1).await > 0);
    members_after(11).await;
    for _ in 0..30 {
        assert_eq!(members_after(1).await, 2);
    }

    let (_, stop) = member(&space);
    assert_eq!((members_after(4).await, members_after(60).await), (1, 1));
    standby.send_replace(false);
    assert_eq!(members_after(2).await, 3);
    standby.send_replace(true);
    assert_eq!(members_after(4).await, 1);
    stop.cancel();
    assert_eq!((members_after(5).await, members_after(7).await), (0, 2));
}
