//! Reaps zombie processes: as process 1 of a container this program inherits orphans, and one that has ended stays in the
//! process table until it is waited for.

use nix::{
    sys::wait::{WaitPidFlag, waitpid},
    unistd::Pid,
};
use outrigger_kernel::World;
use outrigger_platform as platform;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

/// A zombie that remains after this time is not being waited for by other code.
const PAUSE: Duration = Duration::from_secs(1);

/// If this is process 1, starts a task that reaps the orphans that it inherits.
pub fn reap_orphans_if_first(world: Arc<dyn World>) {
    if std::process::id() == 1 {
        let spawner = Arc::clone(&world);
        drop(spawner.spawn("orphans", Box::pin(async move { reap_orphans(&*world).await })));
    }
}

/// Reaps the orphans that this process inherits, for as long as it runs.
async fn reap_orphans(world: &dyn World) {
    let Ok(mut ended) = signal(SignalKind::child()) else { return };
    loop {
        // Scan before the first signal too, since a child may have exited already.
        let mut seen = platform::zombie_children();
        while !seen.is_empty() {
            world.sleep(PAUSE).await;
            let now = platform::zombie_children();
            for pid in now.intersection(&seen) {
                let _ = waitpid(Pid::from_raw(*pid), Some(WaitPidFlag::WNOHANG));
            }
            seen = now.difference(&seen).copied().collect::<BTreeSet<_>>();
        }
        ended.recv().await;
    }
}

// Only Linux lets a process other than the first inherit orphans.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::reap_orphans;
    use outrigger_kernel::TokioWorld;
    use outrigger_platform as platform;
    use std::process::Command;

    #[tokio::test]
    async fn an_orphaned_zombie_is_reaped() {
        // Inherit orphaned descendants, as process 1 of a container does.
        nix::sys::prctl::set_child_subreaper(true).unwrap();
        let world = TokioWorld::new();
        let shell =
            Command::new("sh").args(["-c", "sleep 0.2 >/dev/null & echo $!"]).output().unwrap();
        let orphan: i32 = String::from_utf8(shell.stdout).unwrap().trim().parse().unwrap();
        while !platform::zombie_children().contains(&orphan) {
            tokio::task::yield_now().await;
        }

        let gone = async {
            while platform::zombie_children().contains(&orphan) {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            () = reap_orphans(&*world) => unreachable!("it never ends by itself"),
            () = gone => {}
        }
    }
}
