//! Reaps zombie processes: as process 1 of a container this program inherits orphans, and one that has ended stays in the
//! process table until it is waited for.

use crate::procfs;
use nix::{
    sys::wait::{WaitPidFlag, waitpid},
    unistd::Pid,
};
use outrigger_kernel::World;
use std::{collections::BTreeSet, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

/// An ended child that is still there after this time has no one else who waits for it.
const PAUSE: Duration = Duration::from_secs(1);

/// Waits for processes that were left to this one, for as long as it runs.
pub(crate) async fn wait_for_orphans(world: &dyn World) {
    let Ok(mut ended) = signal(SignalKind::child()) else { return };
    loop {
        // Looked for before the first signal, too: one may have come already.
        let mut seen = procfs::ended_children();
        while !seen.is_empty() {
            world.sleep(PAUSE).await;
            let now = procfs::ended_children();
            for pid in now.intersection(&seen) {
                let _ = waitpid(Pid::from_raw(*pid), Some(WaitPidFlag::WNOHANG));
            }
            seen = now.difference(&seen).copied().collect::<BTreeSet<_>>();
        }
        ended.recv().await;
    }
}

#[cfg(test)]
mod tests {
    use super::wait_for_orphans;
    use crate::procfs;
    use outrigger_kernel::TokioWorld;
    use std::process::Command;

    #[tokio::test]
    async fn what_others_leave_behind_does_not_stay() {
        // As process 1 is to a container, so is this one to its descendants.
        nix::sys::prctl::set_child_subreaper(true).unwrap();
        let world = TokioWorld::new();
        let shell =
            Command::new("sh").args(["-c", "sleep 0.2 >/dev/null & echo $!"]).output().unwrap();
        let orphan: i32 = String::from_utf8(shell.stdout).unwrap().trim().parse().unwrap();
        while !procfs::ended_children().contains(&orphan) {
            tokio::task::yield_now().await;
        }
        let gone = async {
            while procfs::ended_children().contains(&orphan) {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            () = wait_for_orphans(&*world) => unreachable!("it never ends by itself"),
            () = gone => {}
        }
    }
}
