//! The server's part in the watchdog: the liveness probe of the app, and the reports of restarts and of stalls of the runtime.

use super::app::note_restart;
use crate::{
    app_service::{self, ProbeError},
    host::Host,
    problem::{ListedProblem, Severity},
};
use http::Request;
use outrigger_calls::{Probe, body, http_probe};
use outrigger_kernel::Wall;
use parking_lot::{Mutex, MutexGuard};
use std::{sync::Arc, time::Duration};

/// How long a restart or a stall is listed as a problem.
const LISTED_FOR: Duration = Duration::from_secs(60 * 60);

/// Why an app's process is started again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartReason {
    /// It has exited by itself.
    Exit,
    /// Its liveness probe has stopped succeeding.
    Hang,
    /// Its liveness probe has never succeeded.
    Start,
    /// It has exceeded its memory limit.
    Memory,
}

impl RestartReason {
    fn label(self) -> &'static str {
        match self {
            Self::Exit => "exit",
            Self::Hang => "hang",
            Self::Start => "start",
            Self::Memory => "memory",
        }
    }
}

/// The latest incident of each kind.
#[derive(Default)]
struct Incidents {
    restart: Option<Incident>,
    stall: Option<Incident>,
}

struct Incident {
    at: Wall,
    cause: String,
}

fn incidents_of(host: &Host) -> MutexGuard<'_, Incidents> {
    let incidents: &Mutex<Incidents> = host.part().get_or_init(Mutex::default);
    incidents.lock()
}

/// Records that the app's process is started again. `cause` is a sentence for `outrigger doctor`.
pub fn report_restart(host: &Host, reason: RestartReason, cause: String) {
    host.metrics.restarted(reason.label());
    if reason != RestartReason::Exit {
        incidents_of(host).restart = Some(Incident { at: host.world.wall(), cause: cause.clone() });
    }
    note_restart(host, cause);
}

/// Records that the runtime has run no task for at least `length`, and runs them again now.
pub fn report_stall(host: &Host, length: Duration) {
    host.metrics.stalled();
    let cause = format!("it ran none of its tasks for at least {} seconds", length.as_secs());
    incidents_of(host).stall = Some(Incident { at: host.world.wall().minus(length), cause });
}

/// The recent incidents.
pub(super) fn problems(host: &Host) -> Vec<ListedProblem> {
    let app = host.storage_name();
    let incidents = incidents_of(host);
    let listed = |incident: Option<&Incident>, kind: &str, what: String| {
        let incident =
            incident.filter(|incident| host.world.wall().since(incident.at) < LISTED_FOR)?;
        let problem = ListedProblem::new(Severity::Warning, kind, &app, what);
        Some(problem.since(incident.at).cause(incident.cause.as_str()).next("outrigger list"))
    };

    let restart = format!("the watchdog has restarted an instance of {app}");
    let restart = listed(incidents.restart.as_ref(), "app-restarted", restart);
    let stall = format!("a runtime of {app} has stalled");
    let stall = listed(incidents.stall.as_ref(), "runtime-stalled", stall);
    restart.into_iter().chain(stall).collect()
}

/// A probe of whether the app still responds; `None` if it has no channel. Over HTTP it asks for `path`, and with
/// `needs_success` the status must be 2xx. Otherwise an error of the app is a response too.
#[must_use]
pub fn liveness_probe(host: &Host, path: String, needs_success: bool) -> Option<Probe> {
    let channel = Arc::clone(host.app.as_ref()?);
    if host.settings.app.is_grpc() {
        return Some(Box::new(move |deadline| {
            let channel = Arc::clone(&channel);
            Box::pin(async move {
                match app_service::probe(&channel, deadline).await {
                    Ok(()) | Err(ProbeError::Status(_)) => Ok(()),
                    Err(error) => Err(error.into()),
                }
            })
        }));
    }
    if needs_success {
        return Some(http_probe(&channel, path));
    }

    Some(Box::new(move |deadline| {
        let channel = Arc::clone(&channel);
        let request = Request::get(&*path).body(body::empty());
        Box::pin(async move {
            channel.probe(request?, deadline).await?;
            Ok(())
        })
    }))
}
