//! [`Backend`]: a server behind a route, and what is known of its health. Clients' connections and probes count alike.

use super::preamble;
use outrigger_calls::TcpHost;
use outrigger_kernel::World;
use outrigger_resources::gateway::Connections;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::{io::AsyncWriteExt, net::TcpStream};

/// It outlasts reloads for as long as its route has its address.
#[derive(Debug)]
pub(super) struct Backend {
    /// Its host and port, as they are written.
    pub(super) address: Arc<str>,
    host: TcpHost,
    /// `None` unless the last attempt to connect has failed.
    failures: Mutex<Option<Failures>>,
}

#[derive(Debug, Default)]
struct Failures {
    in_a_row: u32,
    last_cause: String,
}

impl Backend {
    pub(super) fn new(address: String, host: TcpHost) -> Self {
        Self { address: address.into(), host, failures: Mutex::new(None) }
    }

    /// Why it is down, if it is.
    pub(super) fn outage(&self, settings: &Connections) -> Option<String> {
        let failures = self.failures.lock();
        let failures = failures.as_ref()?;
        (failures.in_a_row >= settings.failure_threshold).then(|| failures.last_cause.clone())
    }

    pub(super) fn is_down(&self, settings: &Connections) -> bool {
        self.outage(settings).is_some()
    }

    /// Opens a connection, and notes the result.
    pub(super) async fn connect(
        &self,
        settings: &Connections,
        world: &Arc<dyn World>,
    ) -> Option<TcpStream> {
        let connected = self.host.connect(settings.connect_timeout, world).await;
        let backend = &*self.address;
        let mut failures = self.failures.lock();
        match connected {
            Ok(socket) => {
                if failures.take().is_some_and(|past| past.in_a_row >= settings.failure_threshold) {
                    tracing::info!(backend, "a backend accepts connections again");
                }
                Some(socket)
            }
            Err(error) => {
                let failures = failures.get_or_insert_default();
                failures.in_a_row = failures.in_a_row.saturating_add(1);
                failures.last_cause = error.to_string();
                if failures.in_a_row == settings.failure_threshold {
                    tracing::warn!(backend, %error, "a backend accepts no connections");
                }
                None
            }
        }
    }

    /// Does nothing for a healthy backend, unless `settings` ask for that.
    pub(super) async fn probe(&self, settings: &Connections, world: &Arc<dyn World>) {
        let has_failed = self.failures.lock().is_some();
        if !has_failed && !settings.probes_all {
            return;
        }

        let Some(mut socket) = self.connect(settings, world).await else { return };
        if let Some(version) = settings.proxy_protocol {
            // Only so that the backend logs no error. It fits the buffer of any socket.
            drop(socket.write_all(&preamble::of_probe(version)).await);
        }
    }
}
