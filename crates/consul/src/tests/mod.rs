//! Tests against an agent in memory, in simulated time. Those against a real agent are in `tests/connectors/consul.rs`.

mod lookups;
mod registrar;
mod settings;

use crate::{
    Consul, Instance, SettingsError,
    agent::{Agent, AgentError, AgentRequest, AgentResponse},
    settings::Settings,
};
use http::StatusCode;
use outrigger_calls::Base;
use outrigger_command::Environment;
use outrigger_kernel::{BoxFuture, World};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::watch;

#[derive(Debug)]
struct FakeAgent {
    base: Base,
    state: Mutex<AgentState>,
    /// The index of the catalog.
    index: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct AgentState {
    condition: Condition,
    /// What every lookup finds.
    entries: Vec<Value>,
    is_filtered: bool,
    /// The registered definitions by id, and the status of their checks.
    services: BTreeMap<String, Value>,
    checks: BTreeMap<String, String>,
    /// The checks that the agent lists, by id. A registration that replaces checks clears them.
    listed_checks: BTreeMap<String, Value>,
    /// The path and the parameters of each request.
    requests: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Condition {
    #[default]
    Up,
    Down,
    Hung,
}

impl FakeAgent {
    fn set_catalog(&self, index: u64, entries: Vec<Value>) {
        self.state.lock().entries = entries;
        self.index.send_replace(index);
    }

    fn requests_with(&self, part: &str) -> usize {
        self.state.lock().requests.iter().filter(|request| request.contains(part)).count()
    }

    fn respond(&self, request: AgentRequest) -> Option<AgentResponse> {
        let mut state = self.state.lock();
        let body = request.body.unwrap_or_default();
        let (operation, name) = request.path.rsplit_once('/')?;
        match operation {
            "/v1/health/service" => {
                let body = serde_json::to_vec(&state.entries).unwrap().into();
                let index = Some(*self.index.borrow());
                return Some(AgentResponse { index, is_filtered: state.is_filtered, body });
            }
            "/v1/agent" if name == "checks" => {
                let body = serde_json::to_vec(&state.listed_checks).unwrap().into();
                return Some(AgentResponse { body, ..AgentResponse::default() });
            }
            "/v1/agent/service" if name == "register" => {
                if request.parameters.iter().any(|given| given == "replace-existing-checks=true") {
                    state.listed_checks.clear();
                }
                state.services.insert(body["id"].as_str()?.to_owned(), body.clone());
            }
            "/v1/agent/service" if state.services.contains_key(name) => {}
            "/v1/agent/service/deregister" => {
                state.services.remove(name)?;
            }
            "/v1/agent/check/update" => {
                state.services.values().find(|service| service["checks"][0]["checkID"] == name)?;
                state.checks.insert(name.to_owned(), body["Status"].as_str()?.to_owned());
            }
            _ => return None,
        }
        Some(AgentResponse::default())
    }
}

impl Agent for FakeAgent {
    fn base(&self) -> &Base {
        &self.base
    }

    fn send(&self, request: AgentRequest) -> BoxFuture<'_, Result<AgentResponse, AgentError>> {
        Box::pin(async move {
            let target = format!("{}?{}", request.path, request.parameters.join("&"));
            self.state.lock().requests.push(target);
            let condition = self.state.lock().condition;
            match condition {
                Condition::Up => {}
                Condition::Hung => std::future::pending().await,
                Condition::Down => {
                    let agent = self.base.as_str().to_owned();
                    return Err(AgentError::Unreachable { agent, cause: "refused".into() });
                }
            }

            let waited_on: Option<u64> = request
                .parameters
                .iter()
                .find_map(|parameter| parameter.strip_prefix("index=")?.parse().ok());
            if let Some(waited_on) = waited_on {
                let mut index = self.index.subscribe();
                index.wait_for(|index| (*index).max(1) != waited_on).await.unwrap();
            }
            let status = StatusCode::NOT_FOUND;
            self.respond(request).ok_or(AgentError::Refused { status, text: String::new() })
        })
    }
}

fn read(given: Value, variables: &[(&str, &str)]) -> Result<Settings, SettingsError> {
    let Value::Object(given) = given else { panic!("{given} is not a mapping") };
    Settings::read(given, None, &Environment::of(variables))
}

struct Fixture {
    world: Arc<SimWorld>,
    agent: Arc<FakeAgent>,
}

impl Fixture {
    fn new() -> Self {
        Self::with_agent_at("http://127.0.0.1:1")
    }

    fn with_agent_at(url: &str) -> Self {
        let base = Base::parse(url).unwrap();
        let agent = FakeAgent { base, state: Mutex::default(), index: watch::Sender::new(1) };
        Self { world: SimWorld::new(1), agent: Arc::new(agent) }
    }

    fn consul(&self, given: Value) -> Consul {
        let agent = Arc::clone(&self.agent);
        let world = Arc::clone(&self.world);
        Consul::with_agent(read(given, &[]).unwrap(), agent, world)
    }

    fn set_condition(&self, condition: Condition) {
        self.agent.state.lock().condition = condition;
    }

    async fn seconds(&self, seconds: u64) {
        self.world.sleep(Duration::from_secs(seconds)).await;
    }

    /// Lets the other tasks do what needs no time.
    async fn settle(&self) {
        self.world.sleep(Duration::from_millis(10)).await;
    }
}

fn instance() -> Instance {
    Instance {
        app_id: "shop".to_owned(),
        namespace: "prod".to_owned(),
        host: None,
        peer_listener: Some(([10, 0, 0, 1], 50_002).into()),
        http_port: 3500,
        grpc_port: 50_001,
        metrics_port: Some(9090),
    }
}
