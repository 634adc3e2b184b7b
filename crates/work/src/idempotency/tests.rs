//! The states of an idempotency key, on the memory engine.

use super::{Details, Ending, Keys, Known, Request};
use bytes::Bytes;
use futures_util::future::join_all;
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_sim::SimWorld;
use std::{sync::Arc, time::Duration};

const SECOND: Duration = Duration::from_secs(1);

fn keys() -> (Keys, Arc<dyn World>) {
    let world: Arc<dyn World> = SimWorld::new(1);
    (Keys::new(Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world))), world)
}

fn request(key: &'static str) -> Request {
    let key = key.into();
    let fingerprint = "body".into();
    Request { key, fingerprint, lifetime: 100 * SECOND, repeats_interrupted: false, undoes: None }
}

fn answered() -> Ending {
    Ending::Answered(Bytes::from("done"))
}

async fn run(keys: &Keys, request: &Request, seconds: u32, ending: Ending) -> Result<(), Known> {
    let handler = async {
        keys.space.world().sleep(seconds * SECOND).await;
        (ending, ())
    };
    keys.run(request, handler).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn one_of_many_is_handled_however_long_it_takes_and_its_response_expires() {
    let (keys, world) = keys();
    let first = request("a");
    let later = |seconds: u32| {
        let keys = &keys;
        let first = &first;
        let pause = world.sleep(seconds * SECOND);
        async move {
            pause.await;
            run(keys, first, 3_600, answered()).await
        }
    };

    let results = join_all([0, 0, 10, 1_000, 1_010, 3_650].map(later)).await;
    let busy = Err(Known::UnderWay);
    let replay = Err(Known::Answered("done".into()));
    assert_eq!(results, [Ok(()), busy.clone(), busy.clone(), busy.clone(), busy, replay]);

    let other = Request { fingerprint: "other".into(), ..first.clone() };
    assert_eq!(run(&keys, &other, 0, answered()).await, Err(Known::Different));
    world.sleep(60 * SECOND).await;
    assert_eq!(run(&keys, &other, 0, Ending::NotDone).await, Ok(()));
    assert_eq!(keys.known(&first).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_lost_holder_leaves_the_key_interrupted_unless_it_may_be_repeated() {
    let (keys, world) = keys();
    let first = request("a");
    let crash = Deadline::after(&*world, SECOND);
    assert!(within(&*world, crash, run(&keys, &first, 9, answered())).await.is_err());
    world.sleep(30 * SECOND).await;
    assert_eq!(run(&keys, &first, 0, answered()).await, Err(Known::Interrupted));
    let again = Request { repeats_interrupted: true, ..first };
    assert_eq!(run(&keys, &again, 0, answered()).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_compensation_waits_for_its_request_or_keeps_it_out() {
    let (keys, _) = keys();
    let first = request("a");
    let undo = |key, of: &'static str| Request { undoes: Some(of.into()), ..request(key) };
    let early = undo("b", "a");
    let both =
        tokio::join!(biased; run(&keys, &first, 9, answered()), run(&keys, &early, 0, answered()));
    assert_eq!(both, (Ok(()), Err(Known::UnderWay)));
    assert_eq!(run(&keys, &early, 0, answered()).await, Ok(()));
    assert_eq!(run(&keys, &undo("d", "c"), 0, answered()).await, Ok(()));
    assert_eq!(run(&keys, &request("c"), 0, answered()).await, Err(Known::Undone));
}

#[tokio::test(start_paused = true)]
async fn a_claim_from_before_the_time_was_set_back_ends() {
    let (keys, world) = keys();
    let first = request("a");
    let mut entry = keys.held(&first, 7);
    entry.held_until_ms += 86_400_000;
    keys.space.write(vec![keys.put(first.lifetime, &first.key, &entry)]).await.unwrap();
    assert!(run(&keys, &first, 0, answered()).await.is_err());
    world.sleep(30 * SECOND).await;
    assert_eq!(run(&keys, &first, 0, answered()).await, Err(Known::Interrupted));
}

#[tokio::test(start_paused = true)]
async fn an_entry_without_a_meaning_matches_by_its_fingerprint() {
    let (keys, _) = keys();
    run(&keys, &request("a"), 0, answered()).await.unwrap();
    let keys = keys.with_details(Details { meaning: Some("meant".into()), ..Details::default() });
    assert_eq!(run(&keys, &request("a"), 0, answered()).await, Err(Known::Answered("done".into())));
}

#[tokio::test(start_paused = true)]
async fn a_question_about_an_expired_key_runs_nothing() {
    let (keys, world) = keys();
    let keys =
        keys.with_details(Details { first_sent: Some(keys.space.now()), ..Details::default() });
    assert_eq!(run(&keys, &request("a"), 0, Ending::Interrupted).await, Ok(()));
    world.sleep(200 * SECOND).await;
    assert_eq!(run(&keys, &request("a"), 0, answered()).await, Err(Known::Interrupted));
}

#[tokio::test(start_paused = true)]
async fn a_step_is_closed_only_after_its_handler_and_is_not_handled_later() {
    let (keys, world) = keys();
    let step = Bytes::from("step");
    let of_step = keys.with_details(Details { step: Some(step.clone()), ..Details::default() });
    let close_after = async |seconds| {
        world.sleep(SECOND * seconds).await;
        keys.close_step(&step, 100 * SECOND).await.unwrap()
    };
    let slow = request("a");
    let ends = tokio::join!(
        run(&of_step, &slow, 300, Ending::NotDone),
        close_after(250),
        close_after(301)
    );
    assert_eq!(ends, (Ok(()), false, true));
    assert_eq!(
        run(&of_step, &request("in another scope"), 0, answered()).await,
        Err(Known::Undone)
    );
}

#[tokio::test(start_paused = true)]
async fn another_saga_does_not_get_the_response_to_a_step_that_is_undone() {
    let (keys, _) = keys();
    let of_step = |step: &'static str| {
        keys.with_details(Details { step: Some(step.into()), ..Details::default() })
    };
    run(&of_step("first"), &request("a"), 0, answered()).await.unwrap();
    assert!(keys.close_step(&"first".into(), SECOND).await.unwrap());
    assert_eq!(run(&of_step("second"), &request("a"), 0, answered()).await, Err(Known::Undone));
    assert_eq!(run(&keys, &request("a"), 0, answered()).await, Err(Known::Answered("done".into())));
}

#[tokio::test(start_paused = true)]
async fn a_repeat_that_does_nothing_keeps_the_key_taken() {
    let (keys, _) = keys();
    let first = Request { repeats_interrupted: true, ..request("a") };
    for ending in [Ending::Interrupted, Ending::NotDone] {
        assert_eq!(run(&keys, &first, 0, ending).await, Ok(()));
    }
    assert_eq!(
        run(&keys, &Request { fingerprint: "other".into(), ..first }, 0, answered()).await,
        Err(Known::Different)
    );
}
