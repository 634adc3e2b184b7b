//! An app of this node as the [planner of changes](outrigger_changes) needs it.
//!
//! The callers of the planner are `start/app.rs`, `reload/{change,trial}.rs`, `pod_resources/start.rs`, `components/{moves,plugged}.rs` and `dry_run.rs`.

use crate::{BLOCKS, Node};
use outrigger_changes::{App, Occasion};
use outrigger_kernel::AppName;
use outrigger_server::Host;
use outrigger_settings::Strictness;
use std::sync::Arc;

impl Node {
    /// The app `name`, as the planner needs it.
    pub(crate) fn changing<'a>(
        &'a self,
        name: AppName<'a>,
        host: Option<&'a Arc<Host>>,
    ) -> App<'a> {
        App {
            blocks: &BLOCKS,
            world: &*self.world,
            name,
            space: self.store().ok(),
            host,
            is_pod: self.settings.feed.is_some(),
            allows_leftovers: self.settings.allows_leftovers,
            is_strict: self.settings.strictness == Strictness::Strict,
        }
    }

    /// The occasion of a change while its app runs.
    pub(crate) fn occasion_of_reload(&self) -> Occasion {
        if self.feed().is_some() { Occasion::RunningPod } else { Occasion::Reload }
    }
}
