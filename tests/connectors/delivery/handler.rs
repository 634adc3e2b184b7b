//! The app's code, which is the same behind every receiver.

use serde_json::Value;
use std::sync::{Arc, Mutex};

/// One execution of the handler.
#[derive(Clone, Debug)]
pub(super) struct Execution {
    /// The member `name` of the event's data.
    pub(super) name: String,
    pub(super) data: Value,
    /// The version of the app.
    pub(super) version: String,
    pub(super) has_succeeded: bool,
}

#[derive(Default)]
struct State {
    executions: Vec<Execution>,
    failing: Option<String>,
}

#[derive(Clone, Default)]
pub(super) struct Handler(Arc<Mutex<State>>);

impl Handler {
    /// Records an execution, and returns whether it has succeeded.
    pub(super) fn handle(&self, version: &str, data: &Value) -> bool {
        let mut state = self.0.lock().unwrap();
        let name = data["name"].as_str().unwrap_or_default().to_owned();
        let has_succeeded = state.failing.as_ref() != Some(&name);
        let version = version.to_owned();
        state.executions.push(Execution { name, data: data.clone(), version, has_succeeded });
        has_succeeded
    }

    /// Makes the event of this name fail, and no other.
    pub(super) fn fail(&self, name: Option<&str>) {
        self.0.lock().unwrap().failing = name.map(str::to_owned);
    }

    pub(super) fn executions(&self) -> Vec<Execution> {
        self.0.lock().unwrap().executions.clone()
    }

    /// The successful executions for the events whose names begin with `prefix`.
    pub(super) fn handled(&self, prefix: &str) -> Vec<Execution> {
        let mut executions = self.executions();
        executions.retain(|it| it.has_succeeded && it.name.starts_with(prefix));
        executions
    }
}
