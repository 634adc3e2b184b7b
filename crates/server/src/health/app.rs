//! The periodic health check of the app, over HTTP or gRPC, with its metrics, and the problem of an app that takes no work.

use crate::{
    app_service,
    host::Host,
    problem::{ListedProblem, Severity},
};
use outrigger_calls::{AppHealth, Probe, ProbeSettings, http_probe};
use outrigger_kernel::Wall;
use parking_lot::{Mutex, MutexGuard};
use std::{sync::Arc, time::Duration};

/// How long an app may take to start before that is a problem.
const START_WITHIN: Duration = Duration::from_secs(30);
/// How many restarts are a problem, if each run between them was short.
const RESTARTS_LISTED_FROM: u32 = 3;
/// A run is short if it lasts less than this. The problem is listed for as long after the last restart.
const SHORT_RUN: Duration = Duration::from_secs(60);

/// What the probes of the app have found.
#[derive(Default)]
struct ProbeHistory {
    last_success: Option<Wall>,
    /// Why a later one has failed. A probe that is cancelled for its timeout leaves no reason.
    failure: Option<String>,
    restarts: Option<Restarts>,
}

/// Restarts of the app's process in short succession.
struct Restarts {
    count: u32,
    first: Wall,
    last: Wall,
    cause: String,
}

/// Notes that the app's process has ended, as `cause` says, and is started again.
pub fn note_restart(host: &Host, cause: String) {
    let last = host.world.wall();
    let restarts = &mut history_of(host).restarts;
    let earlier = restarts.take().filter(|restarts| last.since(restarts.last) < SHORT_RUN);
    let (count, first) =
        earlier.map_or((1, last), |earlier| (earlier.count.saturating_add(1), earlier.first));
    *restarts = Some(Restarts { count, first, last, cause });
}

fn history_of(host: &Host) -> MutexGuard<'_, ProbeHistory> {
    let history: &Mutex<ProbeHistory> = host.part().get_or_init(Mutex::default);
    history.lock()
}

/// The problem of an app that keeps ending, does not listen, fails its health check, or says that it is not ready.
pub(super) fn problem(host: &Host) -> Option<ListedProblem> {
    let app = host.storage_name();
    let history = history_of(host);
    let is_long_ago = |time: &Wall| host.world.wall().since(*time) >= START_WITHIN;
    let of = |severity, what: &str| {
        ListedProblem::new(severity, "app-unready", &app, format!("an instance of {app} {what}"))
    };
    let is_recent = |restarts: &&Restarts| host.world.wall().since(restarts.last) < SHORT_RUN;
    let restarts = history
        .restarts
        .as_ref()
        .filter(is_recent)
        .filter(|restarts| restarts.count >= RESTARTS_LISTED_FROM);
    let problem = if let Some(Restarts { count, first, cause, .. }) = restarts {
        of(Severity::Error, &format!("has been restarted {count} times")).since(*first).cause(cause)
    } else if history.last_success.is_none() && !is_long_ago(&host.started) {
        return None;
    } else if !host.health.has_been_ready() {
        let address = &host.settings.app.address;
        let port = host.settings.app.port?;
        of(Severity::Error, "has not started")
            .since(host.started)
            .cause(format!("nothing listens on {address}:{port}; is --app-port right?"))
    } else if let Some(since) = host.app.as_ref()?.closed_since().filter(is_long_ago) {
        of(Severity::Error, "has stopped listening")
            .since(since)
            .cause("its port refuses connections, and work waits for it")
    } else if !host.health.is_ready() || host.app.as_ref()?.is_healthy() {
        return None;
    } else if host.metadata.profile().borrow().ready {
        of(Severity::Error, "fails its health check")
            .since(history.last_success.unwrap_or(host.started))
            .cause(history.failure.as_deref().unwrap_or("no answer in time"))
    } else {
        of(Severity::Warning, "takes no calls").cause("it has reported that it is not ready")
    };
    Some(problem.next("outrigger list"))
}

/// Starts the app's health check; `None` if the settings have none. Dropping the result stops the check.
///
/// The app is unhealthy until its first successful probe. While it is, calls to it are refused, and subscriptions that
/// watch its health ([`AppHealth::subscribe`]) are paused.
#[must_use]
pub fn watch_app(host: &Arc<Host>) -> Option<AppHealth> {
    let check = host.settings.app.health.as_ref()?;
    let channel = host.app.as_ref()?;
    let settings = ProbeSettings {
        interval: check.interval,
        timeout: check.timeout,
        threshold: check.threshold,
    };
    let probe: Probe = if host.settings.app.is_grpc() {
        let channel = Arc::clone(channel);
        Box::new(move |deadline| {
            let channel = Arc::clone(&channel);
            Box::pin(async move { Ok(app_service::probe(&channel, deadline).await?) })
        })
    } else {
        let slash = if check.path.starts_with('/') { "" } else { "/" };
        http_probe(channel, format!("{slash}{}", check.path))
    };

    let counting = Arc::clone(host);
    let counted = Box::new(move |deadline| {
        let host = Arc::clone(&counting);
        let result = probe(deadline);
        Box::pin(async move {
            let started = host.world.mono();
            let result = result.await;
            host.metrics.probed(result.is_ok(), host.world.mono().since(started));
            let mut history = history_of(&host);
            history.failure = result.as_ref().err().map(ToString::to_string);
            if result.is_ok() {
                history.last_success = Some(host.world.wall());
            }
            result
        }) as _
    });
    Some(AppHealth::start(channel, counted, settings, &host.world))
}
