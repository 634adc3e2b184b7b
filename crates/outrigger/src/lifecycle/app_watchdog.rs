//! Decides when an app's process is restarted although it has not exited.

use outrigger_command::{
    output,
    supervise::{Hang, until_memory_exceeds},
};
use outrigger_kernel::World;
use outrigger_server::{Host, RestartReason, liveness_probe};
use outrigger_settings::watchdog::{ProbeSettings, WatchdogSettings};
use std::{fmt, future::pending, time::Duration};

/// Why an app must be restarted. This is displayed as the rest of a sentence that begins with the app's name.
pub(super) enum Violation {
    Hang(Hang),
    Memory { used: u64, limit: u64 },
}

impl Violation {
    pub(super) fn reason(&self) -> RestartReason {
        match self {
            Self::Hang(Hang { has_started: true, .. }) => RestartReason::Hang,
            Self::Hang(_) => RestartReason::Start,
            Self::Memory { .. } => RestartReason::Memory,
        }
    }

    /// How long the app had not worked when this was found.
    pub(super) fn downtime(&self) -> Duration {
        match self {
            Self::Hang(hang) => hang.timeout,
            Self::Memory { .. } => Duration::ZERO,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hang(hang) => write!(f, "{hang}"),
            Self::Memory { used, limit } => {
                let used = output::size(*used);
                let limit = output::size(*limit);
                write!(f, "has used {used} of memory, and its limit is {limit}")
            }
        }
    }
}

/// Watches the process `pid` of the app of `host`, which has just been started. Never returns if `settings` set no limit.
pub(super) async fn until_violation(
    settings: &WatchdogSettings,
    host: &Host,
    pid: i32,
) -> Violation {
    tokio::select! {
        violation = until_hang(settings.probe.as_ref(), host) => violation,
        violation = until_too_large(settings.memory_bytes_max, pid, &*host.world) => violation,
    }
}

async fn until_hang(settings: Option<&ProbeSettings>, host: &Host) -> Violation {
    let Some(ProbeSettings { liveness, path, needs_success }) = settings else {
        return pending().await;
    };
    let Some(probe) = liveness_probe(host, path.clone(), *needs_success) else {
        return pending().await;
    };
    Violation::Hang(liveness.until_hang(&probe, &*host.world).await)
}

async fn until_too_large(limit: Option<u64>, pid: i32, world: &dyn World) -> Violation {
    let Some(limit) = limit else { return pending().await };
    Violation::Memory { used: until_memory_exceeds(pid, limit, world).await, limit }
}
