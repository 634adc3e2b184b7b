//! The lifecycle of an instance without failures.

use super::{Setup, end, start};
use crate::{
    Limit, Limits, Order, Purge, Rerun, Retention, Until, WorkflowError,
    client::PurgeMode,
    findings::Findings,
    names::EngineName,
    tables::{ALL_BY_STATUS, ALL_BY_TIME, BY_STATUS, SEARCH_INDEX},
};
use outrigger_keyspace::Write;
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use prost::Message as _;
use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

#[tokio::test(start_paused = true)]
async fn every_kind_of_workflow_completes() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    for (name, output) in [
        ("empty", "1"),
        ("sequence", "4"),
        ("parallel", "6"),
        ("timer", "2"),
        ("family", "5"),
        ("again", "4"),
    ] {
        assert_eq!(workflows.start(start(name, name, "1")).await.unwrap(), name);
        assert_eq!(end(&workflows, name).await, ("Completed".to_owned(), Some(output.to_owned())));
    }
    let run_as_often_as_applied = setup.log.applied.lock().len();
    assert_eq!(*setup.log.runs.lock(), run_as_often_as_applied);
}

#[tokio::test(start_paused = true)]
async fn an_activity_runs_once_however_long_it_takes() {
    for duration_ms in [999, 1_100, 70_000] {
        let setup = Setup::new();
        let workflows = setup.process(i64::MAX);
        setup.log.duration_ms.store(duration_ms, Ordering::SeqCst);
        workflows.start(start("a", "sequence", "1")).await.unwrap();
        assert_eq!(end(&workflows, "a").await.1.as_deref(), Some("4"));
        setup.pass(duration_ms / 500).await;
        assert_eq!(*setup.log.runs.lock(), 3, "{duration_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_takes_one_commit() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    // Until the process has its slots.
    setup.pass(1).await;
    for (name, commits) in [("empty", 1), ("sequence", 4), ("due", 2)] {
        let before = setup.engine_revision();
        workflows.start(start(name, name, "1")).await.unwrap();
        end(&workflows, name).await;
        assert_eq!(setup.engine_revision() - before, commits, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_worker_runs_the_work_that_the_last_one_left() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let silent = workflows.connect(&[], crate::WORKER_CONCURRENCY);
    workflows.start(start("a", "empty", "1")).await.unwrap();
    drop(silent);
    // Long enough to evict the instance from memory, but not for the process to release its slots.
    setup.pass(3).await;
    setup.add_worker(&workflows);
    setup.pass(1).await;
    let found = workflows.get("a", Until::Now, false).await.unwrap().unwrap();
    assert!(found.instance.has_ended());
}

#[tokio::test(start_paused = true)]
async fn a_suspended_instance_resumes_and_receives_an_event() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("a", "event", "1")).await.unwrap();
    workflows.suspend("a", None).await.unwrap();
    let found = workflows.get("a", Until::Started, true).await.unwrap().unwrap();
    assert_eq!(format!("{:?}", found.instance.status()), "Suspended");
    assert_eq!(found.input.as_deref(), Some("1"));
    workflows.resume("a", None).await.unwrap();
    workflows.raise("a", "go", Some("7".to_owned())).await.unwrap();
    assert_eq!(end(&workflows, "a").await.1.as_deref(), Some("8"));
}

#[tokio::test(start_paused = true)]
async fn terminate_is_idempotent_and_rejects_unknown_ids() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("a", "deaf", "1")).await.unwrap();
    workflows.terminate("a", Some("enough".to_owned()), true).await.unwrap();
    assert_eq!(end(&workflows, "a").await, ("Terminated".to_owned(), Some("enough".to_owned())));
    // A second termination changes nothing, and an unknown id is an error.
    workflows.terminate("a", None, true).await.unwrap();
    assert_eq!(end(&workflows, "a").await.1.as_deref(), Some("enough"));
    let unknown = workflows.terminate("b", None, true).await;
    assert_eq!(unknown, Err(WorkflowError::NotFound("b".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn ids_can_be_used_again_only_after_the_end() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("a", "event", "1")).await.unwrap();
    let taken = Err(WorkflowError::Exists("a".to_owned()));
    assert_eq!(workflows.start(start("a", "event", "1")).await, taken);

    workflows.terminate("a", None, false).await.unwrap();
    let unique = crate::Start { reuse: crate::Reuse::No, ..start("a", "empty", "1") };
    assert_eq!(workflows.start(unique).await, taken);
    workflows.start(start("a", "empty", "5")).await.unwrap();
    assert_eq!(end(&workflows, "a").await.1.as_deref(), Some("5"));
    let long = "i".repeat(10_000);
    assert_eq!(workflows.start(start(&long, "empty", "1")).await, Err(WorkflowError::Id(10_000)));
    assert_eq!(workflows.start(start("b", "", "1")).await, Err(WorkflowError::Unnamed));
}

#[tokio::test(start_paused = true)]
async fn purge_and_retention_remove_instances() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("e", "event", "1")).await.unwrap();
    let running = workflows.purge("e", PurgeMode { recurse: false, force: false }).await;
    assert_eq!(running, Err(WorkflowError::NotEnded("e".to_owned())));
    assert_eq!(workflows.purge("e", PurgeMode { recurse: false, force: true }).await, Ok(1));
    workflows.start(start("a", "family", "1")).await.unwrap();
    end(&workflows, "a").await;

    // The instance and its two children.
    assert_eq!(workflows.purge("a", PurgeMode { recurse: true, force: false }).await, Ok(3));
    assert_eq!(workflows.get("a", Until::Now, false).await, Ok(None));
    assert_eq!(
        workflows.purge("a", PurgeMode { recurse: true, force: false }).await,
        Err(WorkflowError::NotFound("a".to_owned()))
    );

    let kept = Retention { completed: Some(Duration::from_secs(60)), ..Retention::default() };
    workflows.set_retention(kept);
    for id in ["b", "c"] {
        workflows.start(start(id, "empty", "1")).await.unwrap();
    }
    assert_eq!(
        workflows.purge_all(Purge::default()).await,
        Ok(Findings { items: 2, is_complete: true })
    );

    workflows.start(start("d", "empty", "1")).await.unwrap();
    setup.pass(59).await;
    assert!(workflows.get("d", Until::Now, false).await.unwrap().is_some());
    setup.pass(2).await;
    assert!(workflows.get("d", Until::Now, false).await.unwrap().is_none());
    assert!(workflows.list((Order::Id, None), 10, None).await.unwrap().0.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_rerun_continues_from_the_given_event() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("a", "sequence", "1")).await.unwrap();
    end(&workflows, "a").await;
    let before = *setup.log.runs.lock();
    let input = Some(Some("10".to_owned()));
    let rerun = Rerun { of: "a".to_owned(), event: 1, id: "b".to_owned(), input, child: None };
    setup.pass(100).await;
    let now_us = workflows.hub().now_us();
    assert_eq!(workflows.rerun(rerun.clone()).await.unwrap(), "b");

    let events = super::scripted::decoded(workflows.history("b").await.unwrap());
    let again = events.iter().find(|event| event.event_id == 1).unwrap();
    assert!(again.timestamp.as_ref().map(crate::micros) >= Some(now_us));
    assert_eq!(end(&workflows, "b").await.1.as_deref(), Some("12"));
    assert_eq!(*setup.log.runs.lock() - before, 2);
    let long = workflows.rerun(Rerun { id: "c".repeat(10_240), ..rerun.clone() }).await;
    assert_eq!(long, Err(WorkflowError::Id(10_240)));
    let none = workflows.rerun(Rerun { event: 9, id: "c".to_owned(), ..rerun }).await;
    assert!(matches!(none, Err(WorkflowError::NoEvent { event: 9, .. })), "{none:?}");
}

#[tokio::test(start_paused = true)]
async fn the_retries_of_a_step_keep_the_input_of_its_rerun_and_of_a_rerun_of_that() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    let inputs_of_attempts = async |id: &str| {
        let mut inputs = Vec::new();
        for child in (0..3).map(|number| format!("{id}:000{number}")) {
            setup.pass(1).await;
            inputs.extend(workflows.get(&child, Until::Now, true).await.unwrap().unwrap().input);
            workflows.terminate(&child, None, false).await.unwrap();
        }
        end(&workflows, id).await;
        inputs
    };
    workflows.start(start("a", "insists", "1000")).await.unwrap();
    assert_eq!(inputs_of_attempts("a").await, ["1000"; 3]);

    for (of, id, input) in [("a", "b", Some(Some("10".to_owned()))), ("b", "c", None)] {
        let rerun = Rerun { of: of.to_owned(), id: id.to_owned(), input, ..Rerun::default() };
        workflows.rerun(rerun).await.unwrap();
        assert_eq!(inputs_of_attempts(id).await, ["10"; 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_rerun_restarts_pending_children_and_keeps_finished_results() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("a", "family", "1")).await.unwrap();
    end(&workflows, "a").await;

    let before = *setup.log.runs.lock();
    let rerun = |id: &str, event, input: Option<&str>| Rerun {
        of: "a".to_owned(),
        event,
        id: id.to_owned(),
        input: input.map(|input| Some(input.to_owned())),
        child: Some(format!("{id}-child")),
    };
    workflows.rerun(rerun("b", 1, Some("7"))).await.unwrap();
    assert_eq!(end(&workflows, "b").await.1.as_deref(), Some("8"));
    assert_eq!(*setup.log.runs.lock() - before, 1);

    workflows.rerun(rerun("c", 0, None)).await.unwrap();
    assert_eq!(end(&workflows, "c").await.1.as_deref(), Some("5"));
    assert_eq!(end(&workflows, "c-child").await.1.as_deref(), Some("4"));

    // The source's children are not purged with its copies.
    assert_eq!(workflows.purge("b", PurgeMode { recurse: true, force: false }).await, Ok(2));
    assert_eq!(workflows.purge("a", PurgeMode { recurse: true, force: false }).await, Ok(3));
    assert_eq!(workflows.purge("c", PurgeMode { recurse: true, force: false }).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn instances_are_found_by_status_also_those_of_earlier_versions() {
    use outrigger_proto::workflows::OrchestrationStatus::{Running, Suspended, Terminated};
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    setup.pass(1).await;
    for (id, name) in [("a", "event"), ("b", "event"), ("c", "event"), ("d", "empty")] {
        workflows.start(start(id, name, "1")).await.unwrap();
    }
    workflows.suspend("a", None).await.unwrap();
    workflows.terminate("b", None, false).await.unwrap();

    let found = async || {
        let mut found = Vec::new();
        for status in [Running, Suspended, Terminated] {
            let listed = workflows.list((Order::Id, None), 10, Some(status)).await.unwrap().0;
            found.push(listed.into_iter().map(|(id, _)| id).collect::<String>());
        }
        found
    };
    assert_eq!(found().await, ["c", "a", "b"]);

    let app = (EngineName::from_text("shop"),);
    let ranges = [
        BY_STATUS.range(&app),
        ALL_BY_STATUS.range(&app),
        ALL_BY_TIME.range(&app),
        SEARCH_INDEX.range(&app),
    ];
    let writes = ranges.map(|range| Write::DeleteRange { range });
    workflows.hub().space.write(writes.to_vec()).await.unwrap();
    assert_eq!(found().await, ["c", "a", "b"]);
    assert_eq!(workflows.purge("b", PurgeMode { recurse: false, force: false }).await, Ok(1));
    assert_eq!(found().await, ["c", "a", ""]);
}

#[tokio::test(start_paused = true)]
async fn a_start_in_the_future_waits_for_its_time() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    let now_us = outrigger_kernel::World::wall_us(&*setup.world);
    let at = Some(crate::timestamp(now_us + 60_000_000));
    workflows.start(crate::Start { at, ..start("a", "sequence", "1") }).await.unwrap();
    setup.pass(59).await;
    let found = workflows.get("a", Until::Now, true).await.unwrap().unwrap();
    assert_eq!(format!("{:?}", found.instance.status()), "Pending");
    assert_eq!(found.input.as_deref(), Some("1"));
    assert_eq!(end(&workflows, "a").await.1.as_deref(), Some("4"));

    let ended = workflows.get("a", Until::Now, true).await.unwrap().unwrap().instance;
    assert!(ended.started_us >= now_us + 60_000_000);
    assert!(ended.ended_us <= now_us + 61_000_000, "{}", ended.ended_us - now_us);
}

#[tokio::test(start_paused = true)]
async fn a_limit_by_name_holds_for_all_processes_and_outlives_one() {
    let setup = Setup::new();
    let processes = [setup.process(i64::MAX), setup.process(i64::MAX)];
    let by_name = BTreeMap::from([("add".to_owned(), 1)]);
    for workflows in &processes {
        let activities = Limit { by_name: by_name.clone(), ..Limit::default() };
        workflows.set_limits(Limits { activities, ..Limits::default() });
    }
    setup.log.duration_ms.store(100, Ordering::SeqCst);
    setup.pass(10).await;

    let ids: Vec<String> = (0..8).map(|number| format!("w{number}")).collect();
    for (number, id) in ids.iter().enumerate() {
        processes[number % 2].start(start(id, "parallel", "1")).await.unwrap();
    }
    setup.pass(1).await;

    // The permits of the closed process are freed soon.
    processes[0].drain(Duration::from_secs(1)).await;
    processes[0].close().await;
    for id in &ids {
        assert_eq!(end(&processes[1], id).await.1.as_deref(), Some("6"));
    }
    assert_eq!(setup.log.peak.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn history_records_each_turn_under_a_concurrency_limit() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    let one = Limit { per_process: Some(1), ..Limit::default() };
    workflows.set_limits(Limits { turns: one.clone(), activities: one, ..Limits::default() });
    workflows.start(start("a", "sequence", "1")).await.unwrap();
    end(&workflows, "a").await;

    let events = workflows.history("a").await.unwrap();
    let names = events.into_iter().map(|event| {
        let event = HistoryEvent::decode(event).unwrap().event_type.unwrap();
        match event {
            EventType::WorkflowStarted(_) => 'w',
            EventType::ExecutionStarted(_) => 'b',
            EventType::TaskScheduled(_) => 's',
            EventType::TaskCompleted(_) => 'c',
            EventType::ExecutionCompleted(_) => 'e',
            _ => '?',
        }
    });
    assert_eq!(names.collect::<String>(), "wbswcswcswce");
}

#[tokio::test(start_paused = true)]
async fn suspending_and_resuming_reach_children_on_request() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("a", "parent", "1")).await.unwrap();
    for (suspended, recurse, count) in [(true, false, 1), (true, true, 2), (false, true, 0)] {
        workflows.set_suspended("a", suspended, recurse).await.unwrap();
        let all = workflows.list((Order::Id, None), 10, None).await.unwrap().0;
        assert_eq!(all.iter().filter(|(_, instance)| instance.is_suspended).count(), count);
    }
}
