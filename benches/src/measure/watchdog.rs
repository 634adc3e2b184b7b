//! How long after SIGSTOP does an app serve again, and how long until a stopped leader is replaced?

use crate::{
    process::{Folder, Server, binary, outrigger, port},
    report::{Figure, time},
};
use anyhow::{Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    process::Command,
    thread,
    time::{Duration, Instant},
};

const ROUNDS: usize = 5;
const HANG_TIMEOUT: Duration = Duration::from_secs(2);
/// What the stop, the pause before a restart and the start may add to the hang timeout.
const ALLOWANCE: Duration = Duration::from_secs(1);
/// Long enough for the first probe. A longer run also resets the pause before a restart.
const LEADER_RUNS_FOR: Duration = Duration::from_secs(1);
const APP_RUNS_FOR: Duration = Duration::from_secs(11);
const GIVE_UP_AFTER: Duration = Duration::from_secs(30);

/// Notes its process id in `started`, and in `overlaps` if the process before it is still there. Then it becomes a server.
const SCRIPT: &str = r#"test -s started && test -e "/proc/$(tail -n 1 started)" && echo $$ >> overlaps
echo $$ >> started
exec "$0" serve "$1" "$2""#;

pub(crate) fn run() -> Result<Vec<Figure>> {
    Ok(vec![app()?, leader()?])
}

fn app() -> Result<Figure> {
    let home = Folder::new()?;
    let api = port()?;
    let app = port()?;
    let mut command = command(&home)?;
    command.args(["run", "--ephemeral", "--app-id=app", "--dapr-grpc-port=0", "--metrics-port=0"]);
    command.args([format!("--dapr-http-port={api}"), format!("--app-port={app}")]);
    command.arg(format!("--app-hang-timeout={HANG_TIMEOUT:?}"));
    let mut runtime = Server::start(with_server(command, app)?, api, home.path())?;

    let longest = longest_outage(&home, &mut runtime, "/v1.0/invoke/app/method/x", APP_RUNS_FOR)?;
    Ok(figure("an app is stopped, until it serves again", &home, longest))
}

fn leader() -> Result<Figure> {
    let home = Folder::new()?;
    let runtime = outrigger(&home, &["--app-id", "leader"])?;
    let app = port()?;
    let candidate = || {
        let mut command = command(&home)?;
        command
            .args(["elect", "lockstore", "leader"])
            .env("DAPR_HTTP_PORT", runtime.port.to_string());
        command.arg(format!("--health-url=127.0.0.1:{app}"));
        command.arg(format!("--hang-timeout={HANG_TIMEOUT:?}"));
        Server::start(with_server(command, app)?, app, home.path())
    };
    let mut first = candidate()?;
    let _second = candidate()?;

    let longest = longest_outage(&home, &mut first, "/", LEADER_RUNS_FOR)?;
    Ok(figure("a leader is stopped, until the next one serves", &home, longest))
}

fn command(home: &Folder) -> Result<Command> {
    let mut command = Command::new(binary()?);
    command
        .env_clear()
        .env("HOME", home.path())
        .env("PATH", "/usr/bin:/bin")
        .current_dir(home.path());
    Ok(command)
}

fn with_server(mut command: Command, port: u16) -> Result<Command> {
    command.args(["--", "sh", "-c", SCRIPT]).arg(std::env::current_exe()?);
    command.args(["constant", &port.to_string()]);
    Ok(command)
}

/// Stops the latest server in each round, and returns the longest time until `path` responded again.
fn longest_outage(
    home: &Folder,
    front: &mut Server,
    path: &str,
    runs_for: Duration,
) -> Result<Duration> {
    let latest = || -> Result<i32> {
        let started = fs::read_to_string(home.path().join("started"))?;
        Ok(started.lines().last().unwrap_or_default().parse()?)
    };
    front.wait_http(path, Instant::now())?;

    let mut longest = Duration::ZERO;
    for _ in 0..ROUNDS {
        thread::sleep(runs_for);
        let stopped = latest()?;
        kill(Pid::from_raw(stopped), Signal::SIGSTOP)?;
        let since = Instant::now();
        while latest()? == stopped {
            ensure!(since.elapsed() < GIVE_UP_AFTER, "not replaced: {}", front.log());
            thread::sleep(Duration::from_millis(2));
        }
        longest = longest.max(front.wait_http(path, since)?);
    }
    Ok(longest)
}

fn figure(question: &str, home: &Folder, longest: Duration) -> Figure {
    let overlaps =
        fs::read_to_string(home.path().join("overlaps")).unwrap_or_default().lines().count();
    let limit = HANG_TIMEOUT + ALLOWANCE;
    Figure::new(question, time(longest.as_secs_f64() * 1e9))
        .beside(format!("hang timeout {HANG_TIMEOUT:?}; {overlaps} overlaps"))
        .goal(&format!("under {limit:?}, never two at once"), longest < limit && overlaps == 0)
}
