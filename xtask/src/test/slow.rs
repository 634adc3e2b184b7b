//! Tests that `cargo xtask test` leaves to `--long`. Each takes long, and has a quicker relative among the usual tests.
//!
//! They are listed here, and not marked as ignored, so that `cargo test` in their crate still runs them.

use crate::{
    checked::{self, TestProgram},
    tally::{self, Tally},
};
use anyhow::{Result, ensure};

/// Test programs, and the full names of their slow tests. A comment names the quicker relatives of the tests after it.
const SLOW: &[(&str, &[&str])] = &[
    (
        "outrigger_engine_raft",
        &[
            // `the_leader_passes_the_small_exercises`, and the histories in `faults`.
            "tests::conformance::a_follower_conforms",
            "tests::conformance::the_leader_conforms",
        ],
    ),
    (
        "outrigger_engine_remote",
        &[
            // `the_small_exercises_over_memory`.
            "tests::conformance::every_exercise_over_local",
            "tests::conformance::every_exercise_over_memory",
        ],
    ),
    (
        "outrigger_engine_local",
        &[
            // `a_sample_of_crashes_leads_to_checkpoints`.
            "index::tests::crashes::every_crash_leads_to_a_checkpoint",
            // `flips` in the program `recovery`.
            "index::tests::damage::every_flipped_byte_is_an_error_or_no_difference",
        ],
    ),
    (
        "outrigger_events",
        &[
            // `tests::order`, and the simulation `work::events`.
            "tests::random::at_least_once_and_never_after_the_last_acknowledgement",
            // `an_outage_sets_no_encrypted_event_aside`, with one kind of error.
            "tests::stalls::an_outage_keeps_the_order_and_makes_no_dead_letter",
        ],
    ),
    // `a_crash_at_any_commit_of_a_family_changes_no_outcome`, and the simulation `work::workflows`.
    ("outrigger_workflow", &["tests::crashes::a_crash_at_any_commit_changes_no_outcome"]),
    // `it::torture`.
    ("crash", &["killed_at_random_instants"]),
    // `random_scripts_survive_random_crashes`.
    ("recovery", &["seeds::more_random_scripts_survive_more_random_crashes"]),
    (
        "scenarios",
        &[
            // These show that the storms happen without our policies. The tests beside them have the policies.
            "storms::chain::plain_retries_multiply",
            "storms::metastable::plain_retries_stay_down",
        ],
    ),
    (
        "invariants",
        &[
            // The same simulations without planted bugs.
            "data::shards::finds_planted_bugs",
            "data::sites::finds_planted_bugs",
            "work::cache::finds_planted_bugs",
            "work::workflows::finds_activities_that_start_after_the_end",
            // `tests::stores` of workflows, and `finds_parcels_that_are_applied_twice`.
            "data::workflow_stores::finds_a_switch_without_a_freeze",
            "data::workflow_stores::finds_commits_that_ignore_the_guard",
            "data::workflow_stores::workflows_outlast_moves",
        ],
    ),
    ("connectors", SLOW_CONNECTORS),
    ("it", SLOW_END_TO_END),
];

const SLOW_CONNECTORS: &[&str] = &[
    // The other tests of `backups`, `it::restore` and `it::released::encrypted`.
    "backups::a_cluster_that_is_destroyed_under_load_is_restored_from_the_bucket_and_the_key",
    // `from_an_embedded_topic`, and `it::streams`.
    "delivery::from_a_topic_of_streams",
    // `redis::values_are_stored_as_by_dapr`, `postgres::both_layouts_round_trip_values`, and `tests::encryption` in the crate
    // `state`. These three need Dapr's own components, which take a minute to compile.
    "encryption::encrypted_values_are_shared_with_dapr",
    "postgres::data_is_shared_with_dapr",
    "redis::data_is_shared_with_dapr",
    // The other tests of `indexes`, and `index` in the crate `state`.
    "indexes::indexed_queries_have_the_results_of_a_scan",
    // `the_small_exercises`.
    "engine_postgres::every_exercise",
    // `a_restart_is_refused_while_the_store_cannot_spare_a_node`.
    "kubernetes_chart::an_upgrade_restarts_no_node_that_the_majority_needs",
    // The certificates of the other systems.
    "operations::certificates::rabbitmq_takes_a_certificate_as_the_login",
    // `pubsub::conformance_table`, and the other tests of `rabbitmq`.
    "rabbitmq::a_failing_event_does_not_make_healthy_ones_run_twice",
    "rabbitmq::a_server_that_denies_transient_queues_gets_durable_ones",
    "rabbitmq::a_temporary_queue_goes_after_its_last_reader",
    "rabbitmq::an_instance_whose_app_is_down_passes_on_its_events_and_its_role",
    "rabbitmq::retries_outlast_the_consumer_timeout_and_keep_their_order_and_count",
    // `a_store_becomes_the_first_shard_and_is_split_pinned_and_removed`, and the simulation of shards.
    "sharded::two_postgres_shards_become_three_under_load_while_the_mover_is_killed",
    // The same stacks over the other stores.
    "state_stacks::over_postgres",
    // `workflow_stores`, and the simulation of workflow stores. The limit on a pause takes the release build.
    "workflow_store_moves::moves_under_load_pause_briefly_and_repeat_nothing",
    "workflow_store_moves::moves_under_load_outlast_kills_and_a_failover",
    // `a_store_outlasts_its_server_and_its_holders`, and `restores`.
    "workflow_store_backups::instances_in_stores_go_on_after_a_restore_of_the_main_store",
    "workflow_store_backups::recovered_stores_agree_although_their_clocks_differ",
    "workflow_store_backups::stores_that_are_recovered_to_one_time_agree",
    // `wrong_addresses_are_refused_while_another_runtime_holds_the_stores`, and `it::namespaces`.
    "workflow_store_namespaces::equal_ids_stay_apart_and_a_purge_leaves_no_row_in_its_namespace",
    "workflow_store_namespaces::the_database_of_another_namespace_is_refused",
];

const SLOW_END_TO_END: &[&str] = &[
    // `remote_store` and `hosts`, with one node.
    "cluster::credentials::a_host_is_evicted_when_its_token_is_revoked_or_expires",
    "cluster::credentials::the_secret_changes_without_a_failed_request",
    // `handover`.
    "cluster::restarts::events_in_flight_stay_with_their_handlers",
    // The other SDKs, and `deploys` in the crate `workflow`. It waits half a minute for a worker that never responds.
    "deploys::java",
    // The tests of these connectors.
    "documents::connect::cassandra",
    "documents::connect::kafka",
    "documents::connect::rabbitmq",
    // The samples of the pages on testing and on `simulate`.
    "documents::the_tutorial_works_as_typed",
    // `go_on_three_nodes`, and all languages on one node.
    "once::javascript_on_three_nodes",
    "once::python_on_three_nodes",
    // `cluster::faults`. Seven runtimes under load must recover within a set time, which takes the release build.
    "outages::every_block_outlasts_faults_of_machines_and_networks",
    // `a_sample_of_slips_opens_no_door`.
    "protections::a_thousand_reloads_open_nothing",
    "protections::slips::no_slip_opens_a_door",
    // `a_nearly_full_disk_refuses_publishers_and_lets_consumers_go_on`.
    "storage::the_nearly_full_disks_of_a_cluster_do_the_same",
    // `a_check_after_a_fixed_time_sees_the_retries`.
    "testkit::simulate::a_retry_in_the_background_is_waited_for",
    // `twenty_kills_lose_nothing`, and the program `processes` of `engine-remote`.
    "torture::twenty_kills_among_three_processes_lose_nothing",
    // The demo under kills, `cluster::faults` and `rollouts`.
    "whole::orders_pass_a_bad_rollout_a_crash_and_a_partition",
    // The other tests of `workflow_check`.
    "workflow_check::java",
    "workflow_check::many_instances_need_few_replays",
];

/// The slow tests of `program`.
pub(super) fn of(program: &TestProgram) -> impl Iterator<Item = &'static str> {
    let rows = SLOW.iter().filter(|(name, _)| *name == program.name);
    rows.flat_map(|(_, tests)| tests.iter().copied())
}

/// Fails if a slow test of `program` is not among its `tests`, because it would then run under its new name.
pub(super) fn ensure_all_exist(program: &TestProgram, tests: &[String]) -> Result<()> {
    for slow in of(program) {
        ensure!(tests.iter().any(|test| test == slow), "{slow} is in {}, but is no test", file!());
    }
    Ok(())
}

/// Runs the slow tests of the crates. The slow end-to-end tests run with all others, in the part `release`.
pub(super) fn run() -> Result<Tally> {
    let mut sum = Tally::default();
    for program in checked::test_programs()? {
        let tests = Vec::from_iter(of(&program));
        if tests.is_empty() || program.is_end_to_end() {
            continue;
        }
        ensure_all_exist(&program, &program.tests()?)?;
        sum.add(tally::run(program.command().arg("--exact").args(tests))?);
    }
    Ok(sum)
}
