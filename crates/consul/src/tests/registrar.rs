//! What an app is registered as, and how its entry follows the app, reloads and the agent.

use super::{Condition, Fixture, instance};
use crate::{AppStatus, Instance, Registration, RegistrationError, Standing, keep_registered};
use outrigger_kernel::World;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::watch;

const ID: &str = "shop-10.0.0.1-3500";
const HEALTHY: AppStatus = AppStatus::Listening { port: 8080, is_healthy: true };

/// An app whose registrar runs.
struct App {
    fixture: Fixture,
    state: Arc<Mutex<AppState>>,
    changes: watch::Sender<u64>,
}

struct AppState {
    registration: Option<Arc<Registration>>,
    status: AppStatus,
    standing: Standing,
    has_ended: bool,
}

impl App {
    async fn start(given: Value) -> Self {
        let state = AppState {
            registration: None,
            status: AppStatus::NotListening,
            standing: Standing::Unregistered,
            has_ended: false,
        };
        let state = Arc::new(Mutex::new(state));
        let app = Self { fixture: Fixture::new(), state, changes: watch::Sender::new(0) };

        let world = Arc::clone(&app.fixture.world);
        let state = Arc::clone(&app.state);
        let changes = app.changes.subscribe();
        let task = async move {
            let wanted = || {
                let state = state.lock();
                (state.registration.clone(), state.status)
            };
            let report = |standing| state.lock().standing = standing;
            keep_registered(&*world, changes, wanted, report).await;
            state.lock().has_ended = true;
        };
        drop(app.fixture.world.spawn("registrar", Box::pin(task)));
        app.configure(given).await;
        app
    }

    async fn configure(&self, given: Value) {
        let registration = self.fixture.consul(given).registration(instance()).unwrap();
        self.state.lock().registration = registration.map(Arc::new);
        self.announce().await;
    }

    async fn set_status(&self, status: AppStatus) {
        self.state.lock().status = status;
        self.announce().await;
    }

    async fn announce(&self) {
        self.changes.send_modify(|number| *number += 1);
        self.fixture.settle().await;
    }

    fn service_ids(&self) -> Vec<String> {
        self.fixture.agent.state.lock().services.keys().cloned().collect()
    }

    fn list_critical_check(&self, id: &str, output: &str) {
        let check = json!({ "Status": "critical", "Output": output });
        self.fixture.agent.state.lock().listed_checks.insert(id.to_owned(), check);
    }

    fn listed_checks(&self) -> Vec<String> {
        self.fixture.agent.state.lock().listed_checks.keys().cloned().collect()
    }

    fn check(&self) -> String {
        self.fixture.agent.state.lock().checks[&format!("daprHealth:{ID}")].clone()
    }
}

#[tokio::test(start_paused = true)]
async fn the_check_follows_the_app() {
    let app = App::start(json!({ "selfRegister": true })).await;
    assert!(app.service_ids().is_empty(), "it does not listen yet");

    for (status, check) in [
        (HEALTHY, "passing"),
        (AppStatus::Listening { port: 8080, is_healthy: false }, "critical"),
        (HEALTHY, "passing"),
        (AppStatus::NotListening, "critical"),
        (HEALTHY, "passing"),
    ] {
        app.set_status(status).await;
        assert_eq!(app.check(), check, "{status:?}");
    }
    let reports = app.fixture.agent.requests_with("check/update");
    app.fixture.seconds(15).await;
    assert_eq!(app.fixture.agent.requests_with("check/update"), reports + 3);
    assert_eq!(app.fixture.agent.requests_with("/register"), 1);

    app.set_status(AppStatus::Leaving).await;
    assert_eq!(app.service_ids(), [ID]);
    assert_eq!(app.check(), "critical");
    assert!(app.state.lock().has_ended);
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_was_down_or_has_lost_the_service_gets_it() {
    let own_check = json!({ "selfRegister": true, "selfDeregister": true });
    let given_check =
        json!({ "selfRegister": true, "selfDeregister": true, "checks": [{ "tcp": "a:1" }] });
    for given in [own_check, given_check] {
        let app = App::start(given).await;
        app.fixture.set_condition(Condition::Down);
        app.set_status(HEALTHY).await;
        app.fixture.seconds(600).await;
        assert!(matches!(app.state.lock().standing, Standing::Failing(_)));

        // Within a second, so that callers do not drop an instance whose check has expired meanwhile.
        app.fixture.set_condition(Condition::Up);
        app.fixture.seconds(1).await;
        assert_eq!(app.service_ids(), [ID]);
        assert!(matches!(app.state.lock().standing, Standing::Registered));

        app.fixture.agent.state.lock().services.clear();
        app.fixture.seconds(6).await;
        assert_eq!(app.service_ids(), [ID]);

        app.set_status(AppStatus::Leaving).await;
        assert!(app.service_ids().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_reload_changes_moves_or_removes_the_service() {
    let app = App::start(json!({ "selfRegister": true })).await;
    app.set_status(HEALTHY).await;

    app.configure(json!({ "selfRegister": true, "tags": ["new"] })).await;
    assert_eq!(app.fixture.agent.state.lock().services[ID]["tags"], json!(["new"]));
    assert_eq!(app.fixture.agent.requests_with("deregister"), 0);

    app.configure(json!({ "advancedRegistration": { "name": "shop", "id": "other" } })).await;
    assert_eq!(app.service_ids(), ["other"]);
    app.configure(json!({})).await;
    assert!(app.service_ids().is_empty());
    assert!(matches!(app.state.lock().standing, Standing::Unregistered));
}

#[tokio::test(start_paused = true)]
async fn a_start_and_a_reload_keep_the_maintenance_and_old_checks_go_after_it() {
    let maintenance = format!("_service_maintenance:{ID}");
    let app = App::start(json!({ "selfRegister": true })).await;
    app.list_critical_check(&maintenance, "");
    app.list_critical_check("old", "refused");

    app.set_status(HEALTHY).await;
    app.configure(json!({ "selfRegister": true, "tags": ["new"] })).await;
    app.fixture.seconds(60).await;
    assert_eq!(app.fixture.agent.state.lock().services[ID]["tags"], json!(["new"]));
    assert_eq!(app.listed_checks(), [maintenance.as_str(), "old"]);
    assert_eq!(app.fixture.agent.requests_with("/register"), 2);

    app.fixture.agent.state.lock().listed_checks.remove(&maintenance);
    app.fixture.seconds(6).await;
    assert!(app.listed_checks().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_configured_check_that_fails_for_a_healthy_app_is_reported() {
    let app = App::start(json!({ "selfRegister": true, "checks": [{ "tcp": "a:1" }] })).await;
    let failure = || match &app.state.lock().standing {
        Standing::Failing(error) => Some(error.to_string()),
        Standing::Registered | Standing::Unregistered => None,
    };
    app.set_status(HEALTHY).await;

    app.list_critical_check("port", "");
    app.fixture.seconds(6).await;
    assert_eq!(failure(), None, "it has not run yet");

    app.list_critical_check("port", "dial tcp a:1: refused");
    app.fixture.seconds(6).await;
    assert!(failure().unwrap().ends_with("port does not pass: dial tcp a:1: refused"));
    assert_eq!(app.fixture.agent.requests_with("/register"), 1);

    app.set_status(AppStatus::Listening { port: 8080, is_healthy: false }).await;
    assert_eq!(failure(), None, "the check is right");
}

#[tokio::test(start_paused = true)]
async fn a_hung_agent_delays_a_shutdown_by_a_second() {
    let app = App::start(json!({ "selfRegister": true, "selfDeregister": true })).await;
    app.set_status(HEALTHY).await;
    app.fixture.set_condition(Condition::Hung);
    app.fixture.seconds(6).await;

    app.set_status(AppStatus::Leaving).await;
    assert!(!app.state.lock().has_ended);
    app.fixture.seconds(1).await;
    assert!(app.state.lock().has_ended);
}

#[tokio::test]
async fn variables_are_filled_in() {
    let consul = Fixture::new().consul(json!({ "advancedRegistration": {
        "Name": "${APP_ID}",
        "port": "${APP_PORT}",
        "address": "${HOST_ADDRESS}",
        "check": { "HTTP": "http://${HOST_ADDRESS}:${DAPR_HTTP_PORT}/v1.0/healthz", "interval": "15s" },
        "meta": { "METRICS": "${DAPR_METRICS_PORT}", "shard": 7 },
        "weights": { "passing": 3 },
    } }));
    let service = consul.registration(instance()).unwrap().unwrap().service(8080);
    let expected = json!({
        "id": ID,
        "name": "shop",
        "port": 8080,
        "address": "10.0.0.1",
        "checks": [{ "http": "http://10.0.0.1:3500/v1.0/healthz", "interval": "15s" }],
        "meta": { "METRICS": "9090", "shard": "7", "DAPR_PORT": "50002", "OUTRIGGER_NAMESPACE": "prod" },
        "tags": [],
        "weights": { "passing": 3 },
    });
    assert_eq!(service.definition, expected);
    assert_eq!(service.own_check, None);
}

#[tokio::test]
async fn only_an_address_that_other_hosts_can_reach_is_registered() {
    let address = |agent: &str, given: &Value, listened: &str, chosen: Option<&str>| {
        let consul = Fixture::with_agent_at(agent).consul(given.clone());
        let peer_listener = listened.parse().ok();
        let instance = Instance { peer_listener, host: chosen.map(str::to_owned), ..instance() };
        let registration = consul.registration(instance);
        registration.map(|made| made.unwrap().service(1).definition["address"].clone())
    };
    let local = "http://localhost:1";
    let remote = "http://consul.example:1";
    let plain = json!({ "selfRegister": true });
    let with_variable = json!({ "selfRegister": true, "tags": ["${HOST_ADDRESS}"] });
    let with_address = json!({ "advancedRegistration": { "name": "a", "address": "a.example" } });
    let loopback = || Err(RegistrationError::Loopback([127, 0, 0, 1].into()));

    for (agent, given, listened, chosen, expected) in [
        (remote, &plain, "10.0.0.1:1", None, Ok(json!("10.0.0.1"))),
        (remote, &plain, "0.0.0.0:1", Some("10.0.0.2"), Ok(json!("10.0.0.2"))),
        (remote, &with_address, "0.0.0.0:1", Some("10.0.0.2"), Ok(json!("a.example"))),
        (local, &plain, "0.0.0.0:1", None, Ok(Value::Null)),
        (local, &plain, "127.0.0.1:1", Some("127.0.0.1"), Ok(json!("127.0.0.1"))),
        (local, &plain, "127.0.0.1:1", None, loopback()),
        (local, &plain, "127.0.0.1:1", Some("10.0.0.2"), loopback()),
        (local, &plain, "", None, Err(RegistrationError::NoPeerPort)),
        (remote, &plain, "0.0.0.0:1", None, Err(RegistrationError::UnknownAddress)),
        (local, &plain, "0.0.0.0:1", Some("0.0.0.0"), Err(RegistrationError::UnknownAddress)),
        (local, &with_variable, "0.0.0.0:1", None, Err(RegistrationError::UnknownAddress)),
    ] {
        assert_eq!(address(agent, given, listened, chosen), expected, "{listened} {chosen:?}");
    }
}
