//! The checks that the agent has for a registered service.

use crate::{
    agent::{AgentError, AgentRequest, quote},
    registration::Service,
};
use outrigger_resources::spellings::url::query_value;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

/// `consul maint` adds a failing check to the service, whose id starts with this.
const MAINTENANCE_PREFIX: &str = "_service_maintenance:";

/// The checks of one service, by id.
pub(crate) struct Checks(BTreeMap<String, Check>);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    status: String,
    #[serde(default)]
    output: String,
}

/// A check keeps calls away from an app that the runtime considers healthy.
#[derive(Debug, thiserror::Error)]
#[error("the app gets no calls, because the check {id} does not pass: {output}")]
pub struct FailingCheck {
    id: String,
    output: String,
}

impl Checks {
    /// Asks the agent of `service`. There are no checks if it does not have the service.
    pub(crate) async fn of(service: &Service) -> Result<Self, AgentError> {
        let filter = format!("ServiceID == {}", json!(service.id));
        let mut request = AgentRequest::get("/v1/agent/checks".to_owned());
        request.parameters.push(format!("filter={}", query_value(&filter)));
        let response = service.agent.send(request).await?;
        serde_json::from_slice(&response.body).map(Self).map_err(AgentError::Malformed)
    }

    pub(crate) fn has_maintenance(&self) -> bool {
        self.0.keys().any(|id| id.starts_with(MAINTENANCE_PREFIX))
    }

    /// The first check that has run and failed. One that has not run yet is critical too, but has no output.
    pub(crate) fn failing(&self) -> Option<FailingCheck> {
        let (id, check) = self.0.iter().find(|(id, check)| {
            check.status != "passing"
                && !check.output.is_empty()
                && !id.starts_with(MAINTENANCE_PREFIX)
        })?;
        Some(FailingCheck { id: id.clone(), output: quote(check.output.as_bytes(), None) })
    }
}
