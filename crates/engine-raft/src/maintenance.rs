//! Periodic work of a node: checkpoints and compaction, bounding the log in memory, and expiry while nothing is written.

use crate::{
    commits::Committer,
    core::{Core, Route},
    history::{Ages, History},
};
use outrigger_kernel::Mono;
use outrigger_keyspace::replica::Erasure;
use parking_lot::Mutex;
use std::{io, sync::Arc, time::Duration};

/// After this many ticks without an applied change, the changes in memory are checkpointed.
const IDLE_TICKS: u32 = 100;
/// So they are when the first of them is this many ticks old. Deletes free space only then, and heartbeats never pause.
const AGE_TICKS_MAX: u32 = 300;
/// And after this many while an erasure waits for the log.
const ERASURE_TICKS: u32 = 3;
/// Retry delay of a checkpoint that found the disk full.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) struct Maintenance {
    core: Arc<Core>,
    history: Arc<History>,
    committer: Arc<Committer>,
    last_checkpoint: Mutex<Mono>,
}

impl Maintenance {
    pub(crate) fn new(core: Arc<Core>, history: Arc<History>, committer: Arc<Committer>) -> Self {
        let last_checkpoint = Mutex::new(core.world.mono());
        Self { core, history, committer, last_checkpoint }
    }

    /// The time since the last checkpoint, or since the start.
    pub(crate) fn checkpoint_age(&self) -> Duration {
        self.core.world.mono().since(*self.last_checkpoint.lock())
    }

    pub(crate) async fn maintain_disk(self: Arc<Self>) -> io::Result<()> {
        let machine = &self.core.machine;
        let mut needs_compaction = true;
        let mut idle_ticks = 0;
        let mut age_ticks = 0;
        let mut previous_bytes = 0;
        loop {
            self.core.world.sleep(self.core.tick()).await;
            let _guard = machine.disk_work.lock().await;
            machine.look_up_expiries().await?;
            let bytes = machine.map.recent_bytes();
            idle_ticks = if bytes == previous_bytes && bytes > 0 { idle_ticks + 1 } else { 0 };
            age_ticks = if bytes > 0 { age_ticks + 1 } else { 0 };
            previous_bytes = bytes;

            let is_quiet = idle_ticks >= IDLE_TICKS || age_ticks >= AGE_TICKS_MAX;
            let logged = machine.log.state().recent_bytes;
            let erasure = machine.map.erasure();
            let frees_log = erasure == Erasure::InLog && age_ticks >= ERASURE_TICKS;
            if bytes.max(logged) >= self.core.options.checkpoint_bytes || is_quiet || frees_log {
                self.write_checkpoint(is_quiet).await?;
                *self.last_checkpoint.lock() = self.core.world.mono();
                needs_compaction = true;
                age_ticks = 0;
            } else if needs_compaction || erasure == Erasure::InIndex {
                let map = Arc::clone(&machine.map);
                needs_compaction = machine.blocking.run(move || map.compact()).await?;
            } else {
                continue;
            }
            machine.refresh();
        }
    }

    async fn write_checkpoint(&self, is_idle: bool) -> io::Result<()> {
        let machine = &self.core.machine;
        let (base, ids) = machine.with_head(|head| {
            machine.map.seal();
            (machine.log.write_base(head.applied), head.ids)
        });
        let from = base.await?;
        loop {
            let map = Arc::clone(&machine.map);
            let ids = ids.clone();
            match machine.blocking.run(move || map.checkpoint(from, ids, is_idle)).await {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    tracing::warn!("there is no room to write the index; free some space");
                    self.core.world.sleep(DISK_FULL_RETRY_DELAY).await;
                }
                written => return written,
            }
        }
    }

    pub(crate) async fn maintain_log(self: Arc<Self>) -> io::Result<()> {
        let machine = &self.core.machine;
        let mut purged_at = None;
        let mut ages = Ages::default();
        for tick in 0..u64::MAX {
            self.core.world.sleep(self.core.tick()).await;
            let Some(applied) = machine.applied().id else { continue };
            machine.log.note_committed(applied);
            if tick % 10 == 0 && purged_at != Some(applied) {
                let old = ages.old_revision(self.core.world.mono(), machine.last().revision);
                purged_at = self.history.purge(old).await.then_some(applied);
            }
            if matches!(self.core.route(), Route::Here { .. }) && machine.is_due(machine.now()) {
                self.committer.expire().await;
            }
        }
        Ok(())
    }
}
