//! Backups in S3 and Azure, and of a store in PostgreSQL.

use age::{pq::Identity, secrecy::ExposeSecret};
use anyhow::{Result, ensure};
use outrigger_tests::{
    Folder, Node, Start,
    app::{App, Reply},
    clock::Clock,
    cluster::{self, Member},
    http,
    orders::{Shop, approve, outrigger, place, post, until_shown},
    servers::{Bucket, Postgres},
    wait::{self, Stopwatch},
};
use serde_json::{Value, json};
use std::{fs, thread, time::Duration};

/// Writes a private key to the file `name`, and returns the public one.
fn key_in(folder: &Folder, name: &str) -> Result<String> {
    let key = Identity::generate();
    folder.write(name, key.to_string().expose_secret())?;
    Ok(key.to_public().to_string())
}

fn save(node: &Node, key: &str, value: Value) -> Result<()> {
    post(node, "/v1.0/state/statestore", &json!([{"key": key, "value": value}]))
}

fn refusal(result: Result<Value>) -> String {
    result.expect_err("a refusal").to_string()
}

#[test]
fn a_cluster_that_is_destroyed_under_load_is_restored_from_the_bucket_and_the_key() -> Result<()> {
    let bucket = Bucket::s3()?;
    let folder = Folder::new("drill")?;
    let recipient = key_in(&folder, "key")?;
    let members = [Member::new()?, Member::new()?, Member::new()?];
    let addresses = cluster::addresses(&members);
    let before = Shop::start()?;
    let launch = |member: &Member| {
        let start =
            bucket.receives(cluster::listed(member.place(before.sidecar("10s")), &addresses));
        start.flag("--backup-every", "10s").flag("--backup-recipient", &recipient).launch()
    };
    let mut nodes = members.iter().map(launch).collect::<Result<Vec<_>>>()?;
    nodes.iter_mut().try_for_each(Node::wait_ready)?;
    let time = Stopwatch::start();
    let mut count = 0;
    place(&nodes[0], "0")?;
    // At any moment, one order waits for its approval.
    while time.elapsed() < Duration::from_secs(29) {
        let node = &nodes[count % 3];
        place(node, &(count + 1).to_string())?;
        approve(node, &count.to_string())?;
        save(node, "seconds", json!(time.elapsed().as_secs()))?;
        count += 1;
        thread::sleep(Duration::from_millis(100));
    }
    let destroyed_at = time.elapsed().as_secs();
    nodes.iter_mut().try_for_each(Node::kill)?;
    drop(members);

    let root = folder.path().display();
    let restored = outrigger(
        &format!("restore {} --key-file {root}/key --data-dir {root}/new", bucket.url),
        &bucket.variables,
    )?;
    ensure!(
        restored["unfinished"].as_u64() > Some(0) && restored["commits"].as_u64() > Some(0),
        "{restored}"
    );
    let shop = Shop::start()?;
    let node = shop.sidecar("10s").data(&folder.join("new")).ready()?;
    let reached = node.get("/v1.0/state/statestore/seconds")?.json().as_u64();
    ensure!(reached >= Some(destroyed_at - 20), "{reached:?} of {destroyed_at} s");
    // Its deadline comes after that of every restored order.
    place(&node, "unapproved")?;
    until_shown(&node, "/v1.0/workflows/dapr/unapproved", "FAILED");
    assert_eq!(shop.calls("/release"), 1);
    Ok(())
}

#[test]
fn a_backup_of_several_parts_goes_to_s3_and_to_azure() -> Result<()> {
    let node = Start::sidecar("shop").ready()?;
    let large = json!("x".repeat(3_000_000));
    (0..7).try_for_each(|key| save(&node, &key.to_string(), large.clone()))?;
    for bucket in [Bucket::s3()?, Bucket::azure()?] {
        let folder = Folder::new("restored")?;
        let backup = format!("backup {} --data-dir {}", bucket.url, node.data.display());
        ensure!(refusal(outrigger(&backup, &[])).contains("no credentials"));
        outrigger(&backup, &bucket.variables)?;
        outrigger(
            &format!("restore {} --data-dir {}", bucket.url, folder.path().display()),
            &bucket.variables,
        )?;
        ensure!(
            Start::sidecar("shop")
                .data(folder.path())
                .ready()?
                .get("/v1.0/state/statestore/6")?
                .json()
                == large
        );
    }
    let metrics = || {
        http::send(node.ports.metrics, "GET", "/metrics", &[], b"")
            .ok()?
            .text()
            .find("\noutrigger_backup_age_seconds")
    };
    wait::eventually("the metric", metrics);
    Ok(())
}

#[test]
fn a_bucket_that_is_full_is_a_problem_without_its_credentials() -> Result<()> {
    let full = App::start(|_| {
        Reply::status(507).body("<Error><Code>StorageFull</Code><Token>sesame</Token></Error>")
    })?;
    let start = Start::sidecar("shop")
        .flag("--backup-to", &format!("http://127.0.0.1:{}/bucket", full.port));
    let node = start
        .environment("AWS_ACCESS_KEY_ID", "id")
        .environment("AWS_SECRET_ACCESS_KEY", "sesame")
        .ready()?;
    until_shown(&node, "/v1.0-alpha1/problems", "StorageFull");
    ensure!(full.seen().len() > 1 && !node.log().contains("sesame"));
    Ok(())
}

#[test]
fn postgresql_keeps_the_time_and_its_data_can_leave_past_a_truncated_object() -> Result<()> {
    let (_, url) = Postgres::shared()?.database()?;
    let folder = Folder::new("leaving")?;
    let root = folder.path().display();
    let clock = Clock::ahead(-86_400)?;
    let start = clock
        .times(Start::sidecar("shop"))
        .flag("--store", &url)
        .flag("--backup-to", &format!("{root}/archive"));
    let mut node = start
        .flag("--backup-every", "1s")
        .flag("--backup-recipient", &key_in(&folder, "key")?)
        .ready()?;
    until_shown(&node, "/v1.0-alpha1/problems", "86400 s behind");
    let generation = wait::eventually("a backup", || {
        folder
            .join("archive")
            .read_dir()
            .ok()?
            .flatten()
            .map(|it| it.path())
            .find(|it| it.join("BACKUP").exists())
    });
    let parts = || {
        Vec::from_iter(
            fs::read_to_string(generation.join("BACKUP"))
                .unwrap()
                .lines()
                .filter_map(|it| Some(it.strip_prefix("plans ")?.split(' ').next()?.to_owned())),
        )
    };
    save(&node, "k", json!("kept"))?;
    let count = parts().len();
    wait::eventually("increments", || (parts().len() >= count + 3).then_some(()));
    node.stop()?;
    let without_holder = [("OUTRIGGER_STORE", url), ("HOME", root.to_string())];
    ensure!(
        refusal(outrigger(&format!("backup {root}/archive"), &without_holder))
            .contains("are encrypted")
    );
    ensure!(
        outrigger(&format!("backup {root}/single"), &without_holder)?["revision"].as_u64()
            > Some(3)
    );
    let last = generation.join(parts().pop().unwrap());
    fs::File::options().write(true).open(&last)?.set_len(fs::metadata(&last)?.len() - 1)?;

    let restore = |more: &str| {
        outrigger(
            &format!("restore {root}/archive --data-dir {root}/new --key-file {root}/{more}"),
            &[],
        )
    };
    key_in(&folder, "other")?;
    ensure!(refusal(restore("other")).contains("another key"));
    let damage = refusal(restore("key"));
    let revision = damage
        .split("end at revision ")
        .nth(1)
        .and_then(|rest| rest.split(')').next())
        .expect(&damage);
    restore(&format!("key --revision {revision}"))?;
    ensure!(
        Start::sidecar("shop")
            .data(&folder.join("new"))
            .ready()?
            .get("/v1.0/state/statestore/k")?
            .json()
            == "kept"
    );
    Ok(())
}
