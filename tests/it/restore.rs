//! What a restored store does with the work that was in progress, and scheduled backups in a folder.

use anyhow::{Result, ensure};
use outrigger_tests::{
    Folder, Start,
    clock::Clock,
    components::component,
    orders::{Shop, approve, outrigger, place, post, until_shown},
    wait,
};
use serde_json::json;
use std::{fs, process::Command, thread, time::Duration};

#[test]
fn work_in_progress_waits_for_an_operator() -> Result<()> {
    let folder = Folder::new("restore")?;
    let root = folder.path().display();
    let before = Shop::start()?;
    // So the deadlines have long passed at the restore.
    let yesterday = Clock::ahead(-86_400)?;
    let old = yesterday.times(before.sidecar("1h")).data(&folder.join("old")).ready()?;
    ["shipped", "open", "unwanted"].into_iter().try_for_each(|id| place(&old, id))?;
    drop(before.0.wait_for("/reserve", 3));
    post(&old, "/v1.0/workflows/dapr/unwanted/pause", &json!({}))?;
    until_shown(&old, "/v1.0/workflows/dapr/unwanted", "SUSPENDED");
    let transfer = json!({"id": "transfer", "participants": [{"app": "shop", "path": "/slow"}]});
    thread::scope(|scope| {
        scope.spawn(|| old.post("/v1.0-alpha1/transactions", &transfer));
        drop(before.0.wait_for("/slow/prepare", 1));
        outrigger(&format!("backup {root}/backup --data-dir {root}/old"), &[])?;
        old.signal(nix::sys::signal::Signal::SIGKILL)
    })?;
    let command = |line: &str| outrigger(&format!("{line} --data-dir {root}/new"), &[]);
    assert_eq!(command(&format!("restore {root}/backup"))?["unfinished"], 5);
    let shop = Shop::start()?;
    let node = shop.sidecar("1h").data(&folder.join("new")).ready()?;
    until_shown(&node, "/v1.0-alpha1/problems", "restore-needs-operator");
    let retried = json!({"id": "retried", "participants": [{"app": "shop", "path": "/quick"}]});
    post(&node, "/v1.0-alpha1/transactions", &retried)?;
    for response in [
        node.get("/v1.0-alpha1/transactions/retried?appID=shop")?,
        node.post("/v1.0-alpha1/transactions", &transfer)?,
        node.get("/v1.0-alpha1/transactions/later")?,
    ] {
        ensure!(response.text().contains("OUTCOME_UNKNOWN"), "{response:?}");
    }
    ensure!(command("restored undo").is_err() && command("restored resume transfer").is_err());
    command("restored complete shipped transfer")?;
    command("restored resume --all")?;
    command("restored undo unwanted lost-transactions")?;
    until_shown(&node, "/v1.0/workflows/dapr/unwanted", "FAILED");
    approve(&node, "open")?;
    for id in ["open", "shipped"] {
        until_shown(&node, &format!("/v1.0/workflows/dapr/{id}"), "COMPLETED");
    }
    for id in ["open", "unwanted"] {
        let line = format!("workflow history {id} --dapr-http-port {}", node.ports.http);
        let history = outrigger(&line, &[])?.to_string().to_lowercase();
        assert_eq!(
            ["suspended", "resumed"].map(|event| history.matches(event).count()),
            [1, 1],
            "{history}"
        );
    }
    drop(shop.0.wait_for("/slow/commit", 1));
    assert_eq!(["/release", "/ship", "/slow/abort"].map(|path| shop.calls(path)), [1, 1, 0]);
    assert_eq!(node.get("/v1.0-alpha1/transactions/later")?.status, 404);
    assert_eq!(command("restored list")?, json!([]));
    until_shown(&node, "/v1.0-alpha1/console/audit", "restored resume --all");
    Ok(())
}

#[test]
fn a_held_store_sends_nothing_and_has_its_payloads() -> Result<()> {
    let folder = Folder::new("hold")?;
    let root = folder.path().display();
    let broker = component(
        "pubsub",
        "pubsub.outrigger",
        "v1",
        &[("claimCheckStore", &format!("{root}/blobs"))],
    );
    let start =
        |data| Start::sidecar("shop").resource("broker.yaml", &broker).data(&folder.join(data));
    let mut old = start("old").ready()?;
    let scan = json!("x".repeat(300_000));
    post(&old, "/v1.0/publish/pubsub/news", &scan)?;
    post(&old, "/v1.0-alpha1/jobs/once", &json!({"dueTime": "0s"}))?;
    outrigger(&format!("backup {root}/backup --data-dir {root}/old"), &[])?;
    old.kill()?;
    fs::remove_dir_all(folder.join("blobs"))?;
    assert_eq!(outrigger(&format!("verify {root}/backup"), &[])?["payloads"], 1);
    outrigger(&format!("restore {root}/backup --hold --data-dir {root}/new"), &[])?;
    let shop = Shop::start()?;
    let node = start("new").app_port(shop.0.port).ready()?;
    until_shown(&node, "/v1.0-alpha1/problems", "store-on-hold");
    thread::sleep(Duration::from_secs(2));
    assert_eq!(["/on/news", "/job/once"].map(|path| shop.calls(path)), [0, 0]);
    outrigger(&format!("restored release --take-over --data-dir {root}/new"), &[])?;
    ensure!(shop.0.wait_for("/on/news", 1)[0]["data"] == scan);
    drop(shop.0.wait_for("/job/once", 1));
    Ok(())
}

#[test]
fn old_generations_are_deleted_and_an_empty_store_replaces_none() -> Result<()> {
    let folder = Folder::new("retention")?;
    let start = || {
        let start = Start::sidecar("shop").flag("--backup-to", &folder.path().to_string_lossy());
        ["--backup-every", "--backup-full-every", "--backup-keep"]
            .into_iter()
            .fold(start, |start, flag| start.flag(flag, "1s"))
            .ready()
    };
    let generations = || {
        Vec::from_iter(
            folder
                .path()
                .read_dir()
                .unwrap()
                .map(|it| it.unwrap().path())
                .filter(|it| it.join("BACKUP").exists()),
        )
    };
    let mut node = start()?;
    let first = wait::eventually("a backup", || generations().pop());
    wait::eventually("its end", || (!first.exists()).then_some(()));
    node.kill()?;
    let kept = generations();
    until_shown(&start()?, "/v1.0-alpha1/problems", "backups of another store");
    ensure!(kept.len() >= 2 && kept == generations());
    Ok(())
}

#[test]
fn a_command_with_the_admin_token_is_in_the_audit_trail() -> Result<()> {
    let token = [("OUTRIGGER_ADMIN_TOKEN", "secret".to_owned())];
    let node = Start::sidecar("shop").environment(token[0].0, &token[0].1).ready()?;
    let command = |line| outrigger(&format!("{line} --dapr-http-port {}", node.ports.http), &token);
    command("console token dashboard --role read")?;
    let trail = command("console audit")?.to_string();
    ensure!(trail.contains(" /v1.0-alpha1/console/tokens"), "{trail}");
    Ok(())
}

#[test]
fn a_lost_file_is_replaced_and_a_restored_store_needs_its_own_location() -> Result<()> {
    let folder = Folder::new("lineage")?;
    let root = folder.path().display();
    let start = |data| {
        let start = Start::sidecar("shop").flag("--backup-to", &format!("{root}/archive"));
        start.flag("--backup-every", "1s").data(&folder.join(data)).ready()
    };
    let until_good = || {
        wait::eventually("a good backup", || outrigger(&format!("verify {root}/archive"), &[]).ok())
    };
    let _production = start("production")?;
    until_good();
    for generation in folder.join("archive").read_dir()? {
        let path = generation?.path();
        if path.is_dir() {
            fs::remove_file(path.join("rows-000001"))?;
        }
    }
    until_good();
    outrigger(&format!("restore {root}/archive --data-dir {root}/drill"), &[])?;
    until_shown(&start("drill")?, "/v1.0-alpha1/problems", "backups of another store");
    Ok(())
}

#[test]
fn a_copy_of_the_data_folder_that_is_behind_its_backups_adds_none() -> Result<()> {
    let folder = Folder::new("copy")?;
    let root = folder.path().display();
    let start = || {
        Start::sidecar("shop")
            .flag("--backup-to", &format!("{root}/archive"))
            .data(&folder.join("data"))
    };
    let mut node = start().ready()?;
    wait::eventually("a backup", || outrigger(&format!("verify {root}/archive"), &[]).ok());
    node.stop()?;
    ensure!(
        Command::new("cp")
            .args(["-a", "data", "copy"])
            .current_dir(folder.path())
            .status()?
            .success()
    );
    let node = start().ready()?;
    for count in 0..20 {
        post(&node, "/v1.0/state/statestore", &json!([{"key": "count", "value": count}]))?;
    }
    let back_up = |data| outrigger(&format!("backup {root}/archive --data-dir {root}/{data}"), &[]);
    back_up("data")?;
    ensure!(back_up("copy").unwrap_err().to_string().contains("older copy"));
    let copy = Start::sidecar("shop").data(&folder.join("copy")).ready()?;
    for count in 0..200 {
        post(&copy, "/v1.0/state/statestore", &json!([{"key": "count", "value": count}]))?;
    }
    ensure!(back_up("copy").is_err() && back_up("data").is_ok());
    Ok(())
}
