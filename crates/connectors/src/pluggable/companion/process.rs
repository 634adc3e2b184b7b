//! Runs the companion for as long as a component uses it, and starts it again when it ends or hangs.
//!
//! The program ends when its standard input closes, so it does not outlive a runtime that is killed.

use super::{
    CompanionError, Launch, PROGRAM,
    launch::{START_WITHIN, SocketFolder},
    output::forward,
};
use crate::pluggable::channel::Channel;
use outrigger_kernel::{Deadline, World, within};
use outrigger_work::LoopBackoff;
use parking_lot::Mutex;
use std::{
    future::pending,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    process::Child,
    sync::{oneshot, watch},
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tracing::Level;

/// The backoff between two starts.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// After a run of this length, the backoff begins again.
const STABLE_AFTER: Duration = Duration::from_secs(5);
/// The time between two probes, and the time that each may take.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// After so many unanswered probes in a row, the program hangs. Probes are counted rather than seconds, since the runtime
/// itself may have been paused.
const MISSED_PROBES_MAX: u32 = 6;
/// How long the program may take to close its components.
const STOP_WITHIN: Duration = Duration::from_secs(6);

/// The companions of a runtime. There is one, unless its apps differ in their folders or variables.
#[derive(Default)]
pub(in crate::pluggable) struct Processes {
    in_use: Mutex<Vec<Weak<Process>>>,
    closing: CancellationToken,
    supervisors: TaskTracker,
}

impl Processes {
    /// The companion for `launch`, which is started if there is none.
    pub(in crate::pluggable) fn get(
        &self,
        launch: &Launch,
        world: &Arc<dyn World>,
    ) -> Arc<Process> {
        let mut in_use = self.in_use.lock();
        in_use.retain(|process| process.strong_count() > 0);
        if let Some(same) =
            in_use.iter().filter_map(Weak::upgrade).find(|process| process.launch == *launch)
        {
            return same;
        }

        let supervisor = Supervisor {
            launch: launch.clone(),
            world: Arc::clone(world),
            phase: watch::Sender::new(Phase::Starting),
            stop: self.closing.child_token(),
        };

        let process = Arc::new(Process {
            launch: launch.clone(),
            phase: supervisor.phase.subscribe(),
            _stop: supervisor.stop.clone().drop_guard(),
        });
        drop(world.spawn("companion", Box::pin(self.supervisors.track_future(supervisor.run()))));
        in_use.push(Arc::downgrade(&process));
        process
    }

    /// Stops them all, and waits until they have ended.
    pub(in crate::pluggable) async fn close(&self) {
        self.closing.cancel();
        self.supervisors.close();
        self.supervisors.wait().await;
    }
}

/// One companion, across its restarts. Dropping it stops the program.
pub(in crate::pluggable) struct Process {
    launch: Launch,
    phase: watch::Receiver<Phase>,
    _stop: DropGuard,
}

#[derive(Clone)]
enum Phase {
    /// Callers wait.
    Starting,
    Listening(PathBuf),
    /// The last start has failed, so callers fail at once.
    Failing(Arc<CompanionError>),
}

impl Process {
    /// The path of its socket, once it listens.
    pub(in crate::pluggable) async fn socket(&self) -> Result<PathBuf, Arc<CompanionError>> {
        let mut phases = self.phase.clone();
        let settled = phases.wait_for(|phase| !matches!(phase, Phase::Starting)).await;
        match settled.map(|phase| phase.clone()) {
            Ok(Phase::Listening(socket)) => Ok(socket),
            Ok(Phase::Failing(why)) => Err(why),
            Ok(Phase::Starting) | Err(_) => Err(Arc::new(CompanionError::Stopped)),
        }
    }
}

/// A launch has one process at a time.
impl PartialEq for Process {
    fn eq(&self, other: &Self) -> bool {
        self.launch == other.launch
    }
}

struct Supervisor {
    launch: Launch,
    world: Arc<dyn World>,
    phase: watch::Sender<Phase>,
    stop: CancellationToken,
}

impl Supervisor {
    async fn run(self) {
        let mut backoff = BACKOFF;
        while !self.stop.is_cancelled() {
            let started = self.world.mono();
            let Err(why) = self.run_once().await else { break };
            if matches!(*self.phase.borrow(), Phase::Listening(_)) {
                tracing::warn!("{PROGRAM} is started again: {why}");
                self.phase.send_replace(Phase::Starting);
            } else {
                self.phase.send_replace(Phase::Failing(Arc::new(why)));
            }
            if self.world.mono().since(started) >= STABLE_AFTER {
                backoff.reset();
            }
            self.stop.run_until_cancelled(backoff.wait(&*self.world)).await;
        }
        self.phase.send_replace(Phase::Failing(Arc::new(CompanionError::Stopped)));
    }

    /// Runs the program until it fails or is stopped. If it is still there after that, dropping the child kills it.
    async fn run_once(&self) -> Result<(), CompanionError> {
        let world = &*self.world;
        let (mut child, folder) = self.spawn()?;
        // `wait` would close it.
        let input = child.stdin.take();
        let (tell_ready, ready) = oneshot::channel();
        drop(
            world.spawn(
                "companion output",
                Box::pin(forward(child.stdout.take(), Some(tell_ready))),
            ),
        );
        drop(world.spawn("companion log", Box::pin(forward(child.stderr.take(), None))));

        let socket = folder.socket();
        tokio::select! {
            status = child.wait() => return Err(CompanionError::Ended(status?)),
            () = self.until_unresponsive(&socket, ready) => return Err(CompanionError::Unresponsive),
            () = self.stop.cancelled() => {}
        }
        drop(input);
        drop(within(world, Deadline::after(world, STOP_WITHIN), child.wait()).await);
        Ok(())
    }

    fn spawn(&self) -> Result<(Child, SocketFolder), CompanionError> {
        let mut command = self.launch.command()?;
        let folder = self.launch.socket_folder(&*self.world)?;
        let level = if tracing::enabled!(Level::DEBUG) { "debug" } else { "info" };
        command.args(["serve", "--socket"]).arg(folder.socket()).args(["--log-level", level]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok((command.spawn()?, folder))
    }

    /// Announces `socket` once the program is `ready`, and then probes it.
    async fn until_unresponsive(&self, socket: &Path, ready: oneshot::Receiver<()>) {
        let world = &*self.world;
        let connecting = async {
            if ready.await.is_err() {
                // The program is ending, and its exit status says more.
                pending::<()>().await;
            }
            Channel::open(socket, &[], &self.world).await
        };
        let connected = within(world, Deadline::after(world, START_WITHIN), connecting).await;
        let Ok(Ok(channel)) = connected else { return };
        self.phase.send_replace(Phase::Listening(socket.to_owned()));

        let mut missed = 0;
        // A cleaner of temporary files may delete the socket.
        while missed < MISSED_PROBES_MAX && socket.exists() {
            let due = Deadline::after(world, PROBE_INTERVAL);
            let has_responded = within(world, due, channel.responds()).await.unwrap_or(false);
            missed = if has_responded { 0 } else { missed + 1 };
            world.sleep(due.remaining(world.mono())).await;
        }
    }
}
