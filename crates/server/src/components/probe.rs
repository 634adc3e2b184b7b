//! [`Probe`]: how the runtime asks the external system of a component whether it answers.

use futures_util::future::select_ok;
use outrigger_kernel::BoxFuture;
use outrigger_resources::type_catalog::HostPort;
use std::{fmt, sync::Arc, time::Duration};
use tokio::net::TcpStream;

/// The pause between probes.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// The same for probes that open a connection each.
const CONNECT_INTERVAL: Duration = Duration::from_secs(10);

type Ping = Arc<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// Finds out whether the external system of a component answers.
#[derive(Clone)]
pub struct Probe {
    pub(crate) ping: Ping,
    pub(crate) interval: Duration,
}

impl Probe {
    /// A probe that calls `ping`, whose error is a cause without secrets.
    #[must_use]
    pub fn new(ping: Ping) -> Self {
        Self { ping, interval: INTERVAL }
    }

    /// Asks the system once, without a timeout. The error is a cause without secrets.
    pub fn ping(&self) -> BoxFuture<'static, Result<(), String>> {
        (self.ping)()
    }

    /// A probe that connects to one of `addresses`, for systems that have no ping; `None` without addresses.
    #[must_use]
    pub fn connecting(addresses: Vec<HostPort>) -> Option<Self> {
        addresses.first()?;
        let connect = |at: &HostPort| {
            let at = at.clone();
            Box::pin(async move {
                let connected = TcpStream::connect((at.host.as_str(), at.port)).await;
                connected.map_err(|error| format!("cannot connect to {at}: {error}"))
            })
        };

        let ping: Ping = Arc::new(move || {
            let first = select_ok(addresses.iter().map(connect));
            Box::pin(async { first.await.map(drop) })
        });
        Some(Self { ping, interval: CONNECT_INTERVAL })
    }
}

impl fmt::Debug for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Probe")
    }
}
