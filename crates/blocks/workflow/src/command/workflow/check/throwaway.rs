//! The new code beside a throwaway runtime: `outrigger test-runtime`, as a child process.
//!
//! That runtime keeps its store in memory, and gives the code no address, token or setting of any other.

use super::args::CheckArgs;
use crate::{
    api::{
        check::{ReplayQuery, ReplayWorkflow, WorkflowReplay},
        codes,
    },
    check::{Recording, report::Divergence},
};
use outrigger_command::{
    ADMIN_TOKEN_VARIABLES, Context,
    client::Client,
    failure::{Exit, Failure},
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_server::http::{
    Operation,
    answer::{Decode, Json},
};
use parking_lot::Mutex;
use serde::Deserialize;
use std::{collections::VecDeque, process::Stdio, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader},
    process::{Child, Command},
    sync::mpsc,
};

/// How much of the end of the output is kept.
const LINES_KEPT: usize = 30;
const LINE_BYTES_MAX: u64 = 1_000;
/// How long the runtime may take to stop, before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The runtime limits each turn of a replay, so this is only for a runtime that hangs itself.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(3 * 3_600);
/// A recording is one request, and may be larger than the usual limit.
const BODY_SIZE: (&str, &str) = ("OUTRIGGER__LIMITS__BODY_SIZE", "256Mi");
/// The real app's tokens, which a test runtime would hand to the code.
const TOKEN_VARIABLES: [&str; 4] =
    ["DAPR_API_TOKEN", "APP_API_TOKEN", "OUTRIGGER__API__TOKEN", "OUTRIGGER__APP__API_TOKEN"];

/// The line that the runtime prints once the code has started.
#[derive(Deserialize)]
struct Ready {
    port: u16,
}

type Lines = Arc<Mutex<VecDeque<String>>>;

pub(super) struct Throwaway {
    child: Child,
    client: Client,
    output: Lines,
    /// Has the port, and is closed when both streams of output have ended.
    ready: mpsc::Receiver<u16>,
    world: Arc<dyn World>,
}

fn no_worker() -> Failure {
    Failure::new("OUTR-0046", Exit::Unavailable, "the command has connected no worker of workflows")
        .help("it must keep running, and take the runtime's port from DAPR_GRPC_PORT; --timeout gives it more time")
}

fn text(lines: &Lines) -> String {
    // The test runtime's advice is about options that this command lacks. The code's own lines begin with its name.
    let is_advice =
        |line: &str| ["help:", "more:"].iter().any(|prefix| line.trim().starts_with(prefix));
    let mut lines = lines.lock();
    lines.retain(|line| !is_advice(line));
    lines.make_contiguous().join("\n")
}

/// Keeps the last lines of `stream`, and reports the port if one has it.
async fn follow(stream: impl AsyncRead + Unpin, output: Lines, ready: mpsc::Sender<u16>) {
    let mut stream = BufReader::new(stream);
    let mut line = Vec::new();
    while let Ok(1..) = (&mut stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
        // The code's own lines have a prefix.
        if let Ok(Ready { port }) = serde_json::from_slice(&line) {
            let _is_awaited = ready.try_send(port).is_ok();
        } else {
            let mut output = output.lock();
            if output.len() == LINES_KEPT {
                output.pop_front();
            }
            output.push_back(String::from_utf8_lossy(&line).trim_end().to_owned());
        }
        line.clear();
    }
}

impl Throwaway {
    pub(super) async fn start(
        args: &CheckArgs,
        app_id: Option<&str>,
        context: &Context,
    ) -> Result<Self, Failure> {
        let not_started = |error| Failure::internal("no test runtime can be started").why(error);
        let mut command = Command::new(outrigger_platform::own_program().map_err(not_started)?);
        let timeout = args.client_args.runtime.port.timeout.as_secs_f64();
        command.args(["test-runtime", "--replay-only", "--until-stdin-closes", "--grace=0.2"]);
        command.arg(format!("--timeout={timeout}"));
        command.args(app_id.map(|id| format!("--app-id={id}")));
        for path in &args.resources_path {
            command.arg("--resources-path").arg(path);
        }

        command.arg("--").args(&args.command).envs([BODY_SIZE]);
        for name in TOKEN_VARIABLES.iter().chain(&ADMIN_TOKEN_VARIABLES) {
            command.env_remove(name);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

        let mut child = command.spawn().map_err(not_started)?;
        let world: Arc<dyn World> = Arc::clone(&context.world) as _;
        let output = Lines::default();
        let (sender, mut ready) = mpsc::channel(1);
        if let (Some(stdout), Some(stderr)) = (child.stdout.take(), child.stderr.take()) {
            let stdout = follow(stdout, Arc::clone(&output), sender.clone());
            drop(world.spawn("checked code", Box::pin(stdout)));
            let stderr = follow(stderr, Arc::clone(&output), sender.clone());
            drop(world.spawn("checked code", Box::pin(stderr)));
        }
        drop(sender);

        // The runtime ends by itself if the code does not start in time.
        let Some(port) = ready.recv().await else {
            drop(child.wait().await);
            return Err(no_worker().why(text(&output)));
        };
        let client = Client::new(port, None, REPLAY_TIMEOUT, Arc::clone(&world));
        Ok(Self { child, client, output, ready, world })
    }

    pub(super) async fn replay(
        &self,
        recording: &Recording,
        args: &CheckArgs,
    ) -> Result<Option<Divergence>, Failure> {
        let seconds = |time: Duration| Some(time.as_secs_f64().to_string()).into();
        let query = ReplayQuery {
            worker_timeout: seconds(args.client_args.runtime.port.timeout),
            turn_timeout: seconds(args.turn_timeout),
        };
        let client = self.client.within(REPLAY_TIMEOUT);
        let call = ReplayWorkflow::call(&client, []).query(&query).json(recording);
        let response = call.response().await?;
        let is_no_worker =
            |error: serde_json::Value| error["errorCode"] == codes::WORKFLOW_NO_WORKER.code;
        if !response.status.is_success()
            && serde_json::from_slice(&response.body).is_ok_and(is_no_worker)
        {
            return Err(no_worker());
        }
        let what = format!("the replay of {}", recording.id);
        Ok(Json::<WorkflowReplay>::decode(response, &what)?.divergence)
    }

    /// Stops the runtime, and adds its last output to `failure`.
    pub(super) async fn explain(self, failure: Failure) -> Failure {
        let output = self.stop().await;
        if output.is_empty() { failure } else { failure.why(output) }
    }

    /// Stops the runtime and the code, and returns their last output.
    pub(super) async fn stop(mut self) -> String {
        let world = &*self.world;
        let ending = async {
            // This closes its standard input.
            drop(self.child.wait().await);
            while self.ready.recv().await.is_some() {}
        };
        if within(world, Deadline::after(world, STOP_TIMEOUT), ending).await.is_err() {
            drop(self.child.kill().await);
        }
        text(&self.output)
    }
}
