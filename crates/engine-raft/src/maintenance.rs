//! Periodic work of a node: checkpoints and compaction, bounding the log in memory, and expiry while nothing is written.

use crate::{Cluster, history::Ages, leadership::Route};
use outrigger_keyspace::replica::Erasure;
use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// After this many ticks without an applied change, the changes in memory are checkpointed.
const IDLE_TICKS: u32 = 100;
/// So they are when the first of them is this many ticks old. Deletes free space only then, and heartbeats never pause.
const AGE_TICKS_MAX: u32 = 300;
/// And after this many while an erasure waits for the log.
const ERASURE_TICKS: u32 = 3;
/// Retry delay of a checkpoint that found the disk full.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Cluster {
    /// Begins to remove from this node's files what was deleted or overwritten up to `revision`, which the node has applied.
    pub fn begin_erasure(&self, revision: u64) {
        self.erased.store(revision, Ordering::Relaxed);
        self.machine.map.begin_erasure(revision);
    }

    /// How far that erasure is.
    #[must_use]
    pub fn erasure(&self) -> Erasure {
        self.machine.map.erasure()
    }

    pub(crate) async fn maintain_disk(self: Arc<Self>) -> io::Result<()> {
        let machine = &self.machine;
        let mut needs_compaction = true;
        let mut idle_ticks = 0;
        let mut age_ticks = 0;
        let mut seen = 0;
        loop {
            self.world.sleep(self.tick()).await;
            let _guard = machine.disk_work.lock().await;
            machine.look_up_expiries().await?;
            let bytes = machine.map.recent_bytes();
            idle_ticks = if bytes == seen && bytes > 0 { idle_ticks + 1 } else { 0 };
            age_ticks = if bytes > 0 { age_ticks + 1 } else { 0 };
            seen = bytes;
            let is_quiet = idle_ticks >= IDLE_TICKS || age_ticks >= AGE_TICKS_MAX;
            let logged = machine.log.state().recent_bytes;
            let erasure = machine.map.erasure();
            let frees_log = erasure == Erasure::InLog && age_ticks >= ERASURE_TICKS;
            if bytes.max(logged) >= self.options.checkpoint_bytes || is_quiet || frees_log {
                self.write_checkpoint(is_quiet).await?;
                self.last_checkpoint.send_replace(self.world.mono());
                (needs_compaction, age_ticks) = (true, 0);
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
        let machine = &self.machine;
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
                    self.world.sleep(DISK_FULL_RETRY_DELAY).await;
                }
                written => return written,
            }
        }
    }

    pub(crate) async fn maintain_log(self: Arc<Self>) -> io::Result<()> {
        let machine = &self.machine;
        let mut purged_at = None;
        let mut ages = Ages::default();
        for tick in 0_u64.. {
            self.world.sleep(self.tick()).await;
            let Some(applied) = machine.applied().id else { continue };
            machine.log.note_committed(applied);
            if tick % 10 == 0 && purged_at != Some(applied) {
                let old = ages.old_revision(self.world.mono(), machine.last().revision);
                purged_at = self.purge(old).await.then_some(applied);
            }
            if matches!(self.route(), Route::Here { .. }) && machine.is_due(machine.now()) {
                self.expire().await;
            }
        }
        Ok(())
    }
}
