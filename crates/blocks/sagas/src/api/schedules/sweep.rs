//! Forgets the next times of schedules that have been removed. Their ledgers stay, so that a pause outlasts any deploy.

use super::{Identity, SLEEP_MAX};
use crate::{
    api::duties::{Duties, Duty},
    tables::{Due, Names, SCHEDULES},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Level, Space, StoreFault, Write};
use outrigger_resources::saga::Trigger;
use outrigger_server::Host;
use outrigger_work::{Scan, until_done};
use std::{sync::Arc, time::Duration};

/// How long after its time the schedule of another version of the app is taken as removed.
const ORPHANED_AFTER: Duration = Duration::from_secs(5);

/// Deletes the times of schedules that have been removed, so that none is made up for if its schedule comes back.
pub(in crate::api) async fn sweep(host: Arc<Host>, space: Space) {
    let Some(duties) = Duties::of(&host) else { return };
    let world = &*host.world;
    let all = SCHEDULES.range(&(host.storage_name(),));
    let mut changes = space.watch(all.clone());
    let mut reloads = duties.versions.subscribe();
    loop {
        let pass = || async {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let mut rows = Scan::new(&*snapshot, &SCHEDULES, all.clone()).rows().await?;
            if rows.is_empty() {
                return Ok(None);
            }

            // A rename may not be recorded yet.
            let components = host.components.load_full();
            let wanted = duties.wanted(&host);
            let names = Names::preview(&space, &host.storage_name(), &components.workflows).await?;
            for duty in wanted {
                if let Duty::Trigger { name, suffix, trigger, .. } = duty
                    && let Trigger::Schedule { schedule, .. } = *trigger
                {
                    let key = Identity::new(&host, names.first(&name), &suffix).due_key(&schedule);
                    rows.retain(|row| row.key != key);
                }
            }

            let end = |due: Due| Wall(due.at_ms).plus(ORPHANED_AFTER);
            let over = rows.extract_if(.., |row| end(row.value) <= world.wall());
            let deletes: Vec<_> = over.map(|row| Write::Delete { key: row.stored_key }).collect();
            if !deletes.is_empty() {
                space.write_making_room(deletes).await?;
            }
            Ok::<_, StoreFault>(rows.iter().map(|row| end(row.value)).min())
        };

        let next = until_done(world, "schedules", pass).await;
        let pause = next.map(|next| next.since(world.wall()).min(SLEEP_MAX));
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            Ok(()) = reloads.changed() => {}
            () = world.sleep(pause.unwrap_or(SLEEP_MAX)), if pause.is_some() => {}
        }
    }
}
