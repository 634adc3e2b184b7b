//! One run: reset, start a test runtime, set up, arm the faults, play the scenario, let all work end, check.

use super::{
    SimulateArgs, cannot_run,
    child::{Child, last_lines, no_file},
};
use crate::{
    fault::Fault,
    fault_kind::FaultKind,
    interaction::{Interaction, TEST},
    messages::{
        Finished, Interactions, PendingFaults, ROUTES, Ready, TIMEOUTS_PER_MOVE, Unfinished,
    },
    orphans::Orphans,
    surroundings::{Surroundings, address_variables, not_inherited, withheld_variables},
};
use http::{Method, StatusCode};
use outrigger_command::{Context, client::Client, failure::Failure, supervise::ExitInfo};
use outrigger_kernel::{Deadline, World, within};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::{collections::BTreeMap, fmt, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// What the runtime gets beyond its own timeout, so that its message arrives.
const MARGIN: Duration = Duration::from_secs(10);
const THOROUGH_QUIET: Duration = Duration::from_millis(500);
/// A scenario that was stopped has already waited for a handler that hangs. That handler gets only this share of the time again.
const SHARE_AFTER_HANG: f64 = 0.25;

/// How long to wait for work that apps do in the background, when there is reason to expect some.
pub(super) fn thorough_quiet(args: &SimulateArgs) -> Duration {
    args.idle.unwrap_or(THOROUGH_QUIET)
}

/// Whether an app got an injected error and has not sent the request again. It may still do so in the background.
fn may_retry_later(interactions: &[Interaction]) -> bool {
    interactions.iter().enumerate().any(|(position, failed)| {
        let is_error = matches!(failed.fault, Some(FaultKind::Fail | FaultKind::LoseResponse));
        let is_retry = |other: &Interaction| {
            other.from == failed.from && other.to == failed.to && other.label() == failed.label()
        };
        is_error && failed.from != TEST && !interactions[position + 1..].iter().any(is_retry)
    })
}

/// How a run is made, apart from its faults.
#[derive(Clone, Copy)]
pub(super) struct Manner {
    /// When the scenario is stopped.
    pub(super) scenario_timeout: Duration,
    /// For how long nothing must happen before the check.
    pub(super) quiet: Duration,
}

/// How one of the user's commands has ended.
pub(super) struct Ending {
    /// `None` if it was stopped at its timeout.
    pub(super) exit: Option<ExitInfo>,
    pub(super) output: String,
    pub(super) took: Duration,
}

impl Ending {
    pub(super) fn is_success(&self) -> bool {
        self.exit.is_some_and(ExitInfo::is_success)
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.exit {
            Some(exit) => write!(f, "failed with {exit}")?,
            None => write!(f, "did not end within {:.0?}", self.took)?,
        }
        if self.output.trim().is_empty() {
            Ok(())
        } else {
            write!(f, ":\n{}", last_lines(&self.output))
        }
    }
}

/// Why a run has failed.
pub(super) enum Defect {
    Check(Ending),
    NeverEnds(Vec<Unfinished>),
    /// With the runtime's message.
    Hangs(String),
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Check(ending) => write!(f, "The check {ending}"),
            Self::Hangs(message) => write!(f, "Work never ends; {message}"),
            Self::NeverEnds(work) => {
                let lines = Vec::from_iter(
                    work.iter().map(|item| format!("{}: {}", item.name, item.detail)),
                );
                write!(f, "Work never ends:\n{}", last_lines(&lines.join("\n")))
            }
        }
    }
}

pub(super) struct Run {
    /// The faults that were injected.
    pub(super) faults: Vec<Fault>,
    /// From the start of the scenario until the check.
    pub(super) interactions: Vec<Interaction>,
    pub(super) scenario: Ending,
    pub(super) defect: Option<Defect>,
    /// Whether the check has passed only after more time.
    pub(super) has_background_work: bool,
    /// The output of the runtime and the apps.
    pub(super) log: String,
    pub(super) took: Duration,
}

pub(super) struct Runner<'a> {
    pub(super) args: &'a SimulateArgs,
    pub(super) context: &'a Context,
}

/// A test runtime whose apps are ready.
struct Started {
    child: Child,
    client: Client,
    timeout: Duration,
    /// For the user's commands.
    variables: BTreeMap<String, String>,
}

impl Started {
    /// The inner error is the message of a runtime that has not settled.
    async fn try_ask<T: DeserializeOwned>(
        &self,
        method: Method,
        route: &str,
        body: Value,
    ) -> Result<Result<T, Defect>, Failure> {
        let failed = |why: &dyn fmt::Display| {
            cannot_run("the test runtime has failed").why(why).why(last_lines(&self.child.output()))
        };
        let client = self.client.within(self.timeout * (TIMEOUTS_PER_MOVE + 1) + MARGIN);
        let response = client
            .send(method, &format!("{ROUTES}{route}"), &[], body.to_string())
            .await
            .map_err(|error| failed(&error.what()))?;
        let json: Value = serde_json::from_slice(&response.body).map_err(|error| failed(&error))?;
        let message = json["message"].as_str().unwrap_or_default();
        match response.status {
            StatusCode::OK => Ok(Ok(T::deserialize(&json).map_err(|error| failed(&error))?)),
            StatusCode::GATEWAY_TIMEOUT => Ok(Err(Defect::Hangs(message.to_owned()))),
            _ => Err(failed(&message)),
        }
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        method: Method,
        route: &str,
        body: Value,
    ) -> Result<T, Failure> {
        self.try_ask(method, route, body).await?.map_err(|defect| cannot_run(defect.to_string()))
    }

    fn log(&self) -> String {
        let is_ready_line = |line: &str| serde_json::from_str::<Ready>(line).is_ok();
        self.child.output().split_inclusive('\n').filter(|line| !is_ready_line(line)).collect()
    }

    async fn interactions(&self) -> Result<Vec<Interaction>, Failure> {
        Ok(self.ask::<Interactions>(Method::GET, "interactions", json!({})).await?.interactions)
    }
}

fn has_ended(finished: &Result<Finished, Defect>) -> bool {
    finished.as_ref().is_ok_and(|finished| finished.unfinished.is_empty())
}

impl Runner<'_> {
    pub(super) fn world(&self) -> &dyn World {
        &*self.context.world
    }

    pub(super) async fn run(&self, faults: &[Fault], manner: &Manner) -> Result<Run, Failure> {
        let began = self.world().mono();
        // Declared first, so that it is dropped last.
        let _orphans = Orphans::adopt();
        let surroundings = Surroundings::new().map_err(no_file)?;
        let mut runtime = self.set_up(&surroundings).await?;
        let before = runtime.interactions().await?.len();
        for fault in faults {
            runtime.ask::<Value>(Method::POST, "faults", json!(fault)).await?;
        }

        let scenario = self.play_scenario(&runtime, manner).await?;
        let timeout = if scenario.exit.is_none() {
            manner.scenario_timeout.mul_f64(SHARE_AFTER_HANG)
        } else {
            runtime.timeout
        };
        let finish = |quiet| self.finish(&runtime, quiet, timeout);
        let thorough = thorough_quiet(self.args);
        let mut finished = match self.advance(&runtime, timeout).await? {
            Some(hangs) => Err(hangs),
            None => finish(manner.quiet).await?,
        };
        if has_ended(&finished) && may_retry_later(&runtime.interactions().await?) {
            finished = finish(thorough).await?;
        }
        let PendingFaults { pending } = runtime.ask(Method::DELETE, "faults", json!({})).await?;
        let interactions = runtime.interactions().await?.split_off(before);

        let mut defect = match finished {
            Err(hangs) => Some(hangs),
            Ok(finished) if !finished.unfinished.is_empty() => {
                Some(Defect::NeverEnds(finished.unfinished))
            }
            Ok(_) => self.check(&runtime).await?,
        };

        let has_background_work = matches!(defect, Some(Defect::Check(_)))
            && manner.quiet < thorough
            && has_ended(&finish(thorough).await?)
            && self.check(&runtime).await?.is_none();
        if has_background_work {
            defect = None;
        }

        let log = runtime.log();
        runtime.child.process.stop(MARGIN).await;
        let faults = faults.iter().filter(|fault| !pending.contains(fault)).cloned().collect();
        Ok(Run {
            faults,
            interactions,
            scenario,
            defect,
            has_background_work,
            log,
            took: self.world().mono().since(began),
        })
    }

    async fn set_up(&self, surroundings: &Surroundings) -> Result<Started, Failure> {
        self.prepare("--reset", self.args.reset.as_deref(), &surroundings.variables()).await?;
        let runtime = self.start_runtime(surroundings).await?;
        self.prepare("--setup", self.args.setup.as_deref(), &runtime.variables).await?;
        runtime.ask::<Value>(Method::POST, "settle", json!({})).await?;
        Ok(runtime)
    }

    async fn advance(
        &self,
        runtime: &Started,
        timeout: Duration,
    ) -> Result<Option<Defect>, Failure> {
        let Some(span) = self.args.advance else { return Ok(None) };
        let request = json!({ "by": span.as_secs_f64(), "timeout": timeout.as_secs_f64() });
        Ok(runtime.try_ask::<Value>(Method::POST, "advance", request).await?.err())
    }

    /// With `--advance` the clock has moved already, and only work that fails counts as unfinished.
    async fn finish(
        &self,
        runtime: &Started,
        quiet: Duration,
        timeout: Duration,
    ) -> Result<Result<Finished, Defect>, Failure> {
        let must_end = self.args.advance.is_none();
        let horizon = if must_end { self.args.horizon } else { Duration::ZERO };
        let request = json!({ "within": horizon.as_secs(), "quiet": quiet.as_secs_f64(), "timeout": timeout.as_secs_f64() });
        let mut finished = runtime.try_ask::<Finished>(Method::POST, "finish", request).await?;
        if let Ok(finished) = &mut finished {
            finished.unfinished.retain(|work| must_end || work.failing);
        }
        Ok(finished)
    }

    async fn check(&self, runtime: &Started) -> Result<Option<Defect>, Failure> {
        let check = self.shell(&self.args.check, &runtime.variables, runtime.timeout).await?;
        Ok((!check.is_success()).then_some(Defect::Check(check)))
    }

    /// A scenario may wait for a saga or an event, so the pauses between their attempts are skipped meanwhile.
    async fn play_scenario(&self, runtime: &Started, manner: &Manner) -> Result<Ending, Failure> {
        let mut playing = std::pin::pin!(self.shell(
            &self.args.scenario,
            &runtime.variables,
            manner.scenario_timeout
        ));
        loop {
            if let Ok(ending) =
                within(self.world(), Deadline::after(self.world(), POLL_INTERVAL), &mut playing)
                    .await
            {
                return ending;
            }
            runtime.ask::<Value>(Method::POST, "skip-backoff", json!({})).await?;
        }
    }

    async fn prepare(
        &self,
        flag: &str,
        command: Option<&str>,
        variables: &BTreeMap<String, String>,
    ) -> Result<(), Failure> {
        let Some(command) = command else { return Ok(()) };
        let ending = self.shell(command, variables, self.args.sandbox.timeout).await?;
        if ending.is_success() {
            Ok(())
        } else {
            Err(cannot_run(format!("the command of {flag} {ending}")))
        }
    }

    async fn shell(
        &self,
        command: &str,
        variables: &BTreeMap<String, String>,
        timeout: Duration,
    ) -> Result<Ending, Failure> {
        let began = self.world().mono();
        let line = ["sh", "-c", command].map(str::to_owned).into();
        let mut child = Child::start(
            line,
            variables.clone(),
            &not_inherited(variables),
            self.context.world.clone(),
        )?;

        let exit =
            within(self.world(), Deadline::after(self.world(), timeout), child.process.wait())
                .await
                .ok();
        if exit.is_none() {
            child.process.stop(Duration::ZERO).await;
        }
        Ok(Ending { exit, output: child.output(), took: self.world().mono().since(began) })
    }

    fn runtime_command(&self) -> Result<Vec<String>, Failure> {
        let program = outrigger_platform::own_program()
            .map_err(|error| Failure::internal("cannot find our own program").why(error))?;
        let sandbox = &self.args.sandbox;
        let mut line = vec![
            program.display().to_string(),
            "test-runtime".to_owned(),
            "--grace=0s".to_owned(),
            format!("--run-file={}", self.args.run_file.display()),
            format!("--timeout={}ms", sandbox.timeout.as_millis()),
        ];
        line.extend(
            self.context.settings.iter().map(|file| format!("--settings={}", file.display())),
        );
        line.extend(sandbox.stubs.iter().map(|app| format!("--stub={app}")));
        line.extend(sandbox.real.iter().map(|name| format!("--real={name}")));
        Ok(line)
    }

    async fn start_runtime(&self, surroundings: &Surroundings) -> Result<Started, Failure> {
        let world = self.world();
        let timeout = self.args.sandbox.timeout;
        let mut child = Child::start(
            self.runtime_command()?,
            BTreeMap::new(),
            &withheld_variables(),
            self.context.world.clone(),
        )?;

        let until = Deadline::after(world, timeout + MARGIN);
        let ready: Ready = loop {
            let has_ended =
                within(world, Deadline::after(world, POLL_INTERVAL), child.process.wait())
                    .await
                    .is_ok();
            let output = child.output();
            if has_ended || until.expired(world.mono()) {
                return Err(cannot_run("the apps could not be started").why(last_lines(&output)));
            } else if let Some(ready) =
                output.lines().find_map(|line| serde_json::from_str(line).ok())
            {
                break ready;
            }
        };

        let port = match &self.args.app_id {
            None => ready.port,
            Some(id) => {
                ready
                    .apps
                    .get(id)
                    .ok_or_else(|| {
                        cannot_run(format!("the run file has no app {id}")).at("--app-id")
                    })?
                    .port
            }
        };

        let mut variables = surroundings.variables();
        variables.extend(address_variables(port, port));
        variables.insert("DAPR_HTTP_ENDPOINT".to_owned(), format!("http://127.0.0.1:{port}"));
        variables.insert("PYTHONUNBUFFERED".to_owned(), "1".to_owned());
        variables
            .extend(ready.gateway_port.map(|port| ("GATEWAY_PORT".to_owned(), port.to_string())));
        surroundings.announce(child.process.pid(), &ready).map_err(no_file)?;
        Ok(Started {
            child,
            client: Client::new(port, None, timeout, self.context.world.clone()),
            timeout,
            variables,
        })
    }
}
