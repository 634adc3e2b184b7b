//! When an edge is a problem.

use super::space;
use crate::{failing::problems, recorder::Recorder};
use outrigger_kernel::StorageName;
use outrigger_server::{
    observation::{EdgeKind, Observation, Outcome},
    problems::{
        Apps,
        Severity::{Error, Warning},
    },
};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn an_edge_is_a_problem_while_it_keeps_failing() {
    let space = space();
    let recorder = Recorder::new(space.clone(), 1 << 20);
    let observer = recorder.observer(StorageName::from_text("shop"));

    // `x` is a failure, and `.` a success.
    let after = async |outcomes: &str, seconds| {
        for outcome in outcomes.chars() {
            let outcome = Outcome::of((outcome == 'x').then_some(&"status 404"));
            observer.observe(&Observation::new(
                EdgeKind::Delivery,
                ("bus", "paid"),
                Duration::ZERO,
                outcome,
            ));
        }
        recorder.flush().await;
        space.world().sleep(Duration::from_secs(seconds)).await;
        problems(&space, &Apps::default()).await.unwrap().pop().map(|problem| problem.severity)
    };
    assert_eq!(after("..xxxx", 70).await, None);
    assert_eq!(after("x", 70).await, Some(Error));
    assert_eq!(after(".", 1).await, None);
    assert_eq!(after("x.x.", 30).await, Some(Warning));
    assert_eq!(after("", 1).await, None);
    assert_eq!(after("xxxxxxx", 299).await, Some(Error));
    assert_eq!(after("", 62).await, None);

    for rare in [".x", "x", "x", "x"] {
        assert_eq!(after(rare, 1_800).await, None);
    }
    assert_eq!(after("x", 1_800).await, Some(Error));
    assert_eq!(after("", 1_800).await, None);
}

#[tokio::test(start_paused = true)]
async fn substitutes_are_a_problem_unless_a_flag_asks_for_them() {
    let space = space();
    let recorder = Recorder::new(space.clone(), 1 << 20);
    let observer = recorder.observer(StorageName::from_text("web"));
    let call = |target, outcome| {
        let mut observed = Observation::new(EdgeKind::Call, ("", target), Duration::ZERO, outcome);
        observed.call.is_switched_off = target == "ads";
        observer.observe(&observed);
    };
    for _ in 0..5 {
        call("prices", Outcome::Degraded(&"static, after: 500"));
        call("ads", Outcome::Degraded(&"static; flag=\"off\""));
    }
    call("prices", Outcome::Ok);
    recorder.flush().await;

    let found = problems(&space, &Apps::default()).await.unwrap();
    assert!(matches!(&found[..], [one] if one.cause.ends_with("500")), "{found:?}");
    space.world().sleep(Duration::from_secs(31)).await;
    assert!(problems(&space, &Apps::default()).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn paths_with_names_in_them_hide_no_failures() {
    let space = space();
    let recorder = Recorder::new(space.clone(), 1 << 20);
    let observer = recorder.observer(StorageName::from_text("web"));
    let call = |target, path: &str, outcome| {
        let call = Observation::new(EdgeKind::Call, ("", target), Duration::ZERO, outcome);
        observer.observe(&Observation { operation: path, ..call });
    };
    (0..400).for_each(|n| call("shop", &format!("/hat{n}"), Outcome::Ok));
    for n in 0..5 {
        call("shop", "/checkout", Outcome::Failed(&"500"));
        call("shop", &format!("/rare{n}"), Outcome::Failed(&"500"));
        call("users", &format!("/ann{n}"), Outcome::Failed(&"500"));
        recorder.flush().await;
    }

    let found = problems(&space, &Apps::default()).await.unwrap();
    let expected = ["shop /checkout", "users on many paths"];
    assert_eq!(
        found.into_iter().map(|one| one.what).collect::<Vec<_>>(),
        expected.map(|callee| format!("web calls {callee}, which keeps failing"))
    );
}

#[tokio::test(start_paused = true)]
async fn a_route_is_listed_when_the_hour_has_no_name_left_for_it() {
    let space = space();
    let recorder = Recorder::new(space.clone(), 1 << 20);
    let observer = recorder.observer(StorageName::from_text("web"));
    let call = |path: &str, outcome| {
        let call = Observation::new(EdgeKind::Call, ("", "shop"), Duration::ZERO, outcome);
        observer.observe(&Observation { operation: path, ..call });
    };
    let into_hour_ms = space.now().0 % 3_600_000;
    space.world().sleep(Duration::from_millis(3_600_000 - into_hour_ms)).await;
    (0..300).for_each(|n| call(&format!("/hat{n}"), Outcome::Failed(&"500")));
    recorder.flush().await;
    space.world().sleep(Duration::from_secs(600)).await;
    (0..5).for_each(|_| call("/checkout", Outcome::Failed(&"500")));
    recorder.flush().await;
    (0..900).for_each(|n| call(&format!("/cap{n}"), Outcome::Ok));
    recorder.flush().await;

    let found = problems(&space, &Apps::default()).await.unwrap();
    let found: Vec<_> = found.into_iter().map(|one| one.what).collect();
    assert_eq!(found, ["web calls shop /checkout, which keeps failing"]);
}
