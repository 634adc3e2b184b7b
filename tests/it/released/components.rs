//! What 0.4 has recorded of its components holds when they change: see `tests/released/components/README.md`.

use super::unpack;
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Folder, Start,
    components::{component, plan},
    eventually,
};

const ENCRYPTION_KEY: &str = "000102030405060708090a0b0c0d0e0f";

/// Each test has only some of the components, and so leaves the work of the others behind.
fn shop(folder: &Folder, components: &[String]) -> Start {
    Start::sidecar("shop")
        .switch("--allow-leftovers")
        .data(&folder.join("data"))
        .resource("all.yaml", &components.join("\n---\n"))
}

fn store(name: &str, entries: &[(&str, &str)]) -> String {
    component(name, "state.outrigger", "v1", entries)
}

#[test]
fn encrypted_values_and_counters_are_read() -> Result<()> {
    let folder = unpack("components/data")?;
    let cards = store("cards", &[("primaryEncryptionKey", ENCRYPTION_KEY)]);
    let node = shop(&folder, &[cards]).ready()?;
    assert_eq!(node.get("/v1.0/state/cards/ada")?.json(), "4242");
    assert_eq!(node.get("/v1.0-alpha1/counters/cards/charges")?.json()["value"], 42);
    Ok(())
}

#[test]
fn a_store_that_is_marked_as_encrypted_needs_its_key() -> Result<()> {
    let folder = unpack("components/data")?;
    let refusal = shop(&folder, &[store("emptied", &[])]).ready().err().context("it starts")?;
    ensure!(format!("{refusal:#}").contains("the state store emptied is encrypted"), "{refusal:#}");
    Ok(())
}

#[test]
fn a_delayed_event_is_adopted_by_its_recorded_publisher() -> Result<()> {
    let folder = unpack("components/data")?;
    let app = App::subscriber("events", &["later"])?;
    let broker = component("events", "pubsub.outrigger", "v1", &[("adopts", "embedded:pubsub")]);
    let _node = shop(&folder, &[broker]).app_port(app.port).ready()?;
    let events = app.wait_for("/on/later", 1);
    assert_eq!(events[0]["source"], "elsewhere");
    assert_eq!(events[0]["data"], "delayed");
    Ok(())
}

#[test]
fn a_removed_outbox_is_drained_to_its_recorded_destination() -> Result<()> {
    let folder = unpack("components/data")?;
    let app = App::subscriber("bus", &["placed"])?;
    let components = [component("bus", "pubsub.outrigger", "v1", &[]), store("orders", &[])];
    let _node = shop(&folder, &components).app_port(app.port).ready()?;
    assert_eq!(app.wait_for("/on/placed", 1)[0]["data"], "placed");
    Ok(())
}

#[test]
fn a_renamed_cache_flushes_the_pending_write() -> Result<()> {
    let folder = unpack("components/data")?;
    let entries = [("store", "statestore"), ("writes", "back")];
    let components =
        [component("renamed", "state.cached", "v1", &entries), store("statestore", &[])];
    let node = shop(&folder, &components).ready()?;
    let flushed = eventually("the flush", || {
        node.get("/v1.0/state/statestore/cart").ok().filter(|it| it.status == 200)
    });
    assert_eq!(flushed.json(), "pending");
    Ok(())
}

#[test]
fn the_plan_finds_the_work_of_a_release_that_has_written_no_records() -> Result<()> {
    let folder = unpack("components/data")?;
    let file = folder.write("wanted.yaml", &store("statestore", &[]))?;
    let (code, steps) = plan("shop", &file, &folder.join("data"))?;
    assert_eq!(code, 10);
    for work in ["pending writes are", "delayed events are", "events of the outbox are"] {
        let is_refused = |step: &String| step.starts_with(&format!("refuse: {work} left behind"));
        ensure!(steps.iter().any(is_refused), "{work}: {steps:?}");
    }
    Ok(())
}

#[test]
fn no_plan_is_made_against_a_folder_without_data() -> Result<()> {
    let folder = Folder::new("plan")?;
    let file = folder.write("wanted.yaml", &store("statestore", &[]))?;
    let refusal = plan("shop", &file, &folder.join("typo")).err().context("there is a plan")?;
    ensure!(refusal.to_string().contains("OUTR-0022"), "{refusal}");
    ensure!(!folder.join("typo").exists());
    Ok(())
}
