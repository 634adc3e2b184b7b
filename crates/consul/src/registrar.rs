//! Keeps the agent's entry for one app current, from when the app listens until it leaves.
//!
//! Each round compares what is wanted with what was last sent, and then checks that the agent still has it. So the same code
//! handles the start, a reload, and an agent that was down or has lost its state.

use crate::{
    agent::{AgentError, AgentRequest},
    checks::{Checks, FailingCheck},
    registration::{Registration, Service},
};
use outrigger_kernel::World;
use outrigger_resilience::LoopBackoff;
use outrigger_resources::spellings::url::segment;
use serde_json::json;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// The time between two rounds: a third of the check's TTL.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The first pause after a failed round.
const RETRY_MIN: Duration = Duration::from_millis(500);
/// The longest that an agent can delay a shutdown.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);

/// What the runtime knows about its app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppStatus {
    /// It has not started yet, or is being restarted.
    NotListening,
    /// It accepts connections.
    Listening {
        /// Its own port.
        port: u16,
        /// Whether it is healthy and ready.
        is_healthy: bool,
    },
    /// It is shutting down.
    Leaving,
}

/// The result of a round.
#[derive(Debug)]
pub enum Standing {
    /// There is nothing to register.
    Unregistered,
    /// The agent has the service and its health.
    Registered,
    /// The round has failed, and will be repeated.
    Failing(RoundError),
}

/// Why other hosts may not find the app.
#[derive(Debug, thiserror::Error)]
pub enum RoundError {
    /// A request has failed.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// The agent has the service, but one of the configured checks fails.
    #[error(transparent)]
    Check(FailingCheck),
}

/// Registers an app as `wanted` says, and returns once it has left. `changes` signals that `wanted` may say something else.
pub async fn keep_registered(
    world: &dyn World,
    mut changes: watch::Receiver<u64>,
    wanted: impl Fn() -> (Option<Arc<Registration>>, AppStatus),
    mut report: impl FnMut(Standing),
) {
    let rounds = Box::pin(run_rounds(world, changes.clone(), &wanted, &mut report));
    let overdue = async {
        while !matches!(wanted(), (_, AppStatus::Leaving)) && changes.changed().await.is_ok() {}
        world.sleep(LEAVE_WITHIN).await;
    };
    tokio::select! {
        biased;
        () = rounds => {}
        () = overdue => {
            tracing::warn!("the Consul agent does not respond, so the app may stay registered until its check fails");
        }
    }
    report(Standing::Unregistered);
}

async fn run_rounds(
    world: &dyn World,
    mut changes: watch::Receiver<u64>,
    wanted: &impl Fn() -> (Option<Arc<Registration>>, AppStatus),
    report: &mut impl FnMut(Standing),
) {
    let mut registrar = Registrar::default();
    let mut backoff = LoopBackoff::new(RETRY_MIN, REPORT_INTERVAL);
    let mut app_port = None;
    loop {
        changes.mark_unchanged();
        let (registration, status) = wanted();
        match status {
            AppStatus::Leaving => break,
            AppStatus::Listening { port, .. } => app_port = Some(port),
            // An app that has listened before keeps its entry, with a failing check.
            AppStatus::NotListening => {}
        }

        // A change does not cancel a round: a registration that was still on its way could arrive after the deregistration.
        let service = registration.zip(app_port).map(|(wanted, port)| wanted.service(port));
        let standing = registrar.update(service, status).await.unwrap_or_else(Standing::Failing);
        let pause = match standing {
            // An agent that returns after the check's TTL lists the app as unhealthy until the next report. That has to
            // come before callers, who want to see it twice, drop the instance.
            Standing::Failing(RoundError::Agent(AgentError::Unreachable { .. })) => {
                backoff.reset();
                world.sleep(RETRY_MIN)
            }
            Standing::Failing(_) => backoff.wait(world),
            Standing::Registered | Standing::Unregistered => {
                backoff.reset();
                world.sleep(REPORT_INTERVAL)
            }
        };
        report(standing);

        tokio::select! {
            biased;
            Ok(()) = changes.changed() => {}
            () = pause => {}
        }
    }

    registrar.leave().await;
}

#[derive(Default)]
struct Registrar {
    /// The service that the agent may have.
    sent: Option<Service>,
    acceptance: Acceptance,
}

/// What the agent has made of the definition that was sent.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Acceptance {
    /// It may not have it.
    #[default]
    Unknown,
    /// It has added the definition's checks to those that it had, because the service is in maintenance.
    Merged,
    /// It has the definition, and no checks of an earlier one.
    Exact,
}

impl Registrar {
    async fn update(
        &mut self,
        wanted: Option<Service>,
        status: AppStatus,
    ) -> Result<Standing, RoundError> {
        if let Some(sent) = self.sent.take() {
            let successor = wanted.as_ref().filter(|wanted| replaces(wanted, &sent));
            if successor.is_none_or(|next| next.definition != sent.definition) {
                self.acceptance = Acceptance::Unknown;
            }
            if successor.is_none() {
                log_left_behind(&sent, deregister(&sent).await);
            }
        }
        let Some(wanted) = wanted else { return Ok(Standing::Unregistered) };
        let service = self.sent.insert(wanted);

        if self.acceptance != Acceptance::Unknown {
            match confirm(service, status).await {
                Ok(()) => {}
                // Depending on its version, an agent that has lost the service responds with 404 or 500.
                Err(AgentError::Refused { .. }) => self.acceptance = Acceptance::Unknown,
                Err(error) => return Err(error.into()),
            }
        }

        if self.acceptance != Acceptance::Exact {
            // The checks of an earlier definition must go, or they would fail forever. But the agent would remove the check
            // of `consul maint` with them, so they stay until the maintenance is over.
            let is_in_maintenance = Checks::of(service).await?.has_maintenance();
            let possible = if is_in_maintenance { Acceptance::Merged } else { Acceptance::Exact };
            if self.acceptance != possible {
                register(service, possible).await?;
                self.acceptance = possible;
                confirm(service, status).await?;
            }
        }

        // A configured check that can never pass, such as one of a port that the agent cannot reach, would go unnoticed.
        if service.own_check.is_none()
            && matches!(status, AppStatus::Listening { is_healthy: true, .. })
            && let Some(failing) = Checks::of(service).await?.failing()
        {
            return Err(RoundError::Check(failing));
        }
        Ok(Standing::Registered)
    }

    async fn leave(self) {
        let Some(service) = self.sent else { return };
        if service.is_removed_at_shutdown {
            log_left_behind(&service, deregister(&service).await);
        } else if service.own_check.is_some() {
            log_left_behind(&service, confirm(&service, AppStatus::Leaving).await);
        }
    }
}

/// Whether registering `next` overwrites `previous`.
fn replaces(next: &Service, previous: &Service) -> bool {
    next.id == previous.id && next.agent.base().as_str() == previous.agent.base().as_str()
}

async fn register(service: &Service, acceptance: Acceptance) -> Result<(), AgentError> {
    let path = "/v1/agent/service/register".to_owned();
    let mut request = AgentRequest::put(path, Some(service.definition.clone()));
    if acceptance == Acceptance::Exact {
        request.parameters.push("replace-existing-checks=true".to_owned());
    }
    service.agent.send(request).await.map(drop)
}

/// Reports `status` to the runtime's own check, or only asks for the service. Fails if the agent does not have it.
async fn confirm(service: &Service, status: AppStatus) -> Result<(), AgentError> {
    let (verdict, reason) = match status {
        AppStatus::Listening { is_healthy: true, .. } => ("passing", "The app is healthy."),
        AppStatus::Listening { .. } => ("critical", "The app is unhealthy or not ready."),
        AppStatus::NotListening => ("critical", "The app is not listening."),
        AppStatus::Leaving => ("critical", "The runtime has shut down."),
    };
    let request = match &service.own_check {
        Some(check) => {
            let path = format!("/v1/agent/check/update/{}", segment(check));
            AgentRequest::put(path, Some(json!({ "Status": verdict, "Output": reason })))
        }
        None => AgentRequest::get(format!("/v1/agent/service/{}", segment(&service.id))),
    };
    service.agent.send(request).await.map(drop)
}

async fn deregister(service: &Service) -> Result<(), AgentError> {
    let path = format!("/v1/agent/service/deregister/{}", segment(&service.id));
    service.agent.send(AgentRequest::put(path, None)).await.map(drop)
}

/// A failed withdrawal is not repeated. The entry is then like that of a crashed runtime.
fn log_left_behind(service: &Service, withdrawal: Result<(), AgentError>) {
    if let Err(error) = withdrawal {
        let id = &service.id;
        tracing::warn!("the service {id} may stay in Consul until its check fails: {error}");
    }
}
