//! When an app counts as busy.

use super::space;
use crate::{busy::is_busy, recorder::Recorder};
use outrigger_kernel::StorageName;
use outrigger_server::observation::{EdgeKind, Observation, Outcome};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn an_app_is_busy_for_a_minute_or_two_after_it_has_handled_an_event() {
    let space = space();
    let recorder = Recorder::new(space.clone(), 1 << 20);
    for (app, kind) in [("mail", EdgeKind::Delivery), ("shop", EdgeKind::Publish)] {
        let observer = recorder.observer(StorageName::from_text(app));
        observer.observe(&Observation::new(kind, ("bus", "paid"), Duration::ZERO, Outcome::Ok));
        recorder.flush().await;
    }

    let turn = Observation::new(EdgeKind::Workflow, ("", "order"), Duration::ZERO, Outcome::Ok);
    recorder.observer(StorageName::from_text("flow")).observe(&Observation { count: 0, ..turn });
    recorder.flush().await;
    assert!(is_busy(&space, &StorageName::from_text("flow")).await.unwrap());
    for expected in [true, true, false] {
        assert_eq!(is_busy(&space, &StorageName::from_text("mail")).await.unwrap(), expected);
        assert!(!is_busy(&space, &StorageName::from_text("shop")).await.unwrap());
        space.world().sleep(Duration::from_secs(60)).await;
    }
}
