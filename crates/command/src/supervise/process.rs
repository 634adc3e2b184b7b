//! Starts, waits for and stops one child process with its process group.

use super::{
    SHIM,
    log_forwarding::{LogForwarder, Prefix},
};
use crate::{
    failure::{Exit, Failure},
    output,
};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_platform::{ChildTie, GroupTie, ProcessTree};
use outrigger_resilience::LoopBackoff;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::IsTerminal,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};
use tokio::{process::Child, task::spawn_blocking};

/// How often a process tree that is to end is looked for. It starts short, since most end at once.
const TREE_POLL_MIN: Duration = Duration::from_millis(5);
const TREE_POLL_MAX: Duration = Duration::from_millis(200);
/// If processes outlast SIGKILL for this long, a note names them.
const KILL_IS_LATE: Duration = Duration::from_secs(5);

/// A command to start. Data only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The program and its arguments; not empty.
    pub line: Vec<String>,
    /// The working directory.
    pub folder: PathBuf,
    /// Environment variables in addition to the inherited ones.
    pub env: BTreeMap<String, String>,
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExitInfo {
    /// Its exit code, unless a signal ended it.
    pub code: Option<i32>,
    /// The signal that ended it.
    pub signal: Option<i32>,
}

impl ExitInfo {
    fn of(status: ExitStatus) -> Self {
        Self { code: status.code(), signal: status.signal() }
    }

    /// Whether the process exited with code 0.
    pub fn is_success(self) -> bool {
        self.code == Some(0)
    }

    /// The code a shell would report.
    pub fn exit_code(self) -> u8 {
        let signalled = || self.signal.map_or(1, |signal| 128 + signal);
        u8::try_from(self.code.unwrap_or_else(signalled)).unwrap_or(1)
    }
}

impl fmt::Display for ExitInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.code, self.signal) {
            (Some(code), _) => write!(f, "exit code {code}"),
            (None, Some(number)) => match Signal::try_from(number) {
                Ok(signal) => write!(f, "{signal}"),
                Err(_) => write!(f, "signal {number}"),
            },
            (None, None) => f.write_str("an unknown ending"),
        }
    }
}

/// What to do with a process that is to end, but is stopped, as by SIGSTOP. It acts on SIGTERM only when it runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfStopped {
    /// Send SIGCONT, so that it can end in good order.
    Continue,
    /// Leave it to SIGKILL, because it must do no more work.
    Leave,
}

/// A running child, the leader of its own process group.
pub struct Process {
    child: Child,
    group: Pid,
    /// What was left of its tree at the last look. Empty until the tree is to end.
    tree: ProcessTree,
    _tie: ChildTie,
    _group_tie: Option<GroupTie>,
    log: Arc<LogForwarder>,
    world: Arc<dyn World>,
}

impl Process {
    /// Starts `command` as an app: without the tokens of operators and hosts, its output going to `log`.
    /// It does not inherit the variables `withheld`.
    ///
    /// # Errors
    /// When the folder or the program does not exist or may not be run.
    pub fn start(
        command: &Command,
        withheld: &[String],
        log: Arc<LogForwarder>,
        world: Arc<dyn World>,
    ) -> Result<Self, Failure> {
        let streams = [Stdio::null(), Stdio::piped(), Stdio::piped()];
        Self::begin(command, withheld, log, world, streams)
    }

    /// Starts `command` with this process's output, and with its input unless that is a terminal, which only the
    /// foreground process group may read.
    ///
    /// # Errors
    /// As for [`Process::start`].
    pub fn attached(command: &Command, world: Arc<dyn World>) -> Result<Self, Failure> {
        let name = command.line.first().cloned().unwrap_or_default();
        let log = LogForwarder::new(&name, Prefix::Banner, false, None);
        let input = if std::io::stdin().is_terminal() { Stdio::null() } else { Stdio::inherit() };
        let mut process =
            Self::begin(command, &[], log, world, [input, Stdio::inherit(), Stdio::inherit()])?;
        // Such a command is often a script that runs under a lock, and its children must not go on without that. In an image
        // without a shell, only the command itself is tied.
        process._group_tie = GroupTie::new(process.pid()).ok();
        Ok(process)
    }

    fn begin(
        command: &Command,
        withheld: &[String],
        log: Arc<LogForwarder>,
        world: Arc<dyn World>,
        [input, output, errors]: [Stdio; 3],
    ) -> Result<Self, Failure> {
        let program =
            command.line.first().ok_or_else(|| Failure::internal("an empty command line"))?;
        if !command.folder.is_dir() {
            let what = format!("the folder {} does not exist", command.folder.display());
            return Err(
                Failure::new("OUTR-0017", Exit::Usage, what).at(format!("app {}", log.name()))
            );
        }
        check_program(program, command)?;

        let executable = outrigger_platform::own_program()
            .map_err(|error| Failure::internal("cannot find our own program").why(error))?;
        let mut start = std::process::Command::new(executable);
        start
            .arg(SHIM)
            .arg(std::process::id().to_string())
            .args(&command.line)
            .current_dir(&command.folder)
            .envs(&command.env)
            .stdin(input)
            .stdout(output)
            .stderr(errors)
            .process_group(0);
        super::open_files::pass_on(&mut start);
        for name in withheld {
            start.env_remove(name);
        }

        let not_started = |error: std::io::Error| {
            Failure::new("OUTR-0017", Exit::Failed, format!("{program} could not be started"))
                .why(error)
        };
        let mut child = tokio::process::Command::from(start).spawn().map_err(not_started)?;
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
        let group = Pid::from_raw(pid.ok_or_else(|| Failure::internal("a child without an id"))?);
        let tie = ChildTie::new(group.as_raw()).map_err(|error| {
            // Without the tie, the child could outlive this process.
            let _ = killpg(group, Signal::SIGKILL);
            not_started(error)
        })?;
        log.forward(&*world, child.stdout.take(), child.stderr.take());
        Ok(Self {
            child,
            group,
            tree: ProcessTree::default(),
            _tie: tie,
            _group_tie: None,
            log,
            world,
        })
    }

    /// Its id, which is also the id of its group.
    pub fn pid(&self) -> i32 {
        self.group.as_raw()
    }

    /// Waits until it has ended and its last line is written. Cancel-safe.
    pub async fn wait(&mut self) -> ExitInfo {
        let ending = match self.child.wait().await {
            Ok(status) => ExitInfo::of(status),
            Err(_) => ExitInfo { code: None, signal: None },
        };
        // Kill leftover descendants, which would keep ports and pipes open.
        let _ = killpg(self.group, Signal::SIGKILL);
        self.log.drained(&*self.world, Duration::from_secs(1)).await;
        ending
    }

    /// Sends SIGTERM to the group, and SIGKILL after `grace`.
    pub async fn stop(&mut self, grace: Duration) -> ExitInfo {
        // A group that is gone already needs no signal.
        let _ = killpg(self.group, Signal::SIGTERM);
        let timeout = self.world.sleep(grace);
        tokio::select! {
            ending = self.wait() => return ending,
            () = timeout => {}
        }
        let _ = killpg(self.group, Signal::SIGKILL);
        self.wait().await
    }

    /// As [`Process::stop`], but for all its descendants, even in other groups. Each has the whole of `grace`, also when a
    /// wrapper such as `sh -c` ends at once. Returns when none of them is left.
    ///
    /// The other groups get SIGTERM only when its own has ended. A supervisor gives its children groups of their own in order
    /// to decide itself when they stop.
    pub async fn stop_tree(&mut self, grace: Duration, if_stopped: IfStopped) -> ExitInfo {
        let timeout = self.world.sleep(grace);
        // First, since a descendant in another group cannot be found once its parent has ended.
        self.find_tree().await;
        let terminate = async {
            // A group that is gone already needs no signal.
            let _ = killpg(self.group, Signal::SIGTERM);
            if if_stopped == IfStopped::Continue {
                self.signal_tree(Signal::SIGCONT);
            }
            self.until_own_group_is_gone().await;
            self.signal_tree(Signal::SIGTERM);
            self.until_tree_is_gone(None).await;
        };
        tokio::select! {
            () = terminate => {}
            () = timeout => {}
        }
        self.kill_tree().await
    }

    /// Kills what is left of its tree, and returns when none of that is left. A process that is stuck in the kernel, or that
    /// belongs to another user, can delay that without limit.
    pub async fn kill_tree(&mut self) -> ExitInfo {
        self.signal_tree(Signal::SIGKILL);
        let late = Deadline::after(&*self.world, KILL_IS_LATE);
        let world = Arc::clone(&self.world);
        if within(&*world, late, self.until_tree_is_gone(Some(Signal::SIGKILL))).await.is_err() {
            let name = self.log.name();
            let pids = &self.tree.pids;
            output::note(&format!(
                "waiting for processes of {name} that cannot be killed: {pids:?}"
            ));
            self.until_tree_is_gone(Some(Signal::SIGKILL)).await;
        }
        self.wait().await
    }

    async fn until_own_group_is_gone(&mut self) {
        let mut backoff = LoopBackoff::new(TREE_POLL_MIN, TREE_POLL_MAX);
        while self.tree.groups.contains(&self.pid()) {
            self.world.sleep(backoff.fail()).await;
            self.find_tree().await;
        }
    }

    /// Waits until no process of the tree is left. Whatever is found meanwhile gets `signal`.
    async fn until_tree_is_gone(&mut self, signal: Option<Signal>) {
        let mut backoff = LoopBackoff::new(TREE_POLL_MIN, TREE_POLL_MAX);
        loop {
            self.find_tree().await;
            if self.tree.pids.is_empty() {
                return;
            }
            if let Some(signal) = signal {
                self.signal_tree(signal);
            }
            self.world.sleep(backoff.fail()).await;
        }
    }

    async fn find_tree(&mut self) {
        // This keeps the child's exit status. In process 1, `reap_orphans` takes a zombie that is left for long.
        drop(self.child.try_wait());
        let groups = self.groups();
        if let Ok(tree) = spawn_blocking(move || ProcessTree::find(&groups)).await {
            self.tree = tree;
        }
    }

    fn signal_tree(&self, signal: Signal) {
        for group in self.groups() {
            // A group that is gone already needs no signal.
            let _ = killpg(Pid::from_raw(group), signal);
        }
    }

    /// Its own process group, and the others that are known to be in its tree.
    fn groups(&self) -> BTreeSet<i32> {
        self.tree.groups.iter().copied().chain([self.pid()]).collect()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) || !self.tree.pids.is_empty() {
            self.signal_tree(Signal::SIGKILL);
        }
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Process({})", self.group)
    }
}

/// Checks that the program exists. The shim would report it too, but later and on the app's stderr.
fn check_program(program: &str, command: &Command) -> Result<(), Failure> {
    let exists = if program.contains('/') {
        command.folder.join(program).exists()
    } else {
        let app_path = command.env.get("PATH").map(std::ffi::OsString::from);
        let path = app_path.or_else(|| std::env::var_os("PATH")).unwrap_or_default();
        std::env::split_paths(&path)
            .any(|folder: PathBuf| Path::new(&folder).join(program).exists())
    };
    if exists {
        return Ok(());
    }

    Err(Failure::new(
        "OUTR-0017",
        Exit::NotFound,
        format!("{program} is not a program that can be found"),
    )
    .at(command.line.join(" "))
    .help("give its path, or check PATH; shell syntax needs `sh -c '...'`"))
}
