//! Signal handling: graceful shutdown, immediate exit, reload.

use crate::failure::{Exit, Failure};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// What a signal asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalRequest {
    /// SIGINT: shut down.
    Interrupt,
    /// SIGTERM: shut down.
    Terminate,
    /// SIGHUP: reload the resources.
    Reload,
}

impl SignalRequest {
    /// The exit code of a process that this signal ended before it had anything to drain.
    pub fn exit(self) -> Exit {
        if self == Self::Terminate { Exit::Terminated } else { Exit::Interrupted }
    }
}

/// The signals of this process.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    /// Never polled. With a SIGXFSZ handler, exceeding the file size limit is a write error, which the store handles,
    /// instead of killing the process.
    _too_large: Signal,
}

impl Signals {
    /// Begins to receive signals.
    pub fn install() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| Failure::internal("signals cannot be received").why(error))
        };
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: listen(SignalKind::hangup())?,
            _too_large: listen(SignalKind::from_raw(nix::sys::signal::Signal::SIGXFSZ as i32))?,
        })
    }

    /// The next signal. Cancel-safe.
    pub async fn next(&mut self) -> SignalRequest {
        tokio::select! {
            _ = self.interrupt.recv() => SignalRequest::Interrupt,
            _ = self.terminate.recv() => SignalRequest::Terminate,
            _ = self.hangup.recv() => SignalRequest::Reload,
        }
    }

    /// The next shutdown signal; reload signals are ignored. Cancel-safe.
    pub async fn end(&mut self) -> SignalRequest {
        loop {
            let request = self.next().await;
            if request != SignalRequest::Reload {
                return request;
            }
        }
    }
}
