//! Runs the process of an app: finds out when it is ready, and starts it again after a kill or a crash.

use super::{
    Runtime,
    app::{App, ProcessState, Stage, channel},
};
use crate::surroundings::not_inherited;
use futures_util::future::{join, pending};
use outrigger_calls::AppProtocol;
use outrigger_command::{
    output,
    supervise::{Command, ExitInfo, LogForwarder, Prefix, Process},
};
use outrigger_kernel::{Deadline, World, within};
use std::{sync::Arc, time::Duration};
use tokio::net::TcpStream;

/// Every test waits for its apps, so ports are looked for more often than by `run`.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// An app without a configured port that has asked for work gets this long to listen, before it counts as one that never will.
const LISTENS_WITHIN: Duration = Duration::from_secs(1);
/// One that has made only other requests, as for its secrets, gets this much more.
const STARTS_WITHIN: Duration = Duration::from_secs(5);
/// How long a restarted app gets to open the streams that it had.
const RECONNECTS_WITHIN: Duration = Duration::from_secs(5);
const CRASHES_MAX: usize = 5;

/// Why an app is not started again.
#[derive(Debug, thiserror::Error)]
enum AppFailure {
    #[error("{0}")]
    NotStarted(outrigger_command::failure::Failure),
    #[error("another program listens on its port {0}")]
    PortTaken(u16),
    #[error(
        "it ended with {0} before it was ready; an app must keep running, and stay in the foreground"
    )]
    EndedEarly(ExitInfo),
    #[error("it has ended {CRASHES_MAX} times, last with {0}")]
    KeepsCrashing(ExitInfo),
}

struct Supervisor {
    runtime: Arc<Runtime>,
    app: Arc<App>,
    /// Whether an earlier process has listened, and how many streams it had. The next is ready when it has got as far.
    has_listened: bool,
    streams: usize,
}

pub(super) fn spawn(runtime: &Arc<Runtime>, app: Arc<App>, command: Option<Command>) {
    let mut supervisor =
        Supervisor { runtime: Arc::clone(runtime), app, has_listened: false, streams: 0 };
    let supervising = async move {
        let Some(command) = command else {
            supervisor.runtime.stop.run_until_cancelled(supervisor.attach_without_process()).await;
            return;
        };
        // An app may call the others as soon as it runs.
        supervisor.runtime.has_sidecars.cancelled().await;
        if let Err(failure) = supervisor.keep_running(&command).await {
            supervisor.set_stage(Stage::Failed(failure.to_string()));
        }
    };

    drop(
        runtime
            .world
            .real
            .spawn("app supervisor", Box::pin(runtime.supervisors.track_future(supervising))),
    );
}

impl Supervisor {
    fn world(&self) -> &Arc<dyn World> {
        &self.runtime.world.real
    }

    fn set_stage(&self, stage: Stage) {
        self.app.process.send_modify(|process| process.stage = stage);
        self.runtime.journal.note_progress();
    }

    async fn attach_without_process(&self) {
        if self.app.is_stub {
            self.attach().await;
        } else if self.app.connection.port.is_some() {
            self.until_listening(0).await;
        } else {
            self.app.sidecar.started();
        }
        self.set_stage(Stage::Ready);
    }

    async fn keep_running(&mut self, command: &Command) -> Result<(), AppFailure> {
        match self.app.connection.port {
            // The test's requests would go to that program, and from there perhaps to real systems.
            Some(port) if self.accepts(port).await => return Err(AppFailure::PortTaken(port)),
            Some(_) => {}
            // Some SDKs wait for this, and the app may never listen.
            None => self.app.sidecar.host().health.set_ready(true),
        }

        let log =
            LogForwarder::new(self.app.id(), Prefix::Column { width: 0, colour: None }, true, None);
        let mut crashes = 0;
        loop {
            let started = Process::start(
                command,
                &not_inherited(&command.env),
                Arc::clone(&log),
                Arc::clone(self.world()),
            );
            let mut process = started.map_err(AppFailure::NotStarted)?;
            let pid = process.pid();
            self.app.process.send_modify(|state| state.pid = Some(pid));

            let ending = tokio::select! {
                biased;
                ending = process.wait() => ending,
                () = self.runtime.stop.cancelled() => {
                    process.stop(self.runtime.grace).await;
                    return Ok(());
                }
                // This never completes: it only watches the process for as long as that lives.
                _ = join(self.watch(pid), pending::<()>()) => continue,
            };

            let ended = self.app.process.send_replace(ProcessState::default());
            self.app.abandoned_sessions.lock().extend(ended.sessions);
            self.has_listened = self.app.sidecar.is_attached();
            self.streams = ended.streams;
            if ended.is_killed {
                continue;
            }
            if ending.is_success() && ended.has_made_request && !self.must_listen() {
                // A script that has done its work.
                self.set_stage(Stage::Ready);
                return Ok(());
            }

            crashes += 1;
            if ended.stage == Stage::Starting && !self.has_listened && !ended.has_made_request {
                return Err(AppFailure::EndedEarly(ending));
            } else if crashes == CRASHES_MAX {
                return Err(AppFailure::KeepsCrashing(ending));
            }
            output::note(&format!("{} ended with {ending}; starting it again", self.app.id()));
        }
    }

    fn must_listen(&self) -> bool {
        self.has_listened || self.app.connection.port.is_some()
    }

    /// Marks the process as ready when it is, and attaches it whenever it listens.
    async fn watch(&self, pid: i32) {
        let mut listening =
            std::pin::pin!(futures_util::future::maybe_done(self.until_listening(pid)));
        let mut state = self.app.process.subscribe();
        let works_without_port = async {
            drop(state.wait_for(|process| process.has_made_request).await);
            let until = Deadline::after(&**self.world(), STARTS_WITHIN);
            drop(
                within(
                    &**self.world(),
                    until,
                    state.wait_for(|process| process.has_asked_for_work),
                )
                .await,
            );
            let wait = if self.streams > 0 { Duration::ZERO } else { LISTENS_WITHIN };
            self.world().sleep(wait).await;
        };

        tokio::select! {
            () = &mut listening => {}
            () = works_without_port, if !self.must_listen() => {}
        }

        let until = Deadline::after(&**self.world(), RECONNECTS_WITHIN);
        drop(
            within(
                &**self.world(),
                until,
                state.wait_for(|process| process.streams >= self.streams),
            )
            .await,
        );
        if !state.borrow().is_killed {
            self.set_stage(Stage::Ready);
        }
        listening.await;
    }

    async fn until_listening(&self, pid: i32) {
        let connection = &self.app.connection;
        let port = loop {
            let found = match connection.port {
                Some(port) => self.accepts(port).await.then_some(port),
                None => outrigger_platform::tree_ports(pid).await.pop_first(),
            };
            match found {
                Some(port) => break port,
                None if self.app.stage() == Stage::Starting => {
                    self.world().sleep(POLL_INTERVAL).await
                }
                None => self.world().sleep(LISTENS_WITHIN).await,
            }
        };

        let protocol = connection.protocol.parse().unwrap_or(AppProtocol::Http);
        let channel = channel(self.world(), protocol, &connection.address, port);
        self.app.process.send_modify(|process| process.channel = Some(channel));
        self.attach().await;
    }

    /// The sidecar stays attached to the proxy through restarts, as it does when a container restarts beside it.
    async fn attach(&self) {
        if self.runtime.is_replay_only {
            return;
        }
        let sidecar = &self.app.sidecar;
        if !sidecar.is_attached()
            && let Some(port) = sidecar.app_port()
        {
            sidecar.attach(port);
        }
        sidecar.until_ready().await;
    }

    async fn accepts(&self, port: u16) -> bool {
        TcpStream::connect((self.app.connection.address.as_str(), port)).await.is_ok()
    }
}
