//! Health: readiness probes of the runtime over HTTP and gRPC, and the runtime's health check of the app.
//!
//! Probes need no token. They do no work and never wait, unless they also ask to check the components' external systems.

mod app;
mod grpc;
mod http;

pub use app::watch_app;
pub(crate) use grpc::GrpcHealth;
pub(crate) use http::ROUTES;

use tokio::sync::watch;

/// The two readiness flags, which the binary sets during start and clears during shutdown.
#[derive(Debug)]
pub struct Health {
    /// Ready, and ready for outbound calls.
    state: watch::Sender<(bool, bool)>,
}

impl Default for Health {
    fn default() -> Self {
        Self { state: watch::Sender::new((false, false)) }
    }
}

impl Health {
    /// Whether everything is up, the app included: `healthz`.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state.borrow().0
    }

    /// Whether the app's own calls can be served: `healthz/outbound`. Comes before [`Health::is_ready`], because apps
    /// wait for it before they are up themselves.
    #[must_use]
    pub fn is_outbound_ready(&self) -> bool {
        self.state.borrow().1
    }

    /// Sets whether everything is up.
    pub fn set_ready(&self, ready: bool) {
        self.state.send_if_modified(|state| std::mem::replace(&mut state.0, ready) != ready);
    }

    /// Sets whether the app's own calls can be served.
    pub fn set_outbound_ready(&self, ready: bool) {
        self.state.send_if_modified(|state| std::mem::replace(&mut state.1, ready) != ready);
    }

    /// Watches both flags.
    pub(crate) fn changes(&self) -> watch::Receiver<(bool, bool)> {
        self.state.subscribe()
    }
}
