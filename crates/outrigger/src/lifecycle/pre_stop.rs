//! The `preStop` hook of a native sidecar in Kubernetes.
//!
//! Such a sidecar gets `SIGTERM` only after the app has exited, and would take calls and events for the app until then. Its hook
//! runs as soon as the pod terminates, and starts the drain by connecting to a socket that only this container has.

use outrigger_command::{
    Environment, Outcome,
    failure::{Exit, Failure},
};
use std::{fs, future::pending, io, process::ExitCode};
use tokio::net::{UnixListener, UnixStream};

/// The variable with the path of the socket.
pub(crate) const SOCKET_VARIABLE: &str = "OUTRIGGER_PRE_STOP_SOCKET";

/// The sidecar's end of the hook.
pub(super) struct Listener(Option<UnixListener>);

impl Listener {
    pub(super) fn bind(environment: &Environment) -> Result<Self, Failure> {
        let Some(path) = environment.get(SOCKET_VARIABLE) else { return Ok(Self(None)) };
        // The volume outlasts a restart of the container.
        drop(fs::remove_file(path));
        Ok(Self(Some(UnixListener::bind(path).map_err(unusable)?)))
    }

    /// Returns when the hook has run; never, if there is no hook.
    pub(super) async fn called(&self) {
        match &self.0 {
            Some(listener) => drop(listener.accept().await),
            None => pending().await,
        }
    }
}

/// The hook itself.
pub(crate) async fn call(environment: &Environment) -> Outcome {
    let path =
        environment.get(SOCKET_VARIABLE).ok_or_else(|| unusable(io::ErrorKind::NotFound.into()))?;
    UnixStream::connect(path).await.map_err(unusable)?;
    Ok(ExitCode::SUCCESS)
}

fn unusable(error: io::Error) -> Failure {
    Failure::new("OUTR-0001", Exit::Usage, "the socket of the preStop hook cannot be used")
        .at(SOCKET_VARIABLE)
        .why(error)
}
