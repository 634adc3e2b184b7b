//! The problems and the backlog that the store shows.

use super::Setup;
use crate::{
    FailurePolicy, NewJob,
    api::problems::{backlog, problems},
};
use outrigger_kernel::StorageName;
use outrigger_server::problems::Apps;

#[tokio::test(start_paused = true)]
async fn overdue_and_failing_jobs_are_named_until_they_succeed() {
    let setup = Setup::new();
    let space = &setup.jobs.space;
    let running = ["shop".to_owned()].into();
    let found = async || problems(space, &Apps::default(), &running).await.unwrap();
    setup.add("future", setup.at(9_999)).await;

    let failure_policy = Some(FailurePolicy { retries: None, pause_ms: 1_000 });
    for number in 0..12 {
        setup.add(&format!("-job {number}"), NewJob { failure_policy, ..setup.at(1) }).await;
    }
    setup.pass(10).await;
    assert_eq!(
        (found().await, backlog(space, &StorageName::from_text("shop")).await),
        (Vec::new(), Ok(12))
    );

    setup.pass(60).await;
    let overdue = found().await;
    assert_eq!(overdue[0].next, "outrigger job show -a shop -- '-job 0'");
    assert_eq!(
        (overdue.len(), &*overdue[10].what),
        (11, "2 more problems of the kind job-overdue")
    );

    *setup.app.fails.lock() = (usize::MAX, false);
    let _process = setup.process();
    setup.pass(30).await;
    let failing = found().await;
    assert_eq!((failing.len(), &*failing[0].kind, &*failing[0].cause), (11, "job-failing", "no"));

    *setup.app.fails.lock() = (0, false);
    setup.pass(30).await;
    assert_eq!(
        (found().await, backlog(space, &StorageName::from_text("shop")).await),
        (Vec::new(), Ok(0))
    );
}

#[tokio::test(start_paused = true)]
async fn a_job_that_ends_with_a_failure_is_named_for_a_day() {
    let setup = Setup::new();
    let space = &setup.jobs.space;
    let running = ["shop".to_owned()].into();
    let found = async || problems(space, &Apps::default(), &running).await.unwrap();
    for name in ["deleted", "left", "scheduled"] {
        setup.add(name, setup.at(1)).await;
    }
    *setup.app.fails.lock() = (usize::MAX, false);
    let process = setup.process();
    setup.pass(30).await;
    process.cancel();
    assert_eq!(found().await.len(), 3);

    setup.jobs.delete("deleted").await.unwrap();
    setup.add("scheduled", setup.at(999_999)).await;
    let [left] = &found().await[..] else { panic!("one is left") };
    assert_eq!((&*left.next, &*left.cause), ("outrigger job delete left -a shop", "no"));
    setup.pass(24 * 3_600).await;
    assert_eq!(found().await, []);
}
