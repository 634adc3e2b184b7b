//! Finding, starting, restarting and stopping the program.

use super::{double::Double, ensure_refused, has, saves, store};
use anyhow::{Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::getpgid,
};
use outrigger_tests::{App, Folder, Start, components::component, eventually, tools};
use serde_json::{Value, json};
use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
};

#[test]
fn it_runs_only_while_a_type_needs_it() -> Result<()> {
    let double = Double::new()?;
    let in_memory = component("store", "state.in-memory", "v1", &[]);
    let node = double.runtime().resource("c.yaml", &in_memory).ready()?;
    assert!(double.starts().is_empty());
    node.home.write("resources/c.yaml", &store("store", &[]))?;
    eventually("the reload", || node.log().contains("resources reloaded").then_some(()));
    assert!(saves(&node, "a"));
    eventually("its log", || node.log().contains("components: a complaint").then_some(()));
    let (pid, _) = double.last_start()?;
    node.home.write("resources/c.yaml", &in_memory)?;
    eventually("its end", || kill(pid, None).err());
    Ok(())
}

#[test]
fn a_changed_mqtt_component_with_the_same_client_id_waits_for_a_restart() -> Result<()> {
    let double = Double::new()?;
    let bus = |name, qos| {
        component(name, "pubsub.mqtt3", "v1", &[("url", "tcp://broker.invalid:1883"), ("qos", qos)])
    };
    let app = App::subscriber("bus", &["news"])?;
    let start = |qos| double.runtime().app_port(app.port).resource("bus.yaml", &bus("bus", qos));
    let mut node = start("1").ready()?;
    eventually("a subscription", || (double.system.count("pulls news") >= 1).then_some(()));
    for name in ["bus", "renamed"] {
        let mut optional: Value = serde_json::from_str(&bus(name, "2"))?;
        optional["spec"]["ignoreErrors"] = true.into();
        node.home.write("resources/bus.yaml", &optional.to_string())?;
        eventually("the refusal", || node.log().find(&format!("component {name} cannot be used")));
        assert_eq!(node.post("/v1.0/publish/bus/news", &json!(1))?.status, 204);
    }
    ensure!(node.log().contains("restart to apply a change"), "{}", node.log());

    node.stop()?;
    let node = start("2").ready()?;
    eventually("a subscription", || (double.system.count("pulls news") >= 2).then_some(()));
    assert_eq!(node.post("/v1.0/publish/bus/news", &json!(1))?.status, 204);
    Ok(())
}

#[test]
fn work_goes_on_after_it_dies_hangs_or_loses_its_socket() -> Result<()> {
    let double = Double::new()?;
    let app = App::subscriber("bus", &["news"])?;
    let bus = component("bus", "pubsub.mqtt3", "v1", &[]);
    let start = double.runtime().app_port(app.port).resource("bus.yaml", &bus);
    let node = start.resource("store.yaml", &store("store", &[])).ready()?;
    assert!(saves(&node, "a"));
    let subscribed = |count: usize| {
        eventually("a subscription", || (double.system.count("pulls news") >= count).then_some(()));
    };
    subscribed(1);
    for (round, signal) in (1..).zip([Some(Signal::SIGKILL), Some(Signal::SIGSTOP), None]) {
        let (pid, socket) = double.last_start()?;
        match signal {
            Some(signal) => kill(pid, signal)?,
            None => fs::remove_file(socket)?,
        }
        subscribed(round + 1);
        eventually("the end of the old process", || kill(pid, None).err());
        assert!(has(&node, "a"));
        assert_eq!(node.post("/v1.0/publish/bus/news", &json!(round))?.status, 204);
        drop(app.wait_for("/on/news", round));
    }
    Ok(())
}

#[test]
fn it_is_private_and_ends_with_the_runtime() -> Result<()> {
    let double = Double::new()?;
    let start = double
        .runtime()
        .environment("TMPDIR", double.folder.join("missing"))
        .environment("APP_API_TOKEN", "a-private-token")
        .environment("AWS_PROFILE", "shop");
    let mut node = start.resource("c.yaml", &store("store", &[])).ready()?;
    let (pid, socket) = double.last_start()?;
    let folder = socket.with_file_name("");
    assert_eq!(folder.metadata()?.permissions().mode() & 0o777, 0o700);
    assert_eq!(getpgid(Some(pid))?, pid, "Ctrl-C would reach it");
    let variables = fs::read_to_string(double.folder.join(&format!("{pid}.env")))?;
    ensure!(
        variables.contains("AWS_PROFILE=shop") && !variables.contains("a-private"),
        "{variables}"
    );
    node.stop()?;
    assert!(kill(pid, None).is_err() && !folder.exists());
    Ok(())
}

#[test]
fn it_is_found_beside_the_binary_and_in_path() -> Result<()> {
    let double = Double::new()?;
    // The real program may lie beside the binary under test.
    let folder = Folder::new("installed")?;
    let installed = folder.join("outrigger");
    fs::hard_link(tools::binary()?.canonicalize()?, &installed)
        .or_else(|_| fs::copy(tools::binary().unwrap(), &installed).map(drop))?;
    let link = folder.join("bin/outrigger");
    fs::create_dir(folder.join("bin"))?;
    symlink(&installed, &link)?;
    let start = || {
        let start = Start::sidecar("shop").binary(&link).environment("PATH", "/nowhere");
        start.resource("c.yaml", &store("store", &[]))
    };
    ensure_refused(start(), "cargo xtask components")?;
    assert!(saves(&start().environment("PATH", double.folder.path()).ready()?, "a"));
    for binary in [&installed, &link] {
        let beside = binary.with_file_name("outrigger-components");
        symlink(double.path(), &beside)?;
        assert!(has(&start().ready()?, "a"));
        fs::remove_file(beside)?;
    }
    Ok(())
}

#[test]
fn a_custom_build_adds_types_and_a_broken_one_is_reported() -> Result<()> {
    let double = Double::new()?;
    let custom = component("store", "state.memcached", "v1", &[]);
    assert!(saves(&double.runtime().resource("c.yaml", &custom).ready()?, "a"));
    fs::write(double.path(), "#!/bin/sh\nexit 3\n")?;
    ensure_refused(double.runtime().resource("c.yaml", &store("store", &[])), "exit status: 3")
}

#[test]
fn settings_that_the_system_refuses_are_tried_again() -> Result<()> {
    let double = Double::new()?;
    double.folder.write("resources/c.yaml", &store("store", &[]))?;
    let resources = double.folder.join("resources");
    let node = double.runtime().flag("--resources-path", &resources.to_string_lossy()).ready()?;
    double.folder.write("resources/c.yaml", &store("store", &[("place", "nowhere")]))?;
    eventually("the reload is postponed", || node.log().find("OUTR-0039"));
    assert!(saves(&node, "a"));
    Ok(())
}
