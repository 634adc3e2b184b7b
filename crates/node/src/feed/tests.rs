//! A node whose sets come from the test. It has no token, so it never connects.

mod queues;
mod servers;
mod verdicts;

use super::{Feed, Received, Rejection, component_key, plan::Plan};
use crate::{
    Node,
    check::{Subject, check},
};
use outrigger_changes::{App, ledger::Ledger};
use outrigger_command::Environment;
use outrigger_kernel::{AppName, Deadline, TokioWorld, within};
use outrigger_kubernetes::feed::{Content, Item, Offer, Report, Set, Version};
use outrigger_sagas::api::renamed_triggers;
use outrigger_settings::{
    Layers,
    app::AppSettings,
    feed::FeedSettings,
    node::{ComponentsMode, NodeSettings},
    ports::WhenTaken,
    read_environment,
};
use serde_json::{Value, json};
use std::{path::Path, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

const TIMEOUT: Duration = Duration::from_secs(120);
const STORE: &str = "state.in-memory";
const ALLOW_LEFTOVERS: &[(&str, &str)] = &[("OUTRIGGER__RESOURCES__ALLOW_LEFTOVERS", "true")];
const NO_RELOAD: &[(&str, &str)] = &[("OUTRIGGER__RELOAD__ENABLED", "false")];

struct Pod {
    node: Arc<Node>,
    feed: Arc<Feed>,
    revision: u64,
    defaults: Vec<String>,
}

impl Pod {
    fn start(memory: &Path, configurations: &[&str]) -> Self {
        Self::with(memory, configurations, &[("OUTRIGGER__DATA__EPHEMERAL", "true")])
    }

    /// One of several pods that share a store in `folder`.
    fn among(folder: &Path, name: &str, variables: &[(&str, &str)]) -> Self {
        let data = folder.join("data");
        let memory = folder.join(name);
        std::fs::create_dir_all(&memory).unwrap();
        Self::with(
            &memory,
            &[],
            &[variables, &[("OUTRIGGER_DATA_DIR", data.to_str().unwrap())]].concat(),
        )
    }

    /// A pod whose app hosts actors in the store `old`.
    async fn with_actors(folder: &Path) -> Self {
        Self::hosting_actors(folder, &[], &[&component("old", &[(1, &store("true"))])]).await
    }

    /// A pod whose app hosts actors in the store that `offers` give it.
    async fn hosting_actors(folder: &Path, variables: &[(&str, &str)], offers: &[&Offer]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let port_text = port.to_string();
        let variables = [variables, &[("OUTRIGGER__APP__PORT", port_text.as_str())]].concat();
        let mut pod = Self::among(folder, "first", &variables);
        drop(pod.node.world.spawn("app", Box::pin(serve_actor_types(listener))));
        pod.send(offers).await;

        let sidecar = Arc::clone(&pod.node.sidecars()[0]);
        sidecar.attach(port);
        let world = &*pod.node.world;
        let deadline = Deadline::after(world, TIMEOUT);
        while Ledger(&pod.app()).actor_store().await.unwrap().is_none() {
            assert!(!deadline.expired(world.mono()));
            world.sleep(Duration::from_millis(5)).await;
        }
        pod
    }

    fn with(memory: &Path, configurations: &[&str], variables: &[(&str, &str)]) -> Self {
        let ports = [("OUTRIGGER__HTTP__PORT", "0"), ("OUTRIGGER__GRPC__PORT", "0")];
        let environment = Environment::of(&[variables, &ports].concat());
        let mut layers = Layers::default();
        read_environment(&mut layers, &environment).unwrap();

        let feed = FeedSettings {
            folder: memory.join("resources"),
            configurations: configurations.iter().map(ToString::to_string).collect(),
            ..FeedSettings::default()
        };
        let mut app = AppSettings::read(&layers, "shop", false).unwrap();
        app.resources = vec![feed.folder.clone()];
        app.configuration = feed.configuration_files();
        app.ports.metrics = None;

        let mut settings = NodeSettings::read(&layers, &environment, ComponentsMode::Real).unwrap();
        settings.feed = Some(feed);
        let node = Node::open(settings, environment, TokioWorld::new(), Arc::new(|_, _| {}));
        node.check_names(Subject { apps: vec![app.clone()], ..Subject::default() }).unwrap();
        let own = Arc::clone(&node);
        let starting = async move {
            Box::pin(own.open_store()).await.unwrap();
            Box::pin(own.add_app(app, WhenTaken::Fail)).await.unwrap();
            own.watch_resources();
        };
        drop(node.world.spawn("start", Box::pin(starting)));
        Self { feed: Arc::clone(node.feed().unwrap()), node, revision: 0, defaults: Vec::new() }
    }

    fn app(&self) -> App<'_> {
        self.node.changing(AppName::new("", "shop"), None)
    }

    /// Sends a set, and waits for the report on it.
    async fn send(&mut self, offers: &[&Offer]) -> Report {
        self.revision += 1;
        let offers = offers.iter().map(|it| (it.item.key.clone(), (*it).clone())).collect();
        self.feed
            .receive(0, Set { revision: self.revision, offers, defaults: self.defaults.clone() });
        let report = || self.feed.report.borrow().clone().map(|(_, it)| it).unwrap_or_default();
        self.until(|| report().revision == self.revision).await;
        report()
    }

    async fn until(&self, holds: impl Fn() -> bool) {
        let world = &*self.node.world;
        let waiting = async {
            while !holds() {
                world.sleep(Duration::from_millis(5)).await;
            }
        };
        within(world, Deadline::after(world, TIMEOUT), waiting).await.unwrap();
    }

    /// Waits until new pods can find this one, which must be the first to register.
    #[cfg(feature = "redis")]
    async fn register(&self) {
        self.node.join_registry().await;
        let world = &*self.node.world;
        let deadline = Deadline::after(world, TIMEOUT);
        while crate::pod_resources::start::find_siblings(&self.node, self.app().name)
            .await
            .unwrap()
            .is_empty()
        {
            assert!(!deadline.expired(world.mono()));
            world.sleep(Duration::from_millis(5)).await;
        }
    }

    fn components(&self) -> Vec<String> {
        let hosts = self.node.local_hosts();
        hosts
            .iter()
            .flat_map(|it| it.components.load().registered.clone())
            .map(|it| it.name)
            .collect()
    }

    /// Waits until the store has the name and the consumer group of the only saga.
    async fn until_rename_is_recognised(&self) {
        let sidecar = Arc::clone(&self.node.sidecars()[0]);
        let mut renamed = (*sidecar.host().components.load_full()).clone();
        renamed.workflows[0].head.name.push('2');
        // With a second trigger it does not inherit the group, which is then reported.
        renamed.workflows[0].triggers.extend_from_within(..);
        let world = &*self.node.world;
        let deadline = Deadline::after(world, TIMEOUT);
        while renamed_triggers::find(sidecar.host(), &renamed).await.unwrap().is_empty() {
            assert!(!deadline.expired(world.mono()));
            world.sleep(Duration::from_millis(5)).await;
        }
    }

    fn sagas(&self) -> Vec<String> {
        let components = self.node.local_hosts()[0].components.load_full();
        components.workflows.iter().map(|it| it.head.name.clone()).collect()
    }

    fn generation(&self, name: &str) -> i64 {
        super::folder::read_copy(&self.feed.settings.folder).unwrap()[&component_key(name)]
            .generation
    }
}

/// A resource with these generations and their specs.
fn offer(kind: &str, name: &str, specs: &[(i64, &Value)]) -> Offer {
    let version = |(generation, spec): &(i64, &Value)| {
        let mut document = json!({ "apiVersion": "dapr.io/v1alpha1", "kind": kind, "metadata": { "name": name }, "spec": spec });
        let file = if kind == "Configuration" {
            format!(".configurations/{name}")
        } else {
            format!("{name}.yaml")
        };
        if kind == "Component" {
            document["auth"] = json!({ "secretStore": "kubernetes" });
        }

        if kind == "Saga" {
            document["apiVersion"] = json!(outrigger_resources::saga::API_VERSION);
            document["scopes"] = json!(["shop"]);
        }
        let files = [(file, Content(document.to_string().into_bytes()))].into();
        Arc::new(Version { generation: *generation, files, ..Version::default() })
    };

    let generation = specs.first().map_or(1, |(generation, _)| *generation);
    let item = Item { key: format!("{kind}/{name}"), generation, ..Item::default() };
    Offer { item, versions: specs.iter().map(version).collect() }
}

fn component(name: &str, specs: &[(i64, &Value)]) -> Offer {
    offer("Component", name, specs)
}

/// A resource that the controller has no valid version of.
fn invalid(kind: &str, name: &str) -> Offer {
    let mut invalid = offer(kind, name, &[]);
    invalid.item.problem = Some("it is not valid".to_owned());
    invalid
}

fn store(is_for_actors: &str) -> Value {
    json!({ "type": STORE, "metadata": [{ "name": "actorStateStore", "value": is_for_actors }] })
}

fn saga(name: &str, generation: i64, when: &str) -> Offer {
    let spec = json!({
        "triggers": [{ "pubsub": "pubsub", "topic": "orders", "when": when }],
        "steps": [{ "name": "pause", "wait": { "for": "1s" } }],
    });
    offer("Saga", name, &[(generation, &spec)])
}

async fn serve_actor_types(listener: TcpListener) {
    while let Ok((mut socket, _)) = listener.accept().await {
        let mut body = "[]";
        let mut lines = BufReader::new(&mut socket).lines();
        while let Ok(Some(line)) = lines.next_line().await
            && !line.is_empty()
        {
            if line.contains("/dapr/config") {
                body = r#"{"entities":["Cart"]}"#;
            }
        }

        let response = format!(
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        drop(socket.write_all(response.as_bytes()).await);
    }
}

fn refused(report: &Report) -> Vec<&str> {
    report.refusals.keys().map(String::as_str).collect()
}

#[tokio::test]
async fn a_broken_change_holds_up_no_other_and_leaves_the_last_version_running() {
    let good = store("false");
    for broken in [store("perhaps"), json!({ "type": "state.in-memoryy" })] {
        let memory = tempfile::tempdir().unwrap();
        let mut pod = Pod::start(memory.path(), &[]);
        pod.send(&[&component("a", &[(1, &good)]), &component("b", &[(1, &good)])]).await;
        let changed =
            [&component("a", &[(2, &broken), (1, &good)]), &component("c", &[(1, &good)])];
        assert_eq!(refused(&pod.send(&changed).await), ["Component/a"]);
        assert_eq!(pod.components(), ["a", "c"]);

        let other = tempfile::tempdir().unwrap();
        std::fs::copy(memory.path().join("resources.json"), other.path().join("resources.json"))
            .unwrap();
        let restarted = Pod::start(other.path(), &[]);
        restarted.until(|| restarted.components() == ["a", "c"]).await;

        let empty = tempfile::tempdir().unwrap();
        let mut new = Pod::start(empty.path(), &[]);
        assert_eq!(refused(&new.send(&changed).await), ["Component/a"]);
        assert_eq!(new.generation("a"), 1);
    }
}

#[tokio::test]
async fn a_sidecar_does_not_go_back_to_an_older_generation() {
    let memory = tempfile::tempdir().unwrap();
    let mut pod = Pod::start(memory.path(), &[]);
    pod.send(&[&component("a", &[(2, &store("true"))])]).await;
    pod.send(&[&component("a", &[(3, &store("perhaps")), (1, &store("false"))])]).await;
    assert_eq!(pod.generation("a"), 2);
    pod.send(&[&component("a", &[(1, &store("false"))])]).await;
    assert_eq!(pod.generation("a"), 2, "a replica that lags");
}

#[tokio::test]
async fn a_deleted_policy_is_not_removed_at_the_first_attempt() {
    let memory = tempfile::tempdir().unwrap();
    let mut pod = Pod::start(memory.path(), &[]);
    pod.send(&[&offer("WorkflowAccessPolicy", "p", &[(1, &json!({ "rules": [] }))])]).await;
    assert_eq!(refused(&pod.send(&[]).await), ["WorkflowAccessPolicy/p"]);
    pod.until(|| pod.node.local_hosts()[0].components.load().workflow_access.is_empty()).await;
}

#[tokio::test]
async fn a_pod_never_runs_without_its_configuration() {
    let memory = tempfile::tempdir().unwrap();
    let mut pod = Pod::start(memory.path(), &["strict"]);
    pod.defaults = vec!["secretstore".to_owned()];
    assert!(pod.send(&[]).await.waits.unwrap().contains("strict"));
    assert!(pod.send(&[&offer("Configuration", "strict", &[])]).await.waits.is_some());

    // The store is one of another app, which this sidecar does not get.
    let scopes = json!([{ "storeName": "vault", "defaultAccess": "deny" }]);
    let denial =
        json!({ "accessControl": { "defaultAction": "deny" }, "secrets": { "scopes": scopes } });
    assert_eq!(pod.send(&[&offer("Configuration", "strict", &[(1, &denial)])]).await.waits, None);
    assert_eq!(
        refused(&pod.send(&[&component("a", &[(1, &store("false"))])]).await),
        ["Configuration/strict"]
    );
    assert!(pod.node.local_hosts()[0].configuration.load().access_control.default_action.is_some());
    assert_eq!(pod.components(), ["a", "secretstore"]);
}

#[tokio::test]
async fn a_secret_is_neither_empty_nor_reported() {
    let spec = json!({ "type": STORE, "metadata": [{ "name": "keyPrefix", "secretKeyRef": { "name": "s", "key": "k" } }] });
    let without = component("a", &[(1, &spec)]);
    let with = |value: &str| {
        let mut offer = without.clone();
        let values = [("k".to_owned(), Content(value.into()))].into();
        Arc::make_mut(&mut offer.versions[0]).secrets.insert("s".to_owned(), values);
        offer
    };
    let memory = tempfile::tempdir().unwrap();
    let mut pod = Pod::start(memory.path(), &[]);
    assert!(pod.send(&[&without]).await.waits.unwrap().contains("OUTR-0125"));
    assert_eq!(pod.send(&[&with("fine")]).await.waits, None);

    let apps = vec![pod.node.sidecars()[0].settings().clone()];
    let injected = Environment::of(&[
        ("OUTRIGGER_CONTROLLER", "https://localhost"),
        ("OUTRIGGER_CONTROLLER_ROOT", "root"),
        ("OUTRIGGER_POD_TOKEN_FILE", "token"),
    ]);
    let checked =
        check(&Subject { apps, ..Subject::default() }, &injected, &pod.node.middleware_context());
    assert!(checked.findings.iter().all(|it| it.code != "OUTR-0125"), "{:?}", checked.findings);
    let report = pod.send(&[&with("hunter2||")]).await;
    assert!(!report.refusals["Component/a"].contains("hunter2"), "{report:?}");
    assert_eq!(pod.components(), ["a"]);
}

#[tokio::test]
async fn no_default_store_stands_in_for_a_declared_one() {
    let folder = tempfile::tempdir().unwrap();
    let mut pod = Pod::among(folder.path(), "first", &[]);
    let unread = component("statestore", &[]);
    let declared = component("statestore", &[(1, &store("false"))]);
    for (offer, has_store) in
        [(None, true), (Some(&unread), false), (Some(&declared), true), (None, false)]
    {
        pod.defaults = Vec::from_iter(offer.is_none().then(|| "statestore".to_owned()));
        pod.send(offer.as_slice()).await;
        assert_eq!(!pod.components().is_empty(), has_store, "{offer:?}");
    }

    let mut new = Pod::among(folder.path(), "new", &[]);
    new.defaults = vec!["statestore".to_owned(), "lockstore".to_owned()];
    new.send(&[]).await;
    assert_eq!(new.components(), ["lockstore"]);

    for (name, variables) in [("asked", ALLOW_LEFTOVERS), ("later", &[])] {
        let mut new = Pod::among(folder.path(), name, variables);
        new.defaults = vec!["statestore".to_owned()];
        new.send(&[]).await;
        assert_eq!(new.components(), ["statestore"], "{name}");
        // The first pod writes its record again.
        pod.send(&[&component("lockstore", &[(1, &store("false"))])]).await;
    }
}

#[tokio::test]
async fn without_hot_reload_a_passed_over_resource_catches_up_once_even_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let good = store("false");
    let at = |name: &str, generation: i64| component(name, &[(generation, &good)]);
    let mut pod = Pod::among(folder.path(), "pod", NO_RELOAD);
    pod.send(&[&component("a", &[(2, &store("perhaps")), (1, &good)]), &at("b", 1)]).await;

    let memory = folder.path().join("restarted");
    std::fs::create_dir(&memory).unwrap();
    for file in ["resources.json", "resources.passed-over"] {
        std::fs::copy(folder.path().join("pod").join(file), memory.join(file)).unwrap();
    }
    let mut restarted = Pod::among(folder.path(), "restarted", NO_RELOAD);
    assert_eq!(refused(&restarted.send(&[&at("a", 3), &at("b", 2)]).await), ["Component/b"]);
    restarted.send(&[&at("a", 4), &at("b", 2)]).await;
    assert_eq!(restarted.generation("a"), 3);
}

#[tokio::test]
async fn actors_do_not_fall_to_another_store_while_their_new_one_is_broken() {
    let memory = tempfile::tempdir().unwrap();
    let mut pod = Pod::start(memory.path(), &[]);
    pod.defaults = vec!["statestore".to_owned()];
    pod.send(&[&component("old", &[(1, &store("true"))])]).await;
    pod.send(&[&component("new", &[(1, &store("ture"))])]).await;
    assert_eq!(pod.components(), ["old", "statestore"]);
    pod.send(&[&component("new", &[(2, &store("true"))])]).await;
    pod.until(|| pod.components() == ["new", "statestore"]).await;
}

#[tokio::test]
async fn a_second_name_of_a_saga_waits_until_the_first_is_deleted_or_they_divide_the_events() {
    const LOW: &str = "event.data.order < 5000";
    const HIGH: &str = "event.data.order >= 5000";
    let folder = tempfile::tempdir().unwrap();
    let broker = component("pubsub", &[(1, &json!({ "type": "pubsub.outrigger" }))]);
    let old = saga("old", 1, LOW);
    let renamed = saga("renamed", 1, LOW);
    let mut pod = Pod::among(folder.path(), "first", &[]);
    assert_eq!(pod.send(&[&broker, &old]).await.waits, None);
    pod.until_rename_is_recognised().await;

    let report = pod.send(&[&broker, &old, &renamed]).await;
    assert!(report.refusals["Saga/renamed"].contains("same steps"), "{report:?}");
    let mut new = Pod::among(folder.path(), "new", &[]);
    assert!(new.send(&[&broker, &old, &renamed]).await.waits.unwrap().contains("same steps"));
    // A slow store postpones a rename.
    pod.send(&[&broker, &renamed]).await;
    pod.until(|| pod.sagas() == ["renamed"]).await;

    pod.send(&[&broker, &renamed, &saga("upper", 1, HIGH)]).await;
    assert_eq!(pod.sagas(), ["renamed", "upper"]);
}

#[tokio::test]
async fn a_deleted_saga_stays_while_one_that_may_be_its_new_name_cannot_be_loaded() {
    let memory = tempfile::tempdir().unwrap();
    let broker = component("pubsub", &[(1, &json!({ "type": "pubsub.outrigger" }))]);
    let mut pod = Pod::start(memory.path(), &[]);
    pod.send(&[&broker, &saga("old", 1, "true")]).await;

    let report = pod.send(&[&broker, &invalid("Saga", "renamed")]).await;
    assert!(report.refusals["Saga/old"].contains("renamed to Saga/renamed"), "{report:?}");
    assert_eq!(pod.sagas(), ["old"]);
    pod.send(&[&broker]).await;
    pod.until(|| pod.sagas().is_empty()).await;
}

#[test]
fn changes_that_fail_alone_are_not_reported_before_they_were_tried_together() {
    let received = |names: &[&str]| {
        let offers =
            names.iter().map(|name| saga(name, 1, "true")).map(|it| (it.item.key.clone(), it));
        let set = Set { revision: 1, offers: offers.collect(), defaults: Vec::new() };
        Some(Arc::new(Received { connection: 0, set }))
    };

    let fail_next = |plan: &mut Plan| {
        let attempt = plan.next_attempt().unwrap();
        plan.fail(&attempt, &Rejection::of("Saga/other", "no"));
        (attempt.len(), plan.is_settled())
    };
    let mut plan = Plan::default();
    plan.aim_at(received(&["a"]));
    assert_eq!(fail_next(&mut plan), (1, true));

    plan.aim_at(received(&["a", "b"]));
    assert_eq!(fail_next(&mut plan), (1, false));
    assert_eq!(fail_next(&mut plan), (2, true));
    plan.aim_at(received(&["a", "b"]));
    assert!(plan.is_settled(), "a retry delays no report");
}

#[tokio::test]
async fn a_new_pod_waits_while_a_renamed_saga_would_leave_its_group() {
    let folder = tempfile::tempdir().unwrap();
    let broker = component("pubsub", &[(1, &json!({ "type": "pubsub.outrigger" }))]);
    let mut first = Pod::among(folder.path(), "first", &[]);
    first.send(&[&broker, &saga("old", 1, "true")]).await;
    first.until_rename_is_recognised().await;

    let mut new = Pod::among(folder.path(), "new", &[("OUTRIGGER__RESOURCES__STRICT", "true")]);
    let edited = saga("renamed", 1, "event.data.order > 1");
    let reason = new.send(&[&broker, &edited]).await.waits.unwrap();
    assert!(reason.contains("renamed: {old: NAME}"), "{reason}");
    assert_eq!(new.send(&[&broker, &saga("renamed", 2, "true")]).await.waits, None);
}

#[tokio::test]
async fn a_new_pod_keeps_to_the_actor_store_of_the_running_ones() {
    let folder = tempfile::tempdir().unwrap();
    let _first = Pod::with_actors(folder.path()).await;
    // Permission to leave the store changes nothing as long as it is not used.
    let mut allowed = Pod::among(folder.path(), "allowed", ALLOW_LEFTOVERS);
    allowed.send(&[&component("old", &[(1, &store("true"))])]).await;

    let other = component("statestore", &[(1, &store("false"))]);
    let unmarked = component("old", &[(2, &store("false")), (1, &store("true"))]);
    let mut pod = Pod::among(folder.path(), "new", &[]);
    assert!(pod.send(&[&other]).await.waits.unwrap().contains("their state in old"));
    let report = pod.send(&[&other, &unmarked]).await;
    assert!(report.refusals["Component/old"].contains("their state in old"), "{report:?}");
    assert_eq!(pod.generation("old"), 1);
}

#[tokio::test]
async fn actors_leave_their_store_only_on_request() {
    let folder = tempfile::tempdir().unwrap();
    let mut first = Pod::with_actors(folder.path()).await;
    let unmarked = component("old", &[(2, &store("false"))]);
    let other = component("other", &[(1, &store("false"))]);
    let report = first.send(&[&unmarked, &other]).await;
    assert!(report.refusals["Component/old"].contains("their state in old"), "{report:?}");

    let new = component("new", &[(1, &store("true"))]);
    let mut pods = Vec::new();
    for (name, variables, offers, starts) in [
        ("without", &[][..], &[][..], false),
        ("unasked", &[], &[&new], false),
        ("asked", ALLOW_LEFTOVERS, &[&new], true),
        ("later", &[], &[&new], true),
    ] {
        let mut pod = Pod::among(folder.path(), name, variables);
        assert_eq!(pod.send(offers).await.waits.is_none(), starts, "{name}");
        pods.push(pod);
    }
}
