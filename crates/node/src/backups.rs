//! Joins [`outrigger_backups`] with the engines and the blocks of a runtime.

use crate::{BLOCKS, Engines, Node};
use outrigger_backups::{
    Archive, Client, Keys, Schedule, ScheduleSettings, StoreHolder, follow_hold,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_engine_local::Local;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_settings::backups::BackupSettings;
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

pub use outrigger_backups::{
    Error, FORMAT_FILE, RestoreOptions, Source, Staged, Taken, TargetError, TargetFolder,
    refuse_unfinished_restore, to_archive, to_folder,
};
pub use outrigger_work::AHEAD_MAX;

/// How long a start waits to learn whether a store that it has reached is on hold.
const HOLD_KNOWN_WITHIN: Duration = Duration::from_secs(2);

/// [`outrigger_backups::repair_times`] for the timers of every block.
///
/// # Errors
/// When the store fails.
pub async fn repair_times(space: &Space) -> Result<u64, StoreFault> {
    outrigger_backups::repair_times(space, &BLOCKS).await
}

impl Node {
    /// Starts the scheduled backups, if the settings have any.
    pub(crate) fn schedule_backups(&self) -> Result<(), Failure> {
        let Some(settings) = self.settings.backups.clone() else { return Ok(()) };
        let Some(space) = self.engines.durable()? else { return Ok(()) };
        let BackupSettings { location, interval, full_interval, retention, recipients } = settings;
        let unusable =
            |flag| Failure::new("OUTR-0031", Exit::Usage, "backups cannot be scheduled").at(flag);
        let keys = Keys::to_recipients(&recipients)
            .map_err(|error| unusable("--backup-recipient").why(error))?;
        let client =
            Client::new(self.environment.pairs(), Arc::clone(&self.world), self.closing.clone());
        let archive = Archive::open(&location, client, keys)
            .map_err(|error| unusable("--backup-to").why(error))?;
        let settings = ScheduleSettings { location, interval, full_interval, retention };
        let schedule = Schedule::new(settings, archive, &space, self.engines.clone());
        self.spawn_until_closed("backups", schedule.run());
        Ok(())
    }

    /// Finds out whether the store is on hold, and follows that from now on.
    pub(crate) async fn follow_hold(&self) {
        let Ok(Some(space)) = self.engines.durable() else { return };
        // Cancelled when the start goes on, whether or not it knows by then.
        let started = CancellationToken::new();
        let _going_on = started.clone().drop_guard();
        let following = follow_hold(&space, self.engines.own_folder(), started.clone());
        let put_on_hold = self.put_on_hold.clone();
        self.spawn_until_closed("hold", async move {
            following.await;
            put_on_hold.cancel();
        });
        if self.engines.shared().is_some_and(|shared| shared.missing().is_none()) {
            let deadline = Deadline::after(&*self.world, HOLD_KNOWN_WITHIN);
            within(&*self.world, deadline, started.cancelled()).await.unwrap_or_default();
        }
    }
}

impl StoreHolder for Engines {
    fn is_elsewhere(&self) -> bool {
        self.shared().is_some_and(|shared| !shared.holds())
    }

    fn local_engine(&self) -> Option<Arc<Local>> {
        self.held().local.upgrade()
    }
}
