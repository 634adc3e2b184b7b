//! The access policy, between the apps `shop` and `pay`.

use super::{Setup, end, start};
use crate::{Order, Purge, Rerun, Until, WorkflowError, Workflows, client::PurgeMode};
use outrigger_proto::workflows::OrchestrationStatus::{self, Running, Terminated};
use outrigger_resources::{Head, WorkflowAccessPolicy, WorkflowAccessRule};

const OPERATIONS: [&str; 8] =
    ["schedule", "get", "raise", "pause", "resume", "terminate", "rerun", "purge"];

/// Allows `shop` the activity `charge`, and these operations on the workflows that match `name`.
fn policy(name: &str, operations: &[&'static str]) -> [WorkflowAccessPolicy; 1] {
    let rule = WorkflowAccessRule {
        callers: vec!["shop".to_owned()],
        workflows: vec![(name.to_owned(), operations.to_vec())],
        activities: vec!["charge".to_owned()],
    };
    [WorkflowAccessPolicy { head: Head::default(), rules: vec![rule] }]
}

fn is_denied<T>(result: Result<T, WorkflowError>) -> bool {
    matches!(result, Err(WorkflowError::Denied(_)))
}

async fn status(workflows: &Workflows, id: &str) -> Option<OrchestrationStatus> {
    workflows.get(id, Until::Now, false).await.unwrap().map(|found| found.instance.status())
}

#[tokio::test(start_paused = true)]
async fn denied_calls_fail_and_never_run_even_if_they_were_sent_before_the_app_first_ran() {
    for namespace in ["", "prod/"] {
        let setup = Setup::new();
        let [shop, pay, blog] =
            ["shop", "pay", "blog"].map(|id| setup.app(&format!("{namespace}{id}")));
        setup.scripted(&shop);
        setup.scripted(&blog);
        let script =
            "child:pay:charge: activity:pay:refund-a activity:pay:charge child:pay:refund-a:";
        shop.start(start("a", "order", script)).await.unwrap();
        blog.start(start("b", "order", "activity:pay:charge")).await.unwrap();
        setup.pass(60).await;
        pay.set_access_policies(&policy("refund-*", &["schedule"])).await;

        let ran = setup.scripted(&pay);
        let denied = "WorkflowAccessPolicyDenied";
        assert_eq!(end(&shop, "a").await.1.unwrap(), format!("{denied} {denied} charge ()"));
        assert_eq!(end(&blog, "b").await.1.unwrap(), denied);
        assert_eq!(ran.lock().len(), 1);
        assert_eq!(status(&pay, "a:0000").await, None);
        pay.start(start("own", "order", "activity:pay:x child:pay:y:")).await.unwrap();
        assert_eq!(end(&pay, "own").await.1.unwrap(), "x ()");
    }
}

#[tokio::test(start_paused = true)]
async fn the_policy_covers_what_a_workflow_sends_to_an_extension() {
    let setup = Setup::new();
    let [shop, pay] = ["shop", "pay"].map(|id| setup.app(id));
    let sagas = pay.extension(crate::Extension::new("sagas", "saga", WorkflowError::NotForSagas));
    setup.scripted(&shop);
    setup.scripted(sagas);
    sagas.start(start("s", "refund", "event")).await.unwrap();

    for (allowed, expected) in [("get", Running), ("raise", OrchestrationStatus::Completed)] {
        pay.set_access_policies(&policy("refund", &[allowed])).await;
        shop.start(start(allowed, "order", "send:pay~sagas:s")).await.unwrap();
        setup.pass(60).await;
        assert_eq!(status(sagas, "s").await, Some(expected), "with {allowed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_names_an_extension_gets_its_app() {
    let setup = Setup::new();
    let theirs = setup.app("shop").for_app(Some("pay:sagas")).unwrap();
    assert_eq!(theirs.name().as_str(), "pay");
}

#[tokio::test(start_paused = true)]
async fn each_request_needs_its_own_operation() {
    let setup = Setup::new();
    let pay = setup.app("pay");
    let theirs = setup.app("shop").for_app(Some("pay")).unwrap();
    setup.scripted(&pay);
    for allowed in OPERATIONS {
        pay.set_access_policies(&policy("refund", &[allowed])).await;
        for (name, is_listed) in [("refund", true), ("audit", false)] {
            let id = &format!("{name}-{allowed}");
            pay.start(start(id, name, "timer event")).await.unwrap();
            let rerun = Rerun { of: id.clone(), ..Rerun::default() };
            let denied = [
                ("schedule", is_denied(theirs.start(start("", name, "")).await)),
                ("get", is_denied(theirs.get(id, Until::Started, true).await)),
                ("get", is_denied(theirs.history(id).await)),
                ("get", is_denied(theirs.waits(id).await)),
                ("raise", is_denied(theirs.raise(id, "go", None).await)),
                ("pause", is_denied(theirs.suspend(id, None).await)),
                ("pause", is_denied(theirs.set_suspended(id, true, true).await)),
                ("resume", is_denied(theirs.resume(id, None).await)),
                ("resume", is_denied(theirs.set_suspended(id, false, true).await)),
                (
                    "terminate and purge",
                    is_denied(theirs.purge(id, PurgeMode { recurse: true, force: true }).await),
                ),
                ("terminate", is_denied(theirs.terminate(id, None, true).await)),
                ("rerun", is_denied(theirs.rerun(rerun).await)),
                (
                    "purge",
                    is_denied(theirs.purge(id, PurgeMode { recurse: true, force: false }).await),
                ),
            ];
            for (operation, is_denied) in denied {
                assert_eq!(is_denied, !(is_listed && operation == allowed), "{operation} of {id}");
            }
            assert!(is_listed || status(&pay, id).await == Some(Running));
        }
    }

    for (name, are_denied) in [("refund", true), ("*", false)] {
        pay.set_access_policies(&policy(name, &OPERATIONS)).await;
        let denied = [
            is_denied(theirs.list((Order::Id, None), 10, None).await),
            is_denied(theirs.stuck().await),
            is_denied(theirs.purge_all(Purge::default()).await),
            is_denied(theirs.get("unknown", Until::Now, false).await),
        ];
        assert_eq!(denied, [are_denied; 4]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_child_is_not_reached_through_its_parent_or_by_a_workflows_event() {
    let setup = Setup::new();
    let shop = setup.app("shop");
    let pay = setup.app("pay");
    pay.set_access_policies(&policy("*", &["schedule"])).await;
    setup.scripted(&shop);
    setup.scripted(&pay);
    shop.start(start("a", "order", "child:pay:refund:event")).await.unwrap();
    pay.start(start("c", "refund", "event")).await.unwrap();
    shop.start(start("d", "order", "send:pay:c")).await.unwrap();
    setup.pass(5).await;
    assert!(is_denied(shop.set_suspended("a", true, true).await));

    shop.terminate("a", None, true).await.unwrap();
    assert!(is_denied(shop.purge("a", PurgeMode { recurse: true, force: true }).await));
    setup.pass(60).await;
    assert_eq!(status(&shop, "a").await, Some(Terminated));
    assert_eq!([status(&pay, "a:0000").await, status(&pay, "c").await], [Some(Running); 2]);

    pay.set_access_policies(&policy("*", &OPERATIONS)).await;
    assert_eq!(shop.purge("a", PurgeMode { recurse: true, force: true }).await, Ok(2));
    shop.start(start("e", "order", "send:pay:c")).await.unwrap();
    assert_eq!(end(&pay, "c").await.1.unwrap(), "sent");
}

#[tokio::test(start_paused = true)]
async fn a_policy_holds_while_its_app_is_down_and_ends_with_its_last_process() {
    let setup = Setup::new();
    let theirs = setup.app("shop").for_app(Some("pay")).unwrap();
    let may_start = async || !is_denied(theirs.start(start("", "refund", "")).await);
    let process = async |policies: &[WorkflowAccessPolicy]| {
        let pay = setup.app("pay");
        pay.set_access_policies(policies).await;
        pay
    };
    let closed = policy("*", &["get"]);
    let open = policy("*", &["schedule"]);
    let first = process(&closed).await;
    first.close().await;
    setup.pass(86_400).await;
    assert!(!may_start().await, "while the app is down");
    let second = process(&open).await;
    assert!(may_start().await, "at once after a restart with other files");

    // A deploy in which a process without the policy starts last, and stays.
    second.set_access_policies(&closed).await;
    let third = process(&[]).await;
    setup.pass(600).await;
    assert!(!may_start().await, "while a process has the policy");
    second.close().await;
    setup.pass(11).await;
    assert!(may_start().await, "after its shutdown");

    let crashing = process(&closed).await;
    crashing.hub().stop.cancel();
    assert!(!may_start().await);
    setup.pass(41).await;
    assert!(may_start().await, "after its crash");

    third.set_access_policies(&closed).await;
    assert!(!may_start().await);
    third.set_access_policies(&[]).await;
    assert!(may_start().await, "after a reload");
    let revision = setup.engine_revision();
    setup.pass(600).await;
    assert_eq!(setup.engine_revision(), revision, "an app without a policy writes nothing");
}

#[tokio::test(start_paused = true)]
async fn another_app_replaces_only_an_instance_that_it_could_have_started() {
    let setup = Setup::new();
    let shop = setup.app("shop");
    let pay = setup.app("pay");
    pay.set_access_policies(&policy("refund", &["schedule"])).await;
    setup.scripted(&shop);
    setup.scripted(&pay);
    for (id, name) in [("a:0000", "audit"), ("b", "refund")] {
        pay.start(start(id, name, "")).await.unwrap();
        end(&pay, id).await;
    }

    let theirs = shop.for_app(Some("pay")).unwrap();
    assert!(is_denied(theirs.start(start("a:0000", "refund", "")).await));
    theirs.start(start("b", "refund", "")).await.unwrap();
    shop.start(start("a", "order", "child:pay:refund:")).await.unwrap();
    assert_eq!(end(&shop, "a").await.1.unwrap(), "WorkflowAccessPolicyDenied");
}
