//! Starts with changed files while acknowledged work waits: the refusal, the listed problem, and the adoption.

use crate::state_reloads::{published, redis_component, transact};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Folder, Node, Start,
    cluster::{self, Member},
    components::{component, plan},
    orders::outrigger,
    servers::Redis,
    wait,
};
use serde_json::json;

const OUTBOX: [(&str, &str); 2] = [("outboxPublishPubsub", "bus"), ("outboxPublishTopic", "saved")];

struct System {
    store: Redis,
    broker: Redis,
    data: Folder,
}

impl System {
    fn new() -> Result<Self> {
        Ok(Self {
            store: Redis::start(&[])?,
            broker: Redis::start(&[])?,
            data: Folder::new("restarts")?,
        })
    }

    fn start(&self, changing: &str) -> Start {
        let bus = redis_component("bus", "pubsub.redis", &self.broker.address(), &[]);
        let start = Start::sidecar("shop").flag("--components", "real").data(self.data.path());
        start.resource("bus.yaml", &bus).resource("changing.yaml", changing)
    }

    fn in_redis(&self, name: &str, settings: &[(&str, &str)]) -> String {
        redis_component(name, "state.redis", &self.store.address(), settings)
    }

    /// Leaves an event in the outbox of the store `old`.
    fn leave_event(&mut self, store: &str) -> Result<()> {
        self.broker.kill();
        let mut node = self.start(store).ready()?;
        ensure!(transact(&node, "old", 4_711));
        node.stop()?;
        self.broker.restart()
    }

    fn refuses(&self, changing: &str, value: &str) -> Result<()> {
        let refusal =
            format!("{:#}", self.start(changing).ready().err().context("it has started")?);
        ensure!(
            refusal.contains("OUTR-0040") && refusal.contains(&format!("with the value {value}")),
            "{refusal}"
        );
        Ok(())
    }

    fn until_published(&self) {
        wait::within(wait::SOON * 4, "the event", || {
            (published(&self.broker) == [4_711].into()).then_some(())
        });
    }
}

fn until_listed(node: &Node, text: &str, is_listed: bool) {
    wait::within(wait::SOON * 4, text, || {
        (node.get("/v1.0-alpha1/problems").ok()?.text().contains(text) == is_listed).then_some(())
    });
}

#[test]
fn events_in_redis_stop_a_start_without_their_outbox_and_can_be_adopted() -> Result<()> {
    let mut system = System::new()?;
    system.leave_event(&system.in_redis("old", &OUTBOX))?;
    system.refuses(&system.in_redis("new", &[]), "old")?;
    let node = system.start(&component("new", "state.outrigger", "v1", &[])).ready()?;
    until_listed(&node, "may be left behind under the name old", true);
    node.home.write(
        "resources/changing.yaml",
        &system.in_redis("new", &[OUTBOX[0], OUTBOX[1], ("adopts", "old")]),
    )?;
    system.until_published();
    until_listed(&node, "work-left-behind", false);
    Ok(())
}

#[test]
fn encrypted_events_of_the_embedded_store_follow_it_to_redis() -> Result<()> {
    let mut system = System::new()?;
    let settings = |more| {
        [OUTBOX[0], OUTBOX[1], ("primaryEncryptionKey", "000102030405060708090a0b0c0d0e0f"), more]
    };
    system.leave_event(&component(
        "old",
        "state.outrigger",
        "v1",
        &settings(("encryptOutbox", "true")),
    ))?;
    system.refuses(&system.in_redis("old", &OUTBOX), "embedded:old")?;
    let adopts = ("adopts", "embedded:old");
    let node = system.start(&system.in_redis("old", &[OUTBOX[0], OUTBOX[1], adopts])).ready()?;
    wait::within(wait::SOON * 4, "the missing key", || {
        node.log().find("it is encrypted with the key")
    });
    node.home.write("resources/changing.yaml", &system.in_redis("old", &settings(adopts)))?;
    system.until_published();
    Ok(())
}

#[test]
fn pending_writes_stop_a_start_without_their_cache_and_can_be_adopted() -> Result<()> {
    let mut system = System::new()?;
    let store = system.in_redis("db", &[]);
    let with_cache = |name, more| {
        format!("{store}\n---\n{}", component(name, "state.cached", "v1", &[("store", "db"), more]))
    };
    system.store.kill();
    let mut node = system.start(&with_cache("old", ("writes", "back"))).ready()?;
    ensure!(node.post("/v1.0/state/old", &json!([{"key": "k", "value": 1}]))?.status == 204);
    node.stop()?;
    system.store.restart()?;
    system.refuses(&store, "old")?;
    let elsewhere = [
        component("other", "state.outrigger", "v1", &[]),
        component("new", "state.cached", "v1", &[("store", "other"), ("adopts", "old")]),
    ];
    let refusal =
        system.start(&elsewhere.join("\n---\n")).ready().err().context("it has started")?;
    ensure!(format!("{refusal:#}").contains("for another store"), "{refusal:#}");
    let node = system.start(&store).switch("--allow-leftovers").ready()?;
    until_listed(&node, "pending writes are left behind", true);
    node.home.write("resources/changing.yaml", &with_cache("new", ("adopts", "old")))?;
    wait::within(wait::SOON * 4, "the flush", || {
        (node.get("/v1.0/state/db/k").ok()?.json() == 1).then_some(())
    });
    Ok(())
}

#[test]
fn delayed_events_of_a_former_broker_stop_a_start_and_can_be_adopted() -> Result<()> {
    for former in ["old", "embedded:old"] {
        let system = System::new()?;
        let broker = |name, more: &[_]| {
            redis_component(name, "pubsub.redis", &system.broker.address(), more)
        };
        let is_embedded = former != "old";
        let mut node = system
            .start(&broker("old", &[("embedded", if is_embedded { "true" } else { "false" })]))
            .ready()?;
        node.post("/v1.0/publish/old/saved?metadata.deliverAfter=8s", &json!("<4711>"))?;
        node.kill()?;
        let name = if is_embedded { "old" } else { "new" };
        system.refuses(&broker(name, &[]), former)?;
        let node = system.start(&broker(name, &[])).switch("--allow-leftovers").ready()?;
        until_listed(&node, &format!("with the value {former}"), true);
        node.home.write("resources/changing.yaml", &broker(name, &[("adopts", former)]))?;
        system.until_published();
    }
    Ok(())
}

#[test]
fn events_in_a_store_that_becomes_a_shard_stop_the_start() -> Result<()> {
    let mut system = System::new()?;
    system.leave_event(&system.in_redis("old", &OUTBOX))?;
    let sharded = component("old", "state.sharded", "v1", &[OUTBOX[0], OUTBOX[1], ("shards", "a")]);
    system.refuses(&[system.in_redis("a", &[]), sharded].join("\n---\n"), "old")
}

#[test]
fn a_renamed_cache_shares_the_pending_writes_of_runtimes_with_the_old_name() -> Result<()> {
    let mut system = System::new()?;
    let store = system.in_redis("db", &[]);
    let with_cache = |name| {
        format!(
            "{store}\n---\n{}",
            component(name, "state.cached", "v1", &[("store", "db"), ("writes", "back")])
        )
    };
    let save = |node: &Node, cache, value| {
        node.post(&format!("/v1.0/state/{cache}"), &json!([{"key": "k", "value": value}]))
    };
    system.store.kill();
    let mut old = system.start(&with_cache("old")).ready()?;
    ensure!(save(&old, "old", 1)?.status == 204);
    let mut new = system.start(&with_cache("new")).ready()?;
    ensure!(new.get("/v1.0/state/new/k")?.json() == 1);
    ensure!(save(&new, "new", 2)?.status == 204);
    wait::eventually("the newer write", || {
        (old.get("/v1.0/state/old/k").ok()?.json() == 2).then_some(())
    });
    old.kill()?;
    new.kill()?;
    system.store.restart()?;
    let node = system.start(&with_cache("newer")).ready()?;
    wait::within(wait::SOON * 4, "the flush", || {
        (node.get("/v1.0/state/db/k").ok()?.json() == 2).then_some(())
    });
    Ok(())
}

#[test]
fn an_outbox_that_a_rolling_deploy_removes_is_drained() -> Result<()> {
    for is_embedded in [false, true] {
        let mut system = System::new()?;
        system.broker.kill();
        let store = if is_embedded {
            component("old", "state.outrigger", "v1", &OUTBOX)
        } else {
            system.in_redis("old", &OUTBOX)
        };
        let mut old = system.start(&store).ready()?;
        ensure!(transact(&old, "old", 4_711));
        let _new = system.start(&system.in_redis("new", &[])).ready()?;
        old.stop()?;
        system.broker.restart()?;
        system.until_published();
    }
    Ok(())
}

#[test]
fn reminders_of_dapr_are_reported() -> Result<()> {
    let system = System::new()?;
    system.store.cli(&["HSET", "actors||Cart", "data", "[{}]", "version", "1"])?;
    let node = system.start(&system.in_redis("db", &[("actorStateStore", "true")])).ready()?;
    wait::within(wait::SOON, "the warning", || node.log().find("does not fire them"));
    Ok(())
}

#[test]
fn events_of_a_crashed_runtime_are_found_without_its_data_folder() -> Result<()> {
    let mut system = System::new()?;
    system.broker.kill();
    let mut node = system.start(&system.in_redis("old", &OUTBOX)).ready()?;
    ensure!(transact(&node, "old", 4_711));
    node.kill()?;
    system.data = Folder::new("fresh")?;
    system.refuses(&system.in_redis("new", &OUTBOX), "old")
}

#[test]
fn a_held_store_leaves_the_outbox_of_an_external_store_alone() -> Result<()> {
    let mut system = System::new()?;
    let folder = Folder::new("drill")?;
    let root = folder.path().display();
    system.broker.kill();
    let store = system.in_redis("orders", &OUTBOX);
    let mut old = system.start(&store).ready()?;
    ensure!(transact(&old, "orders", 4_711));
    old.stop()?;
    system.broker.restart()?;
    outrigger(&format!("backup {root}/backup --data-dir {}", old.data.display()), &[])?;
    outrigger(&format!("restore {root}/backup --hold --data-dir {root}/new"), &[])?;
    let _drill = system.start(&store).data(&folder.join("new")).ready()?;
    // Longer than a publisher leaves the records of another one alone.
    std::thread::sleep(std::time::Duration::from_secs(8));
    ensure!(published(&system.broker).is_empty());
    outrigger(&format!("restored release --take-over --data-dir {root}/new"), &[])?;
    system.until_published();
    Ok(())
}

#[test]
fn a_runtime_of_another_host_remembers_a_hold_while_the_store_is_down() -> Result<()> {
    let system = System::new()?;
    let holder = Member::new()?;
    let folder = Folder::new("drill")?;
    let root = folder.path().display();
    Start::sidecar("old").data(&folder.join("old")).ready()?.stop()?;
    outrigger(&format!("backup {root}/backup --data-dir {root}/old"), &[])?;
    holder.command(&["restore", &format!("{root}/backup"), "--hold"])?;
    let with_secret =
        |start: Start| start.environment("OUTRIGGER_CLUSTER_SECRET", cluster::SECRET).ready();
    let mut store = with_secret(holder.place(Start::sidecar("node")))?;
    let app = App::subscriber("bus", &["saved"])?;
    let join = || {
        with_secret(
            system
                .start("")
                .app_port(app.port)
                .flag("--store", &format!("outrigger://{}", holder.address)),
        )
    };
    let mut first = join()?;
    ensure!(first.post("/v1.0/publish/bus/saved", &json!(1))?.status == 204);
    first.stop()?;
    store.stop()?;
    let _alone = join()?;
    std::thread::sleep(std::time::Duration::from_secs(3));
    ensure!(app.bodies("/on/saved").is_empty());
    let _store = with_secret(holder.place(Start::sidecar("node")))?;
    holder.command(&["restored", "release", "--take-over"])?;
    assert_eq!(app.wait_for("/on/saved", 1).len(), 1);
    Ok(())
}

#[test]
fn a_reload_that_renames_a_store_and_drops_its_keys_is_refused() -> Result<()> {
    let system = System::new()?;
    let key = ("primaryEncryptionKey", "000102030405060708090a0b0c0d0e0f");
    let encrypted = system.in_redis("old", &[key]);
    let plain = system.in_redis("new", &[]);
    let node = system.start(&encrypted).ready()?;
    ensure!(node.post("/v1.0/state/old", &json!([{"key": "k", "value": 1}]))?.status == 204);
    node.home.write("resources/changing.yaml", &plain)?;
    wait::within(wait::SOON * 4, "the refusal", || node.log().find("store new is encrypted"));
    node.home
        .write("resources/changing.yaml", &system.in_redis("new", &[("keyPrefix", "other")]))?;
    wait::within(wait::SOON * 4, "the reload", || node.log().find("resources reloaded"));
    Ok(())
}

#[test]
fn the_plan_for_a_running_app_gives_the_verdict_of_its_reload() -> Result<()> {
    let mut system = System::new()?;
    let folder = Folder::new("plan")?;
    let data = system.data.path().to_owned();
    let bus = redis_component("bus", "pubsub.redis", &system.broker.address(), &[]);
    let plan_of = |store: &str| {
        let file = folder.write("wanted.yaml", &[&*bus, store].join("\n---\n"))?;
        Ok::<_, anyhow::Error>(plan("shop", &file, &data)?.1)
    };
    let left = |verdict, name| {
        format!("{verdict}: events of the outbox are left behind under the name {name}")
    };

    // This event is left behind before the runtime starts.
    system.leave_event(&component("old", "state.outrigger", "v1", &OUTBOX))?;
    let external = system.in_redis("db", &OUTBOX);
    system.broker.kill();
    let start =
        system.start(&external).environment("OUTRIGGER__RESOURCES__ALLOW_LEFTOVERS", "true");
    let node = start.ready()?;
    wait::eventually("the records", || {
        (plan_of(&external).ok()? == [left("apply", "old")]).then_some(())
    });

    // Only the runtime can look into the database that these files no longer name.
    let embedded = component("db", "state.outrigger", "v1", &[]);
    let steps = plan_of(&embedded)?;
    ensure!(steps.len() == 2 && steps.iter().all(|step| step.starts_with("apply")), "{steps:?}");
    ensure!(transact(&node, "db", 1));
    assert_eq!(plan_of(&embedded)?[0], left("wait for the work", "db"));
    node.home.write("resources/changing.yaml", &embedded)?;
    wait::within(wait::SOON * 4, "the wait", || node.log().find("outbox wait in db"));

    system.broker.restart()?;
    wait::within(wait::SOON * 4, "the reload", || node.log().find("resources reloaded"));
    Ok(())
}

#[test]
fn the_plan_gives_the_verdict_of_a_start_and_publishes_nothing() -> Result<()> {
    let mut system = System::new()?;
    let old = system.in_redis("old", &OUTBOX);
    let folder = Folder::new("plan")?;
    let data = system.data.path().to_owned();
    let bus = redis_component("bus", "pubsub.redis", &system.broker.address(), &[]);
    let plan_of = |store: &str| {
        let file = folder.write("wanted.yaml", &[&*bus, store].join("\n---\n"))?;
        plan("shop", &file, &data)
    };
    let mut running = system.start(&old).ready()?;
    wait::eventually("the records", || plan_of(&old).ok()?.1.is_empty().then_some(()));
    running.stop()?;
    system.leave_event(&old)?;
    assert_eq!(plan_of(&old)?, (0, Vec::new()));

    let (code, steps) = plan_of(&system.in_redis("new", &OUTBOX))?;
    assert_eq!(code, 10);
    assert_eq!(steps[0], "refuse: events of the outbox are left behind under the name old");
    ensure!(steps[1].starts_with("apply: new is added as state.redis"), "{steps:?}");
    ensure!(steps[2].starts_with("apply: old is removed"), "{steps:?}");

    let untouched = Redis::start(&[])?;
    plan_of(&redis_component("old", "state.redis", &untouched.address(), &OUTBOX))?;
    let commands = untouched.cli(&["INFO", "commandstats"])?;
    ensure!(!commands.contains("cmdstat_scan") && !commands.contains("cmdstat_h"), "{commands}");

    let heir = system.in_redis("new", &[OUTBOX[0], OUTBOX[1], ("adopts", "old")]);
    assert_eq!(plan_of(&heir)?.0, 0);
    ensure!(published(&system.broker).is_empty());
    let _node = system.start(&heir).ready()?;
    system.until_published();
    Ok(())
}
