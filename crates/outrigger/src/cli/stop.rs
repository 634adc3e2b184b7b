//! `outrigger stop`: ask runtimes to drain and end, or one app of several.

use super::{
    Context, Name, Outcome, output,
    target::{PortArgs, find, seconds},
};
use crate::{
    dapr_output::{self, Mark},
    failure::{Exit, Failure},
    running::{self, Running, RunningApp},
    stop_request, topic_tail,
};
use http::Method;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_resources::run_file;
use std::{collections::BTreeSet, path::PathBuf, process::ExitCode, time::Duration};

/// Stop running apps.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct StopArgs {
    /// The apps, by id. The others of their run file go on.
    #[arg(value_name = "APP", required_unless_present_any = ["all", "run_file", "apps"])]
    words: Vec<String>,
    /// The apps, as Dapr's CLI names them.
    #[arg(short = 'a', long = "app-id", value_name = "APP", hide = true)]
    apps: Vec<String>,
    /// Everything that runs.
    #[arg(long)]
    all: bool,
    /// What was started from this run file, or the one in this folder.
    #[arg(short = 'f', long = "run-file", value_name = "FILE")]
    run_file: Option<PathBuf>,
    /// Time to wait for the end.
    #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "60s")]
    timeout: Duration,
}

/// A runtime that is to end, or some of its apps.
struct Chosen<'a> {
    runtime: &'a Running,
    apps: Vec<&'a RunningApp>,
}

impl Chosen<'_> {
    fn is_whole(&self) -> bool {
        self.apps.len() == self.runtime.apps.len()
    }

    /// Whether nothing of it runs any more.
    fn is_over(&self, context: &Context) -> bool {
        if self.is_whole() || !self.runtime.is_alive() {
            return !self.runtime.is_alive();
        }
        let left = context.running().into_iter().filter(|one| one.pid == self.runtime.pid);
        let mut left = left.flat_map(|runtime| runtime.apps);
        !left.any(|one| self.apps.iter().any(|app| app.app_id == one.app_id))
    }
}

pub(super) async fn run(args: StopArgs, context: Context) -> Outcome {
    let names: Vec<&String> = args.words.iter().chain(&args.apps).collect();
    for name in &names {
        find(&context, name)?;
    }
    let running = context.running();
    let file = args.run_file.map(|path| {
        let file = run_file::named(&path);
        file.canonicalize().unwrap_or(file)
    });
    let mut chosen = Vec::new();
    for runtime in &running {
        let whole = args.all || (file.is_some() && runtime.run_file == file);
        let named = |app: &&RunningApp| whole || names.contains(&&app.app_id);
        let apps: Vec<&RunningApp> = runtime.apps.iter().filter(named).collect();
        if !apps.is_empty() {
            chosen.push(Chosen { runtime, apps });
        }
    }
    if let Some(file) = file.as_ref().filter(|_| chosen.is_empty()) {
        let what = format!("nothing runs from {}", file.display());
        return Err(Failure::new("OUTR-0022", Exit::NotFound, what));
    }
    for one in &chosen {
        if one.is_whole() {
            // It may have ended since the list was read.
            let _ = kill(Pid::from_raw(one.runtime.pid), Signal::SIGTERM);
            continue;
        }
        end_some(one, args.timeout, &context).await?;
    }
    let world = &*context.world;
    let deadline = Deadline::after(world, args.timeout);
    for one in chosen {
        let ids: Vec<&str> = one.apps.iter().map(|app| app.app_id.as_str()).collect();
        while !one.is_over(&context) {
            if deadline.expired(world.mono()) {
                let pid = one.runtime.pid;
                let what = format!("{} of process {pid} has not ended yet", ids.join(", "));
                return Err(Failure::new("OUTR-0023", Exit::Timeout, what)
                    .help("it may still be draining; a second signal ends it at once"));
            }
            world.sleep(Duration::from_millis(20)).await;
        }
        if context.name != Name::Dapr {
            output::note(&format!("stopped {}", ids.join(", ")));
        } else if file.is_some() {
            dapr_output::say(Mark::Success, "Dapr and app processes stopped successfully");
        } else {
            let report =
                |id| dapr_output::say(Mark::Success, &format!("app stopped successfully: {id}"));
            ids.into_iter().for_each(report);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Asks a runtime to end some of its apps.
async fn end_some(
    chosen: &Chosen<'_>,
    timeout: Duration,
    context: &Context,
) -> Result<(), Failure> {
    let socket = topic_tail::socket(&running::folder(&context.environment), chosen.runtime.pid);
    let ids: BTreeSet<&str> = chosen.apps.iter().map(|app| app.app_id.as_str()).collect();
    for id in ids {
        let deadline = Deadline::after(&*context.world, timeout);
        let asked = within(&*context.world, deadline, stop_request::send(&socket, id)).await;
        if matches!(asked, Ok(Ok(()))) {
            continue;
        }
        // One of an older version is asked by its API.
        for app in chosen.apps.iter().filter(|app| app.app_id == id) {
            let port = PortArgs { http_port: Some(app.http_port), timeout, sockets: None };
            let client = port.client(None, context)?;
            client.ask(Method::POST, "/v1.0/shutdown", "", &format!("stopping {id}")).await?;
        }
    }
    Ok(())
}
