//! Workflows in several stores go on after the recovery of those stores, and after a restore of the main store.

use crate::workflow_stores::shop::{
    complete_orders, end_of_rally, instance, reaches, shop, start_orders, start_rally,
    stores_command, worker,
};
use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use outrigger_tests::{Folder, Node, eventually, orders::outrigger, servers::Postgres};
use std::{collections::BTreeSet, ops::Range, time::Duration};

/// How many rallies are open at once, each at another stage.
const AT_ONCE: u32 = 16;
/// The manual allows the clocks of the servers to be a second apart.
const SKEW: Duration = Duration::from_millis(800);
/// How PostgreSQL reads a time.
const TIME_FORMAT: &str = "%F %T%.6f+00";
/// More instances than a test has.
const LIST_LIMIT: u32 = 1_000;

fn rally_id(number: u32) -> String {
    format!("rally-{number}")
}

/// Starts these rallies, each when the one that is [`AT_ONCE`] before it has ended.
fn load(node: &Node, numbers: Range<u32>) -> Result<()> {
    for number in numbers {
        if let Some(earlier) = number.checked_sub(AT_ONCE).map(rally_id) {
            end_of_rally(node, &earlier, &earlier)?;
        }
        start_rally(node, &rally_id(number), &rally_id(number));
    }
    Ok(())
}

/// The ids of the instances that match `filter`, in all stores.
fn listed(node: &Node, filter: &str) -> Result<BTreeSet<String>> {
    let page = node.get(&format!("/v1.0-alpha1/workflows?limit={LIST_LIMIT}&{filter}"))?.json();
    ensure!(page["next"].is_null() && page["unavailableStores"][0].is_null(), "{page}");
    let instances = page["workflows"].as_array().with_context(|| page.to_string())?;
    Ok(instances.iter().filter_map(|it| it["instanceID"].as_str()).map(str::to_owned).collect())
}

/// Recovers two stores to a time in the middle of a load. The clock of the second server is `skew` behind.
fn recover(skew: Duration) -> Result<()> {
    let mut server_a = Postgres::archiving(Duration::ZERO)?;
    let mut server_b = Postgres::archiving(skew)?;
    let clock_b: Timestamp = server_b.sql("postgres", "select now()")?.parse()?;
    ensure!(clock_b + skew <= Timestamp::now(), "the clock is not behind");
    let (_, url_a) = server_a.database()?;
    let (_, url_b) = server_b.database()?;
    let data = Folder::new("stores")?;
    let start = || shop(&[("a", &url_a), ("b", &url_b)]).data(data.path()).ready();
    let mut node = start()?;
    stores_command(&node, "add")?;
    let first_worker = worker(&node)?;

    let before = 2 * AT_ONCE;
    load(&node, 0..before)?;
    let time = Timestamp::now();
    // The second server reaches that time later.
    let mut kept_max = before;
    while Timestamp::now() < time + skew {
        load(&node, kept_max..kept_max + 1)?;
        kept_max += 1;
    }
    let started = kept_max + AT_ONCE;
    load(&node, kept_max..started)?;
    drop(first_worker);
    node.stop()?;
    let target = time.strftime(TIME_FORMAT).to_string();
    server_a.recover_to(&target)?;
    server_b.recover_to(&target)?;

    // Without a worker, the instances are as they were at that time.
    let node = start()?;
    reaches(&node, 2);
    let kept = listed(&node, "name=rally")?;
    assert!(kept.is_superset(&(0..before).map(rally_id).collect()), "{kept:?}");
    assert!(kept.is_subset(&(0..kept_max).map(rally_id).collect()), "{kept:?}");
    ensure!(!listed(&node, "name=player&status=running")?.is_empty(), "no child was under way");

    // The new instances include those that the recovery has undone.
    let _worker = worker(&node)?;
    let all = BTreeSet::from_iter((0..started + AT_ONCE).map(rally_id));
    let mut children = BTreeSet::new();
    for id in &kept {
        children.insert(end_of_rally(&node, id, id)?);
    }
    all.difference(&kept).for_each(|id| start_rally(&node, id, "new"));
    for id in all.difference(&kept) {
        children.insert(end_of_rally(&node, id, "new")?);
    }
    assert_eq!(children.len(), all.len());
    assert_eq!(listed(&node, "name=player")?, children);
    assert_eq!(listed(&node, "status=completed")?, &all | &children);
    node.assert_no_panic();
    Ok(())
}

#[test]
fn stores_that_are_recovered_to_one_time_agree() -> Result<()> {
    recover(Duration::ZERO)
}

#[test]
fn recovered_stores_agree_although_their_clocks_differ() -> Result<()> {
    recover(SKEW)
}

#[test]
fn instances_in_stores_go_on_after_a_restore_of_the_main_store() -> Result<()> {
    const ENDED_SINCE: Range<u32> = 0..4;
    const OPEN_THROUGHOUT: Range<u32> = 4..8;
    const STARTED_SINCE: Range<u32> = 8..12;
    const NEW: Range<u32> = 12..16;
    let server = Postgres::shared()?;
    let (_, url_a) = server.database()?;
    let (_, url_b) = server.database()?;
    let folder = Folder::new("restore")?;
    let root = folder.path().display();
    let start = |data| shop(&[("a", &url_a), ("b", &url_b)]).data(&folder.join(data)).ready();

    let mut old = start("old")?;
    stores_command(&old, "add")?;
    let old_worker = worker(&old)?;
    start_orders(&old, ENDED_SINCE);
    start_orders(&old, OPEN_THROUGHOUT);
    eventually("the first children", || {
        let ended = listed(&old, "name=part&status=completed").ok()?;
        (ended.len() == ENDED_SINCE.len() + OPEN_THROUGHOUT.len()).then_some(())
    });
    outrigger(&format!("backup {root}/backup --data-dir {root}/old"), &[])?;
    drop(old_worker);
    old.stop()?;

    // The stores get to know a runtime that is not in the backup.
    let mut old = start("old")?;
    let old_worker = worker(&old)?;
    start_orders(&old, STARTED_SINCE);
    complete_orders(&old, ENDED_SINCE);
    old.kill()?;
    drop(old_worker);

    let restored = outrigger(&format!("restore {root}/backup --data-dir {root}/new"), &[])?;
    assert_eq!(restored["unfinished"], 0, "{restored}");
    let node = start("new")?;
    reaches(&node, 2);
    assert_eq!(listed(&node, "status=suspended")?, BTreeSet::new());
    for number in ENDED_SINCE {
        let order = instance(&node, &format!("order-{number}")).context("no response")?;
        assert_eq!(order["runtimeStatus"], "COMPLETED", "{order}");
    }
    let _worker = worker(&node)?;
    start_orders(&node, NEW);
    complete_orders(&node, OPEN_THROUGHOUT.start..NEW.end);
    node.assert_no_panic();
    Ok(())
}
