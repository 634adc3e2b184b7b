//! Backup, restore and verification, as an operator does them.

use anyhow::{Result, ensure};
use outrigger_tests::{Folder, Node, Start, tools};
use serde_json::{Value, json};
use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

fn outrigger(arguments: &[&str]) -> Result<Output> {
    Ok(Command::new(tools::binary()?).args(arguments).output()?)
}

/// The command's standard output, as JSON.
pub(crate) fn json_output(arguments: &[&str]) -> Result<Value> {
    let output = outrigger(&[arguments, &["-o", "json"]].concat())?;
    let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{arguments:?} failed:\n{complaint}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The report of a command that must fail with `exit`.
fn refused(arguments: &[&str], exit: i32) -> Result<String> {
    let output = outrigger(arguments)?;
    let report = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.code() == Some(exit), "{arguments:?}: {:?}\n{report}", output.status);
    // Usage errors have their own exit code, and no error code.
    ensure!(exit == 2 || report.contains("OUTR-"), "no code in\n{report}");
    Ok(report)
}

fn start(data: &Path) -> Result<Node> {
    Start::sidecar("keeper").components().data(data).ready()
}

fn save(node: &Node, key: &str, value: u64) -> Result<()> {
    let body = json!([{ "key": key, "value": value }]);
    let status = node.post("/v1.0/state/statestore", &body)?.status;
    ensure!(status == 204, "saving {key}: {status}");
    Ok(())
}

fn read(node: &Node, key: &str) -> Result<Option<u64>> {
    let answer = node.get(&format!("/v1.0/state/statestore/{key}"))?;
    Ok(answer.json().as_u64())
}

#[test]
fn a_backup_is_taken_beside_a_running_service_and_restored_to_any_point() -> Result<()> {
    let folder = Folder::new("backup")?;
    let path = |name: &str| folder.join(name).to_string_lossy().into_owned();
    let data = path("data");
    let backup = path("backup");
    let mut node = start(data.as_ref())?;
    for i in 0..20 {
        save(&node, &format!("k{i}"), i)?;
    }
    let first = json_output(&["backup", &backup, "--data-dir", &data])?;
    save(&node, "k0", 100)?;
    save(&node, "late", 1)?;
    let second = json_output(&["backup", &backup, "--data-dir", &data])?;
    ensure!(second["revision"].as_u64() > first["revision"].as_u64(), "{first} then {second}");
    ensure!(fs::metadata(folder.join("backup/plans-000002"))?.len() < 1_000, "it is incremental");
    save(&node, "later", 1)?;

    // The data folder is in use, so only the backup can be verified.
    let report = refused(&["verify", "--data-dir", &data], 1)?;
    ensure!(report.contains("outrigger backup"), "no remedy in\n{report}");
    let verified = json_output(&["verify", &backup])?;
    ensure!(verified["kind"] == "backup" && verified["revision"] == second["revision"]);
    node.kill()?;

    let revision = first["revision"].to_string();
    let whole = path("whole");
    let earlier = path("earlier");
    json_output(&["restore", &backup, "--data-dir", &whole])?;
    json_output(&["restore", &backup, "--data-dir", &earlier, "--revision", &revision])?;
    json_output(&["verify", &whole])?;
    let node = start(whole.as_ref())?;
    ensure!((read(&node, "k0")?, read(&node, "late")?) == (Some(100), Some(1)));
    ensure!(read(&node, "later")?.is_none(), "it was saved after the backup");
    save(&node, "k1", 5)?;
    let node = start(earlier.as_ref())?;
    ensure!((read(&node, "k0")?, read(&node, "late")?) == (Some(0), None));
    ensure!((1..20).all(|i| read(&node, &format!("k{i}")).ok().flatten() == Some(i)));
    Ok(())
}

#[test]
fn a_restored_store_repeats_no_configuration_version_and_no_schema_id() -> Result<()> {
    let folder = Folder::new("backup")?;
    let [data, backup, restored] =
        ["data", "backup", "restored"].map(|name| folder.join(name).to_string_lossy().into_owned());
    let write = |node: &Node, value: &str| -> Result<(u64, u64)> {
        let changes = json!({ "changes": [{ "key": "k", "value": value }] });
        let set = node.post("/v1.0-alpha1/configuration/configstore", &changes)?.json();
        let schema = json!({ "schema": format!("{value:?}") });
        let added =
            node.post(&format!("/v1.0-alpha1/schema-registry/subjects/{value}/versions"), &schema)?;
        let version = set["k"]["version"].as_str().unwrap_or_default().parse()?;
        Ok((version, serde_json::from_value(added.json()["id"].take())?))
    };
    let node = start(data.as_ref())?;
    assert_eq!(write(&node, "int")?, (1, 1));
    json_output(&["backup", &backup, "--data-dir", &data])?;
    assert_eq!(write(&node, "long")?, (2, 2));
    json_output(&["restore", &backup, "--data-dir", &restored])?;
    let node = start(restored.as_ref())?;
    let (version, id) = write(&node, "string")?;
    ensure!(version > 2 && id > 2, "{version}, {id}");
    assert_eq!(write(&node, "bytes")?, (version + 1, id + 1));
    Ok(())
}

#[test]
fn a_generation_without_its_manifest_is_not_skipped_silently() -> Result<()> {
    let folder = Folder::new("backup-manifest")?;
    let path = |name: &str| folder.join(name).to_string_lossy().into_owned();
    let [data, archive, target, earlier] = ["data", "archive", "target", "earlier"].map(path);
    let [older, newer] = [1, 2].map(|it| format!("{it:020}-{it}-0"));
    folder.write("archive/ARCHIVE", "")?;
    let node = start(data.as_ref())?;
    let back_up = |generation: &str, value| {
        save(&node, "k", value)?;
        json_output(&["backup", &format!("{archive}/{generation}"), "--data-dir", &data])
    };
    let revision = back_up(&older, 1)?["revision"].to_string();
    back_up(&newer, 2)?;
    back_up(&newer, 3)?;
    let commands: [&[&str]; 2] =
        [&["verify", &archive], &["restore", &archive, "--data-dir", &target]];

    fs::remove_file(format!("{archive}/{newer}/BACKUP"))?;
    for command in commands {
        let report = refused(command, 1)?;
        ensure!(report.contains(&newer) && report.contains("--time"), "{report}");
    }
    json_output(&["restore", &archive, "--data-dir", &earlier, "--revision", &revision])?;

    // Now it looks like a backup that was interrupted.
    fs::remove_file(format!("{archive}/{newer}/plans-000002"))?;
    for command in commands {
        let output = outrigger(command)?;
        let notes = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && notes.contains(&newer), "{notes}");
    }
    Ok(())
}

#[test]
fn failures_are_reported_and_leave_no_files() -> Result<()> {
    let folder = Folder::new("backup-refused")?;
    let path = |name: &str| folder.join(name).to_string_lossy().into_owned();
    let data = path("data");
    let backup = path("backup");
    let target = path("target");
    refused(&["backup", &backup, "--data-dir", &data], 3)?;
    ensure!(!folder.join("data").exists() && !folder.join("backup").exists());
    let node = start(data.as_ref())?;
    save(&node, "k", 1)?;
    json_output(&["backup", &backup, "--data-dir", &data])?;

    let report = refused(&["restore", &backup, "--data-dir", &data], 1)?;
    ensure!(report.contains("not empty"), "{report}");
    let far = refused(&["restore", &backup, "--data-dir", &target, "--revision", "999999999"], 3)?;
    ensure!(far.contains("which holds"), "{far}");
    let early = ["restore", &backup, "--data-dir", &target, "--time", "2001-01-01T00:00:00Z"];
    refused(&early, 3)?;
    refused(&["restore", &backup, "--data-dir", &target, "--time", "yesterday"], 2)?;
    refused(&["restore", &path("none"), "--data-dir", &target], 3)?;

    let part = folder.join("backup/rows-000001");
    let mut bytes = fs::read(&part)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&part, &bytes)?;
    let damaged = refused(&["restore", &backup, "--data-dir", &target], 1)?;
    ensure!(damaged.contains("rows-000001"), "the file is not named in\n{damaged}");
    refused(&["verify", &backup], 1)?;
    ensure!(!folder.join("target").exists(), "something was restored");
    Ok(())
}

#[test]
fn access_that_escapes_a_revocation_is_warned_of() -> Result<()> {
    let folder = Folder::new("revoked")?;
    let path = |name: &str| folder.join(name).to_string_lossy().into_owned();
    let notes = |data: &str, arguments: &[&str]| -> Result<String> {
        let output = outrigger(&[arguments, &["--data-dir", &path(data)]].concat())?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stderr)?)
    };
    notes("data", &["ca", "init"])?;
    ensure!(notes("data", &["ca", "token", "--store"])?.contains("cannot be revoked"));
    for host in ["north", "south", "south"] {
        ensure!(!notes("data", &["ca", "token", "--store", "--host", host])?.contains("warning"));
    }
    notes("data", &["host", "revoke", "north"])?;
    notes("data", &["backup", &path("backup")])?;
    notes("data", &["host", "revoke", "south"])?;
    let restored = notes("restored", &["restore", &path("backup")])?;
    ensure!(restored.contains("revoked after the backup: south;"), "{restored}");

    ensure!(!notes("closed", &["restore", &path("backup"), "--revoke-hosts"])?.contains("warning"));
    let listed = json_output(&["host", "list", "--data-dir", &path("closed")])?.to_string();
    ensure!(listed.contains("south") && !listed.contains("valid"), "{listed}");
    ensure!(listed.contains("(unnamed)"), "{listed}");
    Ok(())
}
