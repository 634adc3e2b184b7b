//! Keeps the agent's entry for one app current, from when the app listens until it leaves.
//!
//! Each round compares what is wanted with what was last sent, and then checks that the agent still has it. So the same code
//! handles the start, a reload, and an agent that was down or has lost its state.

use crate::{
    agent::{AgentError, AgentRequest},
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
    Failing(AgentError),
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
        let pause = if matches!(standing, Standing::Failing(_)) {
            backoff.wait(world)
        } else {
            backoff.reset();
            world.sleep(REPORT_INTERVAL)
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
    /// Whether the agent has accepted that definition.
    is_accepted: bool,
}

impl Registrar {
    async fn update(
        &mut self,
        wanted: Option<Service>,
        status: AppStatus,
    ) -> Result<Standing, AgentError> {
        if let Some(sent) = self.sent.take() {
            let successor = wanted.as_ref().filter(|wanted| replaces(wanted, &sent));
            self.is_accepted &= successor.is_some_and(|next| next.definition == sent.definition);
            if successor.is_none() {
                log_left_behind(&sent, deregister(&sent).await);
            }
        }
        let Some(wanted) = wanted else { return Ok(Standing::Unregistered) };
        let service = self.sent.insert(wanted);

        if self.is_accepted {
            match confirm(service, status).await {
                Ok(()) => return Ok(Standing::Registered),
                // Depending on its version, an agent that has lost the service responds with 404 or 500.
                Err(AgentError::Refused { .. }) => self.is_accepted = false,
                Err(error) => return Err(error),
            }
        }
        register(service).await?;
        self.is_accepted = true;
        confirm(service, status).await?;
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

async fn register(service: &Service) -> Result<(), AgentError> {
    let path = "/v1/agent/service/register".to_owned();
    let mut request = AgentRequest::put(path, Some(service.definition.clone()));
    // Otherwise a check that a reload has removed would stay, and fail.
    request.parameters.push("replace-existing-checks=true".to_owned());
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
