//! Embeds a runtime in another Rust program, instead of running it as a sidecar.

use crate::{
    launch,
    lifecycle::{self, RunOptions, ShutdownReason},
};
use clap::{Args, Command, FromArgMatches};
use outrigger_command::{Environment, failure::Failure};
use outrigger_kernel::TokioWorld;
use outrigger_server::Shutdown;
use outrigger_settings::{flags::Flags, ports::WhenTaken};

/// A runtime embedded in this program, which is its app. It runs on the program's tokio runtime.
///
/// ```no_run
/// # async fn example() -> Result<(), outrigger::StartError> {
/// let runtime = outrigger::Runtime::start(["--app-id=orders", "--data-dir=data"]).await?;
/// let state = format!("http://127.0.0.1:{}/v1.0/state/statestore", runtime.http_port());
/// // ... requests to `state`, or an SDK that is given the port ...
/// runtime.stop().await;
/// # Ok(())
/// # }
/// ```
///
/// It logs through `tracing`, and leaves signal handling to the program.
#[must_use = "a runtime that is dropped without `stop` does not shut down gracefully"]
pub struct Runtime(lifecycle::StartedRuntime);

/// Why a runtime could not start: what failed, where, and what to do about it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartError(String);

impl Runtime {
    /// Starts a runtime with the flags of `outrigger run`, and returns when its ports are served. If a default port is
    /// taken, the next free one is used.
    ///
    /// # Errors
    /// When a flag is unknown or has an invalid value, or the runtime cannot start.
    pub async fn start(
        flags: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, StartError> {
        let command = Flags::augment_args(Command::new("outrigger").no_binary_name(true));
        let matches = command.try_get_matches_from(flags.into_iter().map(Into::into));
        let flags = matches.and_then(|matches| Flags::from_arg_matches(&matches));
        let flags = flags.map_err(|error| StartError(error.to_string()))?;
        let started = start(&flags).await;
        started.map(Self).map_err(|failure| StartError(failure.to_string()))
    }

    /// The port of its HTTP API.
    #[must_use]
    pub fn http_port(&self) -> u16 {
        self.0.ports().http
    }

    /// The port of its gRPC API.
    #[must_use]
    pub fn grpc_port(&self) -> u16 {
        self.0.ports().grpc
    }

    /// Waits until the runtime should be stopped: a client has called its shutdown API, or its store has failed.
    pub async fn ending(&mut self) {
        self.0.until_shutdown(None).await;
    }

    /// Shuts down gracefully: calls in flight finish, and all acknowledged writes are on disk.
    pub async fn stop(self) {
        let _code = self.0.stop(ShutdownReason::Request(Shutdown::Graceful)).await;
    }
}

async fn start(flags: &Flags) -> Result<lifecycle::StartedRuntime, Failure> {
    let environment = Environment::of_process();
    let (layers, _) = flags.layers(None, &environment)?;
    let launch = launch::one_app(&layers, &environment, &[])?;
    let options = RunOptions {
        line: std::env::args().collect::<Vec<_>>().join(" "),
        environment,
        banner: false,
        as_dapr: false,
        as_daprd: false,
        restart: false,
        notifies_systemd: false,
        when_taken: WhenTaken::Forward,
    };

    Box::pin(lifecycle::start(
        &launch,
        options,
        &TokioWorld::with_uptime(outrigger_platform::uptime_ns),
    ))
    .await
}

#[cfg(test)]
mod tests {
    use super::Runtime;
    use outrigger_command::client::Client;
    use outrigger_kernel::TokioWorld;
    use std::{net::TcpListener, time::Duration};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_runtime_reports_its_ports_and_frees_them_on_stop() {
        let folder = tempfile::tempdir().unwrap();
        let data = format!("--data-dir={}", folder.path().display());
        // The runtimes of other tests take the default port as soon as it is free.
        let flags = [&*data, "--app-id=mine", "--dapr-http-port=0"];
        let runtime = Runtime::start(flags).await.unwrap();
        let port = runtime.http_port();
        let client = Client::new(port, None, Duration::from_secs(5), TokioWorld::new());
        assert!(client.is_ready().await);
        assert_ne!(runtime.grpc_port(), port);

        runtime.stop().await;
        assert!(TcpListener::bind(("127.0.0.1", port)).is_ok(), "the port is free again");
        let refused = Runtime::start(["--data-dri=x"]).await.err().unwrap();
        assert!(refused.to_string().contains("--data-dir"), "{refused}");
    }
}
