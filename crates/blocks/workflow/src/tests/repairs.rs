//! Retries in place, and pausing on errors. The scripts are those of [`super::repairable`].

use super::{Setup, encryption::keys, repairable::Code, start};
use crate::{
    Filter, Instance, Limit, Limits, Obstacle, Retention, Retried, Retry, RetryError, Until,
    WorkflowBlock, WorkflowError, Workflows,
    api::{problems::problems, status},
    client::PurgeMode,
    names::EngineName,
};
use outrigger_kernel::StorageName;
use outrigger_resources::{WorkflowAccessPolicy, saga::Options};
use outrigger_server::{problems::Apps, recovery::Recovery};
use std::{sync::Arc, time::Duration};

/// The app `shop` with one worker.
struct Shop {
    setup: Setup,
    workflows: Workflows,
    code: Arc<Code>,
}

/// A process with a long lease, since the cost of simulated minutes is in renewals.
fn process(setup: &Setup, app: &str) -> Workflows {
    Workflows::with_lease(
        setup.app(app).hub().space.clone(),
        &StorageName::from_text(app),
        Duration::from_secs(3_600),
    )
}

impl Shop {
    fn new() -> Self {
        let setup = Setup::new();
        let workflows = process(&setup, "shop");
        let code = Arc::default();
        setup.repairable(&workflows, &code);
        Self { setup, workflows, code }
    }

    fn pausing() -> Self {
        let shop = Self::new();
        let mut options = Options::default();
        options.pauses_on_error = true;
        shop.workflows
            .set_options(["order", "child"].map(|name| (name.to_owned(), options.clone())));
        shop
    }

    /// Starts the instance `a`, and waits until all but its slow steps are done.
    async fn start(&self, script: &str) {
        self.workflows.start(start("a", "order", script)).await.unwrap();
        self.setup.pass(10).await;
    }

    async fn record(&self, id: &str) -> Instance {
        self.workflows.get(id, Until::Now, false).await.unwrap().unwrap().instance
    }

    async fn status(&self, id: &str) -> &'static str {
        status(&self.record(id).await)
    }

    async fn retry(&self, id: &str) -> Result<Retried, RetryError> {
        self.workflows.retry(id, Retry::default()).await
    }

    async fn retry_from(&self, from: u32) -> Result<Retried, RetryError> {
        self.workflows.retry("a", Retry { from: Some(from), ..Retry::default() }).await
    }

    async fn raise(&self, name: &str, data: &str) {
        self.workflows.raise("a", name, Some(data.to_owned())).await.unwrap();
    }

    /// The output of `a` once it has ended, or else its status.
    async fn output(&self) -> String {
        tokio::select! {
            _ = self.workflows.get("a", Until::Ended, false) => self.setup.pass(2).await,
            () = self.setup.pass(100) => {}
        }
        let record = self.record("a").await;
        record.output.clone().unwrap_or_else(|| status(&record).to_owned())
    }
}

#[tokio::test(start_paused = true)]
async fn only_what_has_failed_runs_again() {
    for (script, output, ran) in [
        ("a bad c", "a bad c", "a bad bad c"),
        ("bug", "", ""),
        ("bug a", "a", "a"),
        ("a bug", "a", "a"),
        ("bad1&b&bad2 c", "b&bad1&bad2 c", "b bad1 bad1 bad2 bad2 c"),
        ("bad? b bug c", "ignored b c", "b bad c"),
        ("a @b+@bad c", "a b bad c", "a b bad bad c"),
        ("pay/a pay/bad", "a bad", "a bad bad"),
        ("pay/@a+bad&@b", "a bad&b", "a b bad bad"),
    ] {
        let shop = Shop::new();
        shop.setup.repairable(&process(&shop.setup, "pay"), &shop.code);
        shop.start(script).await;
        assert_eq!(shop.status("a").await, "FAILED", "{script}");
        // In vain at first.
        shop.retry("a").await.unwrap();
        assert_eq!(shop.output().await, "FAILED", "{script}");
        let vain = shop.code.ran.lock().iter().filter(|it| it.0.contains("bad")).count();
        shop.code.fix();
        shop.retry("a").await.unwrap();
        assert_eq!(shop.output().await, output, "{script}");

        // All executions of a step have one id. Without the vain ones, there is one more for each step that has failed.
        let mut executions = shop.code.ran.lock().clone();
        let count = executions.len();
        executions.sort();
        executions.dedup();
        let mut expected: Vec<_> = ran.split_whitespace().collect();
        assert_eq!(count, expected.len() + vain / 2, "{script}: {}", shop.code.names());
        expected.dedup();
        assert_eq!(Vec::from_iter(executions.iter().map(|it| &*it.0)), expected, "{script}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_branch_that_outlives_the_failure_is_not_repeated() {
    for slow in ["slow", "pay/slow", "@slow"] {
        for wait in [0, 100] {
            let shop = Shop::new();
            shop.setup.repairable(&process(&shop.setup, "pay"), &shop.code);
            shop.start(&format!("bad&{slow} c")).await;
            shop.setup.pass(wait).await;
            shop.retry("a").await.unwrap();
            shop.setup.pass(5).await;
            shop.code.fix();
            shop.retry("a").await.unwrap();
            assert_eq!(shop.output().await, "bad&slow c", "{slow} {wait}");

            // Nor does it run once more when its process has gone.
            shop.workflows.close().await;
            shop.setup.repairable(&process(&shop.setup, "shop"), &shop.code);
            shop.setup.pass(100).await;
            assert_eq!(shop.code.names(), "bad bad bad c slow", "{slow} {wait}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn branches_that_were_queued_at_the_failure_run_once() {
    let shop = Shop::new();
    let activities = Limit { per_process: Some(1), ..Limit::default() };
    shop.workflows.set_limits(Limits { activities, ..Limits::default() });
    shop.start("bad&slow&b&c").await;
    shop.code.fix();
    shop.retry("a").await.unwrap();
    assert_eq!(shop.output().await, "b&bad&c&slow");
    assert_eq!(shop.code.names(), "b bad bad c slow");
}

#[tokio::test(start_paused = true)]
async fn after_a_compensation_an_operator_has_to_choose() {
    let shop = Shop::new();
    shop.start("charge #paid bad!refund ship").await;
    shop.raise("paid", "yes").await;
    shop.setup.pass(10).await;
    shop.code.fix();
    let failed = "step 1 (bad)".to_owned();
    let next = "step 2 (refund)".to_owned();
    assert_eq!(shop.retry("a").await, Err(RetryError::Handled { failed, next }));
    assert_eq!(shop.retry_from(9).await, Err(RetryError::NoStep(9)));
    shop.retry_from(0).await.unwrap();
    assert_eq!(shop.output().await, "charge yes bad ship");
    assert_eq!(shop.code.names(), "bad bad charge charge refund ship");

    // `ship` has the number of `refund`, and the second charge is wanted.
    let mut ids = Vec::from_iter(shop.code.ran.lock().iter().map(|it| it.1.clone()));
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 6);
}

#[tokio::test(start_paused = true)]
async fn a_result_by_hand_takes_the_place_of_one_step() {
    let shop = Shop::new();
    shop.start("bad1&bad2 c").await;
    shop.code.fix();
    let by_hand = |from| Retry { from, result: Some("manual".to_owned()), ..Retry::default() };
    assert_eq!(shop.workflows.retry("a", by_hand(None)).await, Err(RetryError::ResultWithoutStep));
    shop.workflows.retry("a", by_hand(Some(1))).await.unwrap();
    assert_eq!(shop.output().await, "bad1&manual c");
    assert_eq!(shop.code.names(), "bad1 bad1 bad2 c");
}

#[tokio::test(start_paused = true)]
async fn timers_stand_still_and_retention_starts_over() {
    let shop = Shop::new();
    let failed = Some(Duration::from_secs(120));
    shop.workflows.set_retention(Retention { failed, ..Retention::default() });
    shop.start("bad~30 slow~20").await;
    shop.setup.pass(60).await;
    shop.code.fix();
    shop.retry("a").await.unwrap();
    assert_eq!(shop.output().await, "FAILED");
    assert_eq!(shop.record("a").await.failure.unwrap().error_type, "Timeout");

    // The timer of `slow` starts over, and its result has been kept.
    shop.setup.pass(50).await;
    shop.retry_from(3).await.unwrap();
    shop.setup.pass(200).await;
    assert_eq!(shop.output().await, "bad slow");
    assert_eq!(shop.code.names(), "bad bad slow");
}

#[tokio::test(start_paused = true)]
async fn events_are_kept_up_to_a_limit_and_only_for_their_instance() {
    let shop = Shop::new();
    shop.start("bad #e").await;
    shop.raise("e", "old").await;
    shop.setup.pass(1).await;
    shop.start("bad #e").await;
    for data in 0..1_003 {
        shop.raise("e", &data.to_string()).await;
    }
    shop.setup.pass(1).await;
    shop.code.fix();
    assert_eq!(shop.retry("a").await.unwrap().dropped_events, 3);
    assert_eq!(shop.output().await, "bad 0");
}

#[tokio::test(start_paused = true)]
async fn a_retry_takes_effect_once() {
    let shop = Shop::new();
    shop.start("a bad").await;
    let (one, other) = tokio::join!(shop.retry("a"), shop.retry("a"));
    assert!(one.is_ok() != other.is_ok() && one.and(other).unwrap_err().is_needless());
    shop.setup.pass(10).await;
    let seen = Retry { if_failed_by_us: Some(shop.record("a").await.ended_us), ..Retry::default() };
    shop.workflows.retry("a", seen.clone()).await.unwrap();
    assert_eq!(shop.output().await, "FAILED");
    assert_eq!(shop.workflows.retry("a", seen).await, Err(RetryError::Outdated));
    assert_eq!(shop.code.names(), "a bad bad bad");
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_commit_of_a_retry_repeats_no_finished_step() {
    for commits in 1..32 {
        let shop = Shop::new();
        shop.start("a @b+bad #e").await;
        shop.raise("e", "kept").await;
        shop.workflows.close().await;
        shop.code.fix();

        let retry =
            Retry { if_failed_by_us: Some(shop.workflows.hub().now_us()), ..Retry::default() };
        let crashing = shop.setup.without_worker(commits);
        shop.setup.repairable(&crashing, &shop.code);
        tokio::select! {
            _ = crashing.retry("a", retry.clone()) => shop.setup.pass(10).await,
            () = shop.setup.pass(10) => {}
        }

        let next = shop.setup.app("shop");
        shop.setup.repairable(&next, &shop.code);
        assert!(next.retry("a", retry).await.err().is_none_or(|error| error.is_needless()));
        assert_eq!(shop.output().await, "a b bad kept", "{commits}");
        assert!(shop.code.names().starts_with("a b bad bad"), "{commits}");
        assert_eq!(shop.record("a").await.retries(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn any_member_of_a_failed_family_retries_all_of_it() {
    let family = ["a", "a:0000", "a:0000:0000", "a:0001"];
    for first in family {
        let shop = Shop::new();
        shop.start("@@bad1&@bad2").await;
        shop.code.fix();
        assert_eq!(shop.retry(first).await.unwrap().relatives.len(), 3, "{first}");
        for other in family {
            assert!(shop.retry(other).await.unwrap_err().is_needless());
        }
        assert_eq!(shop.output().await, "bad1&bad2");
        assert_eq!(shop.code.names(), "bad1 bad1 bad2 bad2");
    }
}

#[tokio::test(start_paused = true)]
async fn a_child_is_retried_alone_only_on_request() {
    let alone = Retry { is_alone: true, ..Retry::default() };
    let moved_on = Err(RetryError::ParentMovedOn("a".to_owned()));
    for (script, output) in [("@bad?", "ignored"), ("@bad? slow", "ignored slow")] {
        let shop = Shop::new();
        shop.start(script).await;
        shop.code.fix();
        assert_eq!(shop.retry("a:0000").await, moved_on);
        shop.workflows.retry("a:0000", alone.clone()).await.unwrap();
        assert_eq!(shop.output().await, output);
        assert_eq!(shop.status("a:0000").await, "COMPLETED");
    }

    // A failed parent picks the result up later.
    let shop = Shop::new();
    shop.start("@bad").await;
    shop.code.fix();
    shop.workflows.retry("a:0000", alone).await.unwrap();
    assert_eq!(shop.output().await, "FAILED");
    shop.retry("a").await.unwrap();
    assert_eq!(shop.output().await, "bad");
    assert_eq!(shop.code.names(), "bad bad");
}

#[tokio::test(start_paused = true)]
async fn a_running_parent_that_has_done_nothing_since_waits_for_its_child_again() {
    let shop = Shop::new();
    shop.start("@bad? #e").await;
    // Its worker has the failure in its cache after this turn.
    shop.workflows.suspend("a", None).await.unwrap();
    shop.workflows.resume("a", None).await.unwrap();
    shop.setup.pass(1).await;
    shop.code.fix();
    assert_eq!(shop.retry("a:0000").await.unwrap().relatives, ["a"]);
    shop.raise("e", "go").await;
    assert_eq!(shop.output().await, "bad go");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_retried_unless_the_whole_family_can_be() {
    let shop = Shop::new();
    let pay = process(&shop.setup, "pay");
    shop.setup.repairable(&pay, &shop.code);
    shop.start("@bad1&pay/@a+bad2").await;
    shop.code.fix();
    let head = outrigger_resources::Head::default();
    pay.set_access_policies(&[WorkflowAccessPolicy { head, rules: Vec::new() }]).await;
    let denied = shop.retry("a").await;
    assert!(matches!(denied, Err(RetryError::Workflow(WorkflowError::Denied(_)))), "{denied:?}");

    pay.set_access_policies(&[]).await;
    pay.purge("a:0001", PurgeMode { recurse: false, force: false }).await.unwrap();
    let unknown = Err(RetryError::OutcomeUnknown("step 1 (child)".to_owned()));
    assert_eq!(shop.retry("a").await, unknown);
    assert_eq!(shop.retry_from(0).await, unknown);
    assert_eq!(shop.status("a:0000").await, "FAILED");
    shop.retry_from(1).await.unwrap();
    assert_eq!(shop.output().await, "a bad2&bad1");
}

#[tokio::test(start_paused = true)]
async fn a_paused_child_shows_its_error_and_goes_on_after_a_deploy() {
    let shop = Shop::pausing();
    shop.start("@a+bug+b").await;
    assert_eq!([shop.status("a").await, shop.status("a:0000").await], ["RUNNING", "STALLED"]);
    assert_eq!(shop.record("a:0000").await.failure.unwrap().error_type, "KeyError");
    let stuck = shop.workflows.stuck().await.unwrap().items;
    assert!(matches!(&stuck[0].why, Obstacle::Stalled(why) if why.ends_with("KeyError: currency")));

    let running = ["shop".to_owned()].into();
    let listed = problems(&shop.workflows, &Apps::default(), &running).await.unwrap();
    let listed = listed.iter().find(|it| it.kind == "workflow-stuck").unwrap();
    assert!(listed.cause.starts_with("an error has paused it"), "{listed:?}");
    assert!(listed.next.starts_with("outrigger workflow retry"), "{listed:?}");
    let paused = shop.workflows.paused_descendants("a").await.unwrap();
    assert_eq!(paused, [(EngineName::from_text("shop"), "a:0000".to_owned())]);
    shop.code.fix();
    shop.setup.repairable(&shop.workflows, &shop.code);
    assert_eq!(shop.output().await, "a b");
    assert_eq!(shop.record("a:0000").await.failure, None);
}

#[tokio::test(start_paused = true)]
async fn a_paused_instance_is_retried_like_a_failed_one() {
    for (script, from, output, ran) in [
        ("bug #e", None, "kept", ""),
        ("bad&slow #e", None, "bad&slow kept", "bad bad slow"),
        ("a bad!undo #e", Some(1), "a bad kept", "a bad bad undo"),
    ] {
        let shop = Shop::pausing();
        shop.start(script).await;
        shop.raise("e", "kept").await;
        assert_eq!(shop.status("a").await, "STALLED");
        shop.code.fix();
        shop.workflows.retry("a", Retry { from, ..Retry::default() }).await.unwrap();
        assert_eq!(shop.output().await, output);
        assert_eq!(shop.code.names(), ran);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_fails_a_workflow_that_pauses_on_errors() {
    let shop = Shop::pausing();
    shop.start("a declined").await;
    assert_eq!(shop.status("a").await, "FAILED");
}

#[tokio::test(start_paused = true)]
async fn no_attempt_of_a_chosen_step_has_the_id_with_which_it_had_succeeded() {
    for attempt in [0, 1] {
        let shop = Shop::new();
        shop.start("charge* bad!refund").await;
        shop.code.fix();
        shop.retry_from(attempt).await.unwrap();
        assert_eq!(shop.output().await, "charge* bad");
        let ran = shop.code.ran.lock().clone();
        let ids = Vec::from_iter(ran.iter().filter(|it| it.0 == "charge*").map(|it| &it.1));
        assert!(matches!(ids[..], [a, b, c, d] if a == b && b != c && c == d), "{ids:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_parent_gets_the_result_of_a_child_that_it_cannot_read() {
    for is_purged in [false, true] {
        let shop = Shop::new();
        let pay = shop.setup.app_with("pay", keys(Some('a'), None)).await;
        shop.setup.repairable(&pay, &shop.code);
        shop.start("pay/@bad").await;
        shop.code.fix();
        pay.retry("a:0000", Retry { is_alone: true, ..Retry::default() }).await.unwrap();
        shop.setup.pass(10).await;
        let bare =
            crate::read::record(shop.workflows.space(), &EngineName::from_text("pay"), "a:0000")
                .await
                .unwrap();
        assert!(bare.unwrap().whole_output().is_err());

        if is_purged {
            pay.purge("a:0000", PurgeMode { recurse: false, force: false }).await.unwrap();
        }
        shop.retry("a").await.unwrap();
        assert_eq!(shop.output().await, "bad");
        assert_eq!(shop.code.names(), "bad bad");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_counts_as_the_time_of_the_failure() {
    let shop = Shop::pausing();
    let earlier =
        Retry { if_failed_by_us: Some(shop.workflows.hub().now_us()), ..Retry::default() };
    shop.start("bad~30").await;
    shop.setup.pass(60).await;
    shop.code.fix();
    assert_eq!(shop.workflows.retry("a", earlier).await, Err(RetryError::Outdated));
    // The timeout has the time left that it had then.
    shop.retry("a").await.unwrap();
    assert_eq!(shop.output().await, "bad");
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_was_failed_in_a_backup_is_retried_only_after_a_confirmation() {
    let shop = Shop::new();
    shop.start("@bad").await;
    WorkflowBlock.suspend(&shop.workflows.hub().space).await.unwrap();
    assert_eq!(shop.retry("a").await, Err(RetryError::Restored));
    shop.workflows.retry("a", Retry { is_after_restore: true, ..Retry::default() }).await.unwrap();
    assert_eq!(shop.output().await, "FAILED");
    shop.code.fix();
    shop.retry("a").await.unwrap();
    assert_eq!(shop.output().await, "bad");
}

#[tokio::test(start_paused = true)]
async fn signal_with_start_keeps_a_failed_instance_and_its_events() {
    let shop = Shop::new();
    shop.start("bad #e #f").await;
    shop.raise("e", "raised").await;
    let signal = |name| {
        shop.workflows.signal_with_start(start("a", name, "other"), "f", Some("signalled".into()))
    };
    assert_eq!(signal("refund").await, Err(WorkflowError::Exists("a".to_owned())));
    signal("order").await.unwrap();
    assert_eq!(shop.output().await, "FAILED");
    shop.code.fix();
    shop.retry("a").await.unwrap();
    assert_eq!(shop.output().await, "bad raised signalled");
}

#[tokio::test(start_paused = true)]
async fn an_old_instance_is_found_by_the_time_of_its_failure_or_pause() {
    for shop in [Shop::new(), Shop::pausing()] {
        shop.start("#e bad").await;
        let now = Some(shop.workflows.hub().world().wall());
        shop.raise("e", "go").await;
        shop.setup.pass(10).await;
        for (filter, expected) in [
            (Filter { since: now, ..Filter::default() }, 0),
            (Filter { failed_since: now, ..Filter::default() }, 1),
            (Filter { failed_until: now, ..Filter::default() }, 0),
        ] {
            assert_eq!(shop.workflows.count(&filter).await.unwrap().instances, expected);
            assert_eq!(
                shop.workflows.failures(&filter).await.unwrap().items.len() as u64,
                expected
            );
        }
    }
}
