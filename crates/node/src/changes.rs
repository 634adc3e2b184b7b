//! An app of this node as the [planner of changes](outrigger_changes) needs it, and the plan of its start.
//!
//! The other callers of the planner are `reload/{change,trial}.rs`, `pod_resources/start.rs`, `components/{moves,plugged}.rs` and `dry_run.rs`.

use crate::{BLOCKS, Node, other_runtimes::Others};
use outrigger_changes::{App, Occasion, review};
use outrigger_command::failure::Failure;
use outrigger_kernel::AppName;
use outrigger_server::{Components, Host};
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

/// Fails if the app of `host` must not start with `components`.
pub(crate) async fn admit_start(
    node: &Node,
    host: &Arc<Host>,
    components: &Components,
) -> Result<(), Failure> {
    // No verdict would hold such a start back, so it need not wait for a search.
    if node.settings.allows_leftovers {
        return Ok(());
    }
    let name = AppName::new(&host.namespace, &host.app_id);
    let app = node.changing(name, Some(host));
    let plan = review::at_start(&app, components, &Others { node, app: name }).await;
    plan.admit(name.id(), Occasion::Start).map_err(|step| step.failure(Occasion::Start))
}
