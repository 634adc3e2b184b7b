//! After a process crashes at any commit, another process finishes its workflows with the same result.

use super::{Setup, end, start};
use crate::WorkflowError;
use outrigger_kernel::{Deadline, within};
use std::time::Duration;

/// The workflows beside `family`, and their outputs.
const OTHERS: [(&str, &str); 6] = [
    ("empty", "1"),
    ("sequence", "4"),
    ("parallel", "6"),
    ("timer", "2"),
    ("event", "8"),
    ("again", "4"),
];

/// Runs a workflow on a process that crashes after this many commits, and then on a second one. Returns whether the
/// first process finished the workflow.
async fn crash_after(name: &str, output: &str, commits: i64) -> bool {
    let setup = Setup::new();
    let world = &*setup.world;
    let soon = |seconds| Deadline::after(world, Duration::from_secs(seconds));
    let first = setup.process(commits);
    let run = async {
        first.start(start("a", name, "1")).await?;
        if name == "event" {
            first.raise("a", "go", Some("7".to_owned())).await?;
        }
        Ok::<_, WorkflowError>(end(&first, "a").await)
    };
    let survived = within(world, soon(30), run).await.is_ok();

    // Clients retry the requests that got no response.
    let second = setup.process(i64::MAX);
    match second.start(start("a", name, "1")).await {
        Ok(_) | Err(WorkflowError::Exists(_)) => {}
        Err(error) => panic!("{name} after {commits}: {error}"),
    }
    if name == "event" {
        second.raise("a", "go", Some("7".to_owned())).await.unwrap();
    }
    let ended = within(world, soon(120), end(&second, "a")).await;
    let ended = ended.unwrap_or_else(|_| panic!("{name} after {commits} commits never ends"));
    assert_eq!(ended, ("Completed".to_owned(), Some(output.to_owned())), "{name}, {commits}");

    survived
}

async fn crash_at_each_commit(name: &str, output: &str) {
    let mut commits = 1;
    while !crash_after(name, output, commits).await {
        commits += 1;
        assert!(commits < 200, "{name} never ends");
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_commit_of_a_family_changes_no_outcome() {
    crash_at_each_commit("family", "5").await;
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_commit_changes_no_outcome() {
    for (name, output) in OTHERS {
        crash_at_each_commit(name, output).await;
    }
}
