//! `outrigger stop`: ask runtimes to drain and end, or one app of several.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_command::{
    Context, Outcome, ProgramName,
    dapr_output::{self, Mark},
    failure::{Exit, Failure},
    output,
    running::{self, Running, RunningApp},
    target::{PortArgs, find, seconds},
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_node::{command_socket, stop_request};
use outrigger_resources::run_file;
use outrigger_server::{http::Operation, metadata::http::Shutdown};
use std::{collections::BTreeSet, path::PathBuf, process::ExitCode, time::Duration};

/// Stop running apps.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct StopArgs {
    /// The apps, by id. The other apps of their run file keep running.
    #[arg(value_name = "APP", required_unless_present_any = ["all", "run_file", "apps"])]
    words: Vec<String>,
    /// The apps, as Dapr's CLI names them.
    #[arg(short = 'a', long = "app-id", value_name = "APP", hide = true)]
    apps: Vec<String>,
    /// Stop all apps.
    #[arg(long)]
    all: bool,
    /// Stop the apps of this run file, or of the run file in this folder.
    #[arg(short = 'f', long = "run-file", value_name = "FILE")]
    run_file: Option<PathBuf>,
    /// Time to wait for the apps to stop.
    #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "60s")]
    timeout: Duration,
}

/// A runtime and the apps of it that are to be stopped.
struct StopTarget<'a> {
    runtime: &'a Running,
    apps: Vec<&'a RunningApp>,
}

impl StopTarget<'_> {
    fn is_whole(&self) -> bool {
        self.apps.len() == self.runtime.apps.len()
    }

    /// Whether all selected apps have stopped.
    fn has_stopped(&self, context: &Context) -> bool {
        if self.is_whole() || !self.runtime.is_alive() {
            return !self.runtime.is_alive();
        }
        let left = context.running().into_iter().filter(|running| running.pid == self.runtime.pid);
        let mut left = left.flat_map(|runtime| runtime.apps);
        !left.any(|running| self.apps.iter().any(|app| app.app_id == running.app_id))
    }
}

pub(super) async fn run(args: StopArgs, context: Context) -> Outcome {
    let names: Vec<&String> = args.words.iter().chain(&args.apps).collect();
    let mut named_apps = Vec::new();
    for name in &names {
        match find(&context, name) {
            // Scripts for Dapr's CLI clean up with this command, whether the app still runs or not.
            Err(failure) if context.name == ProgramName::Dapr => {
                output::note(failure.what());
            }
            result => named_apps.push(result?),
        }
    }

    let running = context.running();
    let file = args.run_file.map(|path| {
        let file = run_file::named(&path);
        file.canonicalize().unwrap_or(file)
    });
    let mut targets = Vec::new();
    for runtime in &running {
        let is_whole = args.all || (file.is_some() && runtime.run_file == file);
        let is_selected =
            |app: &&RunningApp| is_whole || named_apps.iter().any(|choice| app.is_same_app(choice));
        let apps: Vec<&RunningApp> = runtime.apps.iter().filter(is_selected).collect();
        if !apps.is_empty() {
            targets.push(StopTarget { runtime, apps });
        }
    }

    if let Some(file) = &file
        && targets.is_empty()
    {
        let what = format!("nothing runs from {}", file.display());
        if !file.is_file() {
            let failure = Failure::new("OUTR-0022", Exit::NotFound, what);
            return Err(failure.why("there is no such run file"));
        }
        output::note(&what);
    }
    for target in &targets {
        if target.is_whole() {
            // It may have ended since the list was read.
            let _ = kill(Pid::from_raw(target.runtime.pid), Signal::SIGTERM);
            continue;
        }
        stop_apps(target, args.timeout, &context).await?;
    }

    let world = &*context.world;
    let deadline = Deadline::after(world, args.timeout);
    for target in targets {
        let ids: Vec<&str> = target.apps.iter().map(|app| app.app_id.as_str()).collect();
        while !target.has_stopped(&context) {
            if deadline.expired(world.mono()) {
                let pid = target.runtime.pid;
                let what = format!("{} of process {pid} has not ended yet", ids.join(", "));
                return Err(Failure::new("OUTR-0023", Exit::Timeout, what)
                    .help("it may still be draining; a second signal ends it at once"));
            }
            world.sleep(Duration::from_millis(20)).await;
        }

        if context.name != ProgramName::Dapr {
            output::note(&format!("stopped {}", ids.join(", ")));
        } else if file.is_some() {
            dapr_output::print(Mark::Success, "Dapr and app processes stopped successfully");
        } else {
            let report =
                |id| dapr_output::print(Mark::Success, &format!("app stopped successfully: {id}"));
            ids.into_iter().for_each(report);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Asks a runtime to end some of its apps.
async fn stop_apps(
    target: &StopTarget<'_>,
    timeout: Duration,
    context: &Context,
) -> Result<(), Failure> {
    let socket = command_socket::socket(&running::folder(&context.environment), target.runtime.pid);
    let ids: BTreeSet<&str> = target.apps.iter().map(|app| app.app_id.as_str()).collect();
    for id in ids {
        let deadline = Deadline::after(&*context.world, timeout);
        let sent = within(&*context.world, deadline, stop_request::send(&socket, id)).await;
        if matches!(sent, Ok(Ok(()))) {
            continue;
        }
        // A runtime of 0.1 only has the shutdown API.
        for app in target.apps.iter().filter(|app| app.app_id == id) {
            let port = PortArgs { http_port: Some(app.http_port), timeout, sockets: None };
            let client = port.client(None, context)?;
            Shutdown::call(&client, []).send(&format!("stopping {id}")).await?;
        }
    }
    Ok(())
}
