//! Measures the size of a range in the background, and only while it is being written.
//!
//! An exact count would need a read for each write and a scan for each deleted range. So the range is read now and then, and the bytes
//! written in between say when the last measurement can no longer be trusted.

use crate::{
    CatalogFollower,
    survey::{Survey, last_usage},
    tables::COMMON,
};
use outrigger_kernel::{Deadline, within};
use outrigger_server::Blocks;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::sync::Notify;

/// The pause between two measurements: at least `least`, and `factor` times as long as the last one took.
struct Pause {
    least: Duration,
    factor: u32,
}

const AT_QUOTA: Pause = Pause { least: Duration::from_millis(500), factor: 20 };
const BELOW_QUOTA: Pause = Pause { least: Duration::from_secs(5), factor: 100 };
/// It has no quota, and is measured only for `doctor`.
const OF_COMMON_RANGE: Pause = Pause { least: Duration::from_secs(3_600), factor: 1_000 };
/// A range may pass its quota by the quota divided by this before a commit waits for a new measurement.
const OVERSHOOT_DIVISOR: u64 = 10;
/// How long it waits at most.
const MEASURED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Reading {
    /// `None` before the first measurement.
    bytes: Option<u64>,
    /// What this node has written since that began, whether or not it replaced other data.
    written: u64,
    /// Whether a commit has arrived since then.
    is_touched: bool,
    /// Whether the task that measures is running.
    is_running: bool,
    is_at_quota: bool,
    took: Duration,
}

#[derive(Debug)]
pub(super) struct Meter {
    range: u32,
    catalog: Arc<CatalogFollower>,
    blocks: &'static Blocks,
    reading: Mutex<Reading>,
    urgent: Notify,
    measured: Notify,
}

impl Meter {
    pub(super) fn new(
        range: u32,
        catalog: Arc<CatalogFollower>,
        blocks: &'static Blocks,
    ) -> Arc<Self> {
        Arc::new(Self {
            range,
            catalog,
            blocks,
            reading: Mutex::default(),
            urgent: Notify::new(),
            measured: Notify::new(),
        })
    }

    /// Notes a commit that writes `bytes`.
    pub(super) fn note(self: &Arc<Self>, bytes: u64) {
        let mut reading = self.reading.lock();
        reading.written += bytes;
        reading.is_touched = true;
        if !std::mem::replace(&mut reading.is_running, true) {
            drop(reading);
            self.catalog.spawn("usage of a namespace", Arc::clone(self).run());
        }
    }

    /// Makes sure that another measurement follows.
    pub(super) fn keep_measuring(self: &Arc<Self>) {
        self.note(0);
    }

    /// The size of the range, measured anew if it may be on the other side of `limit` by now.
    pub(super) async fn bytes_against(self: &Arc<Self>, limit: u64) -> u64 {
        if self.reading.lock().bytes.is_none() {
            let stored =
                Box::pin(last_usage(&self.catalog.store, self.range)).await.unwrap_or_default();
            self.reading.lock().bytes.get_or_insert(stored.bytes);
        }

        let measured = self.measured.notified();
        let is_uncertain = self.reading.lock().is_uncertain(limit);
        self.keep_measuring();
        if is_uncertain {
            self.urgent.notify_one();
            let world = &**self.catalog.store.world();
            within(world, Deadline::after(world, MEASURED_WITHIN), measured)
                .await
                .unwrap_or_default();
        }
        self.reading.lock().bytes.unwrap_or_default()
    }

    async fn run(self: Arc<Self>) {
        let world = &**self.catalog.store.world();
        loop {
            let due = Deadline::after(world, self.pause());
            within(world, due, self.urgent.notified()).await.unwrap_or_default();
            self.measure().await;
            let mut reading = self.reading.lock();
            reading.is_running = reading.is_touched;
            if !reading.is_running {
                return;
            }
        }
    }

    fn pause(&self) -> Duration {
        let reading = self.reading.lock();
        let pause = match self.range {
            COMMON => OF_COMMON_RANGE,
            _ if reading.is_at_quota => AT_QUOTA,
            _ => BELOW_QUOTA,
        };
        pause.least.max(reading.took * pause.factor)
    }

    async fn measure(&self) {
        let store = &self.catalog.store;
        let began = store.world().mono();
        let written = self.reading.lock().written;
        self.reading.lock().is_touched = false;

        // The next commit has it tried again.
        let Ok(survey) = Survey::of(store, self.range, self.blocks).await else { return };
        let quota = self
            .catalog
            .index
            .load()
            .as_ref()
            .and_then(|catalog| catalog.namespace_of(self.range)?.1.bytes_max);

        {
            let mut reading = self.reading.lock();
            reading.bytes = Some(survey.bytes());
            reading.written -= written;
            reading.is_at_quota = quota.is_some_and(|quota| survey.bytes() >= quota);
            reading.took = store.world().mono().since(began);
        }
        self.measured.notify_waiters();
        drop(survey.record(store, self.range).await);
    }
}

impl Reading {
    fn is_uncertain(&self, limit: u64) -> bool {
        match self.bytes.unwrap_or_default() {
            // While nothing was measuring, rows may have expired, or been deleted through another node.
            bytes if bytes >= limit => !self.is_running,
            bytes => bytes + self.written > limit.saturating_add(limit / OVERSHOOT_DIVISOR),
        }
    }
}
